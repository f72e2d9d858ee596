//! `terms`: lists the words of fields that start with a prefix, each with its document count. Used for autocompletion.

use super::{Answered, Parameters, bad, directory_problem, problem, timeout};
use crate::services::search::SearchNode;
use ringwork_node::front::Problem;
use ringwork_search::request::{Search, Words};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const WORDS_DEFAULT: i64 = 10;
const UNSUPPORTED: [&str; 5] = ["terms.lower", "terms.upper", "terms.regex", "terms.list", "terms.maxcount"];

pub(super) async fn answer(
    search: &SearchNode,
    name: &str,
    parameters: &Parameters,
) -> Result<Answered, Problem> {
    search.cluster.index(name).map_err(|error| directory_problem(&error))?;
    if let Some(name) = UNSUPPORTED.into_iter().find(|name| parameters.get(name).is_some()) {
        return Err(bad(format!("{name} is not supported; there is terms.prefix")));
    }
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
    let asked = Search {
        index: name.to_owned(),
        query: "*:*".to_owned(),
        words: Some(Words { fields: fields.clone(), prefix, words_max }),
        now_ms: search.core().clock.wall_ms(),
        within_ms: timeout(search, parameters)?.as_millis() as u64,
        ..Search::default()
    };
    let found = search.cluster.find(asked).await.map_err(|failure| problem(&failure))?;
    let shown = |counts: BTreeMap<String, u64>| -> Value {
        let mut words: Vec<(String, u64)> =
            counts.into_iter().filter(|(_, count)| *count >= count_min as u64).collect();
        if by_count {
            words.sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
        }
        words.into_iter().take(limit).flat_map(|(word, count)| [json!(word), json!(count)]).collect()
    };
    let words: Map<String, Value> =
        fields.into_iter().zip(found.field_counts.into_iter().map(shown)).collect();
    let body = Map::from_iter([("terms".to_owned(), Value::Object(words))]);
    Ok(Answered { body, as_xml: parameters.wants_xml(), ..Answered::default() })
}
