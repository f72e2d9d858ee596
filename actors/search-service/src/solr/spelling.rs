//! `spellcheck` and the route `spell`: suggests words of the index for those of a query, and corrected queries, which
//! Solr calls collations. The rules are those of Solr's `DirectSolrSpellChecker` with its defaults.
//!
//! `typed` finds the words of a query, and `ranking` orders suggestions and their combinations.

mod ranking;
mod typed;

use super::output::{Entries, Output, entries};
use super::request::SolrRequest;
use super::{Parameters, bad, select};
use ranking::{CANDIDATES_MAX, Combinations, Suggestion, best};
use ringwork_http::front::Problem;
use ringwork_search::request::{Details, Search, Words};
use ringwork_search::schema::Kind;
use ringwork_search::value::shown;
use std::collections::BTreeMap;
use typed::{TypedWord, corrected};

/// The defaults of the route `spell`, as in the configuration that comes with Solr.
const DEFAULTS: [(&str, &str); 9] = [
    ("spellcheck", "true"),
    ("spellcheck.extendedResults", "true"),
    ("spellcheck.count", "10"),
    ("spellcheck.alternativeTermCount", "5"),
    ("spellcheck.maxResultsForSuggest", "5"),
    ("spellcheck.collate", "true"),
    ("spellcheck.collateExtendedResults", "true"),
    ("spellcheck.maxCollationTries", "10"),
    ("spellcheck.maxCollations", "5"),
];
/// The most suggestions for a word, collations, and tries. Each try is a search.
const COUNT_MAX: usize = 100;
/// Words of these lengths get suggestions.
const LETTERS: std::ops::RangeInclusive<usize> = 4..=255;
const EDITS_MAX: u8 = 2;
const ACCURACY_DEFAULT: f32 = 0.5;
/// A word in a larger share of the documents counts as correct.
const RARE_SHARE_MAX: f64 = 0.01;

pub(super) fn add_defaults(parameters: &mut Parameters) {
    // The first value of a parameter counts.
    parameters.0.extend(DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())));
}

struct Options {
    /// The field whose words are suggested.
    field: String,
    count: usize,
    /// The number of suggestions for a word that is in the index.
    alternatives: usize,
    only_more_popular: bool,
    accuracy: f32,
    collations_max: usize,
    tries_max: usize,
}

impl Options {
    fn of(asking: &SolrRequest<'_>) -> Result<Self, Problem> {
        let parameters = asking.parameters;
        let count = |name, otherwise| match parameters.count(name, otherwise)? {
            count @ 0..=COUNT_MAX => Ok(count),
            count => Err(bad(format!("{name}={count} is above {COUNT_MAX}"))),
        };
        let accuracy = parameters.get("spellcheck.accuracy").map_or(Ok(ACCURACY_DEFAULT), |text| {
            let accuracy = text.trim().parse().ok().filter(|accuracy| (0.0..=1.0).contains(accuracy));
            accuracy
                .ok_or_else(|| bad(format!("spellcheck.accuracy={:?} is not between 0 and 1", shown(text))))
        })?;

        Ok(Self {
            field: field(asking)?,
            count: count("spellcheck.count", 1)?,
            alternatives: count("spellcheck.alternativeTermCount", 0)?,
            only_more_popular: parameters.flag("spellcheck.onlyMorePopular"),
            accuracy,
            collations_max: count("spellcheck.maxCollations", 1)?,
            tries_max: count("spellcheck.maxCollationTries", 0)?,
        })
    }
}

/// The field that `spellcheck.dictionary` names, or the default one.
fn field(asking: &SolrRequest<'_>) -> Result<String, Problem> {
    let parameters = asking.parameters;
    let name = match parameters.all("spellcheck.dictionary").collect::<Vec<_>>()[..] {
        [] | ["default"] => {
            parameters.get("df").filter(|name| !name.is_empty()).or(asking.schema.default_field.as_deref())
        }
        [name] => Some(name),
        _ => return Err(bad("send spellcheck.dictionary once")),
    };

    let name =
        name.ok_or_else(|| bad("spellcheck needs a field: name one with spellcheck.dictionary or df"))?;
    match asking.schema.definition(name).map(|field| &field.kind) {
        Some(Kind::Text(_) | Kind::Word) => Ok(name.to_owned()),
        _ => Err(bad(format!(
            "spellcheck takes its words from {:?}, which is no field of text or strings",
            shown(name)
        ))),
    }
}

