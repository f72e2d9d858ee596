//! Deliberate faults that show whether the tests would find them. They exist only with the feature `mutants`, which is
//! enabled only for the simulator's own tests. Without it [`planted`] is the constant `false`, and the compiler removes
//! the faults. Each fault is implemented next to the rule that it violates.

/// A deliberate fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[non_exhaustive]
pub enum Mutant {
    /// Joins of chat items keep the later of two instead of the content of both.
    LastWriteWins,
    /// A sync of the store does nothing.
    SkipSync,
    /// A write is acknowledged with one confirmation less than w.
    AcknowledgeOneLess,
    /// A write is acknowledged before its commit.
    AcknowledgeBeforeCommit,
    /// After a restart a node does not look for its hinted partitions.
    ForgetStrays,
    /// A partition whose store may have lost data keeps its replica id.
    ReuseActor,
    /// Of two ownerships with the same fence the older may win.
    IgnoreHop,
    /// Data that an incomplete replica lacks counts as not existing.
    TrustIncomplete,
    /// A node does not begin a new completeness epoch after others saw it as down, or after the return of a member.
    NoDoubt,
    /// Reads do not repair replicas.
    NoReadRepair,
    /// A deadline that has passed is reported as a refusal.
    DeadlineIsRefusal,
    /// A retry with an idempotency key creates another message.
    ForgetKeys,
    /// A delete mark is confirmed but not stored.
    ForgetMarks,
    /// A vnode that has panicked is not started again.
    LeavePanickedVnode,
    /// Nodes with hinted data are not asked if there are too few complete replicas.
    NeverAskStrays,
    /// Fallbacks may be nodes that already have a replica.
    StandInTwice,
    /// A state that is older than the own one counts as newer.
    TakeOlderState,
    /// A generation is dropped before the receiver has confirmed it.
    DropBeforeConfirmed,
    /// An offer from the new owner does not end the transfer to it.
    IgnoreHeirsOffer,
    /// A transfer resumes without the changes since the data was sent.
    ForgetDirty,
    /// A node that has lost its store counts as complete.
    CompleteAfterWipe,
    /// Entries that were removed from the metadata count as never seen.
    ForgetRemoved,
    /// Turns do not report their changes.
    TellNothing,
    /// Replicas are not compared.
    NeverCompare,
    /// A root comparison finds all pairs equal.
    SurveyEqual,
    /// An incomplete vnode returns pages of a listing.
    ListIncomplete,
    /// Lives of writers are folded before all members have their writes.
    FoldEarly,
    /// Of two states of an object the one that was written later is kept, instead of the content of both.
    LatestObjectWins,
    /// A write gets the time at which it is carried out, instead of the time of the request.
    ForgetRequestTime,
    /// An addition for which a second replica was asked is counted by both.
    CountTwice,
    /// A write that two replicas have carried out remains as two values.
    KeepRepeated,
    /// A node does not look for another process with its identity.
    IgnoreClone,
    /// A node takes an old copy of its data directory for the present one.
    IgnoreOldCopy,
    /// A node uses its machine's clock although a majority disagrees.
    TrustOwnClock,
    /// A repeatable command that runs late takes a new stamp.
    RestampLateRun,
    /// A write to an item relies on what the replica that runs it has seen.
    WriteWithoutRead,
    /// A put ignores that another replica has an earlier write with a later time.
    IgnoreObjection,
    /// A send with an idempotency key that runs late takes a new id.
    RenumberLateSend,
    /// A node whose disk was rolled back within its last run goes on as if after a crash.
    IgnoreSnapshot,
    /// A node serves although its data is older than the deletions that are remembered.
    IgnoreAbsence,
    /// A change of the metadata does not ask the other members for theirs.
    ChangeStaleMetadata,
    /// A conditional removal also removes a version that was written after its check.
    RemoveNewerVersion,
    /// Has no effect: commands are never forwarded.
    #[deprecated(since = "0.1.1", note = "this fault cannot be planted any more")]
    ForwardCommand,
    /// A timer or message whose attempt is interrupted is not tried again.
    LoseClaimedJob,
    /// A new actor does not get the entries that were handed off to its vnode.
    SkipHandoffData,
    /// A join of two sets or maps keeps what one of them has removed.
    KeepRemovedMembers,
    /// An update of a set or map for which a second replica was asked is done by both.
    UpdateTwice,
    /// The index entries of a value stay when it is replaced or deleted.
    KeepIndexEntries,
    /// Objects that come from other replicas get no index entries.
    SkipMergedEntries,
    /// A replica that lacks parts of a large set counts as having confirmed an addition.
    IgnoreMissingParts,
    /// The calls of a batch or pipeline for one key run at the same time.
    OverlapSameKey,
    /// If a replica is late with an update, a second one does it, too.
    RepeatLateUpdate,
    /// If a replica is lost during an update, a second one does it, too.
    RepeatLostUpdate,
    /// An idempotency key is known only as long as its object remembers it.
    SkipReceipts,
    /// The answer to an update has only what the replica has that did it.
    ReturnOwnCopy,
    /// A message without a waiting caller goes to the first replica, whatever that has missed.
    TellStaleReplica,
    /// A message goes to the first replica although only others have answered the read before it.
    CallUnreadReplica,
    /// A call is handled while another one for its key awaits with changes that are not stored.
    ShareOpenChanges,
    /// A degraded read of actors or items is returned like any other.
    HideDegradedRead,
    /// A chat send goes on although another one has reserved its idempotency key.
    IgnoreReservation,
    /// A node that returns is told that no hints are left, although late copies still wait for it.
    IgnoreLateCopies,
    /// Each undelete adds the backup's value of a deleted map again.
    UndeleteTwice,
    /// A rollback joins the backup's item with the current one.
    RollBackByJoin,
    /// A link removes marks before the target has confirmed their items.
    UnmarkBeforeConfirmed,
    /// A link removes the mark of a key that has changed again.
    UnmarkChangedKey,
    /// The target of a link confirms items that are not synced.
    ConfirmBeforeSync,
    /// A new feed of a link does not send the items that exist.
    SkipComparisonOfNewFeed,
    /// Hints and repairs are not marked for links.
    SkipRepairedItems,
    /// Every item from another cluster is sent back.
    MarkEveryArrival,
    /// The target of a link finds replicas with the ring size of the source.
    RouteBySourceRing,
    /// Links do not send deletions.
    SkipDeletions,
    /// A link goes on although it was down for longer than deletions are remembered.
    IgnoreExpiredLink,
    /// All linked clusters run timers, messages and effects.
    RunJobsEverywhere,
    /// A cluster runs jobs as soon as it has asked for them.
    TakeJobsEarly,
    /// A link sends jobs before the data of their calls.
    SendJobFirst,
    /// A link sends a job without asking other replicas for its data.
    SendJobOfOneReplica,
    /// Waiting for a link skips the partitions that no node sends.
    IgnorePartitionWithoutSender,
    /// All pages of a link's comparison are read from one snapshot.
    SendPageOfOldSnapshot,
    /// A start does not check that the records of the journals follow each other.
    ReplayAcrossGap,
    /// A node that knows that it has lost synced commits still votes, and counts as complete.
    TrustCutJournal,
    /// Nothing records how far the journal was synced, so all damage passes for a power loss.
    ForgetSyncedCommits,
    /// Data that all replicas have lost counts as whole: a partition after its rebuild, a group of entities as a new
    /// one.
    ServeLostAsEmpty,
    /// New replicas are read although they have not fetched the items from before the number of copies was raised.
    RaiseWithoutFilling,
    /// A member that has lost its data directory goes on serving the empty cluster that it has created.
    IgnoreOldMembers,
    /// The automation removes or rebuilds a member without a majority, and whatever depends on its copies.
    GiveUpLastCopy,
    /// The automation creates a cluster although a seed does not answer.
    FoundDespiteSilence,
    /// Tombstones expire by the clock alone, although a hint or an absent member may have an older copy.
    ReapByClock,
    /// Messages expire by the clock of one node.
    ExpireByOwnClock,
    /// A reader only looks back two seconds, and does not ask for messages that have arrived later than that.
    OnlyLookBack,
    /// The record of late messages stays behind when a partition moves.
    LeaveLateRows,
    /// A chat log is deleted through a client's id from the future with a mark at that id.
    MarkTheFuture,
    /// A plan is committed without a look at the disks.
    PlanWithoutBytes,
    /// A node takes transfers although its disk is nearly full.
    TransferWithoutRoom,
    /// Two members that cannot reach each other get no tunnel.
    NeverTunnel,
    /// A node does not report actors that end as soon as they are started.
    HideFailingActors,
    /// A node is ready although it has no connections for requests.
    ReadyWithoutConnections,
    /// A node may stop although it is the only relay between two others.
    StopOnlyRelay,
    /// `wait spared` passes at such a node.
    SpareOnlyRelay,
    /// A cluster is settled before a leaving member has left.
    SettleBeforeDeparture,
    /// What an actor changes without a call is stored without a look at the other replicas, as if it were a new call.
    StoreUnchecked,
    /// A command waits on a broken path until the connection is given up, although a relay could repeat it.
    WaitOnBrokenPath,
}

