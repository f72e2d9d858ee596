//! Converts Riak's request parameters and the properties of the bucket to quorum options. This module does not send
//! anything.
//!
//! - `dw` is the number of replicas that have written to their store, not that have synced it. Here replicas never
//!   acknowledge earlier, so the larger of `w` and `dw` is used. For a sync, use `sync_on_write` or the node's
//!   durability setting.
//! - `node_confirms` 0, Riak's default, means as many distinct nodes as `w`, if there are enough. Reads are counted by
//!   replica, so for them the value is checked but has no effect.
//! - An `n_val` below that of the bucket is only allowed for reads. Riak also allows it for writes, but then lists do
//!   not find the written objects.
//! - If `notfound_ok` is false, an object counts as missing if all replicas say so, or, with `basic_quorum`, a
//!   majority.

use crate::props::{BucketProps, SyncOnWrite};
use ringwork_core::routing::quorum::{Count, ImpossibleQuorum, QuorumOptions};

/// The parameters of a request. Those that are `None` are taken from the properties of the bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quorums {
    /// See [`BucketProps::n_val`].
    pub n_val: Option<usize>,
    /// See [`BucketProps::r`].
    pub r: Option<Count>,
    /// See [`BucketProps::w`].
    pub w: Option<Count>,
    /// See [`BucketProps::dw`].
    pub dw: Option<Count>,
    /// See [`BucketProps::rw`].
    pub rw: Option<Count>,
    /// See [`BucketProps::pr`].
    pub pr: Option<Count>,
    /// See [`BucketProps::pw`].
    pub pw: Option<Count>,
    /// See [`BucketProps::node_confirms`].
    pub node_confirms: Option<usize>,
    /// See [`BucketProps::notfound_ok`].
    pub notfound_ok: Option<bool>,
    /// See [`BucketProps::basic_quorum`].
    pub basic_quorum: Option<bool>,
    /// See [`BucketProps::sync_on_write`].
    pub sync_on_write: Option<SyncOnWrite>,
    /// Whether fallbacks count; true by default.
    pub sloppy: Option<bool>,
}

/// The quorums of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadQuorums {
    /// The quorum of the first attempt.
    pub first: QuorumOptions,
    /// The quorum of a second attempt, if the first one found nothing. With `None`, "not found" is final.
    pub before_not_found: Option<QuorumOptions>,
}

/// Returns the number for a count, or an error if it exceeds `n`.
fn of(name: &'static str, count: Count, n: usize) -> Result<usize, ImpossibleQuorum> {
    let given = count.of(n);
    if given > n {
        return Err(ImpossibleQuorum {
            name,
            given,
            expected: format!("it must be at most {n}, the number of replicas"),
        });
    }
    Ok(given)
}

impl Quorums {
    fn n(&self, props: &BucketProps) -> Result<usize, ImpossibleQuorum> {
        let n = self.n_val.unwrap_or(props.n_val);
        if n == 0 || n > props.n_val {
            let expected = format!("it must be from 1 to {}, the bucket's", props.n_val);
            return Err(ImpossibleQuorum { name: "n_val", given: n, expected });
        }
        Ok(n)
    }

    /// A write goes to all replicas of the bucket, because lists rely on that.
    fn n_of_write(&self, props: &BucketProps) -> Result<usize, ImpossibleQuorum> {
        let n = self.n(props)?;
        if n != props.n_val {
            let expected = format!(
                "a write goes to all {} replicas of the bucket, and only a read to fewer",
                props.n_val
            );
            return Err(ImpossibleQuorum { name: "n_val", given: n, expected });
        }
        Ok(n)
    }

    fn confirms(&self, props: &BucketProps) -> Option<usize> {
        Some(self.node_confirms.unwrap_or(props.node_confirms)).filter(|nodes| *nodes > 0)
    }

