//! Removal, expiry, and items that change from release to release.

use crate::ids::ReplicaId;
use crate::module::item::record::Record;
use crate::module::item::stored_key;
use crate::module::testing::commands::{call, save};
use crate::module::testing::harness::TestHarness;
use crate::prelude::*;
use crate::wire::codec;
use serde::{Deserialize, Serialize};

use super::{ItemsCommand, ItemsReply};

/// An item as one release of a program has it, and as the next one does: it gains `color` and loses `size`.
mod releases {
    use crate::prelude::*;

    #[derive(Clone, PartialEq, Debug, Item)]
    pub(super) struct Old {
        #[item(key)]
        pub(super) user: String,
        pub(super) size: Max<u64>,
        pub(super) seen: Counter,
    }

    #[derive(Clone, PartialEq, Debug, Item)]
    pub(super) struct New {
        #[item(key)]
        pub(super) user: String,
        #[item(name = "seen")]
        pub(super) sightings: Counter,
        pub(super) color: Once<String>,
    }
}

use releases::{New, Old};

struct Users<I>(std::marker::PhantomData<fn() -> I>);

impl ItemModule for Users<Old> {
    const SERVICE: &'static str = "users";
    type Item = Old;
}

impl ItemModule for Users<New> {
    const SERVICE: &'static str = "users";
    type Item = New;
}

/// As another node would read it.
fn sent<A: Serialize, B: for<'a> Deserialize<'a>>(value: &A) -> B {
    codec::decode(&codec::encode(value).unwrap()).unwrap()
}

#[test]
fn releases_with_other_fields_keep_what_they_do_not_know() {
    let mut old = TestHarness::<OfItems<Users<Old>>>::new((), 1);
    let mut new = TestHarness::<OfItems<Users<New>>>::new((), 2);
    let seen = |by: u64| {
        let mut seen = Counter::default();
        seen.add(crate::ids::ReplicaId(by), by);
        seen
    };
    old.run(save(Old { user: "ann".into(), size: Max(3), seen: seen(1) }));
    new.run(save(New { user: "ann".into(), sightings: seen(2), color: Once("red".into()) }));
    let (from_old, from_new) = (old.replicated.remove(0), new.replicated.remove(0));
    old.merge(sent(&from_new));
    new.merge(sent(&from_old));
    // Both have everything, with the same bytes: so replicas that are compared do not differ.
    assert_eq!(codec::encode(&old.fold()), codec::encode(&new.fold()));
    // Each goes on writing, and what it does not know is joined by the rules that came with it.
    old.run(save(Old { user: "ann".into(), size: Max(9), seen: seen(5) }));
    new.run(save(New { color: Once("red".into()), ..New::with_key("ann".into(), ()) }));
    new.merge(sent(&old.replicated.remove(0)));
    let found: Vec<Old> = new
        .fold()
        .iter()
        .map(|record| sent::<_, crate::module::item::record::Record<Old>>(record).at(0).unwrap())
        .collect();
    assert_eq!((found[0].size, found[0].seen.total()), (Max(9), 8));
    assert_eq!(new.fold()[0].clone().at(0).unwrap().color, Once("red".to_owned()));
}

#[derive(Clone, PartialEq, Debug, Item)]
struct Session {
    #[item(key)]
    user: String,
    #[item(id)]
    device: u32,
    text: Once<String>,
    #[item(expires)]
    until: Max<u64>,
}

#[derive(Serialize, Deserialize)]
struct Close(u32);

struct Sessions;

impl ItemModule for Sessions {
    const SERVICE: &'static str = "sessions";
    type Item = Session;
    const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Close>()];
}

impl Command<Sessions> for Close {
    const NAME: &'static str = "close";
    type Reply = bool;

    fn run(self, items: &mut SavedItems<'_, '_, Sessions>) -> Result<bool, ItemsError> {
        let was_there = items.get(self.0)?.is_some();
        items.remove(self.0)?;
        Ok(was_there)
    }
}

type Vnode = TestHarness<OfItems<Sessions>>;

fn session(user: &str, device: u32, text: &str, until: u64) -> Session {
    Session { text: Once(text.to_owned()), until: Max(until), ..Session::with_key(user.to_owned(), device) }
}

