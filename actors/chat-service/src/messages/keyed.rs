//! Sends with a text as idempotency key. A read finds earlier sends with the key, and the first replica those at the
//! same time. This node chooses the id, so that a replica which runs the send late cannot move the message above a
//! later message or delete.

use super::{
    Bounds, MINT_ATTEMPTS_MAX, Stored, chat, failed_send, merge, newest, read_page, reused_key, stored,
};
use ringwork_chat::{ChatCommand, ChatItem, ChatReply, Content, MessageId};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::features::KEY_LOOKUPS;
use ringwork_core::module::vnode::Merged;
use ringwork_core::routing::quorum::Verdict;
use ringwork_node::front::{AppState, Problem};
use ringwork_runtime::request::{Objections, ReadFailure, are_writes_ordered, is_supported};

pub(super) async fn send(
    state: &AppState,
    user: &str,
    key: String,
    content: Content,
    bounds: Bounds,
) -> Result<Stored, Problem> {
    let is_ordered = are_writes_ordered(&state.core, bounds.ends).await;
    if let Some(earlier) = find(state, user, &key, bounds).await? {
        if earlier.content().is_some_and(|before| *before != content) {
            state.core.telemetry.merge_conflicts.increment();
            return Err(reused_key(earlier.id()));
        }

        // The earlier send may have left too few copies.
        let (id, written) = (earlier.id(), merge(state, user, earlier, bounds).await?);
        return if written.verdict == Verdict::Unknown {
            Err(failed_send(&written.verdict, None))
        } else {
            stored(id, written)
        };
    }

    let (mut above, mut may_have_run) = (HybridTime::default(), false);
    for attempt in 1..=MINT_ATTEMPTS_MAX {
        let command = {
            let (user, key, content) = (user.to_owned(), key.clone(), content.clone());
            let id = MessageId::from_stamp(state.core.stamp_above(above));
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
                return move_above_mark(state, user, (key, *id), content, bounds).await;
            }
            (Verdict::Done, Some(ChatReply::Sent { id, .. })) => {
                return stored(*id, written);
            }
            (_, Some(ChatReply::Page(last))) => {
                let end = last.items.last().map(|item| item.id()).max(last.mark);
                above = end.map_or(above, |end| end.hybrid_time());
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

/// The message that has this key. The first replica may have missed it, and would then replace it.
async fn find(state: &AppState, user: &str, key: &str, bounds: Bounds) -> Result<Option<ChatItem>, Problem> {
    if !is_supported(&state.core, KEY_LOOKUPS, bounds.ends).await {
        return Ok(None);
    }

    let request = chat(state)?.key(user.as_bytes()).quorum(bounds.quorum).within(bounds.left(state));
    match request.before_write()?.read(ChatCommand::with_key(user, key)).await?.map(|answered| answered.reply)
    {
        Ok(ChatReply::Aliased(item)) => Ok(item),
        Err(ReadFailure::Refused(refusal)) => Err(failed_send(&Verdict::Refused(refusal), None)),
        _ => Err(failed_send(&Verdict::Unknown, None)),
    }
}

/// Gives a new message another id, because the replica that stored it did not know of an earlier delete.
async fn move_above_mark(
    state: &AppState,
    user: &str,
    (key, hidden): (String, MessageId),
    content: Content,
    bounds: Bounds,
) -> Result<Stored, Problem> {
    let unknown = || failed_send(&Verdict::Unknown, None);
    let mark = read_page(state, newest(user, None, 1), bounds).await.map_err(|_| unknown())?.page.mark;
    let end = mark.unwrap_or(hidden).max(hidden);
    let id = MessageId::from_stamp(state.core.stamp_above(end.hybrid_time()));
    if id <= end {
        return Err(unknown());
    }

    let item =
        ChatItem::Keyed { user: user.to_owned(), key, id, aliases: [hidden].into(), content: Some(content) };
    let written = merge(state, user, item, bounds).await?;
    if written.verdict == Verdict::Done { stored(id, written) } else { Err(unknown()) }
}
