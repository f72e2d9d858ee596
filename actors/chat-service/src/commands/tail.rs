//! `ringwork chat tail`: prints each message once, reconnecting with back-off as needed. Any node can resume the stream
//! where it broke.

use super::{TailArguments, gap_warning, message_line, user_path};
use ringwork_chat::Cursor;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::internal::server_events::{Block, EventParser};
use ringwork_server::command::client::{
    CliError, NodeClient, explanation, json_line, query_string, write_line,
};
use serde_json::Value;
use std::collections::{HashSet, VecDeque};
use std::io::Write;
use std::time::Duration;

/// Far above the longest message.
const EVENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Back-off between two attempts: long enough not to load a node that struggles, short enough not to be
/// noticed.
const BACK_OFF_MIN: Duration = Duration::from_millis(100);
const BACK_OFF_MAX: Duration = Duration::from_secs(5);
/// Nodes send keep-alive comments, so a stream that is silent for this long is considered dead.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The number of recent ids kept for deduplication. A resumed stream may repeat the last few seconds.
const RECENT_MAX: usize = 4096;

/// The ids seen last.
#[derive(Default)]
struct Recent {
    order: VecDeque<String>,
    ids: HashSet<String>,
}

impl Recent {
    /// Whether `id` is new.
    fn insert(&mut self, id: &str) -> bool {
        if !self.ids.insert(id.to_owned()) {
            return false;
        }
        self.order.push_back(id.to_owned());
        if self.order.len() > RECENT_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.ids.remove(&oldest);
        }
        true
    }
}

struct Tail<'a> {
    path: String,
    json: bool,
    /// Where the user wants to begin. Unlike a resumed stream, that has no late messages from before.
    start: Option<String>,
    last_id: Option<String>,
    recent: Recent,
    /// Whether the connection delivered anything, which resets the failure count.
    progressed: bool,
    output: &'a mut dyn Write,
    errors: &'a mut dyn Write,
}

pub(super) async fn run(
    arguments: TailArguments,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    run_at(&[arguments.node.client()?], arguments, output, errors).await
}

