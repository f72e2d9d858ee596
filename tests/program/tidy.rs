//! What of our style can be a test: how long files are, which words do not occur in core, that every file says
//! what it is about, that links in the documents lead somewhere.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A file this long has usually become two subjects. Tests count as long as they are in the same file.
const FILE_LINES_MAX: usize = 800;
const LINE_CHARACTERS_MAX: usize = 120;

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn walk(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = entry.file_name();
        if path.is_dir() {
            if name != "target" && name != "node_modules" && !name.to_string_lossy().starts_with('.') {
                walk(&path, found);
            }
        } else {
            found.push(path);
        }
    }
}

fn files(extension: &str) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    walk(&root(), &mut found);
    found.retain(|path| path.extension().is_some_and(|e| e == extension));
    found.sort();
    assert!(!found.is_empty());
    found
        .into_iter()
        .map(|path| (path.strip_prefix(root()).unwrap().to_owned(), fs::read_to_string(path).unwrap()))
        .collect()
}

fn complain(wrong: Vec<String>) {
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
fn every_source_file_opens_with_what_it_is_about() {
    complain(
        files("rs")
            .into_iter()
            .filter(|(_, text)| !text.starts_with("//! "))
            .map(|(path, _)| format!("{}: begin with `//!` and what the file decides", path.display()))
            .collect(),
    );
}

#[test]
fn files_and_lines_are_short() {
    let mut wrong = Vec::new();
    for (path, text) in files("rs") {
        let lines = text.lines().count();
        if lines > FILE_LINES_MAX {
            wrong.push(format!("{}: {lines} lines, at most {FILE_LINES_MAX}", path.display()));
        }
        for (number, line) in text.lines().enumerate() {
            if line.chars().count() > LINE_CHARACTERS_MAX && !line.contains("http") {
                wrong.push(format!(
                    "{}:{}: longer than {LINE_CHARACTERS_MAX} characters",
                    path.display(),
                    number + 1
                ));
            }
        }
    }
    complain(wrong);
}

/// core decides by its arguments alone; this is what would let something else in.
#[test]
fn core_and_the_modules_stay_pure() {
    let forbidden = [
        "actix",
        "tokio",
        "std::fs",
        "std::net",
        "std::thread",
        "std::env",
        "std::process",
        "SystemTime::now",
        ".elapsed()",
        "Instant",
        "getrandom",
        "RandomState",
        "HashMap",
        "HashSet",
        "println",
        "unsafe",
    ];
    let mut wrong = Vec::new();
    for (path, text) in files("rs") {
        let pure = ["actors/core/src", "actors/chat/src", "actors/kv/src", "actors/search/src"]
            .iter()
            .any(|home| path.starts_with(home));
        for (number, line) in text.lines().enumerate().filter(|_| pure) {
            let code = line.split("//").next().unwrap_or_default();
            for word in forbidden.iter().filter(|word| code.contains(**word)) {
                wrong.push(format!("{}:{}: {word} does not belong here", path.display(), number + 1));
            }
        }
    }
    complain(wrong);
}

#[test]
fn only_one_file_knows_the_codec_and_only_one_posts_to_mailboxes() {
    let mut wrong = Vec::new();
    for (path, text) in files("rs") {
        if path.ends_with("tests/program/tidy.rs") {
            continue;
        }
        for (number, line) in text.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            for (word, home) in [("bincode::", "codec.rs"), (".do_send(", "post.rs")] {
                if code.contains(word) && !path.ends_with(home) {
                    wrong.push(format!("{}:{}: {word} belongs in {home}", path.display(), number + 1));
                }
            }
        }
    }
    complain(wrong);
}

#[test]
fn nothing_is_left_for_later_in_the_code() {
    let words =
        [["TO", "DO"].concat(), ["FIX", "ME"].concat(), ["todo", "!("].concat(), ["#[ig", "nore"].concat()];
    let mut wrong = Vec::new();
    for (path, text) in files("rs") {
        for word in words.iter().filter(|word| text.contains(word.as_str())) {
            wrong.push(format!("{}: {word}", path.display()));
        }
    }
    complain(wrong);
}

#[test]
fn links_in_the_documents_lead_somewhere() {
    let mut wrong = Vec::new();
    for (path, text) in files("md") {
        let directory = root().join(&path).parent().unwrap().to_owned();
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
            let file = if target.is_empty() { root().join(&path) } else { directory.join(target) };
            let is_valid = file.exists() && (anchor.is_empty() || has_heading(&file, anchor));
            if !target.contains("://") && !is_valid {
                wrong.push(format!("{}: {link} leads nowhere", path.display()));
            }
        }
    }
    complain(wrong);
}

/// Whether a page has a heading with this anchor, by GitHub's rule.
fn has_heading(page: &Path, anchor: &str) -> bool {
    fs::read_to_string(page).unwrap().lines().filter(|line| line.starts_with('#')).any(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || matches!(c, '-' | '_')).eq(anchor.chars())
    })
}

