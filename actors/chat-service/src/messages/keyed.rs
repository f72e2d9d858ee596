//! Sends with a text as idempotency key. A read finds an earlier message with the key, or reserves the key, so that
//! only one send at a time proposes an id. This node chooses the id, so that a replica which runs the send late cannot
//! move the message above a later message or delete.

use super::{
    Bounds, MINT_ATTEMPTS_MAX, Stored, chat, failed_send, merge, new_id, newest, read_page, reused_key,
    stored,
};
use ringwork_chat::{ChatCommand, ChatItem, ChatReply, Content, MessageId, RESERVED_FOR};
use ringwork_cluster::request::{Objections, ReadFailure, are_writes_ordered, is_supported};
use ringwork_core::cluster::metadata::features::KEY_LOOKUPS;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::module::vnode::Merged;
use ringwork_core::routing::quorum::Verdict;
use ringwork_http::front::{AppState, Problem};
use ringwork_platform::time::Moment;
use std::time::Duration;

/// The pause before a reserved key is read again. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);

pub(super) async fn send(
    state: &AppState,
    user: &str,
    key: String,
    content: Content,
    bounds: Bounds,
) -> Result<Stored, Problem> {
    if !is_supported(&state.core, KEY_LOOKUPS, bounds.ends).await {
        let sent = store(state, user, key, content, bounds, Moment::MAX).await?;
        return sent.ok_or_else(|| failed_send(&Verdict::Unknown, None));
    }

    let sender = new_id(state, None);
    let mut reservation = Reservation { state, user, key: &key, sender, bounds, has_stored: false };
    match reservation.send(content).await {
        Err(_) if reservation.has_stored => Err(failed_send(&Verdict::Unknown, None)),
        sent => sent,
    }
}

/// The reservation of a key by one send.
struct Reservation<'a> {
    state: &'a AppState,
    user: &'a str,
    key: &'a str,
    sender: MessageId,
    bounds: Bounds,
    has_stored: bool,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        // It fails only where the reservation has failed, too.
        let _ = self.release();
    }
}

impl Reservation<'_> {
    async fn send(&mut self, content: Content) -> Result<Stored, Problem> {
        let Self { state, user, key, bounds, .. } = *self;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);

        while !bounds.left(state).is_zero() {
            let lapses = state.core.clock.moment() + RESERVED_FOR;
            match self.reserve().await? {
                ChatReply::Aliased(Some(earlier)) => return self.confirm(earlier, &content).await,
                ChatReply::Aliased(None) if state.core.clock.moment() < lapses => {
                    let sent = store(state, user, key.to_owned(), content.clone(), bounds, lapses).await?;
                    if let Some(sent) = sent.filter(|_| state.core.clock.moment() < lapses) {
                        return Ok(sent);
                    }

                    // Another send may have taken over, so the key is read and reserved again.
                    self.has_stored = true;
                }
                // If several sends have reserved some of the replicas, the oldest keeps its part.
                ChatReply::Sent { id: other, .. } if other < self.sender => self.release()?,
                _ => {}
            }

            tokio::time::sleep(backoff.next_pause().min(bounds.left(state))).await;
        }
        Err(failed_send(&Verdict::Unknown, None))
    }

    async fn reserve(&self) -> Result<ChatReply, Problem> {
        let Self { state, user, key, sender, bounds, .. } = *self;
        let request = chat(state)?.key(user.as_bytes()).quorum(bounds.quorum).within(bounds.left(state));
        match request.before_write()?.read(ChatCommand::reserve(user, key, sender)).await? {
            Ok(result) => Ok(result.reply),
            Err(ReadFailure::Refused(refusal)) => Err(failed_send(&Verdict::Refused(refusal), None)),
            Err(ReadFailure::Deadline) => Err(failed_send(&Verdict::Unknown, None)),
        }
    }

    fn release(&self) -> Result<(), Problem> {
        let Self { state, user, key, sender, bounds, .. } = *self;
        let request = chat(state)?.key(user.as_bytes()).quorum(bounds.quorum);
        Ok(request.notify(&ChatCommand::release(user, key, sender))?)
    }

    /// Acknowledges the message of an earlier send, which may have left too few copies.
    async fn confirm(&self, earlier: ChatItem, content: &Content) -> Result<Stored, Problem> {
        let id = earlier.id();
        if earlier.content().is_some_and(|before| before != content) {
            self.state.core.telemetry.merge_conflicts.increment();
            return Err(reused_key(id));
        }

        let written = merge(self.state, self.user, earlier, self.bounds).await?;
        if written.verdict == Verdict::Unknown {
            Err(failed_send(&written.verdict, None))
        } else {
            stored(id, written)
        }
    }
}

