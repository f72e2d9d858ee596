//! Which of the client's addresses has the leader of a key. It is learned from answers, and is only a hint: any node
//! passes a call on. This module chooses the address for the first attempt, and sends nothing.

use reqwest::header::HeaderValue;
use ringwork_core::ids::Partition;
use ringwork_core::ring::{KeyHash, RingSize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// An address that has failed is left out for this long. Then one call tries it again.
const AVOIDED_FOR: Duration = Duration::from_secs(30);
/// After this time without an answer, another node may have taken an address over.
const KNOWN_FOR: Duration = Duration::from_secs(60);

/// What a node has said about itself and a key.
pub(crate) struct Hint {
    size: RingSize,
    node: u128,
    leader: u128,
    cluster: HeaderValue,
}

impl Hint {
    /// A later release may add words.
    pub(crate) fn parse(header: &[u8]) -> Option<Self> {
        let id = |word: &str| u128::from_str_radix(&word.replace('-', ""), 16).ok();
        let mut words = str::from_utf8(header).ok()?.split_ascii_whitespace();

        let size = words.next()?.parse::<u32>().ok()?.try_into().ok()?;
        let node = id(words.next()?)?;
        let leader = id(words.next()?)?;
        Some(Self { size, node, leader, cluster: words.next()?.parse().ok()? })
    }
}

#[derive(Clone, Default)]
struct Address {
    /// The node that has last answered there, and when.
    node: Option<(u128, Instant)>,
    /// It is set from a failure, or from a first try, until a node answers there.
    avoided_until: Option<Instant>,
    /// The id of the cluster that has served calls there.
    cluster: Option<HeaderValue>,
    /// The id of another one that has refused a call there since.
    refused_by: Option<HeaderValue>,
}

pub(crate) struct Placement {
    addresses: Vec<Address>,
    /// The id of the cluster that has served the last call.
    cluster: Option<HeaderValue>,
    size: Option<RingSize>,
    /// The size of the ring bounds it.
    leaders: BTreeMap<Partition, u128>,
}

impl Placement {
    pub(crate) fn new(addresses: usize) -> Self {
        Self {
            addresses: vec![Address::default(); addresses],
            cluster: None,
            size: None,
            leaders: BTreeMap::new(),
        }
    }

    /// The value of the header that asks for a hint. It names the expected cluster, so that nodes of others refuse the
    /// call. An address that has never served one may be of a second site, which may take a call after a failure.
    pub(crate) fn header(&self, position: usize, is_first_attempt: bool) -> HeaderValue {
        let present = self.cluster.as_ref().filter(|_| is_first_attempt);
        let expected = self.addresses[position].cluster.as_ref().or(present);
        expected.cloned().unwrap_or(HeaderValue::from_static("?1"))
    }

    /// The position of the address to ask first. `None` if any will do.
    pub(crate) fn choose(&mut self, key: &KeyHash, now: Instant) -> Option<usize> {
        let leader = *self.leaders.get(&self.size?.partition_of(key))?;
        let has_leader = |address: &Address| address.node.is_some_and(|(node, _)| node == leader);
        let is_in_doubt = |address: &Address| address.node.is_none_or(|(_, at)| now >= at + KNOWN_FOR);
        let is_usable = |address: &Address| address.avoided_until.is_none_or(|until| now >= until);

        // If no address is known to have the leader, it may be at one that has not answered lately.
        let is_listed = self.addresses.iter().any(has_leader);
        let is_wanted =
            |address: &Address| if is_listed { has_leader(address) } else { is_in_doubt(address) };
        let position = self.addresses.iter().position(|address| is_wanted(address) && is_usable(address))?;

        // An address that may hang delays only one call.
        if !is_listed || self.addresses[position].avoided_until.is_some() {
            self.avoid(position, now);
        }
        Some(position)
    }

    pub(crate) fn avoid(&mut self, position: usize, now: Instant) {
        self.addresses[position].avoided_until = Some(now + AVOIDED_FOR);
    }

    /// A node has refused a call that was meant for another cluster than its own. If its cluster has taken most of the
    /// addresses over, it has replaced the earlier one, as after a restore.
    pub(crate) fn note_foreign(&mut self, position: usize, cluster: &HeaderValue, now: Instant) {
        self.addresses[position].node = None;
        self.addresses[position].refused_by = Some(cluster.clone());
        self.avoid(position, now);

        let count =
            self.addresses.iter().filter(|address| address.refused_by.as_ref() == Some(cluster)).count();
        if 2 * count > self.addresses.len() {
            self.enter(cluster);
        }
        if self.cluster.as_ref() == Some(cluster) {
            self.addresses[position] = Address { cluster: Some(cluster.clone()), ..Address::default() };
        }
    }

    fn enter(&mut self, cluster: &HeaderValue) {
        if self.cluster.as_ref() != Some(cluster) {
            self.cluster = Some(cluster.clone());
            self.leaders.clear();
        }
    }

    /// A call that its method declines has no hint, but shows that the address works. One that has never given a hint
    /// may have an earlier release, so asking it more often would teach nothing.
    pub(crate) fn note_reply_without_hint(&mut self, position: usize) {
        let address = &mut self.addresses[position];
        if address.node.is_some() {
            address.avoided_until = None;
        }
    }

    pub(crate) fn learn(&mut self, position: usize, key: &KeyHash, hint: &Hint, now: Instant) {
        self.enter(&hint.cluster);
        if self.size.replace(hint.size) != Some(hint.size) {
            self.leaders.clear();
        }
        self.leaders.insert(hint.size.partition_of(key), hint.leader);

        let cluster = Some(hint.cluster.clone());
        self.addresses[position] = Address { node: Some((hint.node, now)), cluster, ..Address::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nodes::now;

    fn key() -> KeyHash {
        KeyHash::of("accounts", b"ann")
    }

    /// Two addresses, of which these have answered with their node and the key's leader.
    fn after_answers(answers: &[(usize, &str)], now: Instant) -> Placement {
        let mut placement = Placement::new(2);
        for (position, nodes) in answers {
            let hint = Hint::parse(format!("12 {nodes} ours").as_bytes()).unwrap();
            placement.learn(*position, &key(), &hint, now);
        }
        placement
    }

    fn two_calls(placement: &mut Placement, now: Instant) -> [Option<usize>; 2] {
        [(); 2].map(|()| placement.choose(&key(), now))
    }

    #[test]
    fn one_call_tries_a_failed_address_again() {
        let now = now();
        let mut placement = after_answers(&[(1, "b b")], now);
        assert_eq!(two_calls(&mut placement, now), [Some(1), Some(1)]);

        placement.avoid(1, now);
        assert_eq!(two_calls(&mut placement, now + AVOIDED_FOR / 2), [None, None]);
        assert_eq!(two_calls(&mut placement, now + AVOIDED_FOR), [Some(1), None]);

        placement.note_reply_without_hint(1);
        assert_eq!(two_calls(&mut placement, now + AVOIDED_FOR), [Some(1), Some(1)]);
    }

    #[test]
    fn an_unlisted_leader_is_looked_for_where_answers_are_old() {
        let now = now();
        let mut placement = after_answers(&[(0, "a c"), (1, "b c")], now);
        assert_eq!(two_calls(&mut placement, now + KNOWN_FOR / 2), [None, None]);
        assert_eq!(two_calls(&mut placement, now + KNOWN_FOR), [Some(0), Some(1)]);
        assert_eq!(two_calls(&mut placement, now + KNOWN_FOR), [None, None]);
    }

    #[test]
    fn one_cluster_has_to_take_most_addresses_over() {
        let now = now();
        let mut placement = after_answers(&[(0, "a b"), (1, "b b")], now);
        let [one, other] = ["one", "other"].map(HeaderValue::from_static);

        placement.note_foreign(0, &one, now);
        placement.note_foreign(1, &other, now);
        assert_eq!([0, 1].map(|position| placement.header(position, false)), ["ours", "ours"]);

        placement.note_foreign(1, &one, now);
        assert_eq!(placement.header(1, false), "one");
    }

    #[test]
    fn a_second_site_gets_calls_only_after_a_failure() {
        let now = now();
        let mut placement = after_answers(&[(0, "a a")], now);
        assert_eq!([true, false].map(|is_first| placement.header(1, is_first)), ["ours", "?1"]);

        placement.learn(1, &key(), &Hint::parse(b"12 c c standby").unwrap(), now);
        assert_eq!(placement.choose(&key(), now), Some(1));
        assert_eq!([0, 1].map(|position| placement.header(position, true)), ["ours", "standby"]);
    }

    #[test]
    fn a_node_that_gives_no_hints_does_not_attract_calls() {
        let now = now();
        let mut placement = after_answers(&[(0, "a b")], now);
        assert_eq!(placement.choose(&key(), now), Some(1));

        placement.note_reply_without_hint(1);
        assert_eq!(placement.choose(&key(), now), None);
    }
}
