//! A read with r = 2 that is not degraded returns every write that two replicas acknowledged before the read began.
//! Writes accepted by fallbacks are required only once all nodes see each other again, since nodes on the other side of
//! a cut cannot know of them earlier.

use super::{Invariant, Promise};
use crate::history::{Forget, History, NewlyEnded, Operation, Outcome, Record, Seen, WriteFacts};
use crate::world::World;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
struct CompleteReadsSeeAll(NewlyEnded);

inventory::submit!(Promise(|| Box::new(CompleteReadsSeeAll::default())));

impl Invariant for CompleteReadsSeeAll {
    fn name(&self) -> &'static str {
        "a complete read sees every acknowledged write"
    }

    fn holds(&mut self, world: &World) -> Result<(), String> {
        let history = world.history.borrow();
        // Requests in progress are checked once they have ended.
        let ended = self.0.of(&history);
        let reads: Vec<&Record> = ended
            .into_iter()
            .filter(|record| matches!(record.outcome, Some(Outcome::Read { degraded: false, .. })))
            .collect();
        if reads.is_empty() {
            return Ok(());
        }
        let keys: BTreeSet<&str> = reads.iter().map(|read| read.operation.key()).collect();
        let (writes, forgets) = (history.writes_where(|key| keys.contains(key)), history.forgets());
        for read in reads {
            let whole = world.all_up_since().is_some_and(|since| since <= read.begun);
            if let Some(what) = lacks(&history, read, &writes, &forgets, whole, read.begun) {
                return Err(what);
            }
        }
        Ok(())
    }
}

/// Describes a write acknowledged before `before` that the read should have returned but did not. With `whole`, writes
/// accepted by fallbacks are required too.
pub(crate) fn lacks(
    history: &History,
    read: &Record,
    writes: &BTreeMap<u64, WriteFacts>,
    forgets: &[Forget<'_>],
    whole: bool,
    before: Duration,
) -> Option<String> {
    let (Operation::Read { key, r, .. }, Some(Outcome::Read { seen, .. })) = (&read.operation, &read.outcome)
    else {
        return None;
    };

    let must = writes.iter().filter(|(_, facts)| {
        if facts.key != *key || facts.deleted || facts.acknowledged.is_none_or(|at| at >= before) {
            return false;
        }
        // If one of two copies was lost with unsynced commits, reads may miss the write until anti-entropy runs.
        let unhurt = !history.is_hurt(facts) && (whole || facts.primaries >= 2);
        let reachable = unhurt || history.sure_primaries(facts) >= 2;
        let sure = facts.w + r > 3 && reachable && !history.copies_lost(facts);
        sure && !History::may_be_forgotten(facts, forgets)
    });

    match seen {
        Seen::Writes { writes: shown, cut } => {
            let first = shown.first().filter(|_| *cut).map(|(_, id)| id.as_str());
            let serials: BTreeSet<u64> = shown.iter().map(|(serial, _)| *serial).collect();
            for (serial, facts) in must {
                let within = first.is_none_or(|_| !facts.named)
                    && first.is_none_or(|first| facts.id.as_deref().is_some_and(|id| id >= first));
                if within && !serials.contains(serial) {
                    return Some(format!(
                        "at {:?} n{} was asked for {key} with r = {r} and did not show {serial}, which was \
                         acknowledged before: {facts:?}; it showed {seen:?}",
                        read.begun, read.node
                    ));
                }
            }
        }
        Seen::Count(count) => {
            let least = must.count() as u64;
            if *count < least {
                return Some(format!(
                    "at {:?} n{} counted {count} of {key} with r = {r}; {least} were acknowledged before",
                    read.begun, read.node
                ));
            }
        }
    }
    None
}
