//! One call or subscription of a socket: from its message to its answers.

use super::message::Invocation;
use super::transport::Output;
use crate::call::caller::Caller;
use crate::call::client::{Key, Request, WITHIN_MAX};
use crate::call::method::Allow;
use crate::call::protocol::Content;
use crate::call::subscription::Subscription;
use crate::error::EntityError;
use crate::service::catalog::{OpenEntity, audience};
use crate::service::routes::{OpenMethod, refuse_unknown_arguments};
use crate::store::rows::Address;
use ringwork_http::front::guest::Guest;
use ringwork_http::front::{AppState, Problem, input};
use ringwork_http::visitors::routes::Audience;
use std::sync::Arc;
use std::time::Duration;

/// After this time, shared reads are no longer kept for a client that has not taken the earlier ones.
const SLOW_AFTER: Duration = Duration::from_millis(100);
const BROADCAST_SOCKETS_MIN: usize = 128;

/// What a socket can reach.
pub(super) struct Targets {
    pub(super) caller: Arc<Caller>,
    pub(super) entities: Vec<&'static OpenEntity>,
}

/// A call that can be sent or watched.
pub(super) struct Prepared {
    pub(super) address: Address,
    pub(super) open: &'static OpenMethod,
    pub(super) request: Request<()>,
}

/// The same answers as the routes give.
fn admit(allow: Option<&Allow>, guest: &Guest) -> Result<(), Problem> {
    match (allow.and_then(audience), guest.visitor()) {
        (Some(Audience::Anybody), _) | (Some(_), Some(_)) => Ok(()),
        (_, None) => Err(Problem::token_needed()),
        (None, Some(_)) => Err(Problem::closed_to_visitors()),
    }
}

/// The text of one field in a valid JSON object. serde_json's feature for this would change how all JSON is parsed.
fn field_of<'a>(mut object: &'a [u8], wanted: &str) -> Option<&'a [u8]> {
    // Each name and each value follows one brace, comma or colon.
    let mut next_part = || {
        object = object.trim_ascii_start().get(1..)?;
        let mut parts = serde_json::Deserializer::from_slice(object).into_iter::<serde::de::IgnoredAny>();
        parts.next()?.ok()?;
        object.split_off(..parts.byte_offset())
    };

    loop {
        let name: String = serde_json::from_slice(next_part()?).ok()?;
        let value = next_part()?;
        if name == wanted {
            return Some(value);
        }
    }
}

impl Targets {
    fn entity(&self, name: &str) -> Option<&'static OpenEntity> {
        self.entities.iter().copied().find(|entity| [entity.present_name, entity.name].contains(&name))
    }

    pub(super) fn events(&self, entity: &str, key: &str, guest: &Guest) -> Result<Request<()>, Problem> {
        let entity = self.entity(entity);
        admit(entity.map(|entity| &entity.events.0), guest)?;

        let address = Address::new(entity.ok_or_else(Problem::closed_to_visitors)?.name, key.as_bytes())?;
        Ok(Key::of(self.caller.clone(), address).events().by_guest(Some(guest)))
    }

    pub(super) fn method(
        &self,
        asked: Invocation,
        text: &[u8],
        guest: &Guest,
        state: &AppState,
    ) -> Result<Prepared, Problem> {
        let found = self.entity(&asked.entity).and_then(|entity| {
            Some((
                entity,
                entity.methods().find(|(it, _)| [it.name, it.former_name].contains(&&*asked.method))?,
            ))
        });
        admit(found.map(|(_, (_, open))| open.method.allow), guest)?;
        let (entity, (route, open)) = found.ok_or_else(Problem::closed_to_visitors)?;

        let text = match asked.arguments {
            Some(_) => field_of(input::without_bom(text), "arguments").unwrap_or_default(),
            None => b"{}",
        };
        let written = asked.arguments.unwrap_or_default();
        refuse_unknown_arguments(written.keys(), route.arguments)?;

        let address = Address::new(entity.name, asked.key.as_bytes())?;
        let key = Key::of(self.caller.clone(), address.clone());
        let mut request = key.request(open.method.name, route.writes, (open.encode_arguments)(text));
        request.takes_context = open.method.takes_context;
        if let Some(idempotency_key) = asked.idempotency_key {
            request = request.once_as_written(input::checked_key(idempotency_key)?, written.into());
        }

        let request = request.by_guest(Some(guest)).within(state.request_timeout.min(WITHIN_MAX));
        Ok(Prepared { address, open, request })
    }
}

/// The fields of the message with a watched reply. An `Err` is a reply like any other, so the watch goes on.
fn watched(open: &OpenMethod, reply: &[u8]) -> Result<Vec<u8>, Problem> {
    match (open.reply_as_json)(reply) {
        Ok(json) => Ok([br#""reply":"#, &json[..]].concat()),
        Err(problem) if problem.code() == "declined" => {
            Ok(format!(r#""declined":{}"#, problem.to_json()).into())
        }
        Err(problem) => Err(problem),
    }
}

/// Passes on what a subscription gets, as fast as the client takes it. `open` is `None` for events.
pub(super) async fn forward(
    id: u64,
    subscription: &mut Subscription,
    open: Option<&OpenMethod>,
    output: &Output,
) -> Problem {
    let send_id =
        |name: &str, event_id: u64| output.send(id, &[format!(r#""{name}":{event_id}"#).as_bytes()]);
    loop {
        let before = subscription.progress;
        let read = match subscription.next().await {
            Ok(read) if !output.is_full() => read,
            Err(error) if !matches!(error, EntityError::Behind { .. }) => {
                return Problem::from(error).of_a_read();
            }
            Err(EntityError::Behind { newest }) if !output.is_full() => {
                send_id("behind", newest);
                continue;
            }
            unsent => {
                drop(unsent);
                subscription.go_back(before);
                output.until_drained().await;
                continue;
            }
        };

        match (&read.observed.content, open) {
            (Content::Events { page, .. }, _) => {
                if !before.has_begun {
                    send_id("start", page.after);
                }
                for (event_id, json) in page.following(before.last_id) {
                    output.send(id, &[format!(r#""event_id":{event_id},"event":"#).as_bytes(), json]);
                }
            }
            (Content::Reply(reply), Some(open)) => {
                let text = read
                    .text
                    .get()
                    .map_or_else(|| watched(open, reply).map(|it| read.text.get_or_init(|| it)), Ok);
                match text {
                    Ok(text) => output.send(id, &[text]),
                    Err(problem) => return problem,
                }
            }
            _ => return Problem::failed("the leader has answered something else"),
        }

        // Each subscriber that has not taken this read yet has a reference to it.
        output.is_broadcast.set(Arc::strong_count(&read) >= BROADCAST_SOCKETS_MIN);

        // What waits is older than the next reply, so a slow client should have little of it.
        drop(read);
        if output.is_busy() && tokio::time::timeout(SLOW_AFTER, output.until_drained()).await.is_err() {
            subscription.go_back(subscription.progress);
            output.until_drained().await;
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_field_keeps_its_text() {
        let message =
            br#" { "id" : 7,"key": "arguments", "argument\u0073":{"a": [1e999, "}"]} , "last": true}"#;
        assert_eq!(super::field_of(message, "arguments").unwrap(), br#"{"a": [1e999, "}"]}"#);
        assert_eq!(super::field_of(message, "other"), None);
    }
}
