//! Compares the index with the reference implementation on a table of queries, and tests its other operations.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on has failed

mod plain;

use plain::{Corpus, NOW_MS, QUERIES, documents};
use ringwork_core::ids::Partition;
use ringwork_index::node_index::Notes;
use ringwork_index::{NodeIndex, Reading};
use ringwork_search::document::{Fields, prepare};
use ringwork_search::order::{self, SortValue};
use ringwork_search::request::{
    Details, EXPLANATION, Facets, Found, Highlight, Hit, Search, SearchFailure, Words,
};
use ringwork_search::schema::{DEFAULT_XML, Schema, default_schema};
use serde_json::json;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};

/// Parsing it for each document would take most of the time of these tests.
static DEFAULT_SCHEMA: LazyLock<Schema> = LazyLock::new(default_schema);

fn partition(number: usize) -> Partition {
    Partition(number as u16 % 3)
}

/// An index, and the notes of its last commit.
fn open(directory: Option<&Path>, schema: &str) -> (Arc<NodeIndex>, Notes) {
    let (index, notes) = NodeIndex::open(directory, schema).unwrap();
    (Arc::new(index), notes)
}

/// An index of the corpus, in several segments.
fn index(directory: Option<&Path>) -> Arc<NodeIndex> {
    let (index, notes) = open(directory, DEFAULT_XML);
    assert!(notes.is_empty());
    for (number, fields) in documents().into_iter().enumerate() {
        let (id, text) = prepare(&DEFAULT_SCHEMA, fields, NOW_MS).unwrap();
        index.put(&id, partition(number), &[&text]).unwrap();
        if number % 7 == 0 {
            index.commit(&Notes::new()).unwrap();
        }
    }
    index.commit(&Notes::from([("read".to_owned(), "all".to_owned())])).unwrap();
    index
}

fn find(index: &Arc<NodeIndex>, search: &Search) -> Result<Found, SearchFailure> {
    let is_hurried = search.within_ms == 0;
    Reading::of(index).find(search, true, Arc::new(move || is_hurried))
}

fn search(query: &str) -> Search {
    Search {
        query: query.to_owned(),
        results_max: 100,
        partitions: (0..3).map(Partition).collect(),
        now_ms: NOW_MS,
        within_ms: 60_000,
        ..Search::default()
    }
}

fn ids(found: &Found) -> Vec<String> {
    let id = |hit: &Hit| {
        let fields: Fields = serde_json::from_str(&hit.text).unwrap();
        fields["id"].as_str().unwrap().to_owned()
    };
    found.results.iter().map(id).collect()
}

#[test]
fn every_query_finds_what_a_plain_scan_finds_in_the_same_order() {
    let corpus = Corpus::new();
    let backwards = open(None, DEFAULT_XML).0;
    for (number, fields) in documents().into_iter().enumerate().rev() {
        let (id, text) = prepare(&DEFAULT_SCHEMA, fields, NOW_MS).unwrap();
        backwards.put(&id, partition(number), &[&text]).unwrap();
    }
    backwards.commit(&Notes::new()).unwrap();
    let mut wrong = Vec::new();
    for (index, query) in
        [index(None), backwards].iter().flat_map(|index| QUERIES.lines().map(move |q| (index, q)))
    {
        let expected = corpus.find(query);
        let found = match find(index, &search(query)) {
            Ok(found) => found,
            Err(error) => {
                wrong.push(format!("{query}: {error}"));
                continue;
            }
        };
        let scores: Vec<(String, f32)> =
            ids(&found).into_iter().zip(found.results.iter().map(|hit| hit.score)).collect();
        let same = |((id, score), (expected, other)): (&(String, f32), &(String, f64))| {
            // Equal scores can differ in the last digit, and then the order differs, too.
            (f64::from(*score) - other).abs() <= 1e-3 * other.abs().max(1e-3)
                && (id == expected
                    || scores.iter().any(|(id, near)| id == expected && (near - score).abs() < 1e-3))
        };
        if scores.len() != expected.len() || !scores.iter().zip(&expected).all(same) {
            wrong.push(format!("{query}:\n  found    {scores:?}\n  expected {expected:?}"));
        }
        assert_eq!(found.total as usize, scores.len());
    }
    assert!(QUERIES.lines().count() >= 200);
    assert!(wrong.is_empty(), "{} wrong\n{}", wrong.len(), wrong.join("\n"));
}

