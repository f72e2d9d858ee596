//! The laws for a module of items, checked by running its commands: on several replicas that exchange what they have,
//! and on others beside them that must do exactly the same.

use super::harness::TestHarness;
use super::{Draw, Violation, check_laws, check_listing_laws, report};
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::{Boot, NodeId};
use crate::limits::ROUTING_KEY_BYTES_MAX;
use crate::module::item::fields::Fields;
use crate::module::item::record::Record;
use crate::module::item::value;
use crate::module::item::{ItemFields, RoutingKey};
use crate::module::item_module::{Command, ItemModule, ItemsCommand, ItemsReply, LiveItems, OfItems};
use crate::module::keyspace::items::ItemsError;
use crate::module::vnode::{Item, Vnode};
use crate::wire::codec;
use std::fmt::Debug;

const REPLICAS: u8 = 3;
const CASES: u64 = 60;
/// Commands of one case.
const STEPS: u64 = 40;
/// How many commands items are watched for, twice, to see whether they grow without end.
const GROWING_STEPS: u64 = 1000;
/// Items up to this size pass the check for unbounded growth.
const SMALL_BYTES: usize = 1024;
/// The laws of items are checked with so many records.
const RECORDS_MAX: usize = 500;

/// A command of the module `M` for a key, as [`check_module`] wants it.
#[allow(clippy::panic)] // a test that cannot go on has failed
pub fn call<M: ItemModule, C: Command<M>>(key: impl AsRef<[u8]>, command: C) -> ItemsCommand<M::Item> {
    let key = key.as_ref();
    assert!(
        (1..=ROUTING_KEY_BYTES_MAX).contains(&key.len())
            && <M::Item as ItemFields>::Key::from_bytes(key).is_some(),
        "{:?} cannot be a key of {}",
        String::from_utf8_lossy(key),
        M::SERVICE
    );
    assert!(
        ItemsCommand::<M::Item>::is_known::<M>(C::NAME),
        "the command {:?} is not in COMMANDS of {}",
        C::NAME,
        M::SERVICE
    );
    let asked_at = Stamp { time: HybridTime::default(), node: NodeId([0; 16]), boot: Boot(0) };
    ItemsCommand::run::<M, C>(key, &command, asked_at).unwrap_or_else(|error| panic!("{}: {error}", C::NAME))
}

/// One replica of a module, with a clock that the test sets. `number` tells several of them apart.
pub fn harness<M: ItemModule>(number: u8) -> TestHarness<OfItems<M>> {
    TestHarness::new((), number)
}

/// Runs a command at a replica, for a key, and returns what it replies.
#[allow(clippy::panic)] // a test that cannot go on has failed
pub fn run<M: ItemModule, C: Command<M>>(
    replica: &mut TestHarness<OfItems<M>>,
    key: impl AsRef<[u8]>,
    command: C,
) -> C::Reply {
    match replica.run(call::<M, C>(key, command)) {
        ItemsReply::Ran(reply) => {
            value::decode(&reply).unwrap_or_else(|error| panic!("{}: {error}", C::NAME))
        }
        _ => panic!("{}: the module replies to another command", C::NAME),
    }
}

/// An item that is saved without a command, as [`check_module`] wants it.
pub fn save<I: ItemFields>(item: I) -> ItemsCommand<I> {
    ItemsCommand::Save(Box::new(item))
}

/// Checks a module of items with commands that `generate` draws; they should be for few keys. Panics with the rule that
/// does not hold, its seed and the values.
///
/// - A command does the same at every replica that has the same items, at the same time.
/// - A command that may be repeated leaves the same when it is run twice.
/// - Items do not grow with every command.
/// - Fields are joined alike by programs that know them and by programs that do not.
/// - The items obey [`check_laws`] and [`check_listing_laws`].
pub fn check_module<M: ItemModule>(generate: impl Fn(&mut Draw) -> ItemsCommand<M::Item>) {
    match find_module_violation::<M>(generate) {
        Err(violation) => report(&violation),
        Ok(records) => {
            let drawn = |draw: &mut Draw| {
                let record = draw.pick(&records).cloned();
                record.unwrap_or_else(|| unreachable!("the commands have saved something"))
            };
            check_laws::<OfItems<M>>(&(), drawn);
            check_listing_laws::<OfItems<M>>(&(), drawn, |_| LiveItems::default());
        }
    }
}

/// What [`check_module`] would panic with because of a command; otherwise, what the commands have saved.
pub fn find_module_violation<M: ItemModule>(
    generate: impl Fn(&mut Draw) -> ItemsCommand<M::Item>,
) -> Result<Vec<Record<M::Item>>, Violation> {
    let mut saved = Vec::new();
    for seed in 0..CASES {
        let mut case = Commands::<M>::new(seed);
        for _ in 0..STEPS {
            let command = generate(&mut case.draw);
            case.step(command)?;
        }
        case.fields_join_as_items_do()?;
        saved.append(&mut case.saved);
    }
    Commands::<M>::new(0).items_stay_small(generate)?;
    if saved.is_empty() {
        let law = "some command saves something: draw commands that do";
        return Err(Violation { law, seed: 0, seen: String::new() });
    }
    let apart = saved.len().div_ceil(RECORDS_MAX);
    Ok(saved.into_iter().step_by(apart).collect())
}

