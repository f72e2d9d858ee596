//! Document writes: add, update, and delete by id or by query. The writes of a request run concurrently in groups of
//! distinct ids, so that the last write wins if a document occurs twice.

use super::SearchNode;
use futures_util::StreamExt;
use futures_util::stream;
use ringwork_core::module::item::ItemFields;
use ringwork_node::front::Problem;
use ringwork_runtime::platform::time::Moment;
use ringwork_search::directory::IndexEntry;
use ringwork_search::document::{Fields, id_of, is_partial, prepare};
use ringwork_search::items::{Outcome, Put, StoredDocument, Update, key};
use ringwork_search::order::{SortBy, SortValue};
use ringwork_search::request::{Hit, Search, SearchFailure};
use ringwork_search::schema::Schema;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of concurrent writes per request.
const TOGETHER_MAX: usize = 32;
/// The number of documents that are deleted per batch.
const DELETED_TOGETHER: usize = 1000;
/// How often a delete by query searches. A document that changes every time was written after the delete began.
const DELETE_PASSES_MAX: usize = 3;

/// One operation of an update request.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Change {
    /// Store a document, or change parts of it.
    Add {
        /// The document.
        fields: Fields,
        /// Whether it may replace another one.
        overwrite: bool,
    },
    /// Delete the document with this id.
    Delete(String),
    /// Delete all documents that match.
    DeleteQuery(String),
}

/// An index that is written to.
pub(super) struct Target<'a> {
    pub(super) name: &'a str,
    pub(super) entry: IndexEntry,
    pub(super) schema: Schema,
}

impl Target<'_> {
    fn key(&self, id: &str) -> String {
        key(self.name, self.entry.incarnation, id)
    }
}

impl SearchNode {
    /// Applies the changes in order. After an error, any of them may have been applied.
    pub(super) async fn change(
        &self,
        to: &Target<'_>,
        changes: Vec<Change>,
        within: Duration,
    ) -> Result<(), Problem> {
        let ends = self.core().clock.moment() + within;
        let now_ms = self.core().clock.wall_ms();
        // Everything is checked before anything is written.
        for change in &changes {
            if let Change::Add { fields, .. } = change
                && !is_partial(fields)
            {
                prepare(&to.schema, fields.clone(), now_ms).map_err(wrong)?;
            }
        }
        let (mut group, mut ids) = (Vec::new(), BTreeSet::new());
        for change in changes {
            let id = match &change {
                Change::Add { fields, .. } => Some(id_of(&to.schema, fields).map_err(wrong)?),
                Change::Delete(id) => Some(id.clone()),
                Change::DeleteQuery(_) => None,
            };
            let is_new = id.as_ref().is_some_and(|id| ids.insert(id.clone()));
            if !is_new {
                self.together(to, std::mem::take(&mut group), ends).await?;
                ids = id.into_iter().collect();
            }
            match change {
                Change::DeleteQuery(query) => self.delete_matching(to, &query, ends).await?,
                change => group.push(change),
            }
        }
        self.together(to, group, ends).await
    }

    async fn together(&self, to: &Target<'_>, changes: Vec<Change>, ends: Moment) -> Result<(), Problem> {
        let mut done =
            stream::iter(changes).map(|change| self.one(to, change, ends)).buffer_unordered(TOGETHER_MAX);
        let mut first = Ok(());
        while let Some(outcome) = done.next().await {
            first = first.and(outcome);
        }
        first
    }

    async fn one(&self, to: &Target<'_>, change: Change, ends: Moment) -> Result<(), Problem> {
        let core = self.core();
        let within = ends.saturating_sub(core.clock.moment());
        let (id, outcome) = match change {
            Change::Add { fields, .. } if is_partial(&fields) => {
                let id = id_of(&to.schema, &fields).map_err(wrong)?;
                let changes = serde_json::Value::Object(fields).to_string();
                let at = self.calls.at(to.key(&id)).within(within);
                (id, at.run(Update { changes }).await?)
            }
            Change::Add { fields, overwrite } => {
                let (id, text) = prepare(&to.schema, fields, core.clock.wall_ms()).map_err(wrong)?;
                let at = self.calls.at(to.key(&id)).within(within);
                (id, at.run(Put { text, only_new: !overwrite }).await?)
            }
            Change::Delete(id) => {
                self.calls.at(to.key(&id)).within(within).remove(()).await?;
                (id, Outcome::Stored)
            }
            Change::DeleteQuery(_) => return Ok(()),
        };
        match outcome {
            Outcome::Stored => Ok(()),
            Outcome::Exists => {
                Err(Problem::conflict("document-exists", format!("there is a document {id:?} already")))
            }
            Outcome::Wrong(why) => {
                Err(Problem::bad_request("bad-document", format!("document {id:?}: {why}")))
            }
        }
    }