fn list(vnode: &mut Vnode, user: &str, most: u32) -> Vec<u32> {
    let now_ms = vnode.host.now_ms;
    match vnode.run(ItemsCommand::List { key: user.into(), after: None, most, only_free: false }) {
        ItemsReply::Records(records) => {
            records.into_iter().filter_map(|record| record.at(now_ms)).map(|session| session.device).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn items_of_one_key_are_listed_in_order_and_without_those_of_others() {
    let mut vnode = Vnode::new((), 1);
    for (user, device) in [("ann", 300), ("ann", 2), ("an", 1), ("ann\0", 1), ("anna", 7), ("ann", 256)] {
        vnode.run(save(session(user, device, "x", 0)));
    }
    assert_eq!(list(&mut vnode, "ann", 100), [2, 256, 300]);
    assert_eq!(list(&mut vnode, "ann", 2), [2, 256]);
    assert_eq!(list(&mut vnode, "bob", 100), [0; 0]);
}

#[test]
fn removal_survives_a_late_replica_and_allows_a_new_write() {
    let (mut one, mut late) = (Vnode::new((), 1), Vnode::new((), 2));
    one.run(save(session("ann", 1, "first", 0)));
    let first = one.replicated.remove(0);
    late.merge(first.clone());
    one.run(call::<Sessions, _>("ann", Close(1)));
    assert_eq!(list(&mut one, "ann", 9), [0; 0]);
    one.merge(first);
    assert_eq!(list(&mut one, "ann", 9), [0; 0]);
    one.run(save(session("ann", 1, "second", 0)));
    for removal_or_item in one.replicated.drain(..) {
        late.merge(removal_or_item);
    }
    assert_eq!(late.fold()[0].clone().at(0).unwrap().text, Once("second".to_owned()));
    assert_eq!(one.fold(), late.fold());
}

#[test]
fn expired_item_is_hidden_at_once_and_deleted_later() {
    let mut vnode = Vnode::new((), 1);
    vnode.start();
    let now_ms = vnode.host.now_ms;
    vnode.run(save(session("ann", 1, "x", now_ms + 60_000)));
    vnode.run(save(session("ann", 2, "x", 0)));
    vnode.run(save(session("ann", 3, "x", 0)));
    vnode.run(call::<Sessions, _>("ann", Close(3)));
    let stored = vnode.replicated.remove(0);
    assert_eq!(list(&mut vnode, "ann", 9), [1, 2]);
    vnode.pass(60_000);
    assert_eq!((list(&mut vnode, "ann", 9), vnode.rows().len()), (vec![2], 3));
    vnode.pass(6 * 60_000);
    // Nobody brings it back any more, although it is still stored here.
    assert_eq!(vnode.merge(stored.clone()), Merged::Absorbed);
    vnode.pass(15 * 60_000);
    assert_eq!(vnode.rows().len(), 2);
    assert_eq!(vnode.merge(stored), Merged::Absorbed);
    vnode.pass(11 * 24 * 60 * 60_000);
    assert_eq!((list(&mut vnode, "ann", 9), vnode.rows().len()), (vec![2], 1));
}

#[test]
fn an_item_that_got_an_end_does_not_come_back() {
    for (is_removed_first, is_long_past) in [(false, false), (true, false), (false, true)] {
        let mut vnode = Vnode::new((), 1);
        vnode.start();
        vnode.run(save(session("ann", 1, "x", 0)));
        let endless = vnode.replicated.remove(0);
        if is_removed_first {
            vnode.run(call::<Sessions, _>("ann", Close(1)));
        }
        vnode.run(save(session("ann", 1, "x", if is_long_past { 1 } else { vnode.host.now_ms + 1000 })));

        vnode.pass(3_600_000);
        vnode.merge(endless);
        assert_eq!(list(&mut vnode, "ann", 10), [0; 0]);
        (0..11).for_each(|_| vnode.pass(24 * 3_600_000));
        assert!(vnode.fold().is_empty());
    }
}

#[test]
fn a_read_joins_what_replicas_have_and_repairs_them() {
    let (mut one, mut two) = (Vnode::new((), 1), Vnode::new((), 2));
    for device in 1..=4 {
        one.run(save(session("ann", device, "x", 0)));
    }
    two.run(save(session("ann", 2, "x", u64::MAX)));
    two.run(save(session("ann", 5, "x", 0)));
    let ask = |most| ItemsCommand::List { key: "ann".into(), after: None, most, only_free: false };
    for (most, devices, repairs) in [(100, vec![1, 2, 3, 4, 5], 5), (2, vec![1, 2], 2), (3, vec![1, 2, 3], 3)]
    {
        let replies = [one.run(ask(most)), two.run(ask(most))];
        let resolved =
            <OfItems<Sessions> as crate::module::vnode::Vnode>::resolve(&ask(most), &replies).unwrap();
        let ItemsReply::Records(records) = resolved.reply else { panic!("{most}") };
        let found: Vec<u32> =
            records.into_iter().filter_map(|record| record.at(0)).map(|session| session.device).collect();
        assert_eq!((found, resolved.repairs.len()), (devices, repairs), "{most}");
    }
}

/// A name that is set by a command.
#[derive(Clone, PartialEq, Debug, Item)]
struct Named {
    #[item(key)]
    user: String,
    name: Latest<String>,
}

struct Names;

impl ItemModule for Names {
    const SERVICE: &'static str = "names";
    type Item = Named;
    const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<SetName>()];
}

#[derive(Serialize, Deserialize)]
struct SetName(String);

impl Command<Names> for SetName {
    const NAME: &'static str = "set";
    type Reply = String;
    const REPEATABLE: bool = true;

    fn run(self, items: &mut SavedItems<'_, '_, Names>) -> Result<String, ItemsError> {
        let mut named = items.load(())?;
        items.set(&mut named.name, self.0);
        Ok(items.save(named)?.name.value().clone())
    }
}

#[test]
fn a_command_that_another_replica_runs_again_does_not_replace_what_was_written_since() {
    let mut vnode = TestHarness::<OfItems<Names>>::new((), 1);
    let set = |name: &str, asked_at: Option<HybridTime>| {
        let mut command = call::<Names, _>("ann", SetName(name.to_owned()));
        if let (ItemsCommand::Run { asked_at, .. }, Some(time)) = (&mut command, asked_at) {
            asked_at.time = time;
        }
        command
    };
    let name_in = |reply: ItemsReply<Named>| match reply {
        ItemsReply::Ran(reply) => codec::decode::<String>(&reply).unwrap(),
        other => panic!("{other:?}"),
    };
    let before = vnode.host.clock;
    let late = <OfItems<Names> as crate::module::vnode::Vnode>::again(&set("old", Some(before))).unwrap();
    assert_eq!(name_in(vnode.run(set("new", None))), "new");
    assert_eq!(name_in(vnode.run(late)), "new");
    let now = <OfItems<Names> as crate::module::vnode::Vnode>::again(&set(
        "newer",
        Some(HybridTime(vnode.host.clock.0 + 1)),
    ))
    .unwrap();
    assert_eq!(name_in(vnode.run(now)), "newer");
}

/// Stored rows and other nodes have these bytes.
#[test]
fn the_format_of_items_does_not_change() {
    let mut seen = Counter::default();
    seen.add(ReplicaId(2), 300);
    let old = Old { user: "ann".to_owned(), size: Max(7), seen };
    let bytes = codec::encode(&Record::new(old.clone(), HybridTime(5))).unwrap();
    let fields = b"\x04seen\x02\x0e\x01\x08\0\0\0\0\0\0\0\x02\x03\x02\x01\x2c\
                   \x04size\0\x02\x01\x07\x04user\0\x05ann\0\0";
    let layouts = b"\x08\0layouts\x02\x1e\x02\x04seen\x08=Counter\x04size\x09=unsigned";
    assert_eq!(bytes, [&[5, 0, 4][..], layouts, fields].concat());

    // Releases up to 0.2.0 have stored no layouts. Such a record keeps its bytes until it is written.
    let earlier = [&[5, 0, 3][..], fields].concat();
    let record: Record<Old> = codec::decode(&earlier).unwrap();
    assert_eq!(codec::encode(&record).unwrap(), earlier);
    assert_eq!(record.at(0), Some(old));

    let key = stored_key::<Session>(b"a\0b", &258);
    assert_eq!(key, [b'a', 0, 255, b'b', 0, 0, 2, 1, 2]);
}
