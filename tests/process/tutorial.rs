//! Runs the commands of docs/tutorial.md, and compares what they print with the page.

use crate::dev::free_base_port;
use crate::modules::example;
use std::process::Command;

/// The project's code is that of the example `notes`, which is compiled already.
const PREAMBLE: &str = r#"
ringwork() { "$RINGWORK" "$@"; }
cargo() {
  diff <(tail -n +2 src/main.rs) <(tail -n +2 "$CHECKOUT/examples/notes.rs")
  diff -Nq Cargo.lock "$CHECKOUT/Cargo.lock"
  mkdir -p target/debug && ln -s "$NOTES" target/debug/notes
}
"#;

#[test]
fn the_tutorial_works() {
    let base_port = free_base_port(3);
    let mut page = include_str!("../../docs/tutorial.md")
        .replace("~/ringwork", "\"$CHECKOUT\"")
        .replace("notes dev ", &format!("notes dev --base-port {base_port} "));
    for offset in [10, 20, 30, 31] {
        page = page.replace(&format!(":81{offset}"), &format!(":{}", base_port + offset));
    }

    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let (commands, expected): (Vec<_>, Vec<_>) =
        blocks.flat_map(str::lines).partition(|line| line.starts_with("$ "));
    assert!(commands.len() > 10);
    // curl does not end its last line.
    let script: String = commands.iter().map(|command| [&command[2..], "\necho\n"].concat()).collect();

    let directory = tempfile::tempdir().unwrap();
    let output = Command::new("timeout")
        .args(["300", "bash", "-c", &[PREAMBLE, &script].concat()])
        .env("RINGWORK", env!("CARGO_BIN_EXE_ringwork"))
        .env("CHECKOUT", env!("CARGO_MANIFEST_DIR"))
        .env("NOTES", example("notes"))
        .current_dir(directory.path())
        .output()
        .unwrap();
    let printed = str::from_utf8(&output.stdout).unwrap().lines().filter(|line| !line.is_empty());
    assert_eq!(Vec::from_iter(printed), expected, "{}", String::from_utf8_lossy(&output.stderr));
}