/// Checks that the value of the next line follows from those below it, and returns it.
fn recalculated(lines: &mut &[String]) -> f32 {
    let depth = |line: &String| line.len() - line.trim_start().len();
    let line = lines.split_off_first().unwrap();
    let (value, text) = line.trim_start().split_once(" = ").unwrap();
    let mut parts = Vec::new();
    while lines.first().is_some_and(|next| depth(next) > depth(line)) {
        parts.push(recalculated(lines));
    }

    let named =
        |name: &str| text.split_once(name).unwrap().1.split(',').next().unwrap().parse::<f32>().unwrap();
    let (value, most) = (value.parse::<f32>().unwrap(), parts.iter().copied().fold(0.0, f32::max));
    let expected = match text {
        "sum of:" => parts.iter().sum(),
        "max plus 0.5 times others of:" => most + 0.5 * (parts.iter().sum::<f32>() - most),
        _ if text.ends_with("product of:") => parts.iter().product(),
        _ if text.starts_with("tf, ") => {
            named(" freq = ")
                / (named(" freq = ") + 1.2 * (0.25 + 0.75 * named(" dl = ") / named(" avgdl = ")))
        }
        _ => value,
    };
    assert!((value - expected).abs() <= 1e-4 * expected, "{line}: {expected}");
    value
}

#[test]
fn explanations_add_up_to_the_scores() {
    let (index, mut details) = (index(None), Details::default());
    details.explains = true;
    let more = ["{!edismax qf='title^2 text' tie=0.5 pf=text}rust ring", "{!terms f=id}1,2", "-rust"];

    for query in QUERIES.lines().chain(more) {
        let found = Reading::of(&index).find_with(&search(query), &details, true, Arc::new(|| false));
        for hit in found.unwrap().results {
            let lines = &hit.highlights[EXPLANATION];
            let value = recalculated(&mut &lines[..]);
            assert!((value - hit.score).abs() <= 1e-4 * value, "{query}: {} {lines:#?}", hit.score);
        }
    }
}

#[test]
fn statistics_are_those_of_the_requested_partitions_without_deleted_documents() {
    // Enough for the counts of words to be kept.
    let with_documents = |is_there: &dyn Fn(usize) -> bool| {
        let index = open(None, DEFAULT_XML).0;
        for number in (0..1800).filter(|number| is_there(*number)) {
            let body = format!("rust {}", "ring ".repeat(number % 97));
            let fields = json!({"id": number, "body": body, "tags_ss": ["a", (number % 5).to_string()]});
            let (id, text) =
                prepare(&DEFAULT_SCHEMA, serde_json::from_value(fields).unwrap(), NOW_MS).unwrap();
            index.put(&id, partition(number), &[&text]).unwrap();
        }
        index.commit(&Notes::new()).unwrap();
        index
    };
    let asked = Search { partitions: vec![Partition(1)], ..search("body:(rust ring) tags_ss:3") };
    let of = |index: &Arc<NodeIndex>, has_others| {
        let (reading, never) = (Reading::of(index), Arc::new(|| false));
        (
            reading.statistics(&asked, has_others, never.clone()),
            reading.find(&asked, has_others, never).unwrap().best_score,
        )
    };

    let all = with_documents(&|_| true);
    assert_eq!(of(&all, true), of(&with_documents(&|number| number % 3 == 1), false));

    (0..500).for_each(|number| all.remove(&number.to_string()).unwrap());
    all.commit(&Notes::new()).unwrap();
    assert_eq!(of(&all, true), of(&with_documents(&|number| number % 3 == 1 && number >= 500), false));
    assert_eq!(of(&all, false), of(&with_documents(&|number| number >= 500), false));
}