impl Mutant {
    /// The faults that the history check finds, each with every module that must show it.
    pub const OF_HISTORIES: &[(Self, &str)] = &[
        (Self::RestampLateRun, "search"),
        (Self::WriteWithoutRead, "items"),
        (Self::IgnoreObjection, "kv"),
        (Self::RenumberLateSend, "chat"),
        (Self::IgnoreSnapshot, "kv"),
        (Self::IgnoreAbsence, "deletions"),
        (Self::ReapByClock, "deletions"),
        (Self::ExpireByOwnClock, "readers"),
        (Self::OnlyLookBack, "readers"),
        (Self::LeaveLateRows, "readers"),
        (Self::MarkTheFuture, "readers"),
        (Self::ChangeStaleMetadata, "metadata"),
        (Self::RemoveNewerVersion, "search"),
        (Self::KeepRemovedMembers, "datatypes"),
        (Self::UpdateTwice, "datatypes"),
        (Self::IgnoreMissingParts, "missing-parts"),
        (Self::KeepIndexEntries, "indexes"),
        (Self::SkipMergedEntries, "indexes"),
        (Self::OverlapSameKey, "batches"),
        (Self::OverlapSameKey, "pipelines"),
        (Self::RepeatLateUpdate, "busy-counters"),
        (Self::RepeatLateUpdate, "busy-sets"),
        (Self::RepeatLostUpdate, "busy-counters"),
        (Self::ReturnOwnCopy, "busy-counters"),
        (Self::SkipReceipts, "busy-retries"),
        (Self::TellStaleReplica, "busy-actors"),
        (Self::CallUnreadReplica, "stale-first-replica"),
        (Self::ShareOpenChanges, "busy-actors"),
        (Self::HideDegradedRead, "busy-actors"),
        (Self::StoreUnchecked, "subscriptions"),
        (Self::HideDegradedRead, "busy-items"),
        (Self::IgnoreReservation, "chat-keys"),
        (Self::WaitOnBrokenPath, "broken-path"),
        (Self::IgnoreLateCopies, "late-copies"),
        (Self::IgnoreLateCopies, "slow-fallback"),
        (Self::UndeleteTwice, "undelete"),
        (Self::RollBackByJoin, "rollback"),
        (Self::UnmarkBeforeConfirmed, "links"),
        (Self::UnmarkChangedKey, "links"),
        (Self::ConfirmBeforeSync, "link-power-loss"),
        (Self::SkipComparisonOfNewFeed, "links"),
        (Self::SkipRepairedItems, "links"),
        (Self::MarkEveryArrival, "links"),
        (Self::RouteBySourceRing, "links"),
        (Self::SkipDeletions, "links"),
        (Self::IgnoreExpiredLink, "link-expiry"),
        (Self::RunJobsEverywhere, "link-jobs"),
        (Self::TakeJobsEarly, "link-jobs"),
        (Self::SendJobFirst, "link-jobs"),
        (Self::SendJobOfOneReplica, "link-job-data"),
        (Self::IgnorePartitionWithoutSender, "link-takeover"),
        (Self::SendPageOfOldSnapshot, "link-first-copy"),
    ];

