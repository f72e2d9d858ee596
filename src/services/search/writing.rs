//! Document writes: add, update, and delete by id or by query. The writes of a request run concurrently in groups of
//! distinct ids, so that the last write wins if a document occurs twice.

use super::SearchNode;
use crate::front::Problem;
use futures_util::StreamExt;
use futures_util::stream;
use ringwork_core::module::item::ItemFields;
use ringwork_search::directory::IndexEntry;
use ringwork_search::document::{Fields, id_of, is_partial, prepare};
use ringwork_search::items::{Outcome, Put, StoredDocument, Update, key};
use ringwork_search::order::{SortBy, SortValue};
use ringwork_search::request::Search;
use ringwork_search::schema::Schema;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of concurrent writes per request.
const TOGETHER_MAX: usize = 32;
/// The number of documents that are deleted per batch.
const DELETED_TOGETHER: usize = 1000;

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

    async fn together(
        &self,
        to: &Target<'_>,
        changes: Vec<Change>,
        ends: ringwork_runtime::platform::time::Moment,
    ) -> Result<(), Problem> {
        let mut done =
            stream::iter(changes).map(|change| self.one(to, change, ends)).buffer_unordered(TOGETHER_MAX);
        let mut first = Ok(());
        while let Some(outcome) = done.next().await {
            first = first.and(outcome);
        }
        first
    }

    async fn one(
        &self,
        to: &Target<'_>,
        change: Change,
        ends: ringwork_runtime::platform::time::Moment,
    ) -> Result<(), Problem> {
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
    async fn delete_matching(
        &self,
        to: &Target<'_>,
        query: &str,
        ends: ringwork_runtime::platform::time::Moment,
    ) -> Result<(), Problem> {
        let core = self.core();
        self.cluster.refresh(ends.saturating_sub(core.clock.moment())).await;
        let mut after = None;
        loop {
            let search = Search {
                index: to.name.to_owned(),
                query: query.to_owned(),
                sort: vec![SortBy { field: Some(to.schema.unique_key.clone()), descending: false }],
                results_max: DELETED_TOGETHER,
                // The text is not needed, because the sort value is the id.
                without_text: DELETED_TOGETHER,
                after,
                now_ms: core.clock.wall_ms(),
                within_ms: ends.saturating_sub(core.clock.moment()).as_millis() as u64,
                ..Search::default()
            };
            let found = self.cluster.find(search).await.map_err(|failure| super::solr::problem(&failure))?;
            let Some(last) = found.results.last() else { return Ok(()) };
            after = Some(last.order.clone());
            let ids = found.results.iter().filter_map(|hit| match hit.order.first() {
                Some(SortValue::Word(id)) => Some(Change::Delete(id.clone())),
                Some(SortValue::Long(id)) => Some(Change::Delete(id.to_string())),
                _ => None,
            });
            self.together(to, ids.collect(), ends).await?;
        }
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