/// The number of results above which a search gets no suggestions. A number below 1 is a share of the documents that
/// pass the narrowest filter; without filters there is no limit then.
async fn results_max(asking: &SolrRequest<'_>) -> Result<Option<u64>, Problem> {
    let name = "spellcheck.maxResultsForSuggest";
    let Some(text) = asking.parameters.get(name) else { return Ok(None) };
    let Some(share) = text.trim().parse::<f64>().ok().filter(|share| *share > 0.0 && *share < 1.0) else {
        return Ok(Some(asking.parameters.count(name, 0)? as u64));
    };

    let mut counts = Vec::new();
    for filter in select::query_and_filters(asking)?.0.filters {
        counts.push(count(asking, asking.search(filter)).await?);
    }
    Ok(counts.into_iter().min().map(|documents| (share * documents as f64).round() as u64))
}

async fn count(asking: &SolrRequest<'_>, search: Search) -> Result<u64, Problem> {
    Ok(asking.find(search, Details::default()).await?.total)
}

/// A word of the query, and what could replace it.
struct Checked {
    typed: TypedWord,
    /// The number of documents that have it.
    documents: u64,
    suggestions: Vec<Suggestion>,
    /// Whether a collation may leave it as it is.
    may_stay: bool,
}

/// `results` is the number of documents that the search has found.
pub(super) async fn answer(asking: &SolrRequest<'_>, results: u64) -> Result<Entries, Problem> {
    let (parameters, options) = (asking.parameters, Options::of(asking)?);
    let (text, words) = typed::words(asking, &options.field)?;
    let (results_max, mut checked) = (results_max(asking).await?, Vec::new());
    if results_max.is_none_or(|most| results <= most) {
        checked = check(asking, words, &options).await?;
    }

    // Solr's `select` has no spell checker unless one is configured, and pysolr's suite expects that answer.
    let is_extended = parameters.flag("spellcheck.extendedResults");
    let doubted: Vec<_> = checked.iter().filter(|word| !word.suggestions.is_empty()).collect();
    if doubted.is_empty() && !is_extended {
        return Ok(Entries::new());
    }

    let suggestions = doubted.iter().map(|word| shown_word(word, text, is_extended));
    let mut all = entries([("suggestions", Output::Pairs(suggestions.collect()))]);
    if is_extended {
        let is_correct = results > results_max.unwrap_or(0);
        all.push(("correctlySpelled".to_owned(), Output::Bool(is_correct)));
    }
    if parameters.flag("spellcheck.collate") {
        all.push(("collations".to_owned(), collations(asking, text, &checked, &options).await?));
    }
    Ok(entries([("spellcheck", Output::Map(all))]))
}

/// The words that get suggestions or may stay.
async fn check(
    asking: &SolrRequest<'_>,
    words: Vec<TypedWord>,
    options: &Options,
) -> Result<Vec<Checked>, Problem> {
    // Most words are in the index. Finding that out costs much less than looking for similar ones.
    let own = similar(asking, &options.field, words.iter(), 0).await?;
    let counted = |(typed, counts): (TypedWord, BTreeMap<String, u64>)| {
        let documents = counts.into_values().sum();
        Checked {
            typed,
            documents,
            suggestions: Vec::new(),
            may_stay: options.alternatives > 0 && documents > 0,
        }
    };
    let mut words: Vec<Checked> = words.into_iter().zip(own).map(counted).collect();

    let checks_known = options.only_more_popular || options.alternatives > 0;
    let mut documents_max = 0;
    if checks_known && words.iter().any(|word| word.documents > 0) {
        let all = count(asking, asking.search("*:*".to_owned())).await?;
        documents_max = (all as f64 * RARE_SHARE_MAX).ceil() as u64;
    }
    let is_doubted = |word: &&mut Checked| {
        word.documents <= documents_max && LETTERS.contains(&word.typed.word.chars().count())
    };
    let doubted: Vec<&mut Checked> = words.iter_mut().filter(is_doubted).collect();

    let candidates =
        similar(asking, &options.field, doubted.iter().map(|word| &word.typed), EDITS_MAX).await?;
    for (word, candidates) in doubted.into_iter().zip(candidates) {
        word.suggestions = best(&word.typed.word, candidates, options.accuracy);
        word.suggestions.retain(|other| !options.only_more_popular || other.documents > word.documents);
        word.suggestions.truncate(if word.may_stay { options.alternatives } else { options.count });
    }
    words.retain(|word| word.may_stay || !word.suggestions.is_empty());
    Ok(words)
}

