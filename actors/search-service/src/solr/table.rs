//! What becomes of each of Solr's parameters: it is obeyed, has no effect on results, or is refused. A name that Solr
//! does not have is ignored, as there: queries refer to such names with `$name`. The manual has this table.

use super::parameters::truth;
use super::{Parameters, bad};
use ringwork_http::front::Problem;
use ringwork_search::request::matches;
use ringwork_search::value::shown;

/// The routes that share parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Routes {
    All,
    /// `select`, `query`, `get`, `mlt`, `terms` and `spell`.
    Reads,
    Updates,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Support {
    Obeyed,
    /// Obeyed, and true or false.
    Flag,
    NoEffect,
    /// Unless it is false, which is Solr's default.
    Refused,
}

use Routes::{All, Reads, Updates};
use Support::{Flag, NoEffect, Obeyed, Refused};

/// The first row that has a name counts. `+` before a name allows `f.FIELD.` before it.
const TABLE: &[(Routes, Support, &str, &str)] = &[
    (
        All,
        Obeyed,
        "wt json.nl",
        "the format: `json`, `xml`, `csv` or `javabin`; counts as `flat`, `map`, `arrarr` or `arrmap`",
    ),
    (All, Flag, "omitHeader", "leaves out `responseHeader`"),
    (All, Obeyed, "timeAllowed timeout", "milliseconds; `http.request_timeout` at most"),
    (
        All,
        Obeyed,
        "df q.op defType sow",
        "where to search without a field; `AND` or `OR`; `lucene`, `dismax` or `edismax`; words one by one",
    ),
    (All, Obeyed, "NOW TZ", "the present in milliseconds, and the time zone, for dates such as `NOW/DAY`"),
    (
        All,
        Obeyed,
        "qf mm tie qs pf ps pf2 ps2 pf3 ps3 bq q.alt lowercaseOperators",
        "of `dismax` and `edismax`",
    ),
    (Updates, Obeyed, "stream.type", "for [files](#files): replaces the content type"),
    (Reads, Obeyed, "debug", "`query`, `results`, `timing` or `all`: see [debugging](#debugging)"),
    (Reads, Flag, "debugQuery debug.explain.structured", "as `debug=all`; explanations as trees"),
    (All, Obeyed, "_route_", "the id of the outermost document, to get or delete a nested one by its id"),
    (
        All,
        NoEffect,
        "indent version distrib shards.tolerant shards.preference preferLocalShards debug debugQuery debug.* rid \
         min_rf",
        "for Solr's own operation",
    ),
    (
        All,
        Refused,
        "bf boost uf stopwords mm.autoRelax f.*.qf json.wrf stream.* useParams collection shards tr",
        "",
    ),
    (Reads, Obeyed, "q fq json", "the query; filters; both as a JSON request, which can also be the body"),
    (Reads, Obeyed, "start rows sort", "the page, and its order: `price desc, id asc`"),
    (
        Reads,
        Obeyed,
        "cursorMark",
        "`*`, then each `nextCursorMark`: reads everything, without gaps while nodes come and go. Sort by a field \
         for that: scores change as documents are written",
    ),
    (Reads, Obeyed, "fl", "names, patterns (`*_s`), aliases (`cost:price`), `score`, `_version_`, `[child]`"),
    (Reads, Obeyed, "id ids", "of `get`"),
    (
        Reads,
        Obeyed,
        "echoParams qt csv.separator csv.mv.separator",
        "`none` leaves the parameters out of the header; the route, `select` if it is unknown; for `wt=csv`",
    ),
    (Reads, Flag, "csv.header", "for `wt=csv`"),
    (
        Reads,
        Flag,
        "facet +facet.missing +facet.contains.ignoreCase +facet.range.hardend",
        "switches facets on; options of them",
    ),
    (
        Reads,
        Obeyed,
        "facet.field facet.query facet.range facet.pivot",
        "what to count. `{!key=name ex=tag}` renames it, and leaves out the filters with `{!tag=tag}`",
    ),
    (
        Reads,
        Obeyed,
        "+facet.limit +facet.offset +facet.mincount +facet.sort +facet.prefix +facet.contains +facet.excludeTerms \
         +facet.pivot.mincount",
        "which values to show",
    ),
    (
        Reads,
        Obeyed,
        "+facet.range.start +facet.range.end +facet.range.gap +facet.range.other +facet.range.include",
        "the ranges",
    ),
    (Reads, Flag, "stats", "switches statistics on"),
    (Reads, Obeyed, "stats.field", "the least and largest value, count, sum, mean and deviation of a field"),
    (
        Reads,
        Flag,
        "hl hl.requireFieldMatch hl.defaultSummary hl.preserveMulti",
        "marks the words that were found; options of that",
    ),
    (
        Reads,
        Obeyed,
        "hl.fl hl.q hl.encoder +hl.snippets +hl.fragsize +hl.simple.pre +hl.simple.post +hl.tag.pre +hl.tag.post",
        "which fields and words, and how. Use `hl.encoder=html` for a web page",
    ),
    (Reads, Flag, "mlt mlt.boost mlt.match.include", "adds similar documents; options of that"),
    (
        Reads,
        Obeyed,
        "mlt.fl mlt.count mlt.mintf mlt.mindf mlt.maxdf mlt.minwl mlt.maxwl mlt.maxqt mlt.interestingTerms",
        "which words make documents similar",
    ),
    (Reads, Obeyed, "terms terms.fl terms.prefix terms.limit terms.sort terms.mincount", "of `terms`"),
    (
        Reads,
        Flag,
        "spellcheck spellcheck.extendedResults spellcheck.onlyMorePopular spellcheck.collate \
         spellcheck.collateExtendedResults",
        "adds [suggestions](#spelling); options of that",
    ),
    (
        Reads,
        Obeyed,
        "spellcheck.q spellcheck.dictionary spellcheck.count spellcheck.accuracy spellcheck.alternativeTermCount \
         spellcheck.maxResultsForSuggest spellcheck.maxCollations spellcheck.maxCollationTries \
         spellcheck.collateParam.*",
        "which words and queries are suggested",
    ),
    (
        Reads,
        NoEffect,
        "+facet.method facet.threads +facet.overrequest.* +facet.enum.cache.minDf +facet.range.method +hl.method \
         +hl.offsetSource +hl.maxAnalyzedChars hl.usePhraseHighlighter hl.highlightMultiTerm hl.weightMatches \
         minExactCount multiThreaded cache spellcheck.build spellcheck.reload spellcheck.maxCollationEvaluations \
         spellcheck.collateMaxCollectDocs group.* suggest.* expand.*",
        "choose how Solr works, or belong to something that is switched off",
    ),
    (
        Reads,
        Refused,
        "group collapse expand suggest tv clustering rq elevateIds excludeIds segmentTerminateEarly \
         json.* csv.* +facet.* +hl.* +stats.* mlt.* terms.* spellcheck.* explainOther",
        "",
    ),
    (Updates, Flag, "commit softCommit optimize", "waits until all nodes can find the changes"),
    (
        Updates,
        Flag,
        "overwrite failOnVersionConflicts",
        "with `false`: refuses to replace a document; skips one whose `_version_` differs",
    ),
    (Updates, Obeyed, "_version_", "for the documents that have none"),
    (Updates, Obeyed, "+separator +encapsulator +escape fieldnames skip skipLines", "for CSV"),
    (Updates, Flag, "header +trim +keepEmpty +split", "for CSV"),
    (
        Updates,
        Obeyed,
        "decimalSeparator dateOrder",
        "for CSV, and not in Solr: `comma` or `point`; `dmy` or `mdy`. See \
         [bulk loading](search.md#bulk-loading-csv-json-and-xml)",
    ),
    (Updates, Obeyed, "literal.*", "adds a field to the documents of CSV, and to that of a file"),
    (Updates, Obeyed, "fmap.*", "renames a field of a file's document"),
    (
        Updates,
        Obeyed,
        "uprefix defaultField",
        "for its fields that the schema lacks: a prefix, or one field for all",
    ),
    (Updates, Obeyed, "resource.name", "the value of `resourcename`"),
    (Updates, Flag, "lowernames", "names in lower case, with `_` for other signs"),
    (Updates, Flag, "literalsOverride", "with `false`: the file's values are added to the literal ones"),
    (Updates, Flag, "extractOnly ignoreTikaException", "see [files](#files)"),
    (Updates, Obeyed, "extractFormat", "`xml` or `text`, for `extractOnly`"),
    (Updates, Obeyed, "commitWithin", "in milliseconds"),
    (
        Updates,
        NoEffect,
        "waitSearcher waitFlush openSearcher expungeDeletes maxSegments",
        "changes are found within a second anyway",
    ),
    (
        Updates,
        Refused,
        "versions rollback prepareCommit update.* processor post-processor f srcField mapUniqueKeyOnly echo \
         json.command rowid rowidOffset +map capture captureAttr xpath resource.password \
         passwordsFile extraction.* tikaserver.*",
        "",
    ),
];