    /// All other faults.
    pub const ALL: [Self; 34] = [
        Self::LastWriteWins,
        Self::SkipSync,
        Self::AcknowledgeOneLess,
        Self::AcknowledgeBeforeCommit,
        Self::ForgetStrays,
        Self::ReuseActor,
        Self::IgnoreHop,
        Self::TrustIncomplete,
        Self::NoDoubt,
        Self::NoReadRepair,
        Self::DeadlineIsRefusal,
        Self::ForgetKeys,
        Self::ForgetMarks,
        Self::LeavePanickedVnode,
        Self::NeverAskStrays,
        Self::StandInTwice,
        Self::TakeOlderState,
        Self::DropBeforeConfirmed,
        Self::IgnoreHeirsOffer,
        Self::ForgetDirty,
        Self::CompleteAfterWipe,
        Self::ForgetRemoved,
        Self::TellNothing,
        Self::NeverCompare,
        Self::SurveyEqual,
        Self::ListIncomplete,
        Self::FoldEarly,
        Self::LatestObjectWins,
        Self::ForgetRequestTime,
        Self::CountTwice,
        Self::KeepRepeated,
        Self::IgnoreClone,
        Self::IgnoreOldCopy,
        Self::TrustOwnClock,
    ];
}

impl Mutant {
    /// The service that is needed to show the fault; `None` if any will do.
    pub fn service(self) -> Option<&'static str> {
        match self {
            Self::ReuseActor
            | Self::LatestObjectWins
            | Self::ForgetRequestTime
            | Self::CountTwice
            | Self::KeepRepeated => Some("kv"),
            _ => None,
        }
    }
}