#[test]
fn stable_scores_do_not_depend_on_the_parts_of_an_index() {
    let mut details = Details::default();
    details.has_stable_scores = true;
    let stable = |index: &Arc<NodeIndex>, query: &str| {
        Reading::of(index).find_with(&search(query), &details, true, Arc::new(|| false)).unwrap()
    };

    // Which word is the rarest differs from part to part.
    let [in_parts, in_one_part] = [20, 100].map(|part_size| {
        let index = open(None, DEFAULT_XML).0;
        for number in 0..100 {
            let word =
                |(word, at): (&str, usize)| format!("{word} ").repeat((number * at + number / 20) % (at + 2));
            let text = |from| ["a", "b", "c", "d", "e"].into_iter().zip(from..).map(word).collect::<String>();
            let fields = serde_json::from_value(json!({"id": number, "x": text(3), "y": text(5)})).unwrap();
            let (id, text) = prepare(&DEFAULT_SCHEMA, fields, NOW_MS).unwrap();
            index.put(&id, partition(number), &[&text]).unwrap();
            if (number + 1) % part_size == 0 {
                index.commit(&Notes::new()).unwrap();
            }
        }
        index
    });
    let queries =
        ["x:(+a +b +c +d +e)", "x:(a b c^0.3 -d e)", "{!edismax qf='x y^2 text' tie=0.3 mm=3}a b c d"];
    queries
        .iter()
        .for_each(|query| assert_eq!(stable(&in_parts, query), stable(&in_one_part, query), "{query}"));

    let corpus = index(None);
    let all =
        queries.iter().map(|query| (&in_parts, *query)).chain(QUERIES.lines().map(|query| (&corpus, query)));
    for (index, query) in all {
        let (found, usual) = (stable(index, query), find(index, &search(query)).unwrap());
        let is_near = |(one, other): (&Hit, &Hit)| (one.score - other.score).abs() <= 1e-5 * one.score;
        assert!(
            found.total == usual.total && found.results.iter().zip(&usual.results).all(is_near),
            "{query}"
        );
    }
}

#[test]
fn a_field_without_words_changes_no_score() {
    // With a hundred other text fields first, it has no slot of its own.
    for others in [0, 100] {
        let index = open(None, DEFAULT_XML).0;
        let score_after = |document: serde_json::Value| {
            let (id, text) =
                prepare(&DEFAULT_SCHEMA, serde_json::from_value(document).unwrap(), NOW_MS).unwrap();
            index.put(&id, partition(0), &[&text]).unwrap();
            index.commit(&Notes::new()).unwrap();
            find(&index, &search("body_en:rust")).unwrap().best_score
        };
        let names = (0..others).map(|number| format!("f{number}_t")).chain(["id".to_owned()]);
        assert_eq!(score_after(names.map(|name| (name, "0")).collect()), None);

        let alone = score_after(json!({"id": "1", "body_en": "rust rings"})).unwrap();
        assert_eq!(score_after(json!({"id": "2", "body_en": "of the"})), Some(alone));
    }
}

#[test]
fn results_are_sorted_and_read_page_by_page() {
    let index = index(None);
    for sort in [
        "price desc",
        "author_s asc, price desc",
        "author_s desc",
        "at_dt asc",
        "missing_i asc",
        "score desc",
    ] {
        let whole = Search { sort: order::parse(sort).unwrap(), ..search("*:* ring") };
        let all = ids(&find(&index, &whole).unwrap());
        assert_eq!(all.len(), 24);
        let (mut read, mut after) = (Vec::new(), None);
        loop {
            let page = Search { results_max: 5, after, ..whole.clone() };
            let found = find(&index, &page).unwrap();
            assert_eq!(found.total, 24);
            let Some(last) = found.results.last() else { break };
            let cursor = order::cursor_after(&whole.sort, &last.order);
            after = Some(order::cursor(&cursor, &whole.sort).unwrap());
            read.extend(ids(&found));
        }
        assert_eq!(read, all, "{sort}");
    }
    let by_price = Search { sort: order::parse("price desc").unwrap(), results_max: 2, ..search("ring") };
    assert_eq!(ids(&find(&index, &by_price).unwrap()), ["b22", "b17"]);
    // If the cursor's value no longer exists, the page starts at the next value.
    let after = Some(vec![SortValue::Word("bobby".to_owned()), SortValue::Long(i64::MIN)]);
    for (sort, next) in [("author_s asc", "b03"), ("author_s desc", "b02")] {
        let page = Search { sort: order::parse(sort).unwrap(), after: after.clone(), ..search("*:*") };
        assert_eq!(ids(&find(&index, &page).unwrap())[0], next);
    }
    let impossible = Search { sort: order::parse("title_t asc").unwrap(), ..search("*:*") };
    assert!(matches!(find(&index, &impossible), Err(SearchFailure::Wrong(_))));
}

