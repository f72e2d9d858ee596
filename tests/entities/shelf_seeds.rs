//! Collections, indexes and ordered messages under random faults. `ENTITY_SEEDS` chooses other seeds.

use crate::seeds::chosen;
use crate::shelf::Step::{self, *};
use crate::shelf::{PlainShelf, Shelf};
use ringwork::entities::*;
use ringwork::simulation::{Client, simulate, simulate_upgrade};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const KEYS: [&str; 3] = ["ann", "bob", "eve"];
/// Each write sends so many messages to this key, with the numbers that follow its own.
const SINK: &str = "sink";
const MESSAGES: u64 = 3;
const OF_THE_DISK: &str = "the store cannot be read";

#[derive(Default)]
struct History {
    /// By the number that each pushes, with whether it has taken effect, if that is known.
    writes: BTreeMap<u64, (Vec<Step>, Option<bool>)>,
    acknowledged: BTreeMap<&'static str, usize>,
}

async fn write<E: Entity>(client: &Client<E>, more: impl FnOnce(u64) -> Vec<Step>) {
    let (history, key) = (client.notes::<History>(), client.pick(&KEYS));
    let number = MESSAGES * history.borrow().writes.len() as u64;
    let steps = [vec![Push(number), Put(client.below(6), number)], more(number)].concat();
    history.borrow_mut().writes.insert(number, (steps.clone(), None));

    let call = client.entities::<Shelf>().at(key).run(steps.clone());
    let is_done = match call.within(Duration::from_millis(200 + client.below(5000))).await {
        Err(EntityError::Unknown) => return,
        Err(EntityError::Refused(_)) => false,
        Err(EntityError::Failed(why)) if why.contains(OF_THE_DISK) => false,
        answer => answer.unwrap().is_ok(),
    };
    history.borrow_mut().writes.insert(number, (steps, Some(is_done)));
    *history.borrow_mut().acknowledged.entry(key).or_default() += usize::from(is_done);
}

async fn query<E: Entity>(client: &Client<E>) {
    let before = client.notes::<History>().borrow().acknowledged.clone();
    let page = match client.entities::<Shelf>().index().by_length().within(Duration::from_secs(3)).await {
        Err(EntityError::Refused(_)) => return,
        Err(EntityError::Failed(why)) if why.contains(OF_THE_DISK) => return,
        page => page.unwrap(),
    };
    for (key, writes) in before.into_iter().filter(|(_, writes)| *writes > 0) {
        let found = Vec::from_iter(page.entries.iter().filter(|entry| entry.key == key));
        assert!(matches!(found[..], [one] if one.term >= writes), "{found:?} after {writes} writes to {key}");
    }
}

async fn step<E: Entity>(client: Client<E>, has_all_steps: bool) {
    client.sleep(Duration::from_millis(client.below(1000))).await;
    let message = |number| match client.below(8) {
        0 => SendSlow(SINK.to_owned(), client.below(30), vec![Push(number)]),
        _ => Send(SINK.to_owned(), vec![Push(number)]),
    };
    let more = |number| {
        let change = client.pick(&[Remove(0), Remove(1), Put(7, 7), Clear, Require(2)]);
        (number..number + MESSAGES).map(message).chain([change]).filter(|_| has_all_steps).collect()
    };
    if client.below(5) == 0 { query(&client).await } else { write(&client, more).await }
}

/// The log of a key says which writes it has had. All else follows from that.
async fn check(client: Client<Shelf>) {
    let history = client.notes::<History>().take();
    let (received, _) = client.at(SINK).content().await.unwrap();
    let (mut done, mut terms, mut sent_count) = (BTreeSet::new(), BTreeSet::new(), 0);

    for key in KEYS {
        let (log, map) = client.at(key).content().await.unwrap();
        let (mut expected, mut sent) = (BTreeMap::new(), Vec::new());
        for step in log.iter().flat_map(|number| &history.writes[number].0) {
            match step {
                Push(number) => assert!(done.insert(*number), "{number} has taken effect twice"),
                Put(at, value) => _ = expected.insert(*at, *value),
                Remove(at) => _ = expected.remove(at),
                Require(at) => assert!(expected.contains_key(at)),
                Send(_, steps) | SendSlow(_, _, steps) => sent.push(format!("{steps:?}")),
                _ => expected.clear(),
            }
        }
        assert_eq!(map, expected, "the map of {key}");

        let own = received.iter().filter(|number| log.contains(&(*number / MESSAGES * MESSAGES)));
        assert_eq!(Vec::from_iter(own.map(|number| format!("{:?}", [Push(*number)]))), sent, "from {key}");
        assert!(
            client.rows_of::<Shelf>(key).await.unwrap() <= 2 + log.len() + map.len(),
            "{key} has garbage"
        );
        sent_count += sent.len();
        terms.extend(map.into_iter().map(|term| (term, key.to_owned())));
    }

    assert!(!done.is_empty() && sent_count == received.len());
    for (number, (_, told)) in history.writes {
        assert!(told.is_none_or(|told| told == done.contains(&number)), "{number} was told {told:?}");
    }
    let found = client.entities::<Shelf>().index().by_entry().await.unwrap().entries;
    assert_eq!(Vec::from_iter(found.into_iter().map(|entry| (entry.term, entry.key))), Vec::from_iter(terms));
}

#[test]
fn faults() {
    simulate(chosen(0..4), async |client| step(client, true).await, check);
}

#[test]
fn upgrade() {
    let step = async |client: Client<PlainShelf>| {
        let is_upgraded = client.is_upgraded();
        step(client, is_upgraded).await
    };
    simulate_upgrade(|node| node, |node| node, chosen(2..5), step, check);
}
