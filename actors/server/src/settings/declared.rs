//! Settings that modules declare. They are known to every program that links the module, also if it is switched off,
//! and are read, checked and documented like the node's own.

use super::Settings;
use super::keys::{Section, SectionValues, Values};

/// A section of a module, for [`declare!`](crate::declare).
pub struct SettingsOfModule {
    pub(super) section: Section,
    pub(super) rule: Option<Rule>,
    /// Copies the section's values in the form in which its struct writes them.
    pub(super) copy: fn(&Values, &mut Values) -> serde_json::Result<()>,
}

inventory::collect!(SettingsOfModule);

impl SettingsOfModule {
    /// The section that `T` holds.
    pub const fn of<T: SectionValues>() -> Self {
        Self { section: T::SECTION, rule: None, copy: |from, to| T::read(from).map(|read| read.write(to)) }
    }

    /// Adds a relation that must hold between two settings.
    pub const fn with_rule(self, rule: Rule) -> Self {
        Self { rule: Some(rule), ..self }
    }
}

/// A relation between two settings: `key` must be `relation` `other`.
#[derive(Clone, Copy)]
pub struct Rule {
    /// The setting that is reported.
    pub key: &'static str,
    /// Such as "less than".
    pub relation: &'static str,
    /// The setting that it is compared with.
    pub other: &'static str,
    /// Whether the relation holds.
    pub holds: fn(&Settings) -> bool,
}

/// All declarations, in an order that does not depend on the linker.
pub(super) fn all() -> Vec<&'static SettingsOfModule> {
    let mut all: Vec<&SettingsOfModule> = inventory::iter().collect();
    all.sort_by_key(|declared| (declared.section.name, declared.section.keys.first().map(|key| key.name)));
    all
}
