//! A cache of the cluster-wide term frequencies of queries. Entries are valid for one second, so a frequent or paged
//! query fetches them from the nodes once per second. The caller does the fetching.

use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use ringwork_search::request::{Search, Statistics};
use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

/// How long an entry is valid.
const USED_FOR: Duration = Duration::from_secs(1);
/// Maximum number of cached queries.
const QUERIES_MAX: usize = 1024;
/// Longer queries are not cached.
const QUERY_BYTES_MAX: usize = 1024;

/// The cache key: the parts of a search that determine which terms are counted, and in which index.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Query {
    index: String,
    incarnations: Vec<u64>,
    text: String,
    default_field: Option<String>,
}

impl Query {
    /// The key for a search, given once per source of the index. `None` if the query is too long.
    pub(super) fn of(each: &[Search]) -> Option<Self> {
        let search = each.first().filter(|search| search.query.len() <= QUERY_BYTES_MAX)?;
        Some(Self {
            index: search.index.clone(),
            incarnations: each.iter().map(|search| search.incarnation).collect(),
            text: search.query.clone(),
            default_field: search.default_field.clone(),
        })
    }
}

/// Term frequencies by query, with the time when they were fetched.
#[derive(Default)]
pub(super) struct KeptFrequencies(Mutex<HashMap<Query, (Moment, Statistics)>>);

impl KeptFrequencies {
    /// The frequencies for a query, if they were counted less than a second ago.
    pub(super) fn get(&self, query: &Query, now: Moment) -> Option<Statistics> {
        let kept = locked(&self.0);
        kept.get(query).filter(|(since, _)| now < *since + USED_FOR).map(|(_, counted)| counted.clone())
    }

    /// Caches the combined frequencies of all nodes.
    pub(super) fn keep(&self, query: Query, now: Moment, counted: Statistics) {
        let mut kept = locked(&self.0);
        if kept.len() >= QUERIES_MAX {
            kept.retain(|_, (since, _)| now < *since + USED_FOR);
        }
        if kept.len() < QUERIES_MAX {
            kept.insert(query, (now, counted));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(text: &str, incarnation: u64) -> Query {
        let search = Search { query: text.to_owned(), incarnation, ..Search::default() };
        Query::of(&[search]).unwrap()
    }

    #[test]
    fn frequencies_are_cached_for_a_second_per_query_and_index() {
        let kept = KeptFrequencies::default();
        let (begun, counted) = (Duration::from_secs(7), Statistics { documents: 3, ..Statistics::default() });
        kept.keep(query("a", 1), begun, counted.clone());
        assert_eq!(kept.get(&query("a", 1), begun + Duration::from_millis(999)), Some(counted));
        assert_eq!(kept.get(&query("a", 1), begun + Duration::from_secs(1)), None);
        assert_eq!(kept.get(&query("b", 1), begun), None);
        assert_eq!(kept.get(&query("a", 2), begun), None, "the index was created anew");
    }

    #[test]
    fn the_cache_is_bounded_and_evicts_expired_entries() {
        let kept = KeptFrequencies::default();
        let later = USED_FOR + Duration::from_secs(1);
        for number in 0..=QUERIES_MAX as u64 {
            kept.keep(query("a", number), Duration::ZERO, Statistics::default());
        }
        assert_eq!(kept.get(&query("a", QUERIES_MAX as u64), Duration::ZERO), None);
        kept.keep(query("b", 0), later, Statistics::default());
        assert!(kept.get(&query("b", 0), later).is_some());
        assert_eq!(kept.0.lock().unwrap().len(), 1);
        let long = Search { query: "a".repeat(QUERY_BYTES_MAX + 1), ..Search::default() };
        assert!(Query::of(&[long]).is_none());
    }
}
