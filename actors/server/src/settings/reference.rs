//! Formats settings as TOML: the reference file, which documents every key, and single values.

use super::keys::{Key, Section};
use super::table::sections;
use ringwork_core::internal::advice::PROGRAM;

const HEAD: &str = "\
# Every setting of a ringwork node, with what it takes, its default and why.
#
# Generated: change the sources, then `cargo run -- config reference > config/reference.toml`.
#
# A node takes its settings from the defaults shown here, then from the file named with --config, then from
# the environment, then from flags (--set store.durability=sync sets any of them); the later counts. Unknown
# keys are errors. A file needs only what differs from here. `ringwork config check` checks one, and `ringwork
# config show` shows what is in force and where each value came from.
#
# Durations are written 500ms, 1s, 5m, 1h, 30d; sizes 512B, 64KiB, 1MiB, 1GiB: a whole number and one unit.
";

/// The documented reference file: every section and key with its documentation, set to its default.
pub fn reference() -> String {
    let mut text = HEAD.to_owned();
    for table in sections().chunk_by(|one, other| one.name == other.name) {
        write_head(&table[0], &mut text);
        table.iter().flat_map(|section| section.keys).for_each(|key| write_key(key, &mut text));
    }
    PROGRAM.named_in(&text)
}

fn write_head(section: &Section, text: &mut String) {
    text.push('\n');
    write_comments(section.doc, text);
    text.push_str(&format!("[{}]\n", section.name));
}

fn write_key(key: &Key, text: &mut String) {
    text.push('\n');
    write_comments(key.doc, text);
    text.push_str(&format!("# Takes {}.\n", key.kind));
    text.push_str(&format!("# Environment: {}\n", key.variable()));
    text.push_str(&format!("{} = {}\n", key.leaf(), toml_value(&(key.default)())));
}

fn write_comments(lines: &[&str], text: &mut String) {
    for line in lines {
        text.push_str(format!("# {}", line.trim()).trim_end());
        text.push('\n');
    }
}

/// Formats a number, a string or a list of strings as TOML.
pub fn toml_value(value: &serde_json::Value) -> String {
    // JSON strings are valid TOML, except that TOML requires DEL to be escaped.
    value.to_string().replace('\u{7f}', "\\u007f")
}
