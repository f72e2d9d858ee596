//! Reads a changed topic once for all its subscribers. This only saves work: in any doubt each one reads by itself.
//!
//! The guards of a few guests run together with the read. Those of many would delay it, so they run afterwards, and
//! reads are shared only while no change has been unchecked for long.

use crate::call::routing::caller::Caller;
use crate::call::routing::topic::{Shared, Subscriber, Topic};
use crate::call::wire::protocol::{Content, Guest, Observed, Purpose};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The guards that run in one turn of the leader.
const GUARDS_MAX: usize = 128;
/// The feed's time of a change can be two seconds late. With this, nobody reads for more than five after a removal.
const UNCHECKED_MAX: Duration = Duration::from_secs(3);
const CHECK_AFTER: Duration = Duration::from_millis(400);
const CHECK_PAUSE: Duration = Duration::from_millis(800);
/// About the time to write to a socket. With a pause of that length, more changes mean larger pages, not more pages.
const PAUSE_FOR_A_SUBSCRIBER: Duration = Duration::from_micros(5);

/// The key has changed, and not before `since`.
pub(crate) fn note_change(caller: &Arc<Caller>, topic: &Arc<Topic>, since: Moment) {
    let mut state = locked(&topic.state);
    state.changes += 1;
    state.unchecked_since.get_or_insert(since);

    if !topic.is_shared || state.subscribers.len() < 2 {
        state.subscribers.values().for_each(|subscriber| subscriber.read_alone());
        state.unchecked_since = None;
    } else if !std::mem::replace(&mut state.is_reading, true) {
        actix_rt::spawn(keep_reading(caller.clone(), topic.clone()));
    }
}

/// A guest with its subscriptions to one topic.
type Subscribed<'a> = (Guest, Vec<&'a Subscriber>);

/// `None` if there are more than `most`.
fn guests_among(subscribers: &[Arc<Subscriber>], most: usize) -> Option<Vec<Subscribed<'_>>> {
    let mut guests = BTreeMap::<_, Vec<_>>::new();
    for subscriber in subscribers {
        let Some(guest) = locked(&subscriber.inbox).guest.clone() else { continue };
        guests.entry(guest).or_default().push(&**subscriber);
        if guests.len() > most {
            return None;
        }
    }
    Some(guests.into_iter().collect())
}

/// A guest who is denied finds that out by itself.
async fn ask(
    caller: &Arc<Caller>,
    topic: &Topic,
    after: Option<u64>,
    guests: &[Subscribed<'_>],
    purpose: Purpose,
) -> Option<Observed> {
    let task = topic.task(after, guests.iter().map(|(guest, _)| guest.clone()).collect(), purpose);
    let observed = caller.ask(caller.known_layout().ok()?.group_of(&topic.call.address), task).await.ok();

    let allowed = observed.iter().flat_map(|it| it.allowed.iter().copied()).chain(std::iter::repeat(false));
    let denied = guests.iter().zip(allowed).filter(|(_, is_allowed)| !is_allowed);
    denied.flat_map(|((_, subscribers), _)| subscribers).for_each(|subscriber| subscriber.read_alone());
    observed
}

/// All guards have run, or will before their guest gets anything, since `begun`, when there were so many `changes`.
fn note_checked(topic: &Topic, begun: Moment, changes: u64) {
    let mut state = locked(&topic.state);
    state.unchecked_since =
        state.unchecked_since.filter(|_| state.changes != changes).map(|at| at.max(begun));
}

async fn keep_reading(caller: Arc<Caller>, topic: Arc<Topic>) {
    loop {
        let (begun, changes) = (caller.node.clock.moment(), locked(&topic.state).changes);
        let mut subscribers = topic.subscribers();
        subscribers.retain(|subscriber| {
            let mut inbox = locked(&subscriber.inbox);
            inbox.read_begun = inbox.read_begun.max(begun);
            inbox.takes_shared
        });

        let read = read_within_quota(&caller, &topic, &subscribers, (begun, changes)).await;
        let read = read.map(|observed| Shared::of(observed, begun));
        match &read {
            Some(read) => subscribers.iter().for_each(|subscriber| subscriber.give(read)),
            None => {
                topic.subscribers().iter().for_each(|subscriber| subscriber.read_alone());
                note_checked(&topic, begun, changes);
            }
        }

        let has_more = read.is_some_and(
            |it| matches!(&it.observed.content, Content::Events { page, newest } if page.last_id() < *newest),
        );
        sleep(PAUSE_FOR_A_SUBSCRIBER * subscribers.len() as u32).await;

        let mut state = locked(&topic.state);
        state.is_reading = has_more || state.changes != changes;
        if !state.is_reading {
            return;
        }
    }
}

/// The subscribers take turns to pay. One who has nothing left is passed, and so delays nobody.
async fn read_within_quota(
    caller: &Arc<Caller>,
    topic: &Arc<Topic>,
    subscribers: &[Arc<Subscriber>],
    (begun, changes): (Moment, u64),
) -> Option<Observed> {
    let (earlier, later) = subscribers.split_at((changes as usize).checked_rem(subscribers.len())?);
    let reading = later
        .iter()
        .chain(earlier)
        .find_map(|it| it.quota.as_ref().map_or(Some(None), |quota| quota.try_read().map(Some)))?;

    let observed = read(caller, topic, subscribers, (begun, changes)).await?;
    reading.into_iter().for_each(|reading| reading.end(observed.content.bytes()));
    Some(observed)
}

async fn read(
    caller: &Arc<Caller>,
    topic: &Arc<Topic>,
    subscribers: &[Arc<Subscriber>],
    (begun, changes): (Moment, u64),
) -> Option<Observed> {
    let after = subscribers.iter().filter_map(|subscriber| locked(&subscriber.inbox).last_id).min();
    if let Some(guests) = guests_among(subscribers, GUARDS_MAX) {
        let observed = ask(caller, topic, after, &guests, Purpose::SharedRead).await?;
        note_checked(topic, begun, changes);
        return Some(observed);
    }

    if !std::mem::replace(&mut locked(&topic.state).is_checking, true) {
        actix_rt::spawn(keep_checking(caller.clone(), topic.clone()));
    }
    let since = locked(&topic.state).unchecked_since.unwrap_or(begun);
    let observed = ask(caller, topic, after, &[], Purpose::SharedRead).await?;
    (caller.node.clock.moment() < since + UNCHECKED_MAX).then_some(observed)
}

async fn keep_checking(caller: Arc<Caller>, topic: Arc<Topic>) {
    loop {
        sleep(CHECK_AFTER).await;
        let (begun, changes) = (caller.node.clock.moment(), locked(&topic.state).changes);
        for guests in guests_among(&topic.subscribers(), usize::MAX).unwrap_or_default().chunks(GUARDS_MAX) {
            ask(&caller, &topic, None, guests, Purpose::Guards).await;
        }
        note_checked(&topic, begun, changes);
        sleep(CHECK_PAUSE).await;

        let mut state = locked(&topic.state);
        state.is_checking = state.unchecked_since.is_some();
        if !state.is_checking {
            return;
        }
    }
}
