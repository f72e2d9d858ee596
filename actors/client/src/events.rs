//! Follows the server-sent events of a key, and resumes them at another node when the stream ends.

use crate::error::RemoteError;
use crate::nodes::{self, DEFAULT_WITHIN, Miss, Remote};
use reqwest::{Response, StatusCode, Url};
use ringwork_entity::entities::Event;
use ringwork_entity::generated::internal::event;
use std::time::Duration;
use tokio::time::Instant;

/// A node sends a comment every 15 seconds, so a stream that is silent for this long is dead.
const SILENT_FOR_MAX: Duration = Duration::from_secs(35);
/// An event has up to 64 KiB.
const BLOCK_BYTES_MAX: usize = 1024 * 1024;
/// A node that ends each stream at once must not be asked in a busy loop.
const RECONNECT_AFTER: Duration = Duration::from_millis(100);

/// One message of a stream.
#[derive(Default)]
struct Block {
    kind: String,
    id: Option<u64>,
    data: Vec<String>,
    /// A node says in a comment why it ends a stream.
    comment: String,
}

impl Block {
    fn parse(text: &str) -> Self {
        let mut block = Self::default();
        for (field, value) in text.lines().filter_map(|line| line.split_once(':')) {
            let value = value.strip_prefix(' ').unwrap_or(value).to_owned();
            match field {
                "event" => block.kind = value,
                "id" => block.id = value.parse().ok(),
                "data" => block.data.push(value),
                "" => block.comment = value,
                _ => {}
            }
        }
        block
    }
}

struct Stream {
    response: Response,
    /// What has arrived of the next blocks.
    unread: Vec<u8>,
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

        let mut stream = Self { response, unread: Vec::new(), heard_at: nodes::now() };
        let mut why = "the stream has ended".to_owned();
        while let Some(block) = stream.next().await? {
            match block {
                Block { kind, id: Some(id), .. } if kind == "start" => return Ok((stream, id)),
                Block { comment, .. } if !comment.is_empty() => why = comment,
                _ => {}
            }
        }
        Err(Miss::Refused(why))
    }

    /// `None` at the end. Nothing is lost if the future is dropped.
    async fn next(&mut self) -> Result<Option<Block>, Miss> {
        loop {
            if let Some(end) = self.unread.windows(2).position(|pair| pair == b"\n\n") {
                let block = Block::parse(&String::from_utf8_lossy(&self.unread[..end]));
                self.unread.drain(..end + 2);
                return Ok(Some(block));
            }
            if self.unread.len() > BLOCK_BYTES_MAX {
                return Err(Miss::Refused(format!("an event has more than {BLOCK_BYTES_MAX} bytes")));
            }

            let Some(chunk) = self.response.chunk().await? else { return Ok(None) };
            self.unread.extend_from_slice(&chunk);
            self.heard_at = nodes::now();
        }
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
        let open =
            |node: Url, _| Stream::open(remote, nodes::route(&node, [entity, key, "events"]), *last_id);
        let (stream, start) = remote.repeat(DEFAULT_WITHIN, open).await.map_err(|failure| failure.error)?;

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
                Ok(Ok(Some(Block { kind, id: Some(id), data, .. }))) => {
                    self.last_id = Some(id);
                    if kind == "behind" {
                        return Err(RemoteError::Behind { newest: id });
                    }
                    return Ok(event(id, data.join("\n")));
                }
                Ok(Ok(Some(_))) => {}
                _ => self.stream = None,
            }
        }
    }
}
