//! Document writes: add, update, and delete by id. The writes of a request run concurrently in groups of distinct ids,
//! so that the last write wins if a document occurs twice. `deleting` deletes by query, and whole indexes.

use super::SearchNode;
use futures_util::{StreamExt, stream};
use ringwork_cluster::request::{CallError, is_supported};
use ringwork_core::cluster::metadata::features::SEARCH_DETAILS;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::Problem;
use ringwork_search::document::block::{PARENT, documents, is_block};
use ringwork_search::document::edits::{Edits, NOT_NESTED};
use ringwork_search::document::{Fields, id_of};
use ringwork_search::items::{Outcome, Put, Update, Write, key};
use ringwork_search::query::local::Local;
use ringwork_search::request::{SERVICE, Search};
use ringwork_search::schema::Schema;
use ringwork_search::value::shown;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of concurrent writes per request.
const TOGETHER_MAX: usize = 32;
/// The most writes of a group.
const GROUP_MAX: usize = 8192;
/// The most ids that one search looks for.
const LOOKED_UP_TOGETHER: usize = 500;
/// The version that every stored document has.
const MUST_EXIST: i64 = 1;
/// The pause before a write is sent again that a busy node has refused.
const BUSY_PAUSE: Duration = Duration::from_millis(20);

/// One operation of an update request. A version other than 0 is a condition, as in [`Write`].
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Change {
    Put {
        id: String,
        text: String,
        version: i64,
        only_new: bool,
    },
    /// Keeps the documents that have this id.
    Add {
        id: String,
        text: String,
    },
    Edit(Box<Edits>, i64),
    /// With a root, the document is nested in that one.
    Delete {
        id: String,
        version: i64,
        root: Option<String>,
    },
    DeleteQuery(Box<Search>),
}

impl Change {
    /// The id under which the document is stored.
    fn id(&self) -> Option<&str> {
        match self {
            Self::Put { id, .. }
            | Self::Add { id, .. }
            | Self::Delete { id, root: None, .. }
            | Self::Delete { root: Some(id), .. } => Some(id),
            Self::Edit(edits, _) => Some(edits.id()),
            Self::DeleteQuery(_) => None,
        }
    }

    /// The memory that it takes.
    pub(super) fn bytes_about(&self) -> usize {
        let content = match self {
            Self::Put { text, .. } | Self::Add { text, .. } => text.len(),
            Self::Edit(edits, _) => edits.bytes_about(),
            Self::Delete { .. } => 0,
            Self::DeleteQuery(search) => size_of::<Search>() + search.query.len(),
        };
        size_of::<Self>() + self.id().map_or(0, str::len) + content
    }

    /// Whether replicas of earlier releases cannot do it.
    fn is_new(&self) -> bool {
        match self {
            Self::Put { text, version, .. } => *version != 0 || is_block(text),
            Self::Edit(edits, version) => *version != 0 || edits.as_changes().is_none(),
            Self::Delete { version, root, .. } => *version != 0 || root.is_some(),
            Self::Add { .. } => true,
            Self::DeleteQuery(_) => false,
        }
    }
}

/// An index that is written to.
pub(super) struct Target<'a> {
    pub(super) name: &'a str,
    pub(super) incarnation: u64,
    pub(super) schema: &'a Schema,
    /// The time for each write, so that a large update can finish.
    pub(super) within: Duration,
    /// Whether a document with another version is left as it is, without an error.
    pub(super) skips_conflicts: bool,
}

impl Target<'_> {
    pub(super) fn key(&self, id: &str) -> String {
        key(self.name, self.incarnation, id)
    }
}

impl SearchNode {
    /// Applies the changes in order. After an error, any of them may have been applied.
    pub(super) async fn change(&self, to: &Target<'_>, changes: Vec<Change>) -> Result<(), Problem> {
        let could_be_new = changes.iter().any(|change| {
            matches!(change, Change::Edit(..) | Change::Put { only_new: true, .. }) || change.is_new()
        });
        let ends = self.core().clock.moment() + to.within;
        let is_upgraded = !could_be_new || is_supported(self.core(), SEARCH_DETAILS, ends).await;
        if !is_upgraded && changes.iter().any(Change::is_new) {
            let why = "versions, nested documents, duplicates and several changes of a field need all nodes upgraded";
            return Err(Problem::refused(&Refusal::Unavailable(why.to_owned())));
        }

        let mut rest = &changes[..];
        while let Some(first) = rest.first() {
            let mut ids = BTreeSet::new();
            let distinct = rest.iter().take(GROUP_MAX).map_while(Change::id).take_while(|id| ids.insert(*id));
            let (group, later) = rest.split_at(distinct.count().max(1));
            match first {
                Change::DeleteQuery(search) => self.delete_matching(to, search).await?,
                _ => self.group(to, group, is_upgraded).await?,
            }
            rest = later;
        }
        Ok(())
    }

    /// Applies changes of distinct ids. A partial update creates a missing document, unless a nested one has its id.
    async fn group(&self, to: &Target<'_>, group: &[Change], is_upgraded: bool) -> Result<(), Problem> {
        let missing = RefCell::new(Vec::new());
        let if_stored = async |at: usize| match &group[at] {
            Change::Edit(edits, 0) if is_upgraded => {
                let edit = Change::Edit(edits.clone(), MUST_EXIST);
                match self.patiently(to, &edit, is_upgraded).await? {
                    Outcome::Exists => {
                        missing.borrow_mut().push(&group[at]);
                        Ok(())
                    }
                    outcome => Self::judge(to, &edit, outcome),
                }
            }
            change => self.one(to, change, is_upgraded).await,
        };
        together(0..group.len(), &if_stored).await?;

        for missing in missing.take().chunks(LOOKED_UP_TOGETHER) {
            self.refuse_nested(to, missing).await?;
            together(missing, |change| self.one(to, change, is_upgraded)).await?;
        }
        Ok(())
    }

