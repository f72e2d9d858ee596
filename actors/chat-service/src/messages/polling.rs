//! Carries out one step of a reader, for pages and for streams: reads the page, and asks the replicas for late messages
//! if it says that there are some.

use super::{Bounds, Page, chat, page_in};
use futures_util::future::join_all;
use ringwork_chat::ChatCommand;
use ringwork_chat::internal::{Poll, Quorum, Reader, Wanted};
use ringwork_http::front::{AppState, Problem};
use std::time::Duration;

/// A replica that takes longer is left out. Its late messages are found by a later step, or at other replicas.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Returns the step, ready to be finished, and whether its page was degraded.
pub(crate) async fn poll(
    state: &AppState,
    user: &str,
    mut reader: Reader,
    wanted: Wanted,
    bounds: Bounds,
) -> Result<(Poll, bool), Problem> {
    let chat = chat(state)?;
    reader.enter(state.core.linked_cluster());
    let key = chat.key(user.as_bytes()).quorum(bounds.quorum).within(bounds.left(state));
    let Page { page, degraded } = page_in(key.read(ChatCommand::Page(wanted.query(&reader, user))).await?)?;

    let defaults = chat.quorum_defaults();
    let quorum = match bounds.quorum.resolve(&defaults)?.r {
        _ if degraded => Quorum::Degraded,
        r if 2 * r > defaults.n_val => Quorum::Majority,
        _ => Quorum::Minority,
    };
    let partitions = || chat.primaries(user.as_bytes()).iter().map(|entry| entry.partition).collect();
    let mut poll = Poll::new(reader, wanted, page, quorum, partitions);

    if poll.is_searching() {
        Box::pin(find_late_messages(state, user, &mut poll, bounds)).await?;
    }
    Ok((poll, degraded))
}

async fn find_late_messages(
    state: &AppState,
    user: &str,
    poll: &mut Poll,
    bounds: Bounds,
) -> Result<(), Problem> {
    let chat = chat(state)?;
    let primaries = chat.primaries(user.as_bytes());
    let mut is_silent = vec![false; primaries.len()];

    while let Some(commands) = poll.questions(user).filter(|_| !bounds.left(state).is_zero()) {
        let within = ANSWER_WITHIN.min(bounds.left(state));
        let reads =
            primaries.iter().zip(&commands).zip(&is_silent).map(async |((entry, command), is_silent)| {
                if *is_silent { None } else { chat.read_replica(entry, command, within).await }
            });
        let replies = join_all(reads).await;

        is_silent = replies.iter().map(Option::is_none).collect();
        poll.take_replies(&replies);
    }
    Ok(())
}
