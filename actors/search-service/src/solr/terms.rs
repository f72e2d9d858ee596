//! `terms`: lists the words of fields that start with a prefix, each with its document count. Used for autocompletion.

use super::bad;
use super::output::{Entries, Output, entries};
use super::request::SolrRequest;
use ringwork_http::front::Problem;
use ringwork_search::request::{Details, Search, Words};
use std::collections::BTreeMap;

const WORDS_DEFAULT: i64 = 10;

pub(super) async fn answer(asking: &SolrRequest<'_>) -> Result<Entries, Problem> {
    let parameters = asking.parameters;
    let fields = parameters.names("terms.fl");
    if fields.is_empty() {
        return Err(bad("the parameter terms.fl names the fields whose words are counted"));
    }
    let by_count = match parameters.get("terms.sort") {
        None | Some("count") => true,
        Some("index") => false,
        Some(other) => return Err(bad(format!("terms.sort={other:?} is neither count nor index"))),
    };
    let count_min = parameters.count("terms.mincount", 1)?;
    let limit = usize::try_from(parameters.number("terms.limit", WORDS_DEFAULT)?).unwrap_or(usize::MAX);
    // In index order, the first words of each node are enough. Finding the most frequent words requires all of them.
    let words_max = if by_count || count_min > 1 || limit == usize::MAX { 0 } else { limit.max(1) };
    let prefix = parameters.get("terms.prefix").unwrap_or_default().to_owned();
    let words = Some(Words { fields: fields.clone(), prefix, words_max });
    let found = asking.find(Search { words, ..asking.search("*:*".to_owned()) }, Details::default()).await?;

    let shown = |counts: BTreeMap<String, u64>| {
        let mut words: Vec<(String, u64)> =
            counts.into_iter().filter(|(_, count)| *count >= count_min as u64).collect();
        if by_count {
            words.sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
        }
        Output::Pairs(
            words.into_iter().take(limit).map(|(word, count)| (Some(word), Output::count(count))).collect(),
        )
    };
    Ok(entries([(
        "terms",
        Output::Map(fields.into_iter().zip(found.field_counts.into_iter().map(shown)).collect()),
    )]))
}