struct Commands<M: ItemModule> {
    seed: u64,
    draw: Draw,
    /// Each replica, and a twin that gets the same input.
    replicas: Vec<[TestHarness<OfItems<M>>; 2]>,
    saved: Vec<Record<M::Item>>,
}

impl<M: ItemModule> Commands<M> {
    fn new(seed: u64) -> Self {
        let replica = |number| [(); 2].map(|()| TestHarness::new((), number));
        Self {
            seed,
            draw: Draw::from_seed(seed),
            replicas: (1..=REPLICAS).map(replica).collect(),
            saved: Vec::new(),
        }
    }

    fn require(&self, holds: bool, law: &'static str, seen: impl Debug) -> Result<(), Violation> {
        if holds { Ok(()) } else { Err(Violation { law, seed: self.seed, seen: format!("{seen:?}") }) }
    }

    /// Runs a command at a random replica, and sometimes replicates its writes to another.
    fn step(&mut self, command: ItemsCommand<M::Item>) -> Result<(), Violation> {
        let place = self.draw.below(REPLICAS.into()) as usize;
        let pause_ms = self.draw.below(2000);
        let hears = self.draw.below(2 * u64::from(REPLICAS)) as usize;

        let replica = &mut self.replicas[place];
        let mut outcomes = Vec::new();
        for harness in replica.iter_mut() {
            harness.pass(pause_ms);
            let reply = match harness.try_run(command.clone()) {
                // The caller gets a conflict as an answer.
                Err(ItemsError::Conflict) => Ok(None),
                reply => reply.map(|reply| reply.map(|reply| codec::encode(&reply))),
            };
            outcomes
                .push((reply.map_err(|error| error.to_string()), std::mem::take(&mut harness.replicated)));
        }

        let one = outcomes.remove(0);
        let other = outcomes.remove(0);
        if let Err(why) = &one.0 {
            self.require(false, "a command does not fail: what it refuses is a reply", (&command, why))?;
        }
        self.require(
            one == other,
            "a command does the same at every replica that has the same items, at the same time: it has no clock, \
             random numbers or unordered maps of its own",
            (&command, &one, &other),
        )?;

        let replica = &mut self.replicas[place];
        if let Some(again) = OfItems::<M>::again(&command) {
            let before = replica[0].fold();
            for harness in replica.iter_mut() {
                // The first run has succeeded with the same items.
                let _ = harness.try_run(again.clone());
                harness.replicated.clear();
            }
            let after = replica[0].fold();
            self.require(
                before == after,
                "a command that is REPEATABLE leaves the same when it is run twice",
                (&command, &before, &after),
            )?;
        }

        if let Some(hearer) = self.replicas.get_mut(hears).filter(|_| hears != place) {
            for harness in hearer {
                one.1.iter().cloned().for_each(|record| _ = harness.merge(record));
            }
        }
        self.saved.extend(one.1);
        Ok(())
    }

    fn fields_join_as_items_do(&self) -> Result<(), Violation> {
        let fields = |item: &M::Item| {
            let mut fields = Fields::default();
            item.put_fields(&mut fields).map(|()| fields)
        };
        for pair in self.saved.windows(2) {
            let (Some(one), Some(other)) = (pair[0].item(), pair[1].item()) else { continue };
            if one.key() != other.key() {
                continue;
            }
            let joined = one.clone().join(other.clone());
            let unknown = fields(one).and_then(|one| Ok(one.joined(fields(other)?)));
            self.require(
                unknown == fields(&joined),
                "fields are joined alike by programs that know them and by programs that do not: RULE does what join \
                 does",
                (one, other, &joined),
            )?;
        }
        Ok(())
    }