#[test]
fn the_tests_that_the_manual_names_exist() {
    let code: String = files("rs").into_iter().map(|(_, text)| text).collect();
    let page = fs::read_to_string(root().join("docs/internals/testing.md")).unwrap();
    let words = page.split(|c: char| !c.is_ascii_lowercase() && c != '_');
    let names: Vec<&str> = words.filter(|word| word.matches('_').count() > 2).collect();
    assert!(names.len() > 20);
    complain(
        names.iter().filter(|name| !code.contains(*name)).map(|name| format!("no test {name}")).collect(),
    );
}

#[test]
fn the_guide_for_modules_shows_the_code_of_the_examples() {
    let examples = [
        "examples/notes.rs",
        "examples/bank.rs",
        "examples/rooms.rs",
        "tests/examples/bank_tests.rs",
        "examples/job_queue.rs",
        "examples/memory_chat.rs",
        "examples/auction.rs",
        "examples/presence.rs",
        "tests/process/two_releases.rs",
    ];
    let code: Vec<String> =
        examples.iter().map(|file| fs::read_to_string(root().join(file)).unwrap()).collect();
    let pages = [
        "README.md",
        "docs/modules.md",
        "docs/entities.md",
        "docs/items.md",
        "docs/actors.md",
        "docs/timers.md",
        "docs/tutorial.md",
        "docs/vnodes.md",
        "docs/module-tests.md",
    ];
    let guide = pages.map(|page| fs::read_to_string(root().join(page)).unwrap()).concat();
    let blocks: Vec<&str> =
        guide.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(blocks.len() > 5);
    let lines = blocks.iter().flat_map(|block| block.lines()).filter(|line| !line.is_empty());
    let is_known = |line: &str| code.iter().any(|code| code.lines().any(|other| other == line));
    complain(lines.filter(|line| !is_known(line)).map(|line| format!("in no example: {line}")).collect());
}

/// For each crate its modules, in the order in which they may import: a module uses those before it, never those after.
const LAYERS: [(&str, &[&str]); 5] = [
    (
        "actors/entity/src",
        &[
            "mutant",
            "error",
            "raft",
            "rows",
            "disk",
            "placement",
            "protocol",
            "encoding",
            "caller",
            "entity",
            "state",
            "inner_calls",
            "client",
            "context",
            "method",
            "local",
            "leader",
            "host",
            "operate",
            "consensus",
            "admin",
            "commands",
            "push",
            "routes",
            "hosting",
            "generated",
            "simulation",
            "fuzzing",
        ],
    ),
    (
        "actors/core/src",
        &[
            "limits",
            "ids",
            "mutant",
            "knobs",
            "ring",
            "latency",
            "clock",
            "wire",
            "module",
            "placement",
            "gossip",
            "cluster",
            "listing",
            "routing",
            "repair",
            "handoff",
            "replication",
            "prelude",
            "compat",
        ],
    ),
    (
        "actors/runtime/src",
        &[
            "platform",
            "net",
            "storage",
            "context",
            "partition",
            "cluster",
            "request",
            "backup",
            "outbox",
            "actor",
            "repair",
            "handoff",
            "replication",
            "operator",
            "node",
            "compat",
        ],
    ),
    (
        "actors/node/src",
        &[
            "percent", "settings", "logging", "command", "security", "front", "modules", "operate", "server",
            "start", "config", "dev", "program", "facade", "compat",
        ],
    ),
    ("src", &["services", "settings", "server", "create", "reference", "program", "fuzzing", "compat"]),
];

/// The module of a file: `cluster/ring_manager.rs` is `["cluster", "ring_manager"]`.
fn module_of(file: &Path) -> Vec<String> {
    file.with_extension("").iter().map(|part| part.to_string_lossy().into_owned()).collect()
}

/// Where a path in the code of `module` begins, if it names a module of the crate: `crate::a::b` and `super::` of the
/// right number both lead to `a`.
fn imported(path: &str, module: &[String]) -> Option<String> {
    let mut parts = path.split("::");
    let mut first = parts.next()?;
    let mut left = if first == "crate" { 0 } else { module.len() };
    while first == "super" || first == "crate" {
        if first == "super" {
            left = left.checked_sub(1)?;
        }
        first = parts.next()?;
    }
    (left == 0).then(|| first.to_owned())
}

