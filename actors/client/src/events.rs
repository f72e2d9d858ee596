//! Follows the server-sent events of a key, and resumes them at another node when the stream ends.

use crate::error::RemoteError;
use crate::nodes::{self, DEFAULT_WITHIN, Miss, Remote};
use futures_util::TryFutureExt;
use reqwest::{Response, StatusCode, Url};
use ringwork_core::internal::server_events::{Block, EventParser};
use ringwork_entity::entities::Event;
use ringwork_entity::generated::internal::event;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A node sends a comment every 15 seconds, so a stream that is silent for this long is dead.
const SILENT_FOR_MAX: Duration = Duration::from_secs(35);
/// An event has up to 64 KiB.
const BLOCK_BYTES_MAX: usize = 1024 * 1024;
/// A node that ends each stream at once must not be asked in a busy loop.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);

fn id_of(block: &Block) -> Option<u64> {
    block.id.as_ref()?.parse().ok()
}

struct Stream {
    response: Response,
    parser: EventParser,
    unread: VecDeque<Block>,
    /// It is kept here, because callers may drop the future that waits, as in a `select!`.
    heard_at: Instant,
}

impl Stream {
    /// Opens a stream, and returns it with the id after which its events follow.
    async fn open(remote: &Remote, url: Url, after: Option<u64>) -> Result<(Self, u64), Miss> {
        let request = remote.client.get(url);
        let response =
            after.iter().fold(request, |request, id| request.header("last-event-id", *id)).send().await?;
        let status = response.status();
        if status != StatusCode::OK {
            return Err(Miss::of(status.as_u16(), nodes::problem_of(response).await?));
        }

        nodes::require_type(&response, "text/event-stream")?;

        let mut stream = Self {
            response,
            parser: EventParser::new(BLOCK_BYTES_MAX),
            unread: VecDeque::new(),
            heard_at: nodes::now(),
        };
        let mut why = "the stream has ended".to_owned();
        while let Some(block) = stream.next().await? {
            match id_of(&block) {
                Some(id) if block.kind == "start" => return Ok((stream, id)),
                // A node says in a comment why it ends a stream.
                _ if !block.comment.is_empty() => why = block.comment,
                _ => {}
            }
        }
        Err(Miss::Refused(why))
    }

    /// `None` at the end. Nothing is lost if the future is dropped.
    async fn next(&mut self) -> Result<Option<Block>, Miss> {
        while self.unread.is_empty() {
            let Some(chunk) = self.response.chunk().await? else { return Ok(None) };
            self.heard_at = nodes::now();

            let mut blocks = Vec::new();
            let oversized = |_| Miss::Refused(format!("an event has more than {BLOCK_BYTES_MAX} bytes"));
            self.parser.feed(&chunk, &mut blocks).map_err(oversized)?;
            self.unread.extend(blocks);
        }
        Ok(self.unread.pop_front())
    }
}

/// Gets each event of a key once, and in order, whichever nodes fail.
pub struct RemoteFollower {
    remote: Remote,
    entity: &'static str,
    key: String,
    last_id: Option<u64>,
    stream: Option<Stream>,
}

impl RemoteFollower {
    pub(crate) async fn begin(
        remote: Remote,
        entity: &'static str,
        key: &str,
        after: Option<u64>,
    ) -> Result<Self, RemoteError> {
        nodes::check_key(key)?;
        let mut follower = Self { remote, entity, key: key.to_owned(), last_id: after, stream: None };
        follower.connect().await?;
        Ok(follower)
    }

    async fn connect(&mut self) -> Result<(), RemoteError> {
        let Self { remote, entity, key, last_id, .. } = &*self;
        let open = |node: Url, _, _| {
            let route = nodes::route(&node, [entity, key, "events"]);
            Stream::open(remote, route, *last_id).map_ok(|opened| (opened, None))
        };
        let opened = remote.repeat(None, DEFAULT_WITHIN, open).await;
        let (stream, start) = opened.map_err(|failure| failure.error)?;

        self.stream = Some(stream);
        self.last_id.get_or_insert(start);
        Ok(())
    }

    /// The id after which the next event follows.
    pub fn last_id(&self) -> u64 {
        self.last_id.unwrap_or(0)
    }

    /// Waits for the next event. After an error, or if the future is dropped, it can be called again without a loss.
    /// After [`RemoteError::Behind`] it goes on behind the newest event.
    pub async fn next(&mut self) -> Result<Event, RemoteError> {
        loop {
            let Some(stream) = &mut self.stream else {
                // The last node may hang, or be cut off from the others and still accept a stream.
                tokio::time::sleep(RECONNECT_AFTER).await;
                self.remote.prefer_next_node();
                self.connect().await?;
                continue;
            };

            match tokio::time::timeout_at(stream.heard_at + SILENT_FOR_MAX, stream.next()).await {
                Ok(Ok(Some(block))) if let Some(id) = id_of(&block) => {
                    self.last_id = Some(id);
                    if block.kind == "behind" {
                        return Err(RemoteError::Behind { newest: id });
                    }
                    return Ok(event(id, block.data.unwrap_or_default()));
                }
                Ok(Ok(Some(_))) => {}
                _ => self.stream = None,
            }
        }
    }
}
