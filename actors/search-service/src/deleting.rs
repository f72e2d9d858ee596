//! Deletes many documents: those that match a query, and those of a deleted index.

use super::writing::{Target, together};
use super::{Calls, SearchNode, searching};
use ringwork_cluster::context::metadata::change;
use ringwork_core::module::item::ItemFields;
use ringwork_http::front::Problem;
use ringwork_replication::may_delete_all;
use ringwork_search::directory;
use ringwork_search::document::block::{ROOT, is_block};
use ringwork_search::document::{Fields, id_of};
use ringwork_search::items::{Outcome, StoredDocument, Write, key};
use ringwork_search::order::SortBy;
use ringwork_search::request::{SERVICE, Search, SearchFailure};
use ringwork_search::value::text_of;
use std::cell::Cell;
use std::time::Duration;

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::services::search::deleting";

/// The number of documents that are deleted per batch.
const DELETED_TOGETHER: usize = 1000;
/// How often a delete by query searches. A document that changes every time was written after the delete began.
const DELETE_PASSES_MAX: usize = 3;
/// How often a node looks for documents of deleted indexes, beside when the metadata changes.
const SWEEP_EVERY: Duration = Duration::from_secs(10);
/// The same while it is not known whether a standby has taken over, and needs them.
const STANDBY_ASKED_EVERY: Duration = Duration::from_millis(500);

impl SearchNode {
    /// Deletes the documents that match now. Refreshes the indexes first, so that recent writes are found too.
    pub(super) async fn delete_matching(&self, to: &Target<'_>, search: &Search) -> Result<(), Problem> {
        let mut is_fresh = false;
        for _ in 0..DELETE_PASSES_MAX {
            is_fresh |= self.cluster.refresh(to.within).await == 0;
            if self.delete_found(to, search).await? && is_fresh {
                break;
            }
        }
        let why = "the delete may have missed the latest documents, because a node has not indexed them; send it again";
        if is_fresh { Ok(()) } else { Err(Problem::unknown(why)) }
    }

    /// Deletes the documents that a search finds. Returns false if some were left, because they have changed since they
    /// were indexed.
    async fn delete_found(&self, to: &Target<'_>, search: &Search) -> Result<bool, Problem> {
        let sort = vec![SortBy { field: Some(to.schema.unique_key.clone()), descending: false }];
        let mut search =
            Search { source: SERVICE.to_owned(), sort, results_max: DELETED_TOGETHER, ..search.clone() };
        let is_complete = Cell::new(true);
        loop {
            let found = match self.cluster.find(search.clone()).await {
                // The documents may be too large for one answer.
                Err(SearchFailure::Wrong(_)) if search.results_max > 1 => {
                    search.results_max /= 10;
                    continue;
                }
                found => found.map_err(|failure| super::solr::problem(&failure))?,
            };
            let Some(last) = found.results.last() else { return Ok(is_complete.get()) };
            search.after = Some(last.order.clone());

            let delete = async |text: &str| {
                let is_gone = self.delete_unchanged(to, text).await?;
                is_complete.set(is_complete.get() && is_gone);
                Ok(())
            };
            together(&found.results, |hit| delete(&hit.text)).await?;
        }
    }

    /// Deletes a document if it is still as it was found. Returns false if it has changed.
    async fn delete_unchanged(&self, to: &Target<'_>, text: &str) -> Result<bool, Problem> {
        let fields: Fields = serde_json::from_str(text).unwrap_or_default();
        if let Some(root) = fields.get(ROOT).and_then(text_of) {
            let at = self.calls.at(to.key(&root)).within(to.within);
            if at.run(Write::delete_nested(text)).await? == Outcome::Stored {
                return Ok(true);
            }
        }

        let (id, mut is_unchanged) =
            (id_of(to.schema, &fields).unwrap_or_default(), !fields.contains_key(ROOT));
        let at = self.calls.at(to.key(&id)).within(to.within);
        let mut has_duplicates = false;
        let removal = at.remove_if((), |stored| {
            (is_unchanged, has_duplicates) = (stored.text.value() == text, is_block(stored.text.value()));
            is_unchanged
        });
        removal.await?;

        if has_duplicates && !fields.contains_key(ROOT) {
            return Ok(at.run(Write::delete_nested(text)).await? == Outcome::Stored);
        }
        Ok(is_unchanged)
    }
}

/// Deletes the documents of deleted indexes until the node stops. The metadata lists these indexes, so another node
/// takes over if this one fails.
pub(super) async fn sweep(calls: Calls) {
    let core = calls.core().node.clone();
    let mut metadata = core.metadata.subscribe();
    let mut waits_until = core.clock.moment();
    while !core.is_stopping() {
        // During a restore, the documents arrive after the note of their deletion.
        let mut deleted = directory::deleted(&core.metadata.current());
        deleted.retain(|_| !core.metadata.restore().is_closed());

        let mut pause = SWEEP_EVERY;
        for prefix in deleted.into_iter().filter(|_| searching::nodes(&core).first() == Some(&core.id)) {
            // A contact from just before a pause must not count after it, so a link has to work for a while.
            let (verdict, now) = (may_delete_all(&core, SERVICE), core.clock.moment());
            if verdict.is_none() {
                waits_until = now + SWEEP_EVERY;
            }
            let Some(may_delete) = verdict.filter(|may_delete| !may_delete || now >= waits_until) else {
                pause = STANDBY_ASKED_EVERY;
                break;
            };
            match if may_delete { delete_all(&calls, &prefix).await } else { Ok(0) } {
                Ok(deleted) => {
                    tracing::info!(target: LOG_TARGET, deleted, "the documents of an index are deleted");
                    // If this fails, the next look finds no documents, and tries again.
                    let _ = change(&core, move |metadata, _| {
                        let _ = directory::forget_deleted(metadata, &prefix);
                        Ok(())
                    })
                    .await;
                }
                Err(problem) => {
                    tracing::warn!(
                        target: LOG_TARGET, why = problem.detail(),
                        "documents of a deleted index are left for later"
                    )
                }
            }
        }
        let _ = tokio::time::timeout(pause, metadata.changed()).await;
    }
}

async fn delete_all(calls: &Calls, prefix: &str) -> Result<usize, Problem> {
    let (mut after, mut deleted) = (StoredDocument::with_key(prefix.to_owned(), ()), 0);
    loop {
        let mut page = calls.list(Some(&after), DELETED_TOGETHER).await?;
        // A link may have brought the index back, and clients may write to it again.
        let indexes = directory::indexes(&calls.core().node.metadata.current());
        if indexes.iter().any(|(name, entry)| key(name, entry.incarnation, "") == prefix) {
            return Ok(deleted);
        }

        // A standby may have taken over meanwhile. The link would delete its documents, too.
        if may_delete_all(&calls.core().node, SERVICE) != Some(true) {
            return Err(Problem::unknown("a standby is not heard, or has taken over"));
        }

        page.retain(|document| document.key.starts_with(prefix));
        let Some(last) = page.last() else { return Ok(deleted) };

        (after, deleted) = (last.clone(), deleted + page.len());
        together(page, |document| async { Ok(calls.at(document.key).remove(()).await?) }).await?;
    }
}
