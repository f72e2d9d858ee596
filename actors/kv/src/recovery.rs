//! Undelete and rollback of objects. The backup's values become a new write that replaces what the run has read. No
//! vnode does that write, so its replica id is a hash of all that decides its content.

use crate::content::Content;
use crate::datatype::{self, Value, recovery as of_datatypes};
use crate::directory::{self, DirectoryError};
use crate::name::{DEFAULT_TYPE, ObjectName};
use crate::object::{Conflicts, KvItem, Object};
use crate::props::Datatype;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::{Dot, ReplicaId};
use ringwork_core::module::recovery::{Finding, Goal, Rules, Verdict};
use ringwork_core::routing::quorum::QuorumDefaults;
use ringwork_core::wire::codec;
use siphasher::sip::SipHasher13;

/// The rules, with the bucket types and properties of the backup and of the cluster.
pub struct Objects {
    goal: Goal,
    saved: Metadata,
    current: Metadata,
}

/// What readers see of an object.
enum Shown {
    Nothing,
    /// The oldest first.
    Values(Vec<Content>),
    Typed(Datatype, Value),
}

impl Shown {
    fn of(object: &Object, conflicts: Conflicts, now_ms: u64) -> Self {
        let is_used = |datatype: &Datatype| {
            object.siblings().any(|of| of.content.content_type == datatype.content_type())
        };
        for datatype in Datatype::ALL.into_iter().filter(is_used) {
            if let Ok(value) = datatype.value_of(object) {
                return value.map_or(Self::Nothing, |value| Self::Typed(datatype, value));
            }
        }

        let mut unexpired = object.clone();
        unexpired.expire(|| now_ms);
        let shown = unexpired.shown(conflicts);
        let mut values =
            Vec::from_iter(shown.siblings().map(|of| of.content).filter(|of| !of.deleted).cloned());
        values.sort_by_key(|content| content.modified);
        if values.is_empty() { Self::Nothing } else { Self::Values(values) }
    }

    fn exists(&self) -> bool {
        !matches!(self, Self::Nothing)
    }
}

impl Objects {
    pub fn new(goal: Goal, saved: Metadata, current: Metadata) -> Self {
        Self { goal, saved, current }
    }
}

fn conflicts(metadata: &Metadata, name: &ObjectName) -> Result<Conflicts, DirectoryError> {
    // The quorums have no effect on this.
    Ok(directory::bucket_props(metadata, name.bucket_type(), &name.bucket(), QuorumDefaults::of(3))?
        .conflicts())
}

impl Rules for Objects {
    type Item = KvItem;

    fn compare(
        &mut self,
        saved: Option<&KvItem>,
        current: Option<&KvItem>,
    ) -> Result<Verdict<KvItem>, String> {
        // Receipts are dead objects, so idempotency keys stay used.
        let saved = saved.filter(|saved| !saved.object.is_dead());
        let removable = current.filter(|current| self.goal.is_rollback && !current.object.is_dead());
        let Some(KvItem { name, .. }) = saved.or(removable).filter(|_| saved != current) else {
            return Ok(Finding::Untouched.with(None));
        };

        let nothing = Object::new();
        let [saved_object, object] = [saved, current].map(|item| item.map_or(&nothing, |item| &item.object));
        let now = conflicts(&self.current, name).map_err(|error| error.to_string())?;
        let then = if saved.is_some() { conflicts(&self.saved, name) } else { Ok(now) };
        let shown = Shown::of(saved_object, then.map_err(|error| error.to_string())?, self.goal.now_ms);

        let pair = Pair { goal: self.goal, saved: saved_object, shown, current: object, conflicts: now };
        let finding = pair.finding(&Shown::of(object, now, self.goal.now_ms));
        Ok(finding.with(match current {
            _ if !finding.needs_write() => None,
            None => saved.cloned(),
            Some(_) => {
                Some(KvItem { name: name.clone(), object: pair.next().ok_or("it cannot be written")? })
            }
        }))
    }

    fn name(&self, KvItem { name, .. }: &KvItem) -> String {
        let of_type = if name.bucket_type() == DEFAULT_TYPE {
            String::new()
        } else {
            format!("{}/", name.bucket_type())
        };
        format!(
            "{of_type}{}/{}",
            String::from_utf8_lossy(&name.bucket()),
            String::from_utf8_lossy(name.key())
        )
    }
}

