//! The routes, commands and registration of chat. The data model is in the crate `ringwork-chat`.

pub mod commands;
mod messages;
mod stream;
mod users;

use super::registration::{Module, Needed, Route};
use crate::front::{Problem, event_stream, only_get};
use crate::settings::Settings;
use actix_web::http::Method;
use actix_web::{HttpRequest, web};
use ringwork_chat::{Chat, ChatConfig};
use ringwork_runtime::request::Service;

/// The state shared by the chat handlers.
pub struct ChatState {
    /// The handle for calling the chat service.
    pub chat: Service<Chat>,
    /// Longest text of a message.
    pub text_bytes_max: usize,
}

/// The module as the settings describe it.
pub fn module(settings: &Settings) -> Module {
    let retention = &settings.chat.retention;
    let config = ChatConfig {
        retention_age: retention.age.limit().map(|span| span.duration()),
        retention_count: (retention.count > 0).then_some(retention.count),
        ..ChatConfig::default()
    };
    let text_bytes_max = settings.chat.text_bytes_max.bytes_usize();
    Module::new::<Chat>(config)
        .state(move |node| Some(ChatState { chat: node.service::<Chat>()?, text_bytes_max }))
        .routes(routes)
        .permissions(permission)
}

fn permission(route: &Route) -> Option<Needed> {
    let permission = match (route.method, route.parts) {
        (&Method::GET, ["chat", "users", ..]) => "chat.read",
        (&Method::DELETE, ["chat", "users", ..]) => "chat.delete",
        (_, ["chat", "users", ..]) => "chat.send",
        _ => return None,
    };
    Some(Needed::new(permission, route.parts.get(2..3).unwrap_or_default()))
}

pub(crate) fn gauge() -> (&'static str, &'static str, usize) {
    let help = "Stored rows of chat skipped because they could not be read.";
    ("chat_rows_unreadable", help, ringwork_chat::unreadable_rows() as usize)
}

/// Adds the chat routes; handlers find a [`ChatState`] among the node's module states.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .service(
            web::resource("/chat/users/{user:[^/]*}/messages")
                .route(web::post().to(messages::send))
                .route(web::get().to(messages::get))
                .route(web::delete().to(messages::delete))
                .default_service(web::to(|request: HttpRequest| async move {
                    Problem::method(request.method().as_str(), "GET, HEAD, POST, DELETE").response()
                })),
        )
        .service(only_get("/chat/users", web::get().to(users::users)))
        .service(
            only_get("/chat/users/{user:[^/]*}/stream", web::get().to(stream::stream))
                .name(event_stream::ROUTE_NAME),
        );
}
