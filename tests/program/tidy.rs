//! What of our style can be a test: how long files are, which words do not occur in core, that every file says
//! what it is about, that links in the documents lead somewhere.

mod structure;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A file this long has usually become two subjects. Tests count as long as they are in the same file.
const FILE_LINES_MAX: usize = 700;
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
    for (path, text) in ["rs", "py", "js"].into_iter().flat_map(files) {
        let lines = text.lines().count();
        if lines > FILE_LINES_MAX {
            wrong.push(format!("{}: {lines} lines, at most {FILE_LINES_MAX}", path.display()));
        }
    }

    for (path, text) in files("rs") {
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
        let is_in_crate = |name| path.starts_with(format!("actors/{name}/src"));
        let pure = ["ring", "core", "chat", "kv", "search"].into_iter().any(is_in_crate)
            || path.with_extension("").starts_with("actors/entity/src/raft");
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

/// The language and the lines of each code block of a page, without indentation and blank lines.
fn code_blocks(page: &str) -> Vec<(&str, Vec<&str>)> {
    let mut blocks = Vec::new();
    let mut lines = trimmed_lines(page).into_iter();
    while let Some(language) = lines.find_map(|line| line.strip_prefix("```")) {
        blocks.push((language, lines.by_ref().take_while(|line| *line != "```").collect()));
    }
    blocks
}

fn trimmed_lines(text: &str) -> Vec<&str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty()).collect()
}

/// Whether `source` has the lines of `snippet` in one piece. A line `// …` of the snippet stands for any lines.
fn is_excerpt(snippet: &[&str], mut source: &[&str]) -> bool {
    for piece in snippet.split(|line| *line == "// …").filter(|piece| !piece.is_empty()) {
        let Some(start) = source.windows(piece.len()).position(|lines| lines == piece) else { return false };
        source = &source[start + piece.len()..];
    }
    true
}

#[test]
fn each_rust_snippet_of_the_manual_is_highlighted_and_compiled() {
    let compiled = ["examples", "tests/examples", "tests/guides", "tests/process/two_releases.rs"];
    let mut sources = files("rs");
    sources.retain(|(path, _)| compiled.iter().any(|place| path.starts_with(place)));

    // tests/manual/first_hour.py builds the code of the tutorials.
    let mut pages = files("md");
    pages.retain(|(path, _)| path == Path::new("README.md") || path.parent() == Some(Path::new("docs")));
    pages.retain(|(path, _)| !path.to_string_lossy().starts_with("docs/tutorial"));

    let looks_like_rust = |line: &&str| {
        ["#[", "fn ", "async fn ", "let ", "impl "].iter().any(|start| line.starts_with(start))
            || line.ends_with(");")
    };
    let mut wrong = Vec::new();
    let mut snippets = 0;
    for (path, page) in &pages {
        for (language, lines) in code_blocks(page) {
            let is_compiled = || sources.iter().any(|(_, code)| is_excerpt(&lines, &trimmed_lines(code)));
            match language {
                "rust" if is_compiled() => snippets += 1,
                "rust" => wrong.push(format!("{}: put this into tests/guides: {lines:?}", path.display())),
                "text" | "" if lines.iter().any(looks_like_rust) => {
                    wrong.push(format!("{}: mark this as rust: {lines:?}", path.display()))
                }
                _ => {}
            }
        }
    }
    complain(wrong);
    assert!(snippets > 40, "only {snippets} snippets were found");
}

