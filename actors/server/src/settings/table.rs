//! The table of all settings. It looks up settings by name and suggests one for an unknown name.

use super::keys::{Key, Section};
use super::{declared, schema};
use std::sync::LazyLock;

/// Maximum length of an unknown key for which a suggestion is searched. The cost grows with the length.
const SIMILAR_BYTES_MAX: usize = 128;

/// All sections, in the order of the reference file.
pub fn sections() -> &'static [Section] {
    static SECTIONS: LazyLock<Vec<Section>> = LazyLock::new(|| {
        let mut sections = schema::SECTIONS.to_vec();
        for section in declared::all().into_iter().map(|declared| declared.section) {
            // A file has each table once, so sections of the same name stay together.
            let same = sections.iter().rposition(|other| other.name == section.name);
            sections.insert(same.map_or(sections.len(), |same| same + 1), section);
        }
        sections
    });
    &SECTIONS
}

/// All settings, in the order of the reference file.
pub fn keys() -> impl Iterator<Item = &'static Key> {
    sections().iter().flat_map(|section| section.keys)
}

/// The result of looking up a name.
pub(super) enum Named {
    /// A setting.
    Key(&'static Key),
    /// A section, which has no value of its own.
    Section(&'static Section),
    /// An unknown name.
    Nothing,
}

/// Looks up a name. Parts are compared individually, so a quoted part that contains a dot never matches.
pub(super) fn look_up(parts: &[&str]) -> Named {
    let is_named = |name: &str| name.split('.').eq(parts.iter().copied());
    if let Some(key) = keys().find(|key| is_named(key.name)) {
        return Named::Key(key);
    }
    sections().iter().find(|section| is_named(section.name)).map_or(Named::Nothing, Named::Section)
}

/// Whether a name is that of a setting in a section `module.NAME`.
pub(super) fn is_of_module(parts: &[&str]) -> bool {
    let is_plain = |part: &&str| {
        let letter = |letter: u8| letter.is_ascii_alphanumeric() || letter == b'_' || letter == b'-';
        !part.is_empty() && part.bytes().all(letter)
    };
    parts.len() > 2 && parts[0] == "module" && parts.iter().all(is_plain)
}

/// Describes what is expected when a value is assigned to a section.
pub(super) fn section_expected(section: &Section) -> String {
    let inside = |key: &&Key| key.name.strip_prefix(section.name).is_some_and(|rest| rest.starts_with('.'));
    let names: Vec<_> = keys().filter(inside).map(|key| key.name).collect();
    format!("a section, with {}", names.join(", "))
}

/// Suggests a setting for an unknown name: one within a small edit distance, or else the only one with the same last
/// part. If the name's section exists, that second search is limited to it.
pub(super) fn nearest(unknown: &str) -> Option<&'static Key> {
    if unknown.len() > SIMILAR_BYTES_MAX {
        return None;
    }
    let unknown = unknown.to_ascii_lowercase().replace('-', "_");
    let distance = |key: &Key| strsim::damerau_levenshtein(&unknown, key.name);
    let similar = keys().min_by_key(|key| distance(key));
    if let Some(key) = similar.filter(|key| distance(key) <= 2.max(unknown.len() / 5)) {
        return Some(key);
    }
    let (section, leaf) = unknown.rsplit_once('.').unwrap_or(("", &unknown));
    let known_section = sections().iter().any(|known| known.name == section);
    let mut same_leaf =
        keys().filter(|key| key.leaf() == leaf && (!known_section || key.name.starts_with(section)));
    same_leaf.next().filter(|_| same_leaf.next().is_none())
}
