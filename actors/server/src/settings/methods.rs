//! The settings for the code of authors. The comments appear in `config/reference.toml`.

// `section!` makes the type public, and programs do not need it.
#![allow(unreachable_pub)]

use super::{Kind, SettingsOfModule, Span};
use crate::{declare, section};

declare!(SettingsOfModule::of::<MethodSettings>());

section! {
    /// The code of authors.
    MethodSettings at "runtime" {
        /// How long a method, handler, command or effect may block its thread without awaiting. A thread cannot be
        /// stopped, so the node then quarantines the call and exits. An actor with its own thread gets 40
        /// times as long.
        blocking_timeout: Span = Span::from_secs(15),
            Kind::Span { min: Span::from_secs(1), max: Span::from_secs(86_400) };
    }
}