#[test]
fn facets_are_counted_and_matches_are_highlighted() {
    let index = index(None);
    let facets = Facets {
        fields: ["tags_ss", "year_i", "sold_b", "missing_s"].map(str::to_owned).to_vec(),
        values_max: 0,
        queries: vec!["price:[30 TO *]".to_owned()],
    };
    let highlight = Highlight {
        fields: ["title_t", "body_t"].map(str::to_owned).to_vec(),
        snippets_max: 1,
        characters: 20,
        before: "<em>".to_owned(),
        after: "</em>".to_owned(),
    };
    let found = find(&index, &Search { facets, highlight: Some(highlight), ..search("ring") }).unwrap();
    assert_eq!(found.field_counts[0]["ring"], 5);
    assert_eq!(found.field_counts[0]["hashing"], 2);
    assert_eq!((found.field_counts[2]["true"], found.field_counts[3].len()), (5, 0));
    assert_eq!(found.query_counts, [4]);
    let opera = found.results.iter().find(|hit| hit.text.contains("opera")).unwrap();
    assert_eq!(opera.highlights["title_t"], ["<em>Ring</em> cycle"]);
    assert_eq!(opera.highlights["body_t"], ["<em>ring</em>."]);
    let words = Facets { fields: vec!["title_t".to_owned()], ..Facets::default() };
    assert!(matches!(find(&index, &Search { facets: words, ..search("a") }), Err(SearchFailure::Wrong(_))));
}

#[test]
fn the_words_of_a_field_are_counted() {
    let index = index(None);
    let counted = |words: Words, partitions: Vec<u16>| {
        let partitions = partitions.into_iter().map(Partition).collect();
        let asked = Search { words: Some(words), partitions, ..search("*:*") };
        find(&index, &asked).map(|mut found| found.field_counts.remove(0))
    };
    let words = |field: &str, prefix: &str, words_max| Words {
        fields: vec![field.to_owned()],
        prefix: prefix.to_owned(),
        words_max,
    };
    let all = counted(words("title_t", "r", 0), vec![0, 1, 2]).unwrap();
    let corpus = Corpus::new();
    for (word, count) in &all {
        assert!(word.starts_with('r'));
        assert_eq!(*count as usize, corpus.find(&format!("title_t:{word}")).len(), "{word}");
    }
    assert!(all.len() > 2);
    let first = counted(words("title_t", "r", 2), vec![0, 1, 2]).unwrap();
    assert_eq!(first, all.clone().into_iter().take(2).collect());
    let parts = (0..3).flat_map(|part| counted(words("title_t", "r", 0), vec![part]).unwrap());
    assert_eq!(parts.map(|(_, count)| count).sum::<u64>(), all.values().sum::<u64>());
    assert_eq!(counted(words("tags_ss", "ring", 0), vec![0, 1, 2]).unwrap()["ring"], 5);
    assert!(counted(words("missing_t", "", 0), vec![0]).unwrap().is_empty());
    assert!(matches!(counted(words("year_i", "", 0), vec![0]), Err(SearchFailure::Wrong(_))));
}

