//! The parts of the command `entities` that only talk to a node. `ringwork-entity` has the rest, which needs the types
//! of the program's entities.

pub mod call;
pub mod history;
pub mod repair;
pub mod runs;

use ringwork_server::command::client::CliError;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Reads the answer of a node.
pub fn understood<T: DeserializeOwned>(answer: Value) -> Result<T, CliError> {
    serde_json::from_value(answer)
        .map_err(|error| CliError::Failed(format!("the answer cannot be read: {error}")))
}
