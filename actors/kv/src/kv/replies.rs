//! Joins the replies of replicas to a read, and finds the replicas that lack something.

use super::Kv;
use crate::command::KvReply;
use crate::object::{KvItem, Outline};
use ringwork_core::module::vnode::{Item, Resolution};

/// Joins the full replies; `None` if there are none.
fn joined_wholes(replies: &[KvReply]) -> Option<Option<KvItem>> {
    let wholes = replies.iter().filter_map(|reply| match reply {
        KvReply::Object(item) => Some(item),
        _ => None,
    });
    let mut seen = false;
    let all = wholes.inspect(|_| seen = true).flatten().cloned().reduce(KvItem::join);
    seen.then_some(all)
}

/// Joins the states of the replicas, and lists the replicas that lack something. A reply with only the clock is enough
/// to see that.
pub(super) fn joined(replies: &[KvReply]) -> Option<Resolution<Kv>> {
    if let [only @ KvReply::Object(_)] = replies {
        return Some(Resolution { reply: only.clone(), repairs: Vec::new() });
    }

    let all = joined_wholes(replies)?;
    let clock = all.as_ref().map(|all| all.object.outline());
    let lacks = |reply: &KvReply| match reply {
        KvReply::Object(item) => *item != all,
        KvReply::Outline(theirs) => *theirs != clock,
        KvReply::Put(_) => false,
    };
    let lacking = replies.iter().enumerate().filter(|(_, reply)| lacks(reply)).map(|(place, _)| place);
    let repairs = all.iter().flat_map(|all| lacking.clone().map(|place| (place, all.clone()))).collect();
    Some(Resolution { reply: KvReply::Object(all), repairs })
}

/// The indexes of replies with only a clock that show more than the full replies: a single one if it includes all
/// others, otherwise each one that adds something.
pub(super) fn clocks_needing_full_read(replies: &[KvReply]) -> Vec<usize> {
    let wholes = joined_wholes(replies);
    let mut seen = wholes.as_ref().and_then(|all| Some(all.as_ref()?.object.outline())).unwrap_or_default();
    let clocks: Vec<(usize, &Outline)> = (replies.iter().enumerate())
        .filter_map(|(place, reply)| match reply {
            KvReply::Outline(Some(clock)) => Some((place, clock)),
            _ => None,
        })
        .filter(|(_, clock)| !seen.includes(clock))
        .collect();

    if let Some((place, _)) =
        clocks.iter().find(|(_, one)| clocks.iter().all(|(_, other)| one.includes(other)))
    {
        return vec![*place];
    }

    let mut to_read = Vec::new();
    for (place, clock) in clocks {
        if !seen.includes(clock) {
            seen.join(clock);
            to_read.push(place);
        }
    }

    // No replica has the object, but none was asked for the full reply. Any of them can give it.
    if to_read.is_empty() && wholes.is_none() {
        to_read.extend(replies.iter().position(|reply| matches!(reply, KvReply::Outline(_))));
    }
    to_read
}