    /// The quorums of a read.
    pub fn read(&self, props: &BucketProps) -> Result<ReadQuorums, ImpossibleQuorum> {
        let n = self.n(props)?;
        let first = QuorumOptions {
            n_val: Some(n),
            r: Some(Count::Exactly(of("r", self.r.unwrap_or(props.r), n)?)),
            pr: Some(Count::Exactly(of("pr", self.pr.unwrap_or(props.pr), n)?)),
            node_confirms: self.confirms(props),
            sloppy: self.sloppy,
            ..QuorumOptions::default()
        };
        let believes = self.notfound_ok.unwrap_or(props.notfound_ok);
        let basic = self.basic_quorum.unwrap_or(props.basic_quorum);
        let r = first.r.map_or(1, |r| r.of(n));
        let enough = if basic { Count::Quorum.of(n) } else { n };
        let again = QuorumOptions { r: Some(Count::Exactly(enough)), ..first };
        Ok(ReadQuorums { first, before_not_found: (!believes && enough > r).then_some(again) })
    }

    /// The quorum of a write.
    pub fn write(&self, props: &BucketProps) -> Result<QuorumOptions, ImpossibleQuorum> {
        self.written(props, self.w.unwrap_or(props.w), self.dw.unwrap_or(props.dw))
    }

    /// The quorums of a delete, which reads first and then writes. `rw` replaces `r` and `w` if these are not given.
    pub fn delete(&self, props: &BucketProps) -> Result<(ReadQuorums, QuorumOptions), ImpossibleQuorum> {
        let rw = self.rw.unwrap_or(props.rw);
        of("rw", rw, self.n_of_write(props)?)?;
        let read = Self { r: self.r.or(Some(rw)), ..*self }.read(props)?;
        Ok((read, self.written(props, self.w.unwrap_or(rw), self.dw.unwrap_or(Count::Exactly(0)))?))
    }

