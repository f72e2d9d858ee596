//! `state.chat` of the first release. Only the crate that defines `AppState` can provide it, so the crate `ringwork`
//! switches this file on with the feature `chat-state`.

use crate::front::AppState;
use ringwork_chat::Chat;
use ringwork_cluster::request::Service;

/// The state shared by the chat handlers.
pub struct ChatState {
    /// The handle for calling the chat service.
    pub chat: Service<Chat>,
    /// Longest text of a message.
    pub text_bytes_max: usize,
}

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
