//! Decides whether an archive has all acknowledged writes of a group. These rules do no I/O.
//!
//! A feed is *trusted* if it has marked every change of its replica that the archive may lack. A new feed is not,
//! because it knows nothing of earlier changes. It becomes trusted when the archive has those from other replicas, or
//! will get them from a full backup.

use serde::{Deserialize, Serialize};

/// What a member says about the feed of one replica.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(super) is_trusted: bool,
    /// The archive has not yet stored a step for which this feed ran.
    pub(super) is_fresh: bool,
    /// The replica lacks no hints or transfers.
    pub(super) is_complete: bool,
    /// It is complete, and this step has all its marked items.
    pub(super) is_drained: bool,
    /// It was compared with the other replicas since the archive has asked for that. `None` without anti-entropy.
    pub(super) is_compared: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Coverage {
    /// With this step, the archive has every write that a majority had acknowledged before it.
    Complete,
    /// A later step will have the rest.
    Behind,
    /// A write may be only on replicas that have lost its mark. A comparison brings it to a trusted feed.
    NeedsComparison,
    /// Too few feeds have answered to say whether any still has the marks.
    Unknown,
    /// Marks are lost, so the archive needs a full backup.
    Lost,
}

/// `replicas` are those that have answered. Unless `is_impatient`, a replica that is away may bring a trusted feed.
pub(super) fn of(replicas: &[Replica], copies: usize, is_impatient: bool) -> Coverage {
    // So many replicas include one of each majority.
    let needed = copies.div_ceil(2);
    let count = |holds: fn(&Replica) -> bool| replicas.iter().filter(|replica| holds(replica)).count();
    let trusted = count(|replica| replica.is_trusted);
    let trusted_and_drained = count(|replica| replica.is_trusted && replica.is_drained);

    if trusted >= needed {
        return if trusted_and_drained >= needed { Coverage::Complete } else { Coverage::Behind };
    }
    if replicas.len() < needed {
        return if trusted > 0 { Coverage::Behind } else { Coverage::Unknown };
    }
    if trusted == 0 || count(|replica| replica.is_compared.is_none()) > 0 {
        return if is_impatient || replicas.len() >= copies { Coverage::Lost } else { Coverage::Unknown };
    }

    // A comparison that began before a fresh feed does not cover the writes in between.
    let are_equal = count(|replica| replica.is_compared == Some(true) && !replica.is_fresh) == replicas.len();
    if are_equal && trusted_and_drained > 0 && count(|replica| replica.is_drained) >= needed {
        Coverage::Complete
    } else {
        Coverage::NeedsComparison
    }
}

/// Whether the feeds of the group become trusted once this step is stored.
pub(super) fn grants_trust(replicas: &[Replica], coverage: Coverage) -> bool {
    // A fresh feed has begun after the others were read, so a write from between could have no mark that counts.
    let is_covered = coverage == Coverage::Complete && replicas.iter().all(|replica| !replica.is_fresh);
    coverage == Coverage::Lost || is_covered && replicas.iter().any(|replica| !replica.is_trusted)
}

#[cfg(test)]
mod tests {
    use super::Coverage::*;
    use super::*;

    const NEW: Replica = Replica {
        is_trusted: false,
        is_fresh: false,
        is_complete: true,
        is_drained: true,
        is_compared: Some(false),
    };
    const TRUSTED: Replica = Replica { is_trusted: true, ..NEW };
    const FRESH: Replica = Replica { is_fresh: true, ..NEW };

    fn compared(replica: Replica) -> Replica {
        Replica { is_compared: Some(true), ..replica }
    }

    #[test]
    fn a_group_is_complete_only_if_each_majority_has_a_trusted_mark() {
        let busy = Replica { is_drained: false, ..TRUSTED };
        for (replicas, expected) in [
            (&[TRUSTED, TRUSTED][..], Complete),
            (&[TRUSTED, busy, NEW], Behind),
            (&[TRUSTED], Behind),
            (&[TRUSTED, NEW, NEW], NeedsComparison),
            (&[TRUSTED, NEW, NEW].map(compared), Complete),
            (&[TRUSTED, NEW, FRESH].map(compared), NeedsComparison),
            (&[busy, NEW, NEW].map(compared), NeedsComparison),
            (&[TRUSTED, NEW, Replica { is_compared: None, ..NEW }], Lost),
            (&[NEW, NEW], Unknown),
            (&[NEW, NEW, NEW], Lost),
        ] {
            assert_eq!(of(replicas, 3, false), expected);
        }
        assert_eq!([of(&[NEW, NEW], 3, true), of(&[NEW], 3, true)], [Lost, Unknown]);
        assert_eq!([of(&[TRUSTED], 1, false), of(&[NEW], 1, false)], [Complete, Lost]);
    }

    #[test]
    fn a_fresh_feed_is_trusted_only_with_a_full_backup() {
        assert!(grants_trust(&[TRUSTED, TRUSTED, NEW], Complete) && grants_trust(&[FRESH; 3], Lost));
        assert!(!grants_trust(&[TRUSTED, TRUSTED, FRESH], Complete));
        assert!(!grants_trust(&[TRUSTED, TRUSTED, NEW], Behind));
    }
}