    fn items_stay_small(
        &mut self,
        generate: impl Fn(&mut Draw) -> ItemsCommand<M::Item>,
    ) -> Result<(), Violation> {
        let mut sizes = [0; 2];
        for size in &mut sizes {
            for _ in 0..GROWING_STEPS {
                let command = generate(&mut self.draw);
                let harness = &mut self.replicas[0][0];
                harness.pass(1000);
                let _ = harness.try_run(command);
                harness.replicated.clear();
            }
            let bytes = |record: &Record<M::Item>| codec::encode(record).map_or(0, |bytes| bytes.len());
            *size = self.replicas[0][0].fold().iter().map(bytes).max().unwrap_or_default();
        }
        let [before, after] = sizes;
        self.require(
            after <= SMALL_BYTES || after < before + before / 2,
            "items do not grow with every command: what there can be any number of are items of their own, told apart \
             by fields with #[item(id)]",
            format!("the largest has {before} bytes after {GROWING_STEPS} commands, and {after} after as many more"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prelude::*;
    use serde::{Deserialize, Serialize};
    use std::collections::BTreeSet;
    use std::sync::atomic::{AtomicU64, Ordering};

    #[derive(Clone, PartialEq, Debug, Item)]
    struct Seats {
        #[item(key)]
        room: String,
        #[item(id)]
        row: u8,
        taken: Counter,
        names: BTreeSet<u64>,
        label: Latest<String>,
        #[item(expires)]
        until: Max<u64>,
    }

    /// What can be wrong with a command.
    #[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
    enum Wrong {
        Nothing,
        Grows,
        Random,
        Repeats,
        OtherKey,
    }

    #[derive(Serialize, Deserialize)]
    struct Take(u8, Wrong);

    #[derive(Serialize, Deserialize)]
    struct Rename(u8, String);

    struct Rooms;

    impl ItemModule for Rooms {
        const SERVICE: &'static str = "rooms";
        type Item = Seats;
        const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Take>(), Runs::command::<Rename>()];
    }

    static RANDOM: AtomicU64 = AtomicU64::new(0);

    impl Command<Rooms> for Take {
        const NAME: &'static str = "take";
        type Reply = u64;

        fn run(self, items: &mut SavedItems<'_, '_, Rooms>) -> Result<u64, ItemsError> {
            let mut seats = items.load(self.0)?;
            seats.taken.add(items.replica_id(), 1);
            seats.until.raise(items.now_ms() + 60_000);
            match self.1 {
                Wrong::Grows => _ = seats.names.insert(items.dot().counter),
                Wrong::Random => _ = seats.names.insert(RANDOM.fetch_add(1, Ordering::Relaxed)),
                Wrong::OtherKey => seats.room.push('x'),
                Wrong::Nothing | Wrong::Repeats => {}
            }
            Ok(items.save(seats)?.taken.total())
        }
    }

    impl Command<Rooms> for Rename {
        const NAME: &'static str = "rename";
        type Reply = ();
        const REPEATABLE: bool = true;

        fn run(self, items: &mut SavedItems<'_, '_, Rooms>) -> Result<(), ItemsError> {
            let mut seats = items.load(self.0)?;
            if self.1.is_empty() {
                return items.remove(self.0);
            }
            if *seats.label.value() != self.1 {
                items.set(&mut seats.label, self.1);
            }
            items.save(seats).map(drop)
        }
    }

    fn room(draw: &mut Draw) -> String {
        draw.pick(&["a", "ab", "b"]).copied().unwrap_or_default().to_owned()
    }

    fn take(wrong: Wrong) -> impl Fn(&mut Draw) -> ItemsCommand<Seats> {
        move |draw| call::<Rooms, _>(room(draw), Take(draw.below(2) as u8, wrong))
    }

    #[test]
    fn a_module_of_items_is_lawful() {
        check_module::<Rooms>(|draw| {
            let name = ["", "x", "y"][draw.below(3) as usize].to_owned();
            match draw.below(4) {
                0 => call::<Rooms, _>(room(draw), Rename(draw.below(2) as u8, name)),
                1 => save(Seats { names: [draw.below(9)].into(), ..Seats::with_key(room(draw), 1) }),
                _ => take(Wrong::Nothing)(draw),
            }
        });
    }

    #[test]
    fn commands_that_break_a_law_are_found_and_the_message_says_what_to_do() {
        for (wrong, says) in [
            (Wrong::Grows, "items of their own"),
            (Wrong::Random, "random numbers"),
            (Wrong::OtherKey, "call it with that key"),
        ] {
            let found =
                find_module_violation::<Rooms>(take(wrong)).err().map(|violation| violation.to_string());
            assert!(found.as_ref().is_some_and(|found| found.contains(says)), "{found:?}");
        }
    }

    struct Twice;

    impl ItemModule for Twice {
        const SERVICE: &'static str = "twice";
        type Item = Seats;
        const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Take>()];
    }

    impl Command<Twice> for Take {
        const NAME: &'static str = "take";
        type Reply = ();
        const REPEATABLE: bool = true;

        fn run(self, items: &mut SavedItems<'_, '_, Twice>) -> Result<(), ItemsError> {
            let mut seats = items.load(self.0)?;
            seats.taken.add(items.replica_id(), 1);
            items.save(seats).map(drop)
        }
    }

    #[test]
    fn a_command_that_counts_is_not_repeatable() {
        let found = find_module_violation::<Twice>(|_| call::<Twice, _>("a", Take(1, Wrong::Repeats))).err();
        assert!(found.is_some_and(|violation| violation.law.contains("REPEATABLE")));
    }
}
