//! The best items of the whole cluster. One replica of each partition scores the items of that partition, and returns
//! only its best.

use super::{ItemModule, ItemsCommand, ItemsReply, OfItems, Runs};
use crate::ids::Partition;
use crate::module::item::record::Record;
use crate::module::item::{ItemFields, value};
use crate::module::keyspace::items::{Items, ItemsError};
use crate::module::store::{Flow, KeyRange};
use crate::module::vnode::{After, Item, Outcome, Turn};
use crate::ring::KeyHash;
use crate::wire::blob::Blob;
use crate::wire::{WireError, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The reserved name of the command.
pub(super) const TOP: &str = "\0top";
/// The most items that can be asked for.
pub const TOP_MAX: usize = 1000;

/// An order of items, for `top`. List it in `COMMANDS` with `Runs::ranking`.
pub trait Ranking<M: ItemModule>: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Names the ranking in requests between nodes, for good.
    const NAME: &'static str;

    /// Higher is better. With `None` the item is left out.
    fn score(&self, item: &M::Item) -> Option<f64>;
}

pub(super) type Score<I> = Box<dyn Fn(&I) -> Option<f64> + Send>;

pub(super) fn decode<M: ItemModule, R: Ranking<M>>(body: &[u8]) -> Result<Score<M::Item>, ItemsError> {
    let ranking: R = value::decode(body).map_err(ItemsError::Command)?;
    Ok(Box::new(move |item| ranking.score(item)))
}

#[derive(Serialize, Deserialize)]
struct TopRequest {
    name: String,
    body: Blob,
    group: Partition,
    most: u32,
}

/// The command that asks a replica for the best items that hash to `group`.
pub fn ask<M: ItemModule, R: Ranking<M>>(
    ranking: &R,
    group: Partition,
    most: usize,
) -> Result<ItemsCommand<M::Item>, WireError> {
    let body = value::encode_named(ranking)?.into();
    let most = most.min(TOP_MAX) as u32;
    let asked = codec::encode(&TopRequest { name: R::NAME.to_owned(), body, group, most })?;
    Ok(ItemsCommand::reserved(TOP, &[], asked))
}

/// Keeps the best items, the best one first. Items with equal scores are in the order of their keys.
pub fn keep_best<I: ItemFields>(scored: &mut Vec<(f64, I)>, most: usize) {
    scored.sort_by(|one, other| other.0.total_cmp(&one.0).then_with(|| one.1.key().cmp(&other.1.key())));
    scored.truncate(most);
}

/// Scans the vnode, on the worker pool.
pub(super) fn top<M: ItemModule>(
    body: &[u8],
    turn: &mut Turn<'_, OfItems<M>>,
) -> Result<Outcome<OfItems<M>>, ItemsError> {
    let TopRequest { name, body, group, most } = codec::decode(body).map_err(ItemsError::Command)?;
    let Some(decode) = Runs::<M>::ranking_named(&name) else {
        return Ok(Outcome::Reply(ItemsReply::NoSuchCommand));
    };
    turn.begin_command(&[], &name, &body).map_err(ItemsError::Quarantined)?;
    let (score, place) = (decode(&body)?, turn.place());
    let most = TOP_MAX.min(most as usize);

    Ok(Outcome::Offload(Box::new(move |snapshot| {
        let mut best = Vec::new();
        Items::fold(snapshot, &KeyRange::all(), &mut |record: Record<M::Item>| {
            let is_asked =
                place.ring_size.partition_of(&KeyHash::of(M::SERVICE, record.routing_key())) == group;
            let item = record.at(place.now_ms).filter(|_| is_asked);
            best.extend(item.and_then(|item| Some((score(&item).filter(|score| !score.is_nan())?, item))));
            if best.len() > 2 * most {
                keep_best(&mut best, most);
            }
            Flow::Continue(())
        })?;

        keep_best(&mut best, most);
        let records = best.into_iter().map(|(_, item)| Record::new(item, Default::default()));
        Ok(After::Reply(ItemsReply::Records(records.collect())))
    })))
}