    /// Deletes the documents that match now. Refreshes the indexes first, so that recent writes are found too.
    async fn delete_matching(&self, to: &Target<'_>, query: &str, ends: Moment) -> Result<(), Problem> {
        for _ in 0..DELETE_PASSES_MAX {
            self.cluster.refresh(ends.saturating_sub(self.core().clock.moment())).await;
            if self.delete_found(to, query, ends).await? {
                break;
            }
        }
        Ok(())
    }

    /// Deletes the documents that a search finds. Returns false if some were left, because they have changed since they
    /// were indexed.
    async fn delete_found(&self, to: &Target<'_>, query: &str, ends: Moment) -> Result<bool, Problem> {
        let core = self.core();
        let (mut after, mut results_max, mut is_complete) = (None, DELETED_TOGETHER, true);
        loop {
            let search = Search {
                index: to.name.to_owned(),
                query: query.to_owned(),
                sort: vec![SortBy { field: Some(to.schema.unique_key.clone()), descending: false }],
                results_max,
                after: after.clone(),
                now_ms: core.clock.wall_ms(),
                within_ms: ends.saturating_sub(core.clock.moment()).as_millis() as u64,
                ..Search::default()
            };
            let found = match self.cluster.find(search).await {
                // The documents may be too large for one answer.
                Err(SearchFailure::Wrong(_)) if results_max > 1 => {
                    results_max /= 10;
                    continue;
                }
                found => found.map_err(|failure| super::solr::problem(&failure))?,
            };
            let Some(last) = found.results.last() else { return Ok(is_complete) };
            after = Some(last.order.clone());

            let deletes = stream::iter(&found.results).map(|hit| self.delete_unchanged(to, hit, ends));
            for is_gone in deletes.buffer_unordered(TOGETHER_MAX).collect::<Vec<_>>().await {
                is_complete &= is_gone?;
            }
        }
    }

    /// Deletes a document if it is still as it was found. Returns false if it has changed.
    async fn delete_unchanged(&self, to: &Target<'_>, hit: &Hit, ends: Moment) -> Result<bool, Problem> {
        let id = match hit.order.first() {
            Some(SortValue::Word(id)) => id.clone(),
            Some(SortValue::Long(id)) => id.to_string(),
            _ => return Ok(true),
        };

        let mut is_unchanged = true;
        let at = self.calls.at(to.key(&id)).within(ends.saturating_sub(self.core().clock.moment()));
        let removal = at.remove_if((), |stored| {
            is_unchanged = *stored.text.value() == hit.text;
            is_unchanged
        });
        removal.await?;
        Ok(is_unchanged)
    }

    /// Deletes the documents of an index that was deleted, in the background.
    pub(super) fn delete_documents(&self, name: &str, incarnation: u64) {
        let (calls, prefix) = (self.calls.clone(), key(name, incarnation, ""));
        let work = async move {
            let mut after = StoredDocument::with_key(prefix.clone(), ());
            let (mut deleted, mut failed) = (0, 0);
            loop {
                let page = match calls.list(Some(&after), DELETED_TOGETHER).await {
                    Ok(page) => page,
                    Err(error) => {
                        return tracing::warn!(%error, deleted, "documents of a deleted index are left");
                    }
                };
                let Some(last) = page.last().filter(|_| page.iter().any(|one| one.key.starts_with(&prefix)))
                else {
                    if failed > 0 {
                        return tracing::warn!(deleted, failed, "documents of a deleted index are left");
                    }
                    return tracing::info!(deleted, "the documents of an index are deleted");
                };
                after = last.clone();
                let own = page.into_iter().filter(|one| one.key.starts_with(&prefix));
                let mut done = stream::iter(own)
                    .map(|one| {
                        let calls = &calls;
                        async move { calls.at(one.key).remove(()).await }
                    })
                    .buffer_unordered(TOGETHER_MAX);
                while let Some(outcome) = done.next().await {
                    match outcome {
                        Ok(()) => deleted += 1,
                        Err(error) => {
                            failed += 1;
                            tracing::warn!(%error, "a document is left");
                        }
                    }
                }
            }
        };
        actix_rt::spawn(work);
    }
}

fn wrong(error: ringwork_search::document::DocumentError) -> Problem {
    Problem::bad_request("bad-document", error.0)
}
