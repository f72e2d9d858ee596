//! The settings for workflows. The comments appear in `config/reference.toml`.

use super::{Kind, SettingsOfModule, Span};
use crate::{declare, section};

declare!(SettingsOfModule::of::<WorkflowSettings>());

section! {
    /// The workflows of entities.
    WorkflowSettings at "workflows" {
        /// How long a run that has ended is kept with its steps, for `entities history` and the dashboard. With
        /// "0s" none is kept. Give all nodes the same value, because each removes the runs of the keys that it leads.
        history_keep: Span = Span::from_secs(86_400),
            Kind::Span { min: Span::from_secs(0), max: Span::from_secs(365 * 86_400) };
    }
}
