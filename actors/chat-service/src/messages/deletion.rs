//! The route that deletes the oldest messages of a user.

use super::{Bounds, Page, chat, merge, new_id, newest, read_page, user_of};
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::future::try_join_all;
use ringwork_chat::limits::PAGE_MESSAGES_MAX;
use ringwork_chat::{ChatCommand, ChatItem, ChatReply, MessageId, PageQuery};
use ringwork_cluster::context::condition::member_with_hidden_writes;
use ringwork_cluster::request::ReadResult;
use ringwork_core::limits::{CLOCK_AHEAD_MS_MAX, CLOCK_DIFFERENCE_MS_MAX};
use ringwork_core::module::vnode::Merged;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::quorum::{Refusal, Verdict};
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem};

const TOMBSTONES_IN_FLIGHT_MAX: u16 = 100;
/// The clocks of nodes differ, and what they know of each other is a moment old.
const UNCONFIRMED_MS_MAX: u64 = 6 * CLOCK_DIFFERENCE_MS_MAX;

pub(crate) async fn delete(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    try_delete(&state, &request).await.unwrap_or_else(Problem::response)
}

async fn try_delete(state: &AppState, request: &HttpRequest) -> Result<HttpResponse, Problem> {
    let user = user_of(request)?;
    let query = Query::parse(request, &["through"])?;
    let bounds = Bounds::new(state, query.quorum(state.request_timeout)?);
    let Some(text) = query.get("through") else {
        let detail =
            "give ?through=ID, the last message to delete: all messages up to it are deleted permanently";
        return Err(Problem::bad_request("missing-parameter", detail));
    };
    let through: MessageId = text.parse().map_err(|error| {
        Problem::bad_request("bad-position", format!("through is not a message id: {error}"))
    })?;
    let latest_ms = state.core.clock.wall_ms() + CLOCK_AHEAD_MS_MAX;
    if through.time_ms() > latest_ms {
        let detail = "through is more than five minutes in the future; future messages cannot be deleted";
        return Err(Problem::bad_request("bad-position", detail));
    }

    // The clock of one node never decides what the others lose.
    let present = new_id(state, None);
    check_mark(state, through.min(present))?;

    // Messages with smaller ids may have been sent since the first request.
    if let Some(receipt) = stored_receipt(state, &user, through, bounds).await? {
        merge_deletion(state, &user, receipt, bounds).await?;
        return Ok(HttpResponse::NoContent().finish());
    }

    // If `through` is an alias, the message's current id is above the mark. Delete that message separately, and keep
    // the messages between the two ids.
    if let Some(ChatItem::Keyed { key, id, aliases, content: Some(_), .. }) =
        aliased(state, &user, through, bounds).await?
    {
        let gone = ChatItem::Keyed { user: user.clone(), key, id, aliases, content: None };
        merge_deletion(state, &user, gone, bounds).await?;
    }

    // The clocks of nodes differ a little, too. Members of earlier releases do not know tombstones.
    let is_of_a_node =
        !through.is_client_minted() && through.time_ms() <= present.time_ms() + 2 * CLOCK_DIFFERENCE_MS_MAX;
    let is_ahead = through > present && !is_of_a_node;
    if is_ahead && state.core.records_late_messages() && !planted(Mutant::MarkTheFuture) {
        Box::pin(delete_ahead(state, &user, present, through, bounds)).await?;
    } else {
        merge_deletion(state, &user, ChatItem::Mark { user: user.clone(), through }, bounds).await?;
    }
    Ok(HttpResponse::NoContent().finish())
}

/// Refuses a mark at a time that no majority of the members has reached. It would delete what they store until then.
fn check_mark(state: &AppState, mark: MessageId) -> Result<(), Problem> {
    if mark.time_ms() <= state.core.reached_ms().saturating_add(UNCONFIRMED_MS_MAX) {
        return Ok(());
    }
    Err(Problem::refused(&Refusal::Unavailable(format!(
        "this would delete through {mark}, and no majority of the nodes has confirmed that this time has come; try \
         again later, or at another node"
    ))))
}

/// The tombstone that records a complete deletion through an id from the future.
fn receipt(user: &str, through: MessageId) -> Option<ChatItem> {
    through.twin().map(|id| ChatItem::tombstone(user, id))
}