/// Two versions of an object.
struct Pair<'a> {
    goal: Goal,
    saved: &'a Object,
    /// What readers saw of that.
    shown: Shown,
    current: &'a Object,
    /// How the bucket handles siblings now.
    conflicts: Conflicts,
}

impl Pair<'_> {
    fn finding(&self, shown_now: &Shown) -> Finding {
        let is_same = match (&self.shown, shown_now) {
            (Shown::Values(before), Shown::Values(now)) => {
                let before = match self.conflicts {
                    Conflicts::Siblings => &before[..],
                    Conflicts::First => &before[..1],
                    Conflicts::Latest | Conflicts::Overwrite => &before[before.len() - 1..],
                };
                let is_same = |(one, other): (&Content, &Content)| {
                    one.says_the_same(other) && one.expires_at_ms() == other.expires_at_ms()
                };
                before.len() == now.len() && before.iter().zip(now).all(is_same)
            }
            (Shown::Typed(datatype, before), Shown::Typed(same, now)) if datatype == same => {
                if !self.goal.is_rollback && of_datatypes::lacks_deleted(*datatype, self.saved, self.current)
                {
                    return Finding::Changed;
                }
                before == now
                    && (*datatype != Datatype::HyperLogLog
                        || of_datatypes::is_same_sketch(self.saved, self.current))
            }
            _ => false,
        };
        self.goal.finding(self.shown.exists(), shown_now.exists(), || is_same)
    }

    fn next(self) -> Option<Object> {
        let Self { goal, saved, shown, current, conflicts } = self;
        let mut next = current.clone();
        next.join(saved);
        let mut seen = next.context();

        // Runs at the same time have to make the same write, or each would leave its own siblings.
        let keeps_siblings = conflicts == Conflicts::Siblings && matches!(shown, Shown::Values(_));
        let mut modified =
            if keeps_siblings { next.latest().successor() } else { goal.time_after(next.latest()) };

        let inputs = codec::encode(&(saved, current, modified, goal.is_rollback)).ok()?;
        let mut dot = Dot { actor: ReplicaId(SipHasher13::new().hash(&inputs)), counter: 1 };

        // A late copy of a replaced write must not be done again.
        let remembered = current.remembered(&seen, modified);
        let remembering = |mut content: Content| {
            content.remember(remembered.iter().copied());
            content
        };
        let contents = match shown {
            Shown::Values(values) => values.into_iter().map(remembering).collect(),
            Shown::Typed(datatype, _) => {
                vec![of_datatypes::recovered(
                    datatype,
                    saved,
                    current,
                    dot,
                    goal,
                    remembering(Content::default()),
                )?]
            }
            Shown::Nothing => {
                let mut tombstone = remembering(Content::tombstone());
                datatype::note_deletion(&mut tombstone, current, &seen);
                vec![tombstone]
            }
        };

        for content in contents {
            let mut content = Content { modified, ..content };
            if goal.is_rollback {
                datatype::history::note_rollback(&mut content, current);
            }

            next.put(content, &seen, dot, Conflicts::Siblings).then_some(())?;
            seen = CausalContext::new();
            modified = modified.successor();
            dot.counter += 1;
        }
        Some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::clock::hybrid::HybridTime;

    fn siblings(count: u64) -> Object {
        let mut object = Object::new();
        for counter in 1..=count {
            let content =
                Content { modified: HybridTime(counter), ..Content::of(counter.to_string().into_bytes()) };
            let dot = Dot { actor: ReplicaId(1), counter };
            assert!(object.put(content, &CausalContext::new(), dot, Conflicts::Siblings));
        }
        object
    }

    #[test]
    fn two_rollbacks_of_siblings_agree() {
        let (saved, wrong) = (&siblings(2), &siblings(3));
        for conflicts in [Conflicts::Siblings, Conflicts::Latest] {
            let pair = |now_ms, current| {
                let shown = Shown::of(saved, Conflicts::Siblings, 0);
                Pair { goal: Goal::rollback(now_ms), saved, shown, current, conflicts }
            };

            let mut both = pair(5, wrong).next().unwrap();
            both.join(&pair(6, wrong).next().unwrap());
            assert_eq!(pair(7, &both).finding(&Shown::of(&both, conflicts, 0)), Finding::Untouched);
        }
    }
}
