//! Queries of secondary indexes, page by page. The [module](ringwork_kv::index) defines what a vnode returns, and the
//! runtime chooses the vnodes and handles unavailable ones.

use super::index::{IndexMatch, IndexQuery};
use super::{Kv, KvFailure, KvInputError, KvStore};
use futures_util::StreamExt;
use ringwork_cluster::request::Listing;
use ringwork_core::listing::state::CoverageFailure;
use std::time::Duration;

/// Which of the entries of a query are returned. By default all are.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Paging {
    /// The most entries, 1 or more.
    pub results_max: Option<usize>,
    /// [`Matches::continuation`] of the page before.
    pub continuation: Option<String>,
}

/// See [`KvStore::query`].
pub struct Matches {
    listing: Listing<Kv>,
    query: IndexQuery,
    /// How many entries the page still takes.
    room: Option<usize>,
    last_row: Vec<u8>,
}

impl KvStore {
    /// Finds the entries of a secondary index, in the order of their terms and then of their keys. Each object is read
    /// from one replica.
    pub fn query(&self, query: IndexQuery, paging: &Paging, within: Duration) -> Result<Matches, KvFailure> {
        let (bucket_type, bucket) = query.bucket();
        let conflicts = self.bucket_props(bucket_type, bucket)?.conflicts();
        let after = paging.continuation.as_deref().map(|text| query.row_after(text)).transpose()?;
        if paging.results_max == Some(0) {
            return Err(KvInputError::Query("max_results must be 1 or more".to_owned()).into());
        }
        self.check_upgraded()?;

        self.statistics.queries.add(self.now());
        let replicas = self.replicas_of(bucket_type, bucket);
        let list = self.unexpired(query.to_list(conflicts));
        let mut covering = self.calls.coverage(list).replicas(replicas).after(after).within(within);
        if let Some(rows) = paging.results_max {
            covering = covering.rows_max(rows);
        }
        let listing = covering.list().map_err(KvFailure::Refused)?;
        Ok(Matches { listing, query, room: paging.results_max, last_row: Vec::new() })
    }
}

impl Matches {
    /// The next entries, or `None` at the end. After an error, the entries so far are right but incomplete.
    pub async fn next(&mut self) -> Result<Option<Vec<IndexMatch>>, CoverageFailure> {
        let Some(rows) = self.listing.next().await.transpose()? else { return Ok(None) };
        self.room = self.room.map(|room| room.saturating_sub(rows.len()));
        if let Some(last) = rows.last() {
            self.last_row = last.0.to_vec();
        }
        Ok(Some(rows.iter().filter_map(|row| self.query.entry_of(&row.0)).collect()))
    }

    /// At the end: the text that asks for the next page, if this one is full.
    pub fn continuation(&self) -> Option<String> {
        (self.room == Some(0)).then(|| self.query.continuation(&self.last_row))
    }
}
