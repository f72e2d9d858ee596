//! The descriptions of settings and sections, and the macro that defines them.

use super::kind::Kind;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;

/// The prefix of environment variables that are settings. Other `RINGWORK_` variables are not settings; for example,
/// `RINGWORK_NODE` selects the node for commands.
pub const ENVIRONMENT_PREFIX: &str = "RINGWORK__";
/// The separator between the levels of a key in the name of an environment variable.
pub const ENVIRONMENT_SEPARATOR: &str = "__";

/// One setting.
#[derive(Debug)]
pub struct Key {
    /// The key with its section: `http.address`.
    pub name: &'static str,
    /// Its type and range.
    pub kind: Kind,
    /// Its documentation lines: meaning, relation to other settings, and how to choose a value.
    pub doc: &'static [&'static str],
    /// Its default, as a number, a string or a list of strings.
    pub default: fn() -> Value,
}

impl Key {
    /// The key without its section.
    pub fn leaf(&self) -> &'static str {
        self.name.rsplit('.').next().unwrap_or(self.name)
    }

    /// The environment variable that sets it.
    pub fn variable(&self) -> String {
        format!("{ENVIRONMENT_PREFIX}{}", self.name.replace('.', ENVIRONMENT_SEPARATOR).to_ascii_uppercase())
    }
}

/// A group of related settings, which is one table in the file.
#[derive(Clone, Copy, Debug)]
pub struct Section {
    /// Its full name, such as `chat.retention`.
    pub name: &'static str,
    /// Its documentation lines.
    pub doc: &'static [&'static str],
    /// Its settings, excluding those of subsections.
    pub keys: &'static [Key],
}

/// Values of settings, by their full keys.
pub type Values = BTreeMap<String, Value>;

/// A struct that [`section!`](crate::section) has defined.
pub trait SectionValues: Default {
    /// Its part of the table of settings.
    const SECTION: Section;

    /// Takes its fields from `values`. Those that are not there get their defaults.
    fn read(values: &Values) -> Result<Self, serde_json::Error>;

    /// Adds its fields to `values`.
    fn write(&self, values: &mut Values);
}

/// Sets a field to the value of its key, if there is one.
pub fn read_field<T: DeserializeOwned>(values: &Values, key: &str, field: &mut T) -> serde_json::Result<()> {
    if let Some(value) = values.get(key) {
        *field = T::deserialize(value)?;
    }
    Ok(())
}

/// Defines a section: the struct that holds its values, their defaults, and its part of the table. The comments above
/// a field become both its documentation and the comments of the reference file, so the two cannot drift apart.
/// Subsections follow after `with`. Several structs can have the same path, so a released one never needs a new field.
#[macro_export]
#[doc(hidden)]
macro_rules! section {
    (
        $(#[doc = $section_doc:literal])*
        $name:ident at $path:literal {
            $( $(#[doc = $doc:literal])* $field:ident: $type:ty = $default:expr, $kind:expr; )*
        }
        $( with { $( $inner:ident: $inner_type:ty ),* } )?
    ) => {
        $(#[doc = $section_doc])*
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $( $(#[doc = $doc])* pub $field: $type, )*
            $($(
                #[doc = concat!("The section `", $path, ".", stringify!($inner), "`.")]
                pub $inner: $inner_type,
            )*)?
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $( $field: $default, )* $($( $inner: <$inner_type>::default(), )*)? }
            }
        }

        impl $crate::settings::SectionValues for $name {
            const SECTION: $crate::settings::Section = $crate::settings::Section {
                name: $path,
                doc: &[$($section_doc),*],
                keys: &[ $( $crate::settings::Key {
                    name: concat!($path, ".", stringify!($field)),
                    kind: $kind,
                    doc: &[$($doc),*],
                    // Nothing here can fail to serialize; if it did, the null would be refused as a value.
                    default: || serde_json::to_value($name::default().$field).unwrap_or_default(),
                } ),* ],
            };

            fn read(values: &$crate::settings::Values) -> Result<Self, serde_json::Error> {
                let mut section = Self::default();
                $(
                    let key = concat!($path, ".", stringify!($field));
                    $crate::settings::read_field(values, key, &mut section.$field)?;
                )*
                $($( section.$inner = $crate::settings::SectionValues::read(values)?; )*)?
                Ok(section)
            }

            fn write(&self, values: &mut $crate::settings::Values) {
                $(
                    let value = serde_json::to_value(&self.$field).unwrap_or_default();
                    values.insert(concat!($path, ".", stringify!($field)).to_owned(), value);
                )*
                $($( $crate::settings::SectionValues::write(&self.$inner, values); )*)?
            }
        }
    };
}