/// For each word those of the field within some edits of it, with the number of their documents.
async fn similar<'a>(
    asking: &SolrRequest<'_>,
    field: &str,
    words: impl Iterator<Item = &'a TypedWord>,
    edits: u8,
) -> Result<Vec<BTreeMap<String, u64>>, Problem> {
    let mut details = Details::default();
    details.similar_words = words.map(|typed| (typed.word.clone(), edits)).collect();
    if details.similar_words.is_empty() {
        return Ok(Vec::new());
    }

    let words =
        Some(Words { fields: vec![field.to_owned()], prefix: String::new(), words_max: CANDIDATES_MAX });
    Ok(asking.find(Search { words, ..asking.search("*:*".to_owned()) }, details).await?.field_counts)
}

fn shown_word(word: &Checked, text: &str, is_extended: bool) -> (Option<String>, Output) {
    // Solr counts as Java does.
    let offset = |bytes: usize| Output::count(text[..bytes].encode_utf16().count() as u64);
    let mut all = entries([
        ("numFound", Output::count(word.suggestions.len() as u64)),
        ("startOffset", offset(word.typed.place.start)),
        ("endOffset", offset(word.typed.place.end)),
    ]);
    all.extend(is_extended.then(|| ("origFreq".to_owned(), Output::count(word.documents))));

    let shown = |Suggestion { word, documents }: &Suggestion| match is_extended {
        true => Output::Map(entries([("word", Output::text(word)), ("freq", Output::count(*documents))])),
        false => Output::text(word),
    };
    all.push(("suggestion".to_owned(), Output::List(word.suggestions.iter().map(shown).collect())));
    (Some(word.typed.word.clone()), Output::Map(all))
}

/// The best corrected queries. With tries, only those that find something.
async fn collations(
    asking: &SolrRequest<'_>,
    text: &str,
    words: &[Checked],
    options: &Options,
) -> Result<Output, Problem> {
    let choices = |word: &'_ Checked| word.suggestions.len() + usize::from(word.may_stay);
    let is_tried = options.tries_max > 0;
    // The first one is the query itself if all of its words may stay.
    let unchanged = usize::from(words.iter().all(|word| word.may_stay));
    let wanted = if is_tried { options.tries_max } else { options.collations_max };
    let combinations = Combinations::new(words.iter().map(choices).collect(), unchanged + wanted);

    let mut all = Vec::new();
    for choice in combinations.skip(unchanged) {
        if all.len() == options.collations_max {
            break;
        }
        let changes: Vec<_> =
            words.iter().zip(choice).map(|(word, at)| (&word.typed, word.choice(at))).collect();
        let query = corrected(text, &changes);
        let results = if is_tried { results_of(asking, &query).await? } else { 0 };
        if results > 0 || !is_tried {
            all.push((Some("collation".to_owned()), shown_collation(asking, query, results, &changes)));
        }
    }
    Ok(Output::Pairs(all))
}

impl Checked {
    /// The word itself comes first, if it may stay.
    fn choice(&self, number: usize) -> &str {
        number.checked_sub(self.may_stay.into()).map_or(&self.typed.word, |at| &self.suggestions[at].word)
    }
}

/// The number of documents that the search finds with another query.
async fn results_of(asking: &SolrRequest<'_>, query: &str) -> Result<u64, Problem> {
    let own = asking.parameters.0.iter().filter_map(|(name, value)| {
        Some((name.strip_prefix("spellcheck.collateParam.").filter(|name| *name != "q")?, value.clone()))
    });
    let parameters = asking.parameters.with(&own.chain([("q", query.to_owned())]).collect::<Vec<_>>());
    super::table::check(super::Routes::Reads, &parameters)?;

    let other = asking.with(&parameters)?;
    let counted = async { count(&other, select::query_and_filters(&other)?.0).await };
    match counted.await {
        // The text of `spellcheck.q` need not be a valid query.
        Err(problem) if problem.status().is_client_error() && parameters.get("spellcheck.q").is_some() => {
            Ok(0)
        }
        counted => counted,
    }
}

fn shown_collation(
    asking: &SolrRequest<'_>,
    query: String,
    results: u64,
    changes: &[(&TypedWord, &str)],
) -> Output {
    if !asking.parameters.flag("spellcheck.collateExtendedResults") {
        return Output::Text(query);
    }
    let changes = changes.iter().map(|(typed, other)| (Some(typed.word.clone()), Output::text(*other)));
    Output::Map(entries([
        ("collationQuery", Output::Text(query)),
        ("hits", Output::Long(results.cast_signed())),
        ("misspellingsAndCorrections", Output::Pairs(changes.collect())),
    ]))
}
