//! Why a type has refused a made-up value.

use serde::de::{self, Expected, Unexpected};

/// It keeps what serde says through its own methods, so that nothing depends on the text of an error.
#[derive(Clone, Copy, Default, Debug, thiserror::Error)]
#[error("the type refuses the value")]
pub enum Refusal {
    /// A struct needs this field.
    MissingField(&'static str),
    /// An enum has only these variants.
    UnknownVariant(&'static [&'static str]),
    /// A struct denies the fields that it does not know.
    UnknownField,
    /// A tuple has another length.
    WrongLength,
    /// It takes no value of this kind.
    WrongType,
    /// It wants the name of a field or a variant, without saying which ones it has.
    WantsName,
    /// Any other cause, such as a text that cannot be parsed.
    #[default]
    Other,
}

impl de::Error for Refusal {
    fn custom<T: std::fmt::Display>(_: T) -> Self {
        Self::Other
    }

    fn invalid_type(_: Unexpected<'_>, _: &dyn Expected) -> Self {
        Self::WrongType
    }

    fn invalid_length(_: usize, _: &dyn Expected) -> Self {
        Self::WrongLength
    }

    fn unknown_variant(_: &str, variants: &'static [&'static str]) -> Self {
        Self::UnknownVariant(variants)
    }

    fn unknown_field(_: &str, _: &'static [&'static str]) -> Self {
        Self::UnknownField
    }

    fn missing_field(name: &'static str) -> Self {
        Self::MissingField(name)
    }
}