async fn stored_receipt(
    state: &AppState,
    user: &str,
    through: MessageId,
    bounds: Bounds,
) -> Result<Option<ChatItem>, Problem> {
    let Some(receipt) = receipt(user, through) else { return Ok(None) };
    let page = read_page(state, newest(user, receipt.id().next(), 1), bounds).await?.page;
    Ok(page.items.iter().any(|item| item.id() == receipt.id() && item.content().is_none()).then_some(receipt))
}

/// Deletes through an id from the future. A mark there would also delete what a node that is cut off stores until then.
/// So the mark stays in the present, and each message with a later id from a client gets a tombstone.
async fn delete_ahead(
    state: &AppState,
    user: &str,
    present: MessageId,
    through: MessageId,
    bounds: Bounds,
) -> Result<(), Problem> {
    // This comes before the reads, or hints could arrive between them and the question.
    let hiding = member_with_hidden_writes(&state.core).await;

    let bury = |id| merge_deletion(state, user, ChatItem::tombstone(user, id), bounds);
    let mut mark = present;
    let mut is_degraded = false;
    let mut after = Some(present);
    while after.is_some() {
        let query =
            PageQuery { after, backward: false, ..newest(user, through.next(), TOMBSTONES_IN_FLIGHT_MAX) };
        let Page { page, degraded } = read_page(state, query, bounds).await?;
        is_degraded |= degraded;
        after = page.next_after();

        // A node's id is usually ahead only as far as the clocks of nodes differ. A tombstone that is found may be
        // that of a failed request, with too few copies.
        let (of_clients, of_nodes): (Vec<_>, Vec<_>) =
            page.items.iter().map(|item| item.id()).partition(MessageId::is_client_minted);
        mark = of_nodes.into_iter().fold(mark, Ord::max);
        check_mark(state, mark)?;
        try_join_all(of_clients.into_iter().map(bury)).await?;
    }

    // This message may not have arrived yet.
    if through.is_client_minted() {
        bury(through).await?;
    }
    merge_deletion(state, user, ChatItem::Mark { user: user.to_owned(), through: mark }, bounds).await?;
    if is_degraded {
        return Err(Problem::unknown(
            "too few replicas are up to find all messages whose ids are in the future; delete again to make sure",
        ));
    }

    // Such an id does not say when its message was sent, so no mark can cover it without covering later sends.
    if let Some(member) = hiding {
        return Err(Problem::unknown(format!(
            "node {member} does not answer or has hints, and so may have further messages whose ids are in the future. \
             The others are deleted; delete again when the cluster has healed, or in five minutes"
        )));
    }
    match receipt(user, through) {
        Some(receipt) => merge_deletion(state, user, receipt, bounds).await,
        None => Ok(()),
    }
}

/// Pages count tombstones like messages. Returns the position that follows the last real message before `before`.
pub(super) async fn end_of_messages(
    state: &AppState,
    user: &str,
    mut before: Option<MessageId>,
    bounds: Bounds,
) -> Result<Option<MessageId>, Problem> {
    loop {
        let page = read_page(state, newest(user, before, PAGE_MESSAGES_MAX), bounds).await?.page;
        if let Some(last) = page.items.iter().rfind(|item| item.content().is_some()) {
            return Ok(last.id().next());
        }
        if !page.more {
            return Ok(page.items.first().map(|item| item.id()).or(before));
        }
        before = page.next_before();
    }
}

async fn merge_deletion(state: &AppState, user: &str, item: ChatItem, bounds: Bounds) -> Result<(), Problem> {
    let written = merge(state, user, item, bounds).await?;
    match (&written.verdict, written.declined) {
        (Verdict::Done, _) | (Verdict::Declined, Some(Merged::Absorbed)) => Ok(()),
        (Verdict::Refused(refusal), _) => Err(Problem::refused(refusal)),
        _ => Err(Problem::unknown("too few replicas confirmed; delete again to make sure")),
    }
}

/// The message of which `id` is an alias.
async fn aliased(
    state: &AppState,
    user: &str,
    id: MessageId,
    bounds: Bounds,
) -> Result<Option<ChatItem>, Problem> {
    let command = ChatCommand::Aliased { user: user.to_owned(), id };
    match chat(state)?
        .key(user.as_bytes())
        .quorum(bounds.quorum)
        .within(bounds.left(state))
        .read(command)
        .await?
    {
        Ok(ReadResult { reply: ChatReply::Aliased(item), .. }) => Ok(item),
        Ok(_) => Ok(None),
        Err(failure) => Err(failure.into()),
    }
}
