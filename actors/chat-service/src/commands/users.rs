//! `ringwork chat users`: prints the users that have messages as they arrive. It fails if the list is incomplete, even
//! if part of it was printed.

use super::UsersArguments;
use bytes::BytesMut;
use ringwork_server::command::client::{
    CliError, NodeClient, NodeStream, explanation, json_line, printable, query_string, write_line,
};
use serde_json::Value;
use std::io::Write;
use std::time::Duration;

const PATH: &str = "/chat/users";
/// A node that sends nothing for this long during a listing is considered hung.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The maximum line length. A user name has at most 128 bytes, an error a few hundred.
const LINE_BYTES_MAX: usize = 64 * 1024;

pub(super) async fn run(arguments: UsersArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let client = arguments.node.client()?;
    let prefix = arguments.prefix.clone().map(|prefix| ("prefix", prefix));
    let parameters: Vec<_> = prefix.into_iter().collect();
    let path = PATH.to_owned() + &query_string(&parameters);
    let headers = [("accept", "application/x-ndjson")];
    let Some(stream) = client.open_stream(&path, &headers).await? else {
        return Err(not_a_list(&client));
    };
    let mut lines = Lines { stream, rest: BytesMut::new() };
    let mut left = arguments.limit.unwrap_or(u64::MAX);
    while left > 0 {
        let Some(line) = lines.next().await? else {
            let url = client.url();
            return Err(CliError::Failed(format!("{url} ended the list early; it is incomplete: try again")));
        };
        let value: Value = serde_json::from_slice(&line).map_err(|_| not_a_list(&client))?;
        if let Some(user) = value.get("user").and_then(Value::as_str) {
            let shown = if arguments.node.json { json_line(&value) } else { printable(user).into_owned() };
            write_line(output, &shown)?;
            left -= 1;
            continue;
        }
        return match value.get("complete").and_then(Value::as_bool) {
            Some(true) => {
                if arguments.node.json {
                    write_line(output, &json_line(&value))?;
                }
                output.flush().map_err(CliError::writing)
            }
            Some(false) => {
                let why = value.get("detail").and_then(Value::as_str).unwrap_or("without a reason");
                Err(CliError::Failed(format!("the list is incomplete: {}", explanation(why))))
            }
            None => Err(not_a_list(&client)),
        };
    }
    output.flush().map_err(CliError::writing)
}

fn not_a_list(client: &NodeClient) -> CliError {
    CliError::Failed(format!("{} did not return a list of users; is this a ringwork node?", client.url()))
}

struct Lines {
    stream: NodeStream,
    rest: BytesMut,
}

impl Lines {
    /// Returns the next line without its newline, or `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<BytesMut>, CliError> {
        loop {
            if let Some(end) = self.rest.iter().position(|byte| *byte == b'\n') {
                let mut line = self.rest.split_to(end + 1);
                line.truncate(end);
                return Ok(Some(line));
            }
            if self.rest.len() > LINE_BYTES_MAX {
                return Err(CliError::Failed("the node sent a line that is too long".to_owned()));
            }
            match self.stream.next(SILENCE_MAX).await? {
                Some(piece) => self.rest.extend_from_slice(&piece),
                None => return Ok(None),
            }
        }
    }
}
