//! Settings that all members should have alike, because answers would depend on which node is asked. Each node reports
//! its values, and `doctor` compares them.

use super::Settings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Such settings of one module, for [`declare!`](crate::declare).
pub struct SharedSettings {
    /// A difference in these deletes data, or brings deleted data back.
    pub changing_data: &'static [&'static str],
    /// A difference in these only changes what a request is told.
    pub changing_answers: &'static [&'static str],
}

inventory::collect!(SharedSettings);
inventory::submit!(SharedSettings {
    changing_data: &["store.engine"],
    changing_answers: &["quorum.r", "quorum.w"]
});

/// The value of one such setting at one node.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct SharedValue {
    /// The name of the setting.
    pub key: String,
    /// Its value.
    pub value: serde_json::Value,
    /// Whether a difference deletes data, or brings deleted data back.
    pub changes_data: bool,
}

pub(crate) fn values(settings: &Settings) -> Vec<SharedValue> {
    let mut values = Vec::new();
    for declared in inventory::iter::<SharedSettings> {
        for key in declared.changing_data.iter().chain(declared.changing_answers) {
            let value = settings.value(key);
            debug_assert!(value.is_some(), "there is no setting {key}");
            let changes_data = declared.changing_data.contains(key);
            values.extend(value.map(|value| SharedValue { key: (*key).to_owned(), value, changes_data }));
        }
    }
    values.sort_by(|one, other| one.key.cmp(&other.key));
    values
}
