//! Which of the client's addresses has the leader of a key. It is learned from answers, and is only a hint: any node
//! passes a call on. This module chooses the address for the first attempt, and the cluster that an attempt expects.
//! It sends nothing.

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
    /// Whether the present cluster has served calls there.
    has_served: bool,
    /// The id of another cluster that has refused a call there since.
    refused_by: Option<HeaderValue>,
    /// Whether an attempt has failed there since the last reply from any address.
    has_failed: bool,
}

pub(crate) struct Placement {
    addresses: Vec<Address>,
    /// The id of the present cluster, which is the one that has served the last call.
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

    /// The value of the header that asks for a hint. It names the present cluster, so that nodes of others refuse the
    /// call. Only when that one has failed at every address may a successor take it.
    pub(crate) fn header(&self, position: usize) -> HeaderValue {
        let is_lost = self.addresses.iter().all(|address| address.has_failed);
        let expected = self.cluster.clone().filter(|_| !(is_lost && self.may_have_successor(position)));
        expected.unwrap_or(HeaderValue::from_static("?1"))
    }

    /// An address that the present cluster has never served may be of a second site. At one of its own, a stranger is
    /// more likely, unless the same cluster has taken most of them over, as after a restore.
    fn may_have_successor(&self, position: usize) -> bool {
        let Address { has_served, refused_by, .. } = &self.addresses[position];
        let own = || self.addresses.iter().filter(|it| it.has_served || it.refused_by.is_none());
        let taken_over = own().filter(|it| refused_by.is_some() && it.refused_by == *refused_by);
        !has_served || 2 * taken_over.count() > own().count()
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

    pub(crate) fn note_failure(&mut self, position: usize) {
        self.addresses[position].has_failed = true;
    }

    /// A node has refused a call that was meant for another cluster than its own.
    pub(crate) fn note_foreign(&mut self, position: usize, cluster: &HeaderValue, now: Instant) {
        // Another call has entered that cluster while this attempt was under way.
        if self.cluster.as_ref() == Some(cluster) {
            return;
        }

        self.addresses[position].node = None;
        self.addresses[position].refused_by = Some(cluster.clone());
        self.avoid(position, now);
    }

    fn forget_failures(&mut self) {
        self.addresses.iter_mut().for_each(|address| address.has_failed = false);
    }

    /// A call that its method declines has no hint, but shows that the address works. One that has never given a hint
    /// may have an earlier release, so asking it more often would teach nothing.
    pub(crate) fn note_reply_without_hint(&mut self, position: usize) {
        self.forget_failures();

        let address = &mut self.addresses[position];
        if address.node.is_some() {
            address.avoided_until = None;
        }
    }

    pub(crate) fn learn(&mut self, position: usize, key: &KeyHash, hint: &Hint, now: Instant) {
        if self.cluster.as_ref() != Some(&hint.cluster) {
            self.cluster = Some(hint.cluster.clone());
            self.leaders.clear();
            for address in &mut self.addresses {
                *address = Address { avoided_until: address.avoided_until, ..Address::default() };
            }
        }
        self.forget_failures();

        if self.size.replace(hint.size) != Some(hint.size) {
            self.leaders.clear();
        }
        self.leaders.insert(hint.size.partition_of(key), hint.leader);

        self.addresses[position] =
            Address { node: Some((hint.node, now)), has_served: true, ..Address::default() };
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

    fn serve(placement: &mut Placement, position: usize, cluster: &str) {
        placement.learn(
            position,
            &key(),
            &Hint::parse(format!("12 c c {cluster}").as_bytes()).unwrap(),
            now(),
        );
    }

    /// Each address fails once, in the name of a foreign cluster or of none. Returns what attempts expect then.
    fn after_a_round<const N: usize>(
        placement: &mut Placement,
        foreign: [&'static str; N],
    ) -> [HeaderValue; N] {
        for (position, cluster) in foreign.into_iter().enumerate() {
            placement.note_failure(position);
            if !cluster.is_empty() {
                placement.note_foreign(position, &HeaderValue::from_static(cluster), now());
            }
        }
        std::array::from_fn(|position| placement.header(position))
    }

    #[test]
    fn one_cluster_has_to_take_most_addresses_over() {
        let mut placement = after_answers(&[(0, "a b"), (1, "b b")], now());
        assert_eq!(after_a_round(&mut placement, ["one", ""]), ["ours", "ours"]);
        assert_eq!(after_a_round(&mut placement, ["one", "other"]), ["ours", "ours"]);
        assert_eq!(after_a_round(&mut placement, ["one", "one"]), ["?1", "?1"]);
    }

    #[test]
    fn a_second_site_gets_calls_only_when_all_addresses_have_failed() {
        let mut placement = Placement::new(3);
        serve(&mut placement, 0, "east");
        assert_eq!(after_a_round(&mut placement, ["", "west"]), ["east", "east"]);

        // A reply shows that the cluster is alive, so the earlier failures no longer count.
        serve(&mut placement, 0, "east");
        placement.note_failure(2);
        assert_eq!(placement.header(1), "east");

        assert_eq!(after_a_round(&mut placement, ["", "west", ""]), ["east", "?1", "?1"]);
        serve(&mut placement, 1, "west");
        assert_eq!([0, 1, 2].map(|position| placement.header(position)), ["west"; 3]);
    }

    #[test]
    fn a_failback_is_followed_also_if_the_failover_was_not_seen() {
        for (has_seen_failover, round) in [(true, ["new-east", ""]), (false, ["new-east", "west"])] {
            let mut placement = Placement::new(2);
            serve(&mut placement, 0, "east");
            if has_seen_failover {
                serve(&mut placement, 1, "west");
            }
            assert_eq!(after_a_round(&mut placement, round)[0], "?1");
        }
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