/// For each crate its modules, in the order in which they may import: a module uses those before it, never those after.
const LAYERS: [(&str, &[&str]); 8] = [
    ("actors/ring/src", &["limits", "ids", "ring", "placement"]),
    (
        "actors/core/src",
        &[
            "limits",
            "mutant",
            "knobs",
            "advice",
            "backoff",
            "reason",
            "server_events",
            "draw",
            "latency",
            "clock",
            "wire",
            "module",
            "gossip",
            "cluster",
            "listing",
            "routing",
            "repair",
            "handoff",
            "replication",
            "prelude",
            "internal",
            "compat",
        ],
    ),
    (
        "actors/cluster/src",
        &[
            "context",
            "partition",
            "cluster",
            "request",
            "backup",
            "outbox",
            "actor",
            "repair",
            "handoff",
            "operator",
            "compat",
        ],
    ),
    ("actors/http/src", &["percent", "visitors", "security", "front", "compat"]),
    ("actors/server/src", &["settings", "logging", "traces", "command", "modules", "operate", "server"]),
    ("actors/cli/src", &["operate", "start", "config", "deploy", "dev", "help", "program"]),
    (
        "actors/entity/src",
        &[
            "mutant",
            "error",
            "raft",
            "store",
            "store::rows",
            "store::disk",
            "store::locations",
            "store::placement",
            "store::view",
            "store::calendar",
            "store::jobs",
            "store::indexes",
            "store::migrations",
            "store::runs",
            "store::history",
            "store::item",
            "store::archive",
            "call",
            "call::wire",
            "call::routing",
            "call::subscriptions",
            "call::api",
            "group",
            "group::notices",
            "group::node_state",
            "group::scan",
            "group::leader",
            "group::worker",
            "group::operate",
            "group::consensus",
            "service",
            "service::admin",
            "service::runs",
            "service::history",
            "service::migrations",
            "service::archive",
            "service::retire",
            "service::program",
            "service::parts",
            "service::push",
            "service::routes",
            "service::catalog",
            "service::typescript",
            "service::socket",
            "service::commands",
            "service::registration",
            "flow_test",
            "key_test",
            "generated",
            "simulation",
            "fuzzing",
        ],
    ),
    (
        "src",
        &[
            "services",
            "settings",
            "server",
            "create",
            "reference",
            "program",
            "fuzzing",
            "internal",
            "compat",
        ],
    ),
];

/// The module of a file: `cluster/ring_manager.rs` is `["cluster", "ring_manager"]`.
fn module_of(file: &Path) -> Vec<String> {
    let module = file.with_extension("");
    module.iter().map(|part| part.to_string_lossy().into_owned()).filter(|part| part != "lib").collect()
}

/// The files of a crate that are built without tests, each with its module and without its own tests.
fn product_code(home: &Path, all: &[(PathBuf, String)]) -> Vec<(PathBuf, Vec<String>, String)> {
    let mut sources = Vec::new();
    let mut of_tests = Vec::new();
    for (path, text) in all {
        let Ok(module) = path.strip_prefix(home).map(module_of) else { continue };
        for after in text.split("#[cfg(test)]\n").skip(1) {
            let line = after.lines().next().unwrap_or_default();
            if let Some(name) = line.strip_suffix(';').and_then(|line| line.rsplit("mod ").next()) {
                of_tests.push([module.clone(), vec![name.to_owned()]].concat());
            }
        }

        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        sources.push((path.clone(), module, code.to_owned()));
    }

    sources.retain(|(_, module, _)| !of_tests.iter().any(|of_test| module.starts_with(of_test)));
    sources
}

/// What a path in the code of `module` names, from the root of the crate. `None` unless it begins with `crate` or
/// `super`.
fn imported(path: &str, module: &[String]) -> Option<Vec<String>> {
    let mut parts = path.split("::").peekable();
    let mut start = match *parts.peek()? {
        "crate" => parts.next().map(|_| Vec::new())?,
        "super" => module.to_vec(),
        _ => return None,
    };
    while parts.next_if_eq(&"super").is_some() {
        start.pop()?;
    }
    Some(start.into_iter().chain(parts.map(str::to_owned)).collect())
}

/// The innermost layer that a module is in.
fn layer_of(module: &[String], layers: &[&str]) -> Option<usize> {
    let path = module.join("::") + "::";
    layers.iter().rposition(|layer| path.starts_with(&format!("{layer}::")))
}

#[test]
fn imports_point_downward() {
    let all = files("rs");
    let mut wrong = Vec::new();
    for (home, layers) in LAYERS {
        for (file, module, code) in product_code(Path::new(home), &all) {
            if module.is_empty() || module == ["main"] {
                continue;
            }
            let Some(own) = layer_of(&module, layers) else {
                wrong.push(format!("{}: {} has no place in LAYERS", file.display(), module[0]));
                continue;
            };

            for (number, line) in code.lines().enumerate() {
                let line = line.split("//").next().unwrap_or_default();
                for path in line.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':')) {
                    let layer = imported(path, &module).and_then(|target| layer_of(&target, layers));
                    // Old names are defined in `compat`, and nothing else.
                    if layer.is_some_and(|layer| layer > own && layers[layer] != "compat") {
                        let place = format!("{}:{}", file.display(), number + 1);
                        wrong.push(format!("{place}: {path} stands after {} in LAYERS", layers[own]));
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
        ("ringwork-node", &["ringwork-chat", "ringwork-kv", "tantivy", "noraft", "serde_path_to_error"][..]),
        ("ringwork", &["noraft", "opentelemetry"]),
        (
            "ringwork-entity",
            &["ringwork-kv", "tantivy", "ringwork-sim", "opentelemetry", "croner", "reqwest"],
        ),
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