#[cfg(any(test, feature = "disk-mutants"))]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Activates a fault, or none, for everything that runs on this thread.
#[cfg(any(test, feature = "disk-mutants"))]
pub fn plant(mutant: Option<Mutant>) {
    PLANTED.set(mutant);
}

/// Whether this fault is active on this thread.
#[inline(always)]
pub fn planted(mutant: Mutant) -> bool {
    #[cfg(any(test, feature = "disk-mutants"))]
    if cfg!(any(test, feature = "mutants"))
        || matches!(mutant, Mutant::ReplayAcrossGap | Mutant::TrustCutJournal | Mutant::ForgetSyncedCommits)
        || matches!(mutant, Mutant::ServeLostAsEmpty | Mutant::RaiseWithoutFilling | Mutant::IgnoreOldMembers)
        || matches!(mutant, Mutant::GiveUpLastCopy | Mutant::FoundDespiteSilence)
        || matches!(mutant, Mutant::PlanWithoutBytes | Mutant::TransferWithoutRoom)
        || matches!(mutant, Mutant::SpareOnlyRelay | Mutant::WaitOnBrokenPath)
        || matches!(mutant, Mutant::NeverTunnel | Mutant::StopOnlyRelay | Mutant::ReadyWithoutConnections)
        || matches!(
            mutant,
            Mutant::HideFailingActors | Mutant::SettleBeforeDeparture | Mutant::StoreUnchecked
        )
    {
        return PLANTED.get() == Some(mutant);
    }
    let _ = mutant;
    false
}

/// Whether a fault is active that needs a second replica to run a command which must run once.
#[doc(hidden)]
#[inline(always)]
pub fn runs_twice() -> bool {
    planted(Mutant::RepeatLateUpdate)
        || planted(Mutant::RepeatLostUpdate)
        || planted(Mutant::CountTwice)
        || planted(Mutant::UpdateTwice)
        || planted(Mutant::KeepRepeated)
}