    fn written(&self, props: &BucketProps, w: Count, dw: Count) -> Result<QuorumOptions, ImpossibleQuorum> {
        let n = self.n_of_write(props)?;
        let w = of("w", w, n)?.max(of("dw", dw, n)?);
        let synced = match self.sync_on_write.unwrap_or(props.sync_on_write) {
            SyncOnWrite::Backend => 0,
            SyncOnWrite::One => 1,
            SyncOnWrite::All => w,
        };
        Ok(QuorumOptions {
            n_val: Some(n),
            w: Some(Count::Exactly(w)),
            dw: Some(Count::Exactly(synced)),
            pw: Some(Count::Exactly(of("pw", self.pw.unwrap_or(props.pw), n)?)),
            node_confirms: self.confirms(props),
            sloppy: self.sloppy,
            ..QuorumOptions::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::routing::quorum::QuorumDefaults;

    const SERVICE: QuorumDefaults = QuorumDefaults { n_val: 3, r: Count::Quorum, w: Count::Quorum };

    fn props() -> BucketProps {
        BucketProps::defaults(false, QuorumDefaults::of(3))
    }

    #[test]
    fn without_a_word_the_buckets_properties_count() {
        let rules = Quorums::default().write(&props()).unwrap().resolve(&SERVICE).unwrap();
        assert_eq!((rules.n, rules.w, rules.dw, rules.pw, rules.node_confirms), (3, 2, 0, 0, None));
        let read = Quorums::default().read(&props()).unwrap();
        let rules = read.first.resolve(&SERVICE).unwrap();
        assert_eq!((rules.r, rules.pr, rules.sloppy, read.before_not_found), (2, 0, true, None));
        let own = BucketProps {
            n_val: 2,
            r: Count::One,
            w: Count::All,
            pw: Count::One,
            node_confirms: 2,
            ..props()
        };
        let rules = Quorums::default().write(&own).unwrap().resolve(&SERVICE).unwrap();
        assert_eq!((rules.n, rules.w, rules.pw, rules.node_confirms), (2, 2, 1, Some(2)));
        assert_eq!(Quorums::default().read(&own).unwrap().first.resolve(&SERVICE).unwrap().r, 1);
    }

    #[test]
    fn dw_is_waited_for_and_only_sync_on_write_syncs() {
        let write = |quorums: Quorums| {
            let rules = quorums.write(&props()).unwrap().resolve(&SERVICE).unwrap();
            (rules.w, rules.dw)
        };
        let one = Some(Count::One);
        assert_eq!(write(Quorums { w: one, dw: Some(Count::Exactly(0)), ..Quorums::default() }), (1, 0));
        assert_eq!(write(Quorums { w: one, dw: Some(Count::All), ..Quorums::default() }), (3, 0));
        assert_eq!(write(Quorums { w: one, ..Quorums::default() }), (2, 0), "dw is a quorum by default");
        assert_eq!(write(Quorums { sync_on_write: Some(SyncOnWrite::One), ..Quorums::default() }), (2, 1));
        assert_eq!(write(Quorums { sync_on_write: Some(SyncOnWrite::All), ..Quorums::default() }), (2, 2));
    }

    #[test]
    fn where_not_found_does_not_count_more_replicas_are_asked_before_it_is_returned() {
        let again = |notfound_ok, basic, r| {
            let quorums = Quorums {
                notfound_ok: Some(notfound_ok),
                basic_quorum: Some(basic),
                r: Some(r),
                ..Quorums::default()
            };
            let read = quorums.read(&props()).unwrap();
            read.before_not_found.map(|options| options.resolve(&SERVICE).unwrap().r)
        };
        assert_eq!(again(true, false, Count::One), None);
        assert_eq!(again(false, false, Count::One), Some(3));
        assert_eq!(again(false, true, Count::One), Some(2));
        assert_eq!(again(false, true, Count::Quorum), None);
        assert_eq!(again(false, false, Count::All), None);
    }

    #[test]
    fn rw_counts_for_a_delete_where_nothing_else_is_said() {
        let delete = |quorums: Quorums| {
            let (read, write) = quorums.delete(&props()).unwrap();
            (read.first.resolve(&SERVICE).unwrap().r, write.resolve(&SERVICE).unwrap().w)
        };
        assert_eq!(delete(Quorums::default()), (2, 2));
        assert_eq!(delete(Quorums { rw: Some(Count::All), ..Quorums::default() }), (3, 3));
        assert_eq!(
            delete(Quorums { rw: Some(Count::All), r: Some(Count::One), ..Quorums::default() }),
            (1, 3)
        );
        assert_eq!(delete(Quorums { w: Some(Count::One), ..Quorums::default() }), (2, 1));
    }

    #[test]
    fn a_read_may_ask_fewer_replicas_and_a_write_goes_to_all() {
        let two = Quorums { n_val: Some(2), ..Quorums::default() };
        assert_eq!(two.read(&props()).unwrap().first.resolve(&SERVICE).unwrap().n, 2);
        for refused in [two.write(&props()).unwrap_err(), two.delete(&props()).unwrap_err()] {
            assert_eq!((refused.name, refused.given), ("n_val", 2));
            assert!(refused.expected.contains("all 3 replicas"), "{refused}");
        }
        assert!(Quorums { n_val: Some(3), ..Quorums::default() }.write(&props()).is_ok());
    }

    #[test]
    fn what_cannot_be_is_named() {
        let four = Some(Count::Exactly(4));
        let name = |result: Result<QuorumOptions, ImpossibleQuorum>| result.unwrap_err().name;
        assert_eq!(name(Quorums { w: four, ..Quorums::default() }.write(&props())), "w");
        assert_eq!(name(Quorums { dw: four, ..Quorums::default() }.write(&props())), "dw");
        assert_eq!(name(Quorums { pw: four, ..Quorums::default() }.write(&props())), "pw");
        assert_eq!(name(Quorums { n_val: Some(4), ..Quorums::default() }.write(&props())), "n_val");
        assert_eq!(Quorums { r: four, ..Quorums::default() }.read(&props()).unwrap_err().name, "r");
        assert_eq!(Quorums { rw: four, ..Quorums::default() }.delete(&props()).unwrap_err().name, "rw");
        let none = Quorums { w: Some(Count::Exactly(0)), dw: Some(Count::Exactly(0)), ..Quorums::default() };
        assert_eq!(none.write(&props()).unwrap().resolve(&SERVICE).unwrap_err().name, "w");
    }
}
