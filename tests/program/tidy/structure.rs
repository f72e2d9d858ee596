//! Keeps the code in a shape that a new maintainer can change safely.

use super::{complain, files, product_code, root};
use ringwork_core::internal::reason::Reason;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

const METHODS_MAX: usize = 80;
/// Shorter phrases of a [`Reason`] also occur in other messages.
const PINNED_BYTES_MIN: usize = 26;

/// Backups, entities and modules must work without the command line around them.
#[test]
fn only_the_node_depends_on_the_command_line() {
    let manifests = files("toml").into_iter().filter(|(path, _)| path.starts_with("actors"));
    let users = manifests.filter(|(_, text)| text.contains("ringwork-cli.workspace")).map(|(path, _)| path);
    assert_eq!(Vec::from_iter(users), [Path::new("actors/node/Cargo.toml")]);
}

/// The product code of each crate under `actors`.
fn all_product_code() -> Vec<(PathBuf, String)> {
    let all = files("rs");
    let crates = fs::read_dir(root().join("actors")).unwrap().flatten();
    let homes = crates.map(|entry| Path::new("actors").join(entry.file_name()).join("src"));
    homes.flat_map(|home| product_code(&home, &all)).map(|(path, _, code)| (path, code)).collect()
}

/// Short files can hide a type that does everything, so this counts across the files of a crate.
#[test]
fn no_type_has_too_many_methods() {
    let mut counts = BTreeMap::<(String, String), usize>::new();
    for (path, code) in all_product_code() {
        let home = path.iter().nth(1).unwrap().to_string_lossy().into_owned();
        for block in code.split("\nimpl").skip(1).filter_map(|rest| rest.split("\n}\n").next()) {
            let head = block.split(['{', '\n']).next().unwrap_or_default();
            let name = head.rsplit(" for ").next().unwrap_or_default().split(['<', ' ']);
            let name = name.rev().find(|word| word.chars().all(char::is_alphanumeric) && !word.is_empty());

            let parameters = block.split(" fn ").skip(1).filter_map(|rest| rest.split_once('('));
            let takes_self = |(_, rest): &(&str, &str)| {
                ["self", "&self", "&mut self", "mut self"].iter().any(|it| rest.trim_start().starts_with(it))
            };
            *counts.entry((home.clone(), name.unwrap_or_default().to_owned())).or_default() +=
                parameters.filter(takes_self).count();
        }
    }

    assert!(counts[&("entity".to_owned(), "Leader".to_owned())] > 40, "the methods are not found");
    counts.retain(|_, count| *count > METHODS_MAX);
    let advice =
        |((home, name), count)| format!("{name} of {home} has {count} methods; give a subject its own type");
    complain(counts.into_iter().map(advice).collect());
}

/// Code that looks into the text of an error changes its behaviour when somebody rewords that.
/// So only `reason.rs` may.
#[test]
fn no_decision_depends_on_the_wording_of_an_error() {
    // These read what other programs or libraries write. The simulator checks messages, as a test does.
    let exempt = [
        "actors/core/src/reason.rs",
        "actors/backup/src/storage/s3.rs",
        "actors/store/src/engine/engine_log.rs",
        "actors/entity/src/call/api/state/renamed.rs",
        "actors/entity/src/service/socket/operation.rs",
        "actors/sim",
    ];
    let errors = ["why", "error", "detail", "said", "refusal", "failure", "cause", "problem", "obstacle"];
    let looks =
        [".contains(", ".starts_with(", ".ends_with(", ".strip_prefix(", ".strip_suffix(", ".split_once("];
    let is_wording = |rest: &str| {
        let rest = rest.trim_start_matches('&');
        rest.starts_with('"') || rest.starts_with("format!") || rest.chars().take(3).all(char::is_uppercase)
    };
    let patterns =
        errors.iter().flat_map(|error| ["", "()", ".to_string()"].map(|call| format!("{error}{call}")));
    let patterns =
        Vec::from_iter(patterns.flat_map(|text| {
            looks.into_iter().chain([" == ", " != "]).map(move |look| format!("{text}{look}"))
        }));

    let mut wrong = Vec::new();
    for (path, code) in
        all_product_code().iter().filter(|(path, _)| !exempt.iter().any(|it| path.starts_with(it)))
    {
        for (number, line) in code.lines().enumerate().filter(|(_, line)| !line.contains("assert")) {
            let is_read =
                patterns.iter().any(|it| line.split_once(it).is_some_and(|(_, rest)| is_wording(rest)));
            // A copy of a pinned sentence could be reworded without a test noticing it.
            let mut sentences =
                Reason::ALL.iter().map(|it| it.phrase()).filter(|it| it.len() > PINNED_BYTES_MIN);
            let is_copied = !line.trim_start().starts_with("//") && sentences.any(|it| line.contains(it));
            if is_read || is_copied {
                wrong.push(format!("{}:{}: use a `Reason`", path.display(), number + 1));
            }
        }
    }
    complain(wrong);
}