/// Goes on at the next of `nodes` after each failure.
pub(super) async fn run_at(
    nodes: &[NodeClient],
    arguments: TailArguments,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> Result<(), CliError> {
    let mut tail = Tail {
        path: user_path(&arguments.user, "stream")?,
        json: arguments.node.json,
        start: arguments.after.clone(),
        last_id: None,
        recent: Recent::default(),
        progressed: false,
        output,
        errors,
    };
    let mut failures = 0_u32;
    for client in nodes.iter().cycle() {
        let ended = tail.follow(client).await;
        if std::mem::take(&mut tail.progressed) {
            failures = 0;
        }
        let reason = match ended {
            Ok(Ended::ForGood) => break,
            Ok(Ended::Closed) => CliError::Failed("the node ended the stream".to_owned()),
            Err(error) if is_final(&error) => return Err(error),
            Err(error) => error,
        };
        if arguments.retries.is_some_and(|retries| failures >= retries) {
            let attempts = failures + 1;
            return Err(CliError::Failed(format!("gave up after {attempts} attempts in a row: {reason}")));
        }
        let wait = back_off(failures);
        failures = failures.saturating_add(1);
        // A cursor would mean nothing to the user.
        let from =
            tail.last_id.as_deref().or(tail.start.as_deref()).filter(|id| id.parse::<Cursor>().is_err());
        let from = from.map(|id| format!(", after message {}", explanation(id)));
        let from = from.unwrap_or_default();
        let _ = writeln!(tail.errors, "{reason}; trying again in {} ms{from}", wait.as_millis());
        tokio::time::sleep(wait).await;
    }
    Ok(())
}

/// The wait before the attempt that follows `failures` failed ones.
pub(super) fn back_off(failures: u32) -> Duration {
    Backoff::new(BACK_OFF_MIN, BACK_OFF_MAX).after(failures)
}

/// Whether retrying is pointless: the request is invalid, or the output is closed.
pub(super) fn is_final(error: &CliError) -> bool {
    match error {
        CliError::Refused { status, .. } => *status < 500 && !matches!(status, 408 | 429),
        CliError::Failed(_) => false,
        CliError::Usage(_) | CliError::OutputClosed => true,
    }
}

enum Ended {
    /// The node reports that the stream has ended permanently.
    ForGood,
    Closed,
}

impl Tail<'_> {
    async fn follow(&mut self, client: &NodeClient) -> Result<Ended, CliError> {
        // Send the id twice: the standard requires the header, and the query can carry any character.
        let after = self.last_id.clone().or_else(|| self.start.clone()).map(|id| ("after", id));
        let after: Vec<_> = after.into_iter().collect();
        let mut headers = vec![("accept", "text/event-stream")];
        if let Some(id) = self.last_id.as_deref().filter(|id| id.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            headers.push(("last-event-id", id));
        }
        let path = self.path.clone() + &query_string(&after);
        let Some(mut stream) = client.open_stream(&path, &headers).await? else {
            return Ok(Ended::ForGood);
        };
        let mut parser = EventParser::new(EVENT_BYTES_MAX);
        let mut events = Vec::new();
        while let Some(piece) = stream.next(SILENCE_MAX).await? {
            parser.feed(&piece, &mut events).map_err(|error| CliError::Failed(error.to_string()))?;
            events.retain(|block| block.data.is_some());
            // A refused stream contains only a retry delay, which is not progress.
            self.progressed |= !events.is_empty() || parser.resume_after().is_some();
            for event in events.drain(..) {
                self.show(&event)?;
            }
            // The node sends the start position before any message. In the standard an empty id means "from the
            // beginning"; ignore it and resume after the last message shown.
            if let Some(id) = parser.resume_after().filter(|id| !id.is_empty()) {
                self.last_id = Some(id.to_owned());
            }
        }
        Ok(Ended::Closed)
    }

    fn show(&mut self, event: &Block) -> Result<(), CliError> {
        let data = event.data.as_deref().unwrap_or_default();
        if event.kind == "gap"
            && let Some(warning) = serde_json::from_str(data).ok().as_ref().and_then(gap_warning)
        {
            let _ = writeln!(self.errors, "{warning}");
            return Ok(());
        }
        if !matches!(event.kind.as_str(), "" | "message") {
            let (kind, said) = (explanation(&event.kind), explanation(data));
            let _ = writeln!(self.errors, "the node says ({kind}): {said}");
            return Ok(());
        }

        // The `id:` of an event is a position, which need not be that of its message.
        let message = serde_json::from_str::<Value>(data);
        let own_id = message.as_ref().ok().and_then(|message| message["id"].as_str());
        let id = own_id.or(event.last_id.as_deref()).filter(|id| !id.is_empty());
        if id.is_some_and(|id| !self.recent.insert(id)) {
            return Ok(());
        }
        match message {
            Ok(message) => {
                let line = if self.json { json_line(&message) } else { message_line(&message) };
                write_line(self.output, &line)?;
                // Flush, so that a pipe receives each message immediately.
                self.output.flush().map_err(CliError::writing)
            }
            Err(_) => {
                let _ = writeln!(self.errors, "skipped an invalid message: {}", explanation(data));
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_doubles_from_a_tenth_of_a_second_to_five_seconds() {
        let waits: Vec<u128> = (0..8).map(|failures| back_off(failures).as_millis()).collect();
        assert_eq!(waits, [100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(back_off(u32::MAX), BACK_OFF_MAX);
    }

    #[test]
    fn recent_ids_are_deduplicated_up_to_the_limit() {
        let mut recent = Recent::default();
        assert!(recent.insert("first"));
        assert!(!recent.insert("first"));
        (0..RECENT_MAX).for_each(|number| assert!(recent.insert(&number.to_string())));
        assert!(recent.insert("first"));
        assert_eq!(recent.ids.len(), RECENT_MAX);
    }
}
