//! Paths of release 0.1 for items that have moved. Programs that use them still compile, with a deprecation warning.

#![allow(missing_docs, non_upper_case_globals)]

use crate::cluster::membership::{ClusterState, Ownership};
use crate::handoff::{GenerationId, Outbound};
use crate::ids::{NodeId, Partition};
use crate::repair::exchange::Ending;
use crate::repair::root_comparison::RootMatch;
use crate::repair::schedule::{Pair, RootComparison, Schedule};
use crate::routing::preflist::{PreflistEntry, RingView, Role};
use crate::routing::quorum::{ReadQuorum, ReadStep};

macro_rules! moved {
    ($($old:ident => $($new:ident)::+ $({ $($also:item)+ })?;)+) => {$(
        #[deprecated(since = "0.1.1", note = "it has moved: the front page of ringwork_core says where to")]
        pub mod $old {
            pub use crate::$($new)::+::*;
            $($($also)+)?
        }
    )+};
}

moved! {
    antientropy => repair {
        pub use crate::module::fingerprint::{Fingerprint, Fingerprints};
        moved! {
            listing => repair::listing { pub use crate::module::fingerprint::GroupOf; };
            schedule => repair::schedule { pub use RootComparison as Survey; };
            survey => repair::root_comparison;
        }
    };
    claim => placement;
    completeness => cluster::completeness;
    coverage => listing {
        pub use crate::module::{page, question};
        moved! {
            course => listing::state {
                pub use {ListingCounts as CourseCounts, ListingOptions as CourseOptions, ListingState as Course};
            };
            plan => listing::plan { pub use crate::module::page::KeyPartitions; };
        }
    };
    keyspace => module::keyspace;
    membership => cluster::membership {
        pub use Ownership as Possession;
        moved! { target => cluster::membership::target { pub use Ownership as Possession; }; }
    };
    metadata => cluster::metadata;
    preflist => routing::preflist;
    quorum => routing::quorum;
    store => module::store;
    testing => module::testing;
    transfer => handoff;
    vnode => module::vnode;
}

impl ClusterState {
    #[deprecated(since = "0.1.1", note = "use ownership")]
    pub fn possession(&self) -> &[Ownership] {
        self.ownership()
    }

    #[deprecated(since = "0.1.1", note = "use hinted")]
    pub fn strays(&self) -> impl Iterator<Item = (NodeId, Partition)> + '_ {
        self.hinted()
    }

    #[deprecated(since = "0.1.1", note = "use ownership_notices")]
    pub fn bequests(&self, me: NodeId) -> impl Iterator<Item = (Partition, NodeId)> + '_ {
        self.ownership_notices(me)
    }

    #[deprecated(since = "0.1.1", note = "use ownership_notice")]
    pub fn bequest(&self, me: NodeId, partition: Partition) -> Option<NodeId> {
        self.ownership_notice(me, partition)
    }
}

impl RingView {
    #[deprecated(since = "0.1.1", note = "use completeness_epoch")]
    pub fn doubts(&self) -> u64 {
        self.completeness_epoch()
    }

    #[deprecated(since = "0.1.1", note = "use ownership")]
    pub fn possession(&self, partition: Partition) -> Option<Ownership> {
        self.ownership(partition)
    }

    #[deprecated(since = "0.1.1", note = "use hinted_of")]
    pub fn strays_of(&self, service: &str, partitions: &[Partition]) -> Vec<PreflistEntry> {
        self.hinted_of(service, partitions)
    }
}

impl ReadQuorum {
    #[deprecated(since = "0.1.1", note = "use hinted_asked")]
    pub fn strays_asked(&mut self, count: usize) {
        self.hinted_asked(count);
    }

    #[deprecated(since = "0.1.1", note = "use hinted_answered")]
    pub fn stray_answered(&mut self) {
        self.hinted_answered();
    }
}

impl Outbound {
    #[deprecated(since = "0.1.1", note = "use passed_on")]
    pub fn bequeathed(&self, now: Ownership) -> Option<GenerationId> {
        self.passed_on(now)
    }
}

impl Schedule {
    #[deprecated(since = "0.1.1", note = "use root_comparison_ended")]
    pub fn survey_ended(
        &mut self,
        now_ms: u64,
        root_comparison: &RootComparison,
        sights: Option<&[RootMatch]>,
    ) -> Vec<(Pair, Ending)> {
        self.root_comparison_ended(now_ms, root_comparison, sights)
    }
}

impl Role {
    #[deprecated(since = "0.1.1", note = "use Hinted")]
    pub const Stray: Self = Self::Hinted;
}

impl ReadStep {
    #[deprecated(since = "0.1.1", note = "use AskHinted")]
    pub const AskStrays: Self = Self::AskHinted;
}
