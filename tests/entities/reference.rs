//! The parts about entities in the generated pages. The program `ringwork` has no entities, so it includes these parts
//! as files. To renew them, run this test with RENEW=1, and then `ringwork reference`.

use ringwork_test_support::node::Launch;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;

const BANK: &str = env!("CARGO_BIN_EXE_bank");
/// The page names these options once, for all commands.
const COMMON_OPTIONS: [&str; 4] = ["--node", "--json", "-h, --help", "help "];

fn compare(file: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../src/reference").join(file);
    if std::env::var_os("RENEW").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    assert_eq!(
        std::fs::read_to_string(path).unwrap(),
        text,
        "{file} is outdated: run this test with RENEW=1"
    );
}

fn describe(command: &str, text: &mut String) {
    let printed = Command::new(BANK).args(command.split(' ')).arg("-h").output().unwrap().stdout;
    let help = String::from_utf8(printed).unwrap().replace("bank ", "PROGRAM ");
    let is_own = |line: &&str| !COMMON_OPTIONS.iter().any(|option| line.trim_start().starts_with(option));
    let lines = Vec::from_iter(help.lines().map(str::trim_end).filter(is_own));

    let shown = format!("{}\n\n", lines.join("\n")).replace("Options:\n\n", "");
    write!(text, "\n## PROGRAM {command}\n\n```text\n{}\n```\n", shown.trim()).unwrap();

    let listed =
        lines.iter().skip_while(|line| **line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    for inner in listed.filter_map(|line| line.split_whitespace().next()) {
        describe(&format!("{command} {inner}"), text);
    }
}

#[test]
fn generated_pages_have_entities() {
    let directory = tempfile::tempdir().unwrap();
    let node = Launch::new(&directory.path().join("data")).by(BANK.as_ref()).set(&["cluster.ring_size=8"]);
    let node = node.attempt().unwrap();

    let mut commands = String::new();
    describe("entities", &mut commands);
    commands += "\n## The routes behind these commands\n\n| route | what it does |\n|---|---|\n";
    let api = node.ask("GET", "/openapi.json", "").json();
    let paths = api["paths"].as_object().unwrap();
    for (path, methods) in paths.iter().filter(|(path, _)| path.contains("/entities")) {
        for (method, operation) in methods.as_object().unwrap() {
            let summary = operation["summary"].as_str().unwrap();
            writeln!(commands, "| `{} {path}` | {summary} |", method.to_uppercase()).unwrap();
        }
    }
    compare("entity_commands.md", &commands);

    let all = node.ask("GET", "/metrics", "").body;
    let row = |line: &str| {
        let (name, help) = line.strip_prefix("# HELP ringwork_entity_")?.split_once(' ')?;
        let kind = all.split(&format!("# TYPE ringwork_entity_{name} ")).nth(1)?.lines().next()?;
        Some(format!("| `ringwork_entity_{name}` | {kind} | {help} |\n"))
    };
    compare("entity_metrics.md", &String::from_iter(BTreeSet::from_iter(all.lines().filter_map(row))));
}
