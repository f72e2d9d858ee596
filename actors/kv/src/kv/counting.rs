//! Additions to counters at the vnode that coordinates them. Each one counts once, however often it is asked for.

use super::{Kv, KvError, ReplyFlags};
use crate::command::{PutRefusal, PutReply};
use crate::content::Content;
use crate::counter::keyed::KeyedAdditions;
use crate::counter::{CountRefusal, Counter};
use crate::name::ObjectName;
use crate::object::{Conflicts, KvItem, Object};
use crate::operation::{KeyUse, Operation, Remembered};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::Dot;
use ringwork_core::module::vnode::Turn;
use ringwork_core::mutant::{Mutant, planted};

impl Kv {
    /// Adds to a counter. The vnode uses its own replica id, and its own object contains all that it has added before.
    pub(super) fn count(
        &mut self,
        name: ObjectName,
        amount: i64,
        operation: Option<Operation>,
        has_receipt: bool,
        turn: &mut Turn<'_, Self>,
    ) -> Result<PutReply, KvError> {
        let before = self.load(&name)?;
        let mut object = before.as_ref().map(|item| item.object.clone()).unwrap_or_default();
        object.expire(|| turn.confirmed_ms());
        let existed = !object.is_dead();
        let after = HybridTime(object.latest().0.saturating_add(1));
        let modified = turn.stamp_above(object.latest()).time.max(after);
        let counter = Counter::joined(object.siblings().map(|sibling| sibling.content));

        if let (Some(operation), Ok(counter)) = (&operation, &counter)
            && has_counted(&object, counter, operation)
        {
            if operation.again && existed && object.has_done(operation) && !counter.has(operation.entry()) {
                self.settle_count(&mut object, counter.clone(), amount, operation.entry(), modified, turn);
            }
            let flags = ReplyFlags { return_object: true, existed };
            return self.store(before, KvItem { name, object }, Conflicts::Siblings, flags, turn);
        }

        operation.iter().try_for_each(|operation| self.check_first(operation))?;

        let dot = turn.dot_unseen_by(&object.context());
        let mut keyed = KeyedAdditions::of(object.siblings().map(|sibling| sibling.content));
        let counted = counter.and_then(|counter| {
            let mut counter = if existed { counter } else { counter.cleared() };
            let mut remembered = object.remembered(&object.context(), modified);
            // A key has no receipt while a member runs an earlier release.
            let is_under_key = !has_receipt
                && operation.is_some_and(|operation| keyed.count_under_key(&mut counter, &operation, amount));

            match &operation {
                _ if is_under_key => {}
                // Another vnode may have counted the addition already. It can then be found there by its name.
                Some(operation) if operation.again && !planted(Mutant::CountTwice) => {
                    counter.add_once(amount, operation.entry());
                }
                _ => counter.add(amount, dot)?,
            }

            if let Some(operation) = &operation {
                remembered
                    .extend((!operation.again && !is_under_key).then(|| Remembered::request(operation)));
                remembered.extend(operation.key.map(Remembered::counted));
                keyed.add(operation, amount);
            }

            let mut content = Content { modified, ..counter.to_content() };
            content.remember(remembered);
            keyed.store_in(&mut content);
            Ok(content)
        });

        let content = match counted {
            Ok(content) => content,
            Err(CountRefusal::NoCounter) => return Ok(PutReply::Refused(PutRefusal::NoCounter)),
            Err(CountRefusal::TooMuch) => return Ok(PutReply::Refused(PutRefusal::CountTooMuch)),
        };

        let seen = object.context();
        if !object.put(content, &seen, dot, Conflicts::Siblings) {
            return Err(KvError::NoNewDot(name));
        }
        self.store(
            before,
            KvItem { name, object },
            Conflicts::Siblings,
            ReplyFlags { return_object: true, existed },
            turn,
        )
    }

    /// Notes in a counter that it includes this addition, which another vnode may also be asked to do. If that vnode
    /// does it, however late, it is not counted again.
    fn settle_count(
        &self,
        object: &mut Object,
        mut counter: Counter,
        amount: i64,
        entry: Dot,
        modified: HybridTime,
        turn: &mut Turn<'_, Self>,
    ) {
        counter.add_once(amount, entry);
        counter.cancel(entry);
        let mut content = Content { modified, ..counter.to_content() };
        let seen = object.context();
        content.remember(object.remembered(&seen, modified));
        KeyedAdditions::of(object.siblings().map(|sibling| sibling.content)).store_in(&mut content);
        let dot = turn.dot_unseen_by(&seen);
        // Without a new dot, the addition is remembered only for a while, like all others.
        let _ = object.put(content, &seen, dot, Conflicts::Siblings);
    }
}

/// Whether a counter includes an addition already, according to the client's key or because another vnode was asked
/// before.
fn has_counted(object: &Object, counter: &Counter, operation: &Operation) -> bool {
    let written = Counter::default().to_content();
    let by_key = operation
        .key
        .is_some_and(|key| counter.has(key.entry()) || object.use_of(key, &written) != KeyUse::New);
    by_key || counter.has(operation.entry()) || object.has_done(operation)
}
