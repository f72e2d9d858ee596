//! `ringwork kv keys`: prints keys as they arrive, and fails if the list is incomplete. The node plans the coverage.

use super::{KeysArguments, bucket_path};
use crate::portable::MARKS_END;
use bytes::{Buf, BytesMut};
use ringwork_server::command::client::{
    CliError, explanation, json_line, printable, query_string, write_line,
};
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;

/// A node that sends nothing for this long during a listing is considered hung.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Maximum size of one JSON object in the stream, which holds a page of keys.
const OBJECT_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) async fn run(arguments: KeysArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let KeysArguments { bucket, bucket_type, timeout, node } = arguments;
    let path = format!("{}/keys", bucket_path(bucket_type.as_deref(), &bucket)?);
    print_list(&node, &path, "keys", "key", timeout, output).await
}

/// Prints a list of names as it arrives. `many` names the list in the route, and `one` an entry in a line of JSON.
pub(super) async fn print_list(
    node: &super::NodeArguments,
    path: &str,
    many: &'static str,
    one: &str,
    timeout: Option<Duration>,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let client = node.client()?;
    let mut parameters = vec![(many, "stream".to_owned())];
    parameters.extend(timeout.map(|timeout| ("timeout", timeout.as_millis().to_string())));
    let path = format!("{path}{}", query_string(&parameters));

    let no_list = || {
        CliError::Failed(format!(
            "{} did not return a list of {many}; is this a ringwork node?",
            client.url()
        ))
    };

    let mut stream = client.open_stream(&path, &[(MARKS_END, "true")]).await?.ok_or_else(no_list)?;
    // A node of an earlier release does not mark the end.
    let mut lacks_end = stream.has_header(MARKS_END);
    let mut rest = BytesMut::new();
    while let Some(piece) = stream.next(SILENCE_MAX).await? {
        rest.extend_from_slice(&piece);
        while let Some((object, length)) = first(&rest).map_err(|()| no_list())? {
            rest.advance(length);
            if let Some(why) = object.get("error").and_then(Value::as_str) {
                return Err(CliError::Failed(format!("the list is incomplete: {}", explanation(why))));
            }
            if object["done"] == true {
                lacks_end = false;
                continue;
            }

            let keys = object.get(many).and_then(Value::as_array).ok_or_else(no_list)?;
            for key in keys.iter().filter_map(Value::as_str) {
                let line =
                    if node.json { json_line(&json!({ one: key })) } else { printable(key).into_owned() };
                write_line(output, &line)?;
            }
        }

        if rest.len() > OBJECT_BYTES_MAX {
            return Err(no_list());
        }
    }

    if lacks_end || !rest.is_empty() {
        return Err(CliError::Failed(
            "the node ended the list early; it is incomplete: try again".to_owned(),
        ));
    }
    output.flush().map_err(CliError::writing)
}

/// Parses the first JSON object in `bytes` and returns it with its length, or `None` if it is incomplete.
pub(super) fn first(bytes: &[u8]) -> Result<Option<(Value, usize)>, ()> {
    let mut objects = serde_json::Deserializer::from_slice(bytes).into_iter::<Value>();
    match objects.next() {
        None => Ok(None),
        Some(Ok(object)) => Ok(Some((object, objects.byte_offset()))),
        Some(Err(error)) if error.is_eof() => Ok(None),
        Some(Err(_)) => Err(()),
    }
}
