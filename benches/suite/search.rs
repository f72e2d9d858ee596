//! Measures search: a node's index against plain tantivy, and three nodes against one.

use crate::node::{Cluster, ask};
use crate::requests::SHARED;
use crate::table::{Bar, Table};
use crate::{Outcome, Suite};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const DOCUMENTS: u32 = 20_000;
/// The number of documents that match each query.
const FOUND: u32 = 5;
const QUERIES: u32 = 2000;

/// Runs both comparisons.
pub fn search(suite: &Suite, table: &mut Table) -> Outcome {
    beside_tantivy(suite, table)?;
    let file = suite.directory.path().join("documents.json");
    let document = |number: u32| {
        let words = format!("ring node w{} w{}", number % 977, number / FOUND);
        format!("{{\"id\": \"{number}\", \"title\": \"{words}\"}}\n")
    };
    std::fs::write(&file, (0..DOCUMENTS).map(document).collect::<String>())?;
    let one = Cluster::alone_at(1, &suite.programs, &suite.directory.path().join("search-one"), &[SHARED])?;
    let alone = cpu_of_a_query(suite, &one, &file)?;
    drop(one);
    let place = suite.directory.path().join("search-three");
    let (three, _) = Cluster::start_at(10, &suite.programs, &place, 3, &[SHARED])?;
    let together = cpu_of_a_query(suite, &three, &file)?;
    let remark = format!("{:.0} µs against {:.0} µs, with a connection each", together * 1e6, alone * 1e6);
    let what = "CPU of a search that finds 5 of 20 000, three nodes against one";
    table.row(what, Bar::Most(4.0, 1.5), together / alone, "×", remark);
    Ok(())
}

/// Runs the index benchmark. Each result line starts with a name and has the ratio after its last colon.
fn beside_tantivy(suite: &Suite, table: &mut Table) -> Outcome {
    let output = Command::new(&suite.programs.beside_tantivy).output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let ratio = |line: &str| -> Option<(String, f64)> {
        let (what, times) = line.strip_suffix(" times")?.rsplit_once(": ")?;
        Some((what.split(": ").next()?.to_owned(), times.parse().ok()?))
    };
    let mut found: Vec<(String, f64)> = text.lines().filter_map(ratio).collect();
    if found.len() < 2 {
        return Err(format!("the bench said {text:?} and {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    let (_, indexing) = found.remove(0);
    let what = "CPU of a document in the index, against tantivy alone";
    table.row(what, Bar::Most(1.5, 1.2), indexing, "×", "1 000 000 documents of 20 words".to_owned());
    for (query, ratio) in found {
        let what = format!("search for {query}, against tantivy alone");
        table.row(&what, Bar::Most(1.3, 1.1), ratio, "×", String::new());
    }
    Ok(())
}

/// CPU seconds per query, summed over all nodes. Queries are spread evenly over the nodes.
fn cpu_of_a_query(suite: &Suite, cluster: &Cluster<'_>, file: &Path) -> Outcome<f64> {
    let url = cluster.node(0)?.url();
    for arguments in [&["index", "create", "books"][..], &["add", "books", &file.to_string_lossy()]] {
        let done = Command::new(&suite.programs.ringwork)
            .arg("search")
            .args(arguments)
            .args(["--node", &url])
            .output()?;
        if !done.status.success() {
            return Err(String::from_utf8_lossy(&done.stderr).into_owned().into());
        }
    }
    let nodes: Vec<_> = cluster.running().collect();
    let all = |from: u32| -> Outcome {
        for number in from..from + QUERIES {
            let node = nodes[number as usize % nodes.len()];
            let word = number * 7 % (DOCUMENTS / FOUND - 1000) + 1000;
            let (status, body) = ask(node.http, "GET", &format!("/solr/books/select?q=w{word}"))?;
            if status != 200 || !body.contains(&format!("\"numFound\":{FOUND}")) {
                return Err(format!("w{word} is answered with {status}: {body}").into());
            }
        }
        Ok(())
    };
    all(0)?;
    let used = || nodes.iter().map(|node| node.cpu_time()).sum::<Duration>();
    let before = used();
    all(QUERIES)?;
    Ok((used() - before).as_secs_f64() / f64::from(QUERIES))
}
