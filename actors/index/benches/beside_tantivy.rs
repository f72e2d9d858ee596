//! Compares a node's index with plain tantivy on the same documents: CPU time per indexed document, query time, and
//! memory.
//!
//! Run: `cargo bench -p ringwork-index --bench beside_tantivy -- [DOCUMENTS]` (a million by default).

#![allow(clippy::unwrap_used, clippy::print_stdout, clippy::disallowed_methods)] // a bench prints its figures

use ringwork_core::ids::Partition;
use ringwork_core::module::testing::Draw;
use ringwork_index::node_index::Notes;
use ringwork_index::{NodeIndex, Reading, TimeIsOver};
use ringwork_search::request::Search;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tantivy::collector::{Count, TopDocs};
use tantivy::query::QueryParser;
use tantivy::schema::{FAST, INDEXED, STORED, STRING, Schema, TEXT};
use tantivy::{Index, IndexWriter, TantivyDocument};

/// The allocator that a node uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUNDS: usize = 21;
const AT_A_TIME: u32 = 10;

const SCHEMA: &str = r#"<schema>
  <fieldType name="s" class="solr.StrField"/><fieldType name="n" class="solr.LongPointField"/>
  <fieldType name="t" class="solr.TextField"><analyzer><tokenizer class="solr.StandardTokenizerFactory"/>
    <filter class="solr.LowerCaseFilterFactory"/></analyzer></fieldType>
  <field name="id" type="s"/><field name="title" type="t"/><field name="body" type="t"/><field name="year" type="n"/>
  <defaultSearchField>body</defaultSearchField></schema>"#;

const QUERIES: [(&str, &str); 6] = [
    ("one rare word", "w9000"),
    ("one frequent word", "w3"),
    ("two words, both", "+w20 +w50"),
    ("two words, any", "w20 w500"),
    ("a phrase", "\"w2 w3\""),
    ("a range", "year:[1990 TO 1995]"),
];

/// A random word with the distribution of natural text: the n-th word is 1/n as frequent as the first.
fn word(draw: &mut Draw) -> String {
    let chance = (draw.below(1 << 20) + 1) as f64 / f64::from(1 << 20);
    format!("w{}", (50_000f64.powf(chance)) as u32)
}

struct Document {
    id: String,
    title: String,
    body: String,
    year: i64,
}

fn document(number: usize) -> Document {
    let mut draw = Draw::from_seed(number as u64);
    let mut text = |words: u64| (0..words).map(|_| word(&mut draw)).collect::<Vec<_>>().join(" ");
    let (title, body) = (text(4), text(16));
    Document { id: format!("document-{number}"), title, body, year: 1950 + number as i64 % 75 }
}

/// The CPU time that this process has used on all processors.
fn cpu() -> Duration {
    let stat = fs::read_to_string("/proc/self/stat").unwrap();
    let after_name = stat.rsplit(')').next().unwrap();
    let ticks: u64 =
        after_name.split_whitespace().skip(11).take(2).map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    Duration::from_millis(ticks * 10)
}

fn resident_mib() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

fn main() {
    let count = std::env::args().skip(1).find_map(|argument| argument.parse().ok()).unwrap_or(1_000_000);
    let directory = tempfile::tempdir().unwrap();
    let begun = cpu();
    let bytes: usize = (0..count).map(|number| document(number).body.len()).sum();
    let generated = cpu() - begun;
    println!("{count} documents, {} bytes of text each", bytes / count);

    let begun = cpu();
    let mut builder = Schema::builder();
    let id = builder.add_text_field("id", STRING | FAST | STORED);
    let title = builder.add_text_field("title", TEXT | STORED);
    let body = builder.add_text_field("body", TEXT | STORED);
    let year = builder.add_i64_field("year", INDEXED | FAST | STORED);
    let place = directory.path().join("alone");
    fs::create_dir(&place).unwrap();
    let alone = Index::create_in_dir(&place, builder.build()).unwrap();
    let mut writer: IndexWriter = alone.writer_with_num_threads(1, 32 * 1024 * 1024).unwrap();
    for number in 0..count {
        let source = document(number);
        let mut document = TantivyDocument::default();
        document.add_text(id, source.id);
        document.add_text(title, source.title);
        document.add_text(body, source.body);
        document.add_i64(year, source.year);
        writer.add_document(document).unwrap();
        if number % 100_000 == 99_999 {
            writer.commit().unwrap();
        }
    }
    writer.commit().unwrap();
    writer.wait_merging_threads().unwrap();
    let by_tantivy = cpu() - begun - generated;

    let begun = cpu();
    let (index, _) = NodeIndex::open(Some(&directory.path().join("ours")), SCHEMA).unwrap();
    let mut texts = Duration::ZERO;
    for number in 0..count {
        let Document { id, title, body, year } = document(number);
        let text = format!(r#"{{"body":"{body}","id":"{id}","title":"{title}","year":{year}}}"#);
        index.put(&id, Partition(number as u16 % 60), &[&text]).unwrap();
        if number % 100_000 == 99_999 {
            index.commit(&Notes::new()).unwrap();
        }
    }
    index.commit(&Notes::new()).unwrap();
    println!("memory while indexing: {} MiB", resident_mib());
    index.finish().unwrap();
    let index = Arc::new(index);
    texts += cpu() - begun;
    let by_us = texts - generated;
    let each = |time: Duration| time.as_secs_f64() * 1e6 / count as f64;
    let ratio = by_us.as_secs_f64() / by_tantivy.as_secs_f64();
    println!(
        "indexing: tantivy {:.1} µs CPU each, ours {:.1}: {ratio:.2} times",
        each(by_tantivy),
        each(by_us)
    );

    let searcher = alone.reader().unwrap().searcher();
    let parser = QueryParser::for_index(&alone, vec![body]);
    let never: TimeIsOver = Arc::new(|| false);
    for (name, query) in QUERIES {
        let search = Search {
            query: query.to_owned(),
            results_max: 10,
            partitions: (0..60).map(Partition).collect(),
            within_ms: 60_000,
            ..Search::default()
        };
        // Alternate between the two and take the median of each. A sample runs several queries, because the first query
        // after other work has cache misses.
        let (mut one, mut other) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let begun = Instant::now();
            for _ in 0..AT_A_TIME {
                let parsed = parser.parse_query(query).unwrap();
                let (top, total) =
                    searcher.search(&parsed, &(TopDocs::with_limit(10).order_by_score(), Count)).unwrap();
                let documents = top.iter().map(|(_, at)| searcher.doc::<TantivyDocument>(*at).unwrap());
                std::hint::black_box((documents.count(), total));
            }
            one.push(begun.elapsed() / AT_A_TIME);
            let begun = Instant::now();
            for _ in 0..AT_A_TIME {
                std::hint::black_box(Reading::of(&index).find(&search, false, never.clone()).unwrap());
            }
            other.push(begun.elapsed() / AT_A_TIME);
        }
        let total = searcher.search(&parser.parse_query(query).unwrap(), &Count).unwrap();
        let found = Reading::of(&index).find(&search, false, never.clone()).unwrap();
        assert_eq!(found.total as usize, total, "{query}");
        one.sort();
        other.sort();
        let (one, other) = (one[ROUNDS / 2].as_secs_f64() * 1e3, other[ROUNDS / 2].as_secs_f64() * 1e3);
        println!("{name}: tantivy {one:.3} ms, ours {other:.3} ms: {:.2} times", other / one);
    }
    println!("memory: {} MiB", resident_mib());
}
