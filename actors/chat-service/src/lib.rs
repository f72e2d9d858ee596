//! The routes, commands and registration of chat. The data model is in the crate `ringwork-chat`.

pub mod commands;
mod described;
mod help;
mod messages;
mod portable;
pub mod settings;
mod stream;
mod users;

pub use ringwork_node::compat::ChatState;

use actix_web::http::Method;
use actix_web::{HttpRequest, web};
use ringwork_chat::{Chat, ChatConfig};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_http::front::{Problem, event_stream, input, only_get, only_post};
use ringwork_server::command::client::CliError;
use ringwork_server::declare;
use ringwork_server::modules::{Examples, Metric, Module, Modules, Needed, Permissions, Route};
use settings::ChatSettings;
use std::io::{stderr, stdout};

const MESSAGES: &str = "/chat/users/{user:[^/]*}/messages";
const STREAM: &str = "/chat/users/{user:[^/]*}/stream";

const _: () = assert!(input::IDEMPOTENCY_KEY_BYTES_MAX == ringwork_chat::limits::KEY_BYTES_MAX);

declare!(Permissions::of("chat").read(&["read"]).write(&["send", "delete"]));
declare!(Examples {
    for_node: |settings, url| {
        let send = format!(
            r#"curl -H 'content-type: application/json' -d '{{"text": "hello"}}' {url}/chat/users/ann/messages"#
        );
        settings.section::<ChatSettings>().enabled.then_some(send)
    },
    for_cluster: |one, other| {
        vec![
            format!("{PROGRAM} chat send ann hello --node {one}"),
            format!("{PROGRAM} chat get ann --node {other}"),
        ]
    },
});

/// The module, if the settings enable it, and its command.
pub fn register() -> Modules {
    let help = "Stored rows of chat skipped because they could not be read.";
    let unreadable =
        Metric::gauge("ringwork_chat_rows_unreadable", help, || ringwork_chat::unreadable_rows() as f64);
    Modules::default()
        .built_in(|settings| {
            let chat: ChatSettings = settings.section();
            let open = messages::visitors::open_routes(settings);
            if chat.enabled { configured(&chat).open(open) } else { Module::without_vnodes() }
                .metric(unreadable)
        })
        .named_command("chat", "Sends, reads and follows chat messages", commands::run_any)
}

#[doc(hidden)]
pub async fn run_command(arguments: commands::ChatArguments) -> Result<(), CliError> {
    commands::run(arguments, &mut stdout(), &mut stderr()).await
}

#[doc(hidden)]
pub fn configured(settings: &ChatSettings) -> Module {
    let retention = &settings.retention;
    let config = ChatConfig {
        retention_age: retention.age.limit().map(|span| span.duration()),
        retention_count: (retention.count > 0).then_some(retention.count),
        ..ChatConfig::default()
    };
    let text_bytes_max = settings.text_bytes_max.bytes_usize();
    Module::new::<Chat>(config)
        .state(move |node| Some(ChatState { chat: node.service::<Chat>()?, text_bytes_max }))
        .routes(routes)
        .permissions(permission)
        .pipelined(user_of_path)
}

fn user_of_path(path: &str) -> Option<Vec<u8>> {
    let user = path.strip_prefix("/chat/users/")?.strip_suffix("/messages")?;
    Some(ringwork_http::percent::decode(user, false))
}

fn permission(route: &Route) -> Option<Needed> {
    let permission = match (route.method, route.parts) {
        (&Method::GET, ["chat", "users", ..]) => "chat.read",
        (&Method::DELETE, ["chat", "users", ..]) => "chat.delete",
        (_, ["chat", "users", ..]) => "chat.send",
        // The users are in the body, so the route checks the permissions.
        (_, ["chat", "messages"]) => return Some(Needed::login()),
        _ => return None,
    };
    Some(Needed::new(permission, route.parts.get(2..3).unwrap_or_default()))
}

/// Adds the chat routes; handlers find a [`ChatState`] among the node's module states.
pub fn routes(config: &mut web::ServiceConfig) {
    config
        .service(
            web::resource(MESSAGES)
                .route(web::post().to(messages::send))
                .route(web::get().to(messages::get))
                .route(web::delete().to(messages::deletion::delete))
                .default_service(web::to(|request: HttpRequest| async move {
                    Problem::method(request.method().as_str(), "GET, HEAD, POST, DELETE").response()
                })),
        )
        .service(only_post("/chat/messages", web::post().to(messages::batch::send)))
        .service(only_get("/chat/users", web::get().to(users::users)))
        .service(only_get(STREAM, web::get().to(stream::stream)).name(event_stream::ROUTE_NAME));
}
