//! The entity of the comparison in docs/performance.md. The node hosts it, and the suite calls it with the Rust client.

use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Probe {
    text: String,
}

#[ringwork_entity::entity("probes")]
impl Probe {
    #[route]
    pub(crate) fn put(&mut self, text: String) {
        self.text = text;
    }

    #[route]
    pub(crate) fn count(&self) -> usize {
        self.text.len()
    }
}