#[test]
fn imports_point_downward() {
    let mut wrong = Vec::new();
    for (home, layers) in LAYERS {
        let sources: Vec<(PathBuf, String)> = files("rs")
            .into_iter()
            .filter_map(|(path, text)| Some((path.strip_prefix(home).ok()?.to_owned(), text)))
            .collect();
        // Files that only tests are built with.
        let mut of_tests = Vec::new();
        for (file, text) in &sources {
            let module = if file.ends_with("lib.rs") { Vec::new() } else { module_of(file) };
            for after in text.split("#[cfg(test)]\n").skip(1) {
                let line = after.lines().next().unwrap_or_default();
                if let Some(name) = line.strip_suffix(';').and_then(|line| line.rsplit("mod ").next()) {
                    of_tests.push([module.clone(), vec![name.to_owned()]].concat());
                }
            }
        }
        for (file, text) in &sources {
            let module = module_of(file);
            if of_tests.iter().any(|of_test| module.starts_with(of_test))
                || ["lib", "main"].contains(&&*module[0])
            {
                continue;
            }
            let Some(own) = layers.iter().position(|layer| *layer == module[0]) else {
                wrong.push(format!("{home}/{}: {} has no place in LAYERS", file.display(), module[0]));
                continue;
            };
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            for (number, line) in code.lines().enumerate() {
                let line = line.split("//").next().unwrap_or_default();
                for path in line.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':')) {
                    let target = imported(path, &module);
                    // Old names are defined there, and nothing else.
                    let target = target.filter(|name| name != "compat");
                    let above = target.and_then(|name| layers.iter().position(|layer| *layer == name));
                    if above.is_some_and(|place| place > own) {
                        let place = format!("{home}/{}:{}", file.display(), number + 1);
                        wrong.push(format!("{place}: {path} stands after {} in LAYERS", module[0]));
                    }
                }
            }
        }
    }
    complain(wrong);
}

#[test]
fn services_need_only_their_own_crates() {
    for (package, unneeded) in [
        ("ringwork-node", &["ringwork-chat", "ringwork-kv", "tantivy", "noraft"][..]),
        ("ringwork", &["noraft"]),
        ("ringwork-entity", &["ringwork-kv", "tantivy", "ringwork-sim"]),
        ("ringwork-chat-service", &["ringwork-kv", "tantivy"]),
        ("ringwork-kv-service", &["ringwork-chat", "tantivy"]),
    ] {
        let tree = Command::new(env!("CARGO"))
            .args(["tree", "--frozen", "--edges=normal", "-p", package])
            .output()
            .unwrap();
        let crates = String::from_utf8(tree.stdout).unwrap();
        assert!(crates.contains("ringwork-core"), "{}", String::from_utf8_lossy(&tree.stderr));
        assert_eq!(unneeded.iter().find(|name| crates.contains(**name)), None, "{package}");
    }
}

#[test]
fn old_paths_are_not_used() {
    let old = ["ringwork::http", "ringwork::cli", "crate::http", "crate::cli::", "services::registration"];
    let mut wrong = Vec::new();
    for (path, text) in files("rs").into_iter().chain(files("md")) {
        let may = ["tests/released", "tests/released.rs", "tests/program/tidy.rs", "CHANGELOG.md"];
        for name in
            old.iter().filter(|name| text.contains(**name) && !may.iter().any(|may| path.starts_with(may)))
        {
            wrong.push(format!("{}: {name}", path.display()));
        }
    }
    complain(wrong);
}

/// `ringwork reference PAGE > docs/PAGE.md` brings a page up to date.
#[test]
fn generated_pages_are_up_to_date() {
    let mut wrong = Vec::new();
    for page in ["errors", "metrics", "commands"] {
        let printed =
            Command::new(env!("CARGO_BIN_EXE_ringwork")).args(["reference", page]).output().unwrap();
        assert!(printed.status.success(), "{}", String::from_utf8_lossy(&printed.stderr));
        let kept = fs::read(root().join("docs").join(format!("{page}.md"))).unwrap_or_default();
        if kept != printed.stdout {
            wrong.push(format!("docs/{page}.md: run `cargo run -- reference {page} > docs/{page}.md`"));
        }
    }
    complain(wrong);
}

#[test]
fn every_problem_code_is_on_the_page_of_errors() {
    let known: Vec<&str> = ringwork::reference::error_codes().collect();
    let mut found = Vec::new();
    for (path, text) in files("rs") {
        let is_product =
            path.starts_with("src") || path.starts_with("actors") && !path.starts_with("actors/sim");
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        if !is_product || path.ends_with("tests.rs") || path.iter().any(|part| part == "tests") {
            continue;
        }
        for maker in ["Problem::bad_request(", "Problem::conflict(", "Problem::not_found(", "Refusal::new("] {
            for after in code.split(maker).skip(1) {
                let literal = after.trim_start().strip_prefix('"').and_then(|rest| rest.split('"').next());
                found.extend(literal.map(|code| (code.to_owned(), path.display().to_string())));
            }
        }
    }
    assert!(found.len() > 60, "the codes are made in another way: {}", found.len());
    found.retain(|(code, _)| !known.contains(&code.as_str()));
    complain(
        found
            .into_iter()
            .map(|(code, path)| format!("{path}: {code} is not in src/reference/errors.rs"))
            .collect(),
    );
}
