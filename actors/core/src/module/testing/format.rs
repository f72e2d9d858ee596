//! Items are stored for years, and read by other releases of a program. This module decides which changes of their
//! fields keep that possible.

use crate::module::item::ItemFields;
use crate::module::item_module::ItemModule;

/// Checks that the items of a module can read what earlier releases have stored. `known` has a line for each field
/// there has ever been, `name: type`; the test says what to add for a new one. Panics when a field has another type
/// than before, or is missing in `known`. Fields that are gone are fine.
///
/// ```
/// use ringwork_core::module::testing::format::check_format;
/// # use ringwork_core::prelude::*;
/// # #[derive(Clone, PartialEq, Debug, Item)]
/// # struct Note { #[item(key)] user: String, text: Latest<String> }
/// # struct Notes;
/// # impl ItemModule for Notes { const SERVICE: &'static str = "notes"; type Item = Note; }
/// check_format::<Notes>(
///     "user: key String
///      text: Latest<String>
///      color: Max<u64>", // of an earlier release
/// );
/// ```
#[allow(clippy::panic)] // a test that cannot go on has failed
pub fn check_format<M: ItemModule>(known: &str) {
    if let Err(why) = compare::<M::Item>(known) {
        panic!("{}: {why}", M::SERVICE);
    }
}

fn compare<I: ItemFields>(known: &str) -> Result<(), String> {
    let known: Vec<(&str, &str)> = known
        .lines()
        .filter(|line| !line.trim().is_empty())
        .map(|line| {
            line.split_once(':').map(|(name, kind)| (name.trim(), kind.trim())).unwrap_or((line.trim(), ""))
        })
        .collect();

    let fields = I::format();
    let is_place = |kind: &str| kind.starts_with("key ") || kind.starts_with("id ");
    let places = |fields: &[(&str, &str)]| -> Vec<String> {
        fields
            .iter()
            .filter(|(_, kind)| is_place(kind))
            .map(|(name, kind)| format!("{name}: {kind}"))
            .collect()
    };
    let now: Vec<(&str, &str)> = fields.iter().map(|(name, kind)| (*name, kind.as_str())).collect();

    for (name, kind) in &now {
        match known.iter().find(|(other, _)| other == name) {
            None => return Err(format!("a new field: add the line `{name}: {kind}`")),
            Some((_, before)) if before != kind => {
                return Err(format!(
                    "`{name}` was stored as `{before}`, and is `{kind}` now. Items that are stored could not be read: \
                     keep the type, or give the new field another name"
                ));
            }
            Some(_) => {}
        }
    }

    if places(&known) != places(&now) {
        return Err("the key and the ids of an item can never change: make another item for that".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prelude::*;

    #[derive(Clone, PartialEq, Debug, Item)]
    struct Note {
        #[item(key)]
        user: String,
        #[item(id)]
        number: u64,
        text: Latest<Option<String>>,
        #[item(name = "old")]
        new: std::collections::BTreeMap<u8, Max<u64>>,
    }

    const KNOWN: &str =
        "user: key String\nnumber: id u64\ntext: Latest<Option<String>>\n\n  old: BTreeMap<u8, Max<u64>>";

    #[test]
    fn fields_may_come_and_go_and_keep_their_types() {
        assert_eq!(compare::<Note>(KNOWN), Ok(()));
        assert_eq!(compare::<Note>(&format!("{KNOWN}\ngone: Counter")), Ok(()));
        for (from, to, says) in [
            ("text: Latest<Option<String>>", "text: Once<String>", "another name"),
            ("number: id u64", "number: id String", "another name"),
            ("number: id u64", "number: id u64\nplace: id u64", "never change"),
            ("\n\n  old: BTreeMap<u8, Max<u64>>", "", "add the line `old: BTreeMap<u8, Max<u64>>`"),
        ] {
            let error = compare::<Note>(&KNOWN.replace(from, to)).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