/// Has one replica store the message, unless it knows the key. No id is proposed after the reservation `lapses`,
/// because it would replace that of the next send. The result is `None` then, and the message may have been stored.
async fn store(
    state: &AppState,
    user: &str,
    key: String,
    content: Content,
    bounds: Bounds,
    lapses: Moment,
) -> Result<Option<Stored>, Problem> {
    let is_ordered = are_writes_ordered(&state.core, bounds.ends).await;
    let mut end = None;
    let mut may_have_run = false;
    for attempt in 1..=MINT_ATTEMPTS_MAX {
        if state.core.clock.moment() >= lapses {
            return Ok(None);
        }

        let command = {
            let (user, key, content) = (user.to_owned(), key.clone(), content.clone());
            let id = new_id(state, end);
            match () {
                () if !is_ordered => ChatCommand::Send { user, key, content, id },
                () if attempt < MINT_ATTEMPTS_MAX => ChatCommand::send_exactly(user, key, content, id),
                // Other sends were faster each time. One replica chooses the id, and no second one is asked.
                () => ChatCommand::SendKeyed { user, key, content },
            }
        };
        let request = chat(state)?.key(user.as_bytes()).quorum(bounds.quorum).within(bounds.left(state));
        let mut objections = Objections::default();
        let written = request.run_checked(command, &mut objections).await?;
        let is_hidden = objections.declined == Some(Merged::Absorbed) || !objections.replies.is_empty();

        match (&written.verdict, &written.reply) {
            (_, Some(ChatReply::Sent { conflicting: true, id, .. })) => {
                state.core.telemetry.merge_conflicts.increment();
                return Err(reused_key(*id));
            }
            (Verdict::Done, Some(ChatReply::Sent { id, new: true, .. })) if is_hidden => {
                return move_above_mark(state, user, key, *id, content, bounds, lapses).await.map(Some);
            }
            (Verdict::Done, Some(ChatReply::Sent { id, .. })) => {
                return stored(*id, written).map(Some);
            }
            (_, Some(ChatReply::Page(last))) => {
                // An id from a client is in the way only at a replica of an earlier release, which then refuses again.
                let tail = last
                    .items
                    .last()
                    .map(|item| item.id())
                    .filter(|id| attempt > 1 || !id.is_client_minted());
                end = end.max(tail).max(last.mark);
            }
            // The first replica was lost, and the second one did not accept the id.
            (Verdict::Unknown, None) if !bounds.left(state).is_zero() => may_have_run = true,
            (Verdict::Refused(_), _) if !may_have_run => return Err(failed_send(&written.verdict, None)),
            _ => break,
        }
    }

    // The client must retry with its original key, so return no id.
    Err(failed_send(&Verdict::Unknown, None))
}

/// Gives a new message another id, because the replica that stored it did not know of an earlier delete.
async fn move_above_mark(
    state: &AppState,
    user: &str,
    key: String,
    hidden: MessageId,
    content: Content,
    bounds: Bounds,
    lapses: Moment,
) -> Result<Stored, Problem> {
    let unknown = || failed_send(&Verdict::Unknown, None);
    let mark = read_page(state, newest(user, None, 1), bounds).await.map_err(|_| unknown())?.page.mark;
    let end = mark.unwrap_or(hidden).max(hidden);
    let id = new_id(state, Some(end));
    if id <= end || state.core.clock.moment() >= lapses {
        return Err(unknown());
    }

    let item =
        ChatItem::Keyed { user: user.to_owned(), key, id, aliases: [hidden].into(), content: Some(content) };
    let written = merge(state, user, item, bounds).await?;
    if written.verdict == Verdict::Done { stored(id, written) } else { Err(unknown()) }
}
