//! The paths and fields of release 0.1 that have moved.

use crate::front::AppState;
use crate::services::chat::ChatState;

/// Provides `state.chat` and `state.text_bytes_max`. Deprecated: use `state.module::<ChatState>()`.
///
/// # Panics
///
/// If the node runs with `chat.enabled = false`.
impl std::ops::Deref for AppState {
    type Target = ChatState;

    #[allow(clippy::expect_used)] // reading a field cannot return an error
    fn deref(&self) -> &ChatState {
        self.module().expect("this program uses AppState::chat, so it needs chat.enabled = true")
    }
}

/// The command line; `start::program` is the `main` of programs with modules of their own.
pub mod cli {
    pub use crate::command::client;
    pub use crate::operate::{cluster, handoff, repair, ring, setting, status};
    pub use crate::services::chat::commands as chat;
    pub use crate::services::kv::{bucket_type_commands as bucket_type, commands as kv};
    pub use crate::{bench, config, dev};

    /// Running a node in the foreground.
    pub mod start {
        pub use crate::program::run as program;
        pub use crate::start::*;
    }
}

/// The HTTP interface of a node that runs inside another program.
pub mod http {
    pub use crate::front::{AnswerBudget, AppState, Door, Problem, admit};
    pub use crate::services::kv::riak;

    /// Adds the routes of operators and of chat.
    pub fn routes(config: &mut actix_web::web::ServiceConfig) {
        config
            .configure(crate::services::chat::routes)
            .configure(crate::operate::routes)
            .default_service(actix_web::web::to(crate::front::nowhere));
    }
}