fn support(routes: Routes, name: &str) -> Option<Support> {
    let is_named = |pattern: &str| match pattern.strip_prefix('+') {
        Some(option) => {
            matches(option, name) || name.starts_with("f.") && matches(&format!("f.*.{option}"), name)
        }
        None => matches(pattern, name),
    };
    let mut rows = TABLE.iter().filter(|(of, ..)| [All, routes].contains(of));
    rows.find(|(_, _, names, _)| names.split(' ').any(is_named)).map(|(_, support, ..)| *support)
}

/// Refuses the parameters that would be ignored although Solr obeys them.
pub(super) fn check(routes: Routes, parameters: &Parameters) -> Result<(), Problem> {
    // Most requests have only these.
    let is_frequent = |name: &str| matches!(name, "q" | "fq" | "fl" | "rows" | "start" | "sort" | "wt");
    for (name, value) in parameters.0.iter().filter(|(name, _)| !is_frequent(name)) {
        match (support(routes, name), truth(value)) {
            (Some(Flag), None) => {
                return Err(bad(format!("{}={:?} is neither true nor false", shown(name), shown(value))));
            }
            (Some(Refused), _) if !["false", "off", ""].contains(&value.as_str()) => {
                return Err(bad(format!("{} is not supported", shown(name))));
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_be_ignored_is_refused() {
        let is_allowed = |form| check(Reads, &Parameters::of(form).unwrap()).is_ok();
        assert!(
            ["f.a.b.facet.limit=1", "mine=1", "group=false&group.field=a", "facet=ON"]
                .into_iter()
                .all(is_allowed)
        );
        assert!(
            !["facet.matches=a", "f.a.hl.encoder=html", "group=true", "json.facet=x", "hl=maybe"]
                .into_iter()
                .any(is_allowed)
        );
    }

    /// With `RINGWORK_WRITE_DOCS=1` it writes the table.
    #[test]
    fn the_manual_has_the_table() {
        let mut table = "| routes | parameters | what they do |\n|---|---|---|\n".to_owned();
        for (routes, support, names, meaning) in TABLE {
            let routes = match routes {
                All => "all",
                Reads => "searches",
                Updates => "`update`",
            };
            let name =
                |name: &str| name.strip_prefix('+').map_or(format!("`{name}`"), |name| format!("`{name}`¹"));
            let meaning = match support {
                Obeyed | Flag => (*meaning).to_owned(),
                NoEffect => format!("*no effect*: {meaning}"),
                Refused => "*refused*".to_owned(),
            };
            table += &format!(
                "| {routes} | {} | {meaning} |\n",
                names.split(' ').map(name).collect::<Vec<_>>().join(", ")
            );
        }

        let (path, mark) =
            (concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/solr.md"), "<!-- parameters -->\n");
        let page = std::fs::read_to_string(path).unwrap();
        let [before, written, after] = page.split(mark).collect::<Vec<_>>()[..] else { panic!("two marks") };
        match std::env::var_os("RINGWORK_WRITE_DOCS") {
            Some(_) => std::fs::write(path, [before, &table, after].join(mark)).unwrap(),
            None => assert_eq!(written, table, "run this test with RINGWORK_WRITE_DOCS=1"),
        }
    }
}