#[test]
fn a_search_finds_only_committed_documents_of_the_requested_partitions() {
    let directory = tempfile::tempdir().unwrap();
    let opened = index(Some(directory.path()));
    let some = Search { partitions: vec![Partition(1)], ..search("*:*") };
    assert_eq!(find(&opened, &some).unwrap().total, 8);
    opened.remove("b02").unwrap();
    opened.put("b01", Partition(0), &[r#"{"id":"b01","title_t":"changed"}"#]).unwrap();
    assert_eq!(find(&opened, &search("ring")).unwrap().total, 5);
    opened.remove_partition(Partition(2)).unwrap();
    let notes = Notes::from([("read".to_owned(), "more".to_owned())]);
    opened.commit(&notes).unwrap();
    assert_eq!(find(&opened, &search("*:*")).unwrap().total, 15);
    assert_eq!(find(&opened, &search("changed")).unwrap().total, 1);
    assert_eq!(find(&opened, &search("id:b01 actors")).unwrap().total, 2);
    opened.put("lost", Partition(0), &[r#"{"id":"lost"}"#]).unwrap();
    drop(opened);
    let (again, read) = open(Some(directory.path()), DEFAULT_XML);
    assert_eq!(
        (read, find(&again, &search("*:*")).unwrap().total),
        (notes, 15),
        "without what was not committed"
    );
    again.put("b01", Partition(0), &[r#"{"id":"b01"}"#]).unwrap();
    again.commit(&Notes::new()).unwrap();
    assert_eq!(find(&again, &search("*:*")).unwrap().total, 15, "in place of the old one");
    // One object with two values.
    again.put("b01", Partition(0), &[r#"{"id":"b01","n_i":1}"#, r#"{"id":"b01","n_i":2}"#]).unwrap();
    again.commit(&Notes::new()).unwrap();
    assert_eq!(find(&again, &search("*:*")).unwrap().total, 16);
    again.remove_matching("id:b01 AND n_i:[* TO 1]").unwrap();
    again.commit(&Notes::new()).unwrap();
    assert_eq!(find(&again, &search("id:b01")).unwrap().total, 1);
    drop(again);
    // Another schema, and a damaged directory.
    let other = DEFAULT_XML.replace("name=\"default\"", "name=\"other\"");
    let (other, read) = open(Some(directory.path()), &other);
    assert_eq!((read.len(), find(&other, &search("*:*")).unwrap().total), (0, 0));
    drop(other);
    std::fs::write(directory.path().join("meta.json"), "{").unwrap();
    assert!(open(Some(directory.path()), DEFAULT_XML).1.is_empty());
}

#[test]
fn a_page_of_large_documents_is_refused_before_it_fills_the_memory() {
    let schema = r#"<schema><fieldType name="s" class="solr.StrField"/><field name="id" type="s"/>
        <field name="b" type="s"/></schema>"#;
    let (index, _) = open(None, schema);
    let long = "x".repeat(60_000);
    for number in 0..1200 {
        let text = json!({"id": number.to_string(), "b": long}).to_string();
        index.put(&number.to_string(), Partition(0), &[&text]).unwrap();
    }
    index.commit(&Notes::new()).unwrap();
    let page = Search { results_max: 1200, ..search("*:*") };
    assert!(matches!(find(&index, &page), Err(SearchFailure::Wrong(why)) if why.contains("fewer rows")));
    assert_eq!(find(&index, &Search { without_text: 1200, ..page.clone() }).unwrap().results.len(), 1200);
    assert_eq!(find(&index, &Search { results_max: 100, ..page }).unwrap().results.len(), 100);
}

#[test]
fn invalid_queries_are_refused_and_patterns_with_many_words_are_not() {
    let (index, _) = open(None, DEFAULT_XML);
    for number in 0..10_500 {
        let text = json!({"id": number.to_string(), "word_s": format!("w{number}")}).to_string();
        index.put(&number.to_string(), Partition(0), &[&text]).unwrap();
    }
    index.commit(&Notes::new()).unwrap();
    for (query, said) in [
        ("year_i:old", "whole number"),
        ("year_i:20*", "no text"),
        ("place:[1 TO 2", "not closed"),
        ("word_s:/a(/", "cannot be used"),
    ] {
        match find(&index, &search(query)) {
            Err(SearchFailure::Wrong(why)) => assert!(why.contains(said), "{query}: {why}"),
            other => panic!("{query}: {other:?}"),
        }
    }
    for (query, total) in [("word_s:w10*", 611), ("word_s:w*", 10_500), ("*:* -word_s:w??*", 10)] {
        assert_eq!(find(&index, &search(query)).unwrap().total, total, "{query}");
    }

    let (before, after) = ("<".to_owned(), ">".to_owned());
    let highlight =
        Highlight { fields: vec!["word_s".into()], snippets_max: 1, characters: 0, before, after };
    let marked =
        find(&index, &Search { highlight: Some(highlight), ..search("+word_s:w* +id:9999") }).unwrap();
    assert_eq!(marked.results[0].highlights["word_s"], ["<w9999>"]);
    let hurried = Search { within_ms: 0, ..search("*:*") };
    assert_eq!(find(&index, &hurried), Err(SearchFailure::TooSlow));
}

#[test]
fn a_word_counts_once_for_the_limit_of_a_pattern_however_often_it_was_committed() {
    let (index, _) = open(None, DEFAULT_XML);
    let words: Vec<String> = (0..4000).map(|number| format!("w{number}")).collect();
    for id in ["a", "b", "c"] {
        index.put(id, Partition(0), &[&json!({"id": id, "words_ss": words}).to_string()]).unwrap();
        index.commit(&Notes::new()).unwrap();
    }
    assert_eq!(find(&index, &search("words_ss:w*")).unwrap().total, 3);
}

#[test]
fn every_escaped_character_of_a_pattern_stands_for_itself() {
    let (index, _) = open(None, DEFAULT_XML);
    let marks = || (' '..='~').filter(|mark| !mark.is_alphanumeric()).chain(['€']);
    for mark in marks() {
        let id = mark.to_string();
        index
            .put(&id, Partition(0), &[&json!({"id": id, "word_s": format!("a{mark}b")}).to_string()])
            .unwrap();
    }
    index.commit(&Notes::new()).unwrap();
    for mark in marks() {
        let found = find(&index, &search(&format!("word_s:a\\{mark}*")));
        assert_eq!(found.map(|found| found.total), Ok(1), "{mark}");
    }
}

/// Ten thousand documents in one segment. Each has the word `all`, and either `w0` or `w1`.
fn of_frequent_words() -> Arc<NodeIndex> {
    let (index, _) = open(None, DEFAULT_XML);
    for number in 0..10_000 {
        let text = json!({"id": number.to_string(), "body": format!("all w{}", number % 2)}).to_string();
        index.put(&number.to_string(), Partition(0), &[&text]).unwrap();
    }
    index.commit(&Notes::new()).unwrap();
    index
}

#[test]
fn a_search_with_many_clauses_ends_at_its_time_limit_although_it_finds_nothing() {
    let index = of_frequent_words();
    let filters = ["w0", "w1"].repeat(25).into_iter().map(str::to_owned).collect();
    for search in [
        search(&format!("+({}) -all", "w0 w1 ".repeat(25))),
        search(&format!("+({}) -all", r#""all w0" "all w1"~2 "#.repeat(25))),
        search(&format!("+{}all -all", "w0-w1-".repeat(25))),
        Search { filters, ..search("all") },
    ] {
        // Each deadline check advances the clock by one unit.
        let within = |looks_max: u64| {
            let looks = Arc::new(AtomicU64::new(0));
            let clock = looks.clone();
            let is_over = Arc::new(move || clock.fetch_add(1, Ordering::Relaxed) >= looks_max);
            let found = Reading::of(&index).find(&search, false, is_over);
            (found.map(|found| found.total), looks.load(Ordering::Relaxed))
        };
        let (found, looks) = within(u64::MAX);
        assert_eq!(found, Ok(0));
        assert!(looks > 100, "{}: {looks}", search.query);
        for looks_max in (0..looks).step_by(usize::try_from(looks / 7).unwrap()) {
            assert_eq!(within(looks_max).0, Err(SearchFailure::TooSlow), "{}", search.query);
        }
    }
}

#[test]
fn a_phrase_has_a_limit_of_words() {
    let phrase = find(&open(None, DEFAULT_XML).0, &search(&format!("\"{}\"", "all ".repeat(1025))));
    assert!(matches!(phrase, Err(SearchFailure::Wrong(why)) if why.contains("more than 1024")));
}

#[test]
fn fields_without_a_slot_give_the_same_results() {
    let (usual, crowded) = (index(None), open(None, DEFAULT_XML).0);
    let many = (0..2500)
        .flat_map(|number| ["t", "s", "i", "d"].map(|kind| (format!("a{number}_{kind}"), json!(number))));
    crowded.put("many", Partition(9), &[&serde_json::Value::Object(many.collect()).to_string()]).unwrap();
    for (number, fields) in documents().into_iter().enumerate() {
        let (id, text) = prepare(&DEFAULT_SCHEMA, fields, NOW_MS).unwrap();
        crowded.put(&id, partition(number), &[&text]).unwrap();
    }
    crowded.commit(&Notes::new()).unwrap();
    let last = Search {
        partitions: vec![Partition(9)],
        ..search("+a999_t:999 +a999_s:999 +a999_i:999 +a999_d:999")
    };
    assert_eq!(find(&crowded, &last).unwrap().total, 1);

    let fields = ["tags_ss", "year_i", "price", "at_dt"].map(str::to_owned).to_vec();
    for (number, query) in QUERIES.lines().enumerate() {
        let sort = order::parse(["price desc", "author_s asc", "year_i asc"][number % 3]).unwrap();
        let facets = Facets { fields: fields.clone(), ..Facets::default() };
        // The scores of `text` differ, because it also has the words of the first document.
        let asked = Search {
            sort,
            facets,
            with_scores: query.split(' ').all(|word| word.contains("_t:")),
            ..search(query)
        };
        let [one, other] = [&usual, &crowded].map(|index| find(index, &asked).unwrap());
        assert_eq!((ids(&one), &one.field_counts), (ids(&other), &other.field_counts), "{query}");
        assert!(
            one.results.iter().zip(&other.results).all(|(one, other)| (one.score - other.score).abs() < 1e-4),
            "{query}"
        );
    }
}

#[test]
fn an_index_with_a_damaged_file_begins_empty() {
    let directory = tempfile::tempdir().unwrap();
    index(Some(directory.path())).finish().unwrap();
    for file in std::fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path()) {
        if file.extension().is_some_and(|kind| kind == "pos") {
            let bytes = std::fs::read(&file).unwrap();
            std::fs::write(&file, [&[!bytes[0]], &bytes[1..]].concat()).unwrap();
        }
    }
    assert!(open(Some(directory.path()), DEFAULT_XML).1.is_empty());
}

#[test]
fn frequencies_are_counted_of_all_words_that_have_a_score_and_not_of_patterns() {
    let counted = Reading::of(&of_frequent_words()).count(&search("1* /2.*/ 3? 4* 5* w0"), 1.0).unwrap();
    assert_eq!(counted.terms.into_values().collect::<Vec<_>>(), [5000]);
}

#[test]
fn hidden_documents_are_not_found_and_lend_no_words() {
    let (index, notes) = open(None, DEFAULT_XML);
    for (id, word) in [("a1", "coat"), ("b1", "coat"), ("b2", "coal")] {
        index.put(id, Partition(0), &[&json!({"id": id, "word_s": word}).to_string()]).unwrap();
    }
    index.commit(&notes).unwrap();
    let reading = Reading::of(&index).without(&Arc::from([b"b".to_vec()..b"c".to_vec()]));
    let find =
        |search: &Search, details: &Details| reading.find_with(search, details, false, Arc::new(|| false));
    assert_eq!(ids(&find(&search("word_s:co*"), &Details::default()).unwrap()), ["a1"]);

    let words = Some(Words { fields: vec!["word_s".into()], prefix: String::new(), words_max: 10 });
    let mut similar = Details::default();
    similar.similar_words = vec![("coam".into(), 1)];
    for details in [Details::default(), similar] {
        let found = find(&Search { words: words.clone(), ..search("*:*") }, &details).unwrap();
        assert_eq!(found.field_counts, [[("coat".to_owned(), 1)].into()]);
    }
}