    /// Only the index knows the ids of nested documents. If it cannot be searched now, the update goes on.
    async fn refuse_nested(&self, to: &Target<'_>, changes: &[&Change]) -> Result<(), Problem> {
        let mut terms = Local::default();
        for (name, value) in [("type", "terms"), ("f", &to.schema.unique_key), ("separator", "\n")] {
            terms.push(name, value);
        }
        let ids: Vec<&str> = changes.iter().filter_map(|change| change.id()).collect();
        let search = Search {
            source: SERVICE.to_owned(),
            index: to.name.to_owned(),
            incarnation: to.incarnation,
            query: terms.before(&ids.join("\n")),
            results_max: ids.len(),
            within_ms: to.within.as_millis() as u64,
            ..Search::default()
        };

        let found = self.cluster.find(search).await.map(|found| found.results).unwrap_or_default();
        let mut documents = found.iter().filter_map(|hit| serde_json::from_str::<Fields>(&hit.text).ok());
        let Some(child) = documents.find(|fields| fields.contains_key(PARENT)) else { return Ok(()) };
        let id = id_of(to.schema, &child).unwrap_or_default();
        Err(Problem::bad_request("bad-document", format!("document {:?}: {NOT_NESTED}", shown(&id))))
    }

    async fn one(&self, to: &Target<'_>, change: &Change, is_upgraded: bool) -> Result<(), Problem> {
        Self::judge(to, change, self.patiently(to, change, is_upgraded).await?)
    }

    /// Repeats a write while the node is too busy for it.
    async fn patiently(
        &self,
        to: &Target<'_>,
        change: &Change,
        is_upgraded: bool,
    ) -> Result<Outcome, CallError> {
        let clock = &self.core().clock;
        let ends = clock.moment() + to.within;
        loop {
            match self.write(to, change, is_upgraded).await {
                Err(CallError::Refused(Refusal::Overloaded)) if clock.moment() < ends => {
                    tokio::time::sleep(BUSY_PAUSE).await
                }
                outcome => return outcome,
            }
        }
    }

    fn judge(to: &Target<'_>, change: &Change, outcome: Outcome) -> Result<(), Problem> {
        let id = shown(change.id().unwrap_or_default());
        match (outcome, change) {
            (Outcome::Stored, _) => Ok(()),
            (Outcome::Wrong(why), _) => {
                Err(Problem::bad_request("bad-document", format!("document {id:?}: {why}")))
            }
            (Outcome::Exists, Change::Put { version: 0, .. }) => {
                Err(Problem::conflict("document-exists", format!("there is a document {id:?} already")))
            }
            (Outcome::Exists, _) if to.skips_conflicts => Ok(()),
            (Outcome::Exists, _) => Err(Problem::conflict(
                "version-conflict",
                format!("version conflict for {id}: read it again"),
            )),
        }
    }

    async fn write(&self, to: &Target<'_>, change: &Change, is_upgraded: bool) -> Result<Outcome, CallError> {
        let at = self.calls.at(to.key(change.id().unwrap_or_default())).within(to.within);
        match change {
            // A put may run at two replicas, and each would find the id free.
            Change::Put { text, version: 0, only_new: true, .. } if is_upgraded => {
                at.run(Write::put(text.clone(), -1)).await
            }
            Change::Put { text, version: 0, only_new, .. } => {
                at.run(Put { text: text.clone(), only_new: *only_new }).await
            }
            Change::Put { text, version, .. } => at.run(Write::put(text.clone(), *version)).await,
            Change::Add { text, .. } => at.run(Write::add(text.clone())).await,
            Change::Edit(edits, version) if is_upgraded => at.run(Write::edit(edits, *version)).await,
            Change::Edit(edits, _) => {
                let mut changes = edits.as_changes().unwrap_or_default();
                changes.insert(to.schema.unique_key.clone(), edits.id().into());
                at.run(Update { changes: serde_json::Value::Object(changes).to_string() }).await
            }
            Change::Delete { id, root: Some(_), .. } => {
                let is_it = |text: &String| {
                    serde_json::from_str::<Fields>(text)
                        .is_ok_and(|fields| id_of(to.schema, &fields).as_ref() == Ok(id))
                };
                let stored = at.get(()).await?.map(|stored| documents(stored.text.value()));
                match stored.into_iter().flatten().find(is_it) {
                    Some(text) => at.run(Write::delete_nested(&text)).await,
                    None => Ok(Outcome::Stored),
                }
            }
            Change::Delete { version: 0, .. } => at.remove(()).await.map(|()| Outcome::Stored),
            Change::Delete { version, .. } => at.run(Write::delete(*version)).await,
            Change::DeleteQuery(_) => Ok(Outcome::Stored),
        }
    }
}

/// Runs several writes at a time. After an error no further one begins, and those under way are awaited.
pub(super) async fn together<T, F: Future<Output = Result<(), Problem>>>(
    all: impl IntoIterator<Item = T>,
    write: impl Fn(T) -> F,
) -> Result<(), Problem> {
    let has_failed = Cell::new(false);
    let writes = stream::iter(all.into_iter().take_while(|_| !has_failed.get())).map(write);
    let (mut writes, mut first) = (writes.buffer_unordered(TOGETHER_MAX), Ok(()));
    while let Some(outcome) = writes.next().await {
        first = first.and(outcome);
        has_failed.set(first.is_err());
    }
    first
}
