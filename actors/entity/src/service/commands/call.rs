//! `entities call`: calls a method through its route, as any client does, and so with that route's permission.

use actix_web::http::Method;
use ringwork_http::percent;
use ringwork_server::command::client::{CliError, NodeArguments, printable, query_string, write_line};
use ringwork_server::command::source;
use serde_json::{Map, Value};
use std::io::Write;

const ARGUMENTS_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The arguments of `entities call`.
#[derive(clap::Args)]
pub(crate) struct CallArguments {
    /// The name of the entity.
    entity: String,
    /// The key.
    key: String,
    /// A method that has a route.
    method: String,
    /// Its arguments as a JSON object, or @FILE, or @- for standard input.
    #[arg(default_value = "{}")]
    arguments: String,
    /// For 24 hours, a write with the same idempotency key does not run again, and gets the first reply.
    #[arg(long, value_name = "TEXT")]
    idempotency_key: Option<String>,
    #[command(flatten)]
    node: NodeArguments,
}

/// Whether the method writes. The node's description says so, because it may run another version than this command.
fn writes(description: &Value, entity: &str, method: &str) -> Result<bool, CliError> {
    let prefix = format!("/{entity}/{{key}}/");
    let paths = description["paths"].as_object().into_iter().flatten();
    let routes = paths.filter_map(|(path, route)| Some((path.strip_prefix(&prefix)?, route)));

    // Events are a stream, and no method.
    let is_stream =
        |route: &Value| route["get"]["responses"]["200"]["content"]["text/event-stream"].is_object();
    let routes = Vec::from_iter(routes.filter(|(_, route)| !is_stream(route)));
    if let Some((_, route)) = routes.iter().find(|(name, _)| *name == method) {
        return Ok(route.get("post").is_some());
    }

    let known = Vec::from_iter(routes.iter().map(|(name, _)| *name)).join(", ");
    Err(CliError::Failed(match routes.is_empty() {
        true => {
            format!("the node has no entity {entity:?} with routes; 'entities status' lists the entities")
        }
        false => format!("{entity} has no route for a method {method:?}; there are: {known}"),
    }))
}

/// The query of a read. A text is sent as it is, and anything else as JSON.
fn query_of(arguments: &Map<String, Value>) -> String {
    let given = arguments.iter().filter(|(_, value)| !value.is_null());
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    query_string(&Vec::from_iter(given.map(|(name, value)| (name.as_str(), text(value)))))
}

/// Prints the reply as JSON.
pub(crate) async fn run(arguments: CallArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let CallArguments { entity, key, method, arguments, idempotency_key, node } = arguments;
    let json = match arguments.strip_prefix('@') {
        Some(file) => source::read_text(file.as_ref(), ARGUMENTS_BYTES_MAX)?,
        None => arguments,
    };
    let fields: Map<String, Value> = serde_json::from_str(&json).map_err(|error| {
        CliError::Usage(format!("the arguments are no JSON object such as '{{\"cents\": 500}}': {error}"))
    })?;

    let client = node.client()?.for_large_items();
    let path = format!("/{entity}/{}/{method}", percent::encode(key.as_bytes()));
    let answer = if writes(&client.get("/openapi.json").await?, &entity, &method)? {
        // The text is sent as it was written, because parsing would round numbers of more than 64 bits.
        let mut headers = vec![("content-type", "application/json")];
        headers.extend(idempotency_key.as_deref().map(|name| ("idempotency-key", name)));
        client.request_with(Method::POST, &path, &headers, Some(json.into())).await?
    } else if idempotency_key.is_some() {
        return Err(CliError::Usage(format!("{method} only reads, so it takes no --idempotency-key")));
    } else {
        client.request_with(Method::GET, &(path + &query_of(&fields)), &[], None).await?
    };

    if !answer.is_success() {
        return Err(client.refusal(&answer));
    }
    let reply = String::from_utf8_lossy(&answer.body);
    write_line(output, &if node.json { reply } else { printable(&reply).into_owned().into() })
}
