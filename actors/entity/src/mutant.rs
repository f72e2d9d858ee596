//! Bugs that tests plant, to show that they would find them. Without the feature `mutants` the compiler removes them.

/// A deliberate bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Mutant {
    /// Log entries count before they are synced.
    SkipSync,
    /// A call that may have been proposed is reported as refused.
    RefuseAfterProposal,
    /// A read does not confirm the leadership.
    ReadWithoutMajority,
    /// A leader serves before it has applied its first entry.
    ServeBeforeFirstEntry,
    /// Other calls run while a method awaits.
    UnlockEarly,
    /// The next leadership of a node sees the rows of entries that were never committed.
    KeepRejectedRows,
    /// The result of a method is proposed under a later leadership.
    ProposeUnderLaterLeadership,
    /// A replica keeps its id although its disk was emptied or rolled back.
    KeepReplicaId,
    /// A node creates a group that it cannot find.
    CreateMissingGroup,
    /// The copy for a new replica lacks the receipts.
    CopyWithoutReceipts,
    /// A call runs although its receipt may have been removed.
    RunForgottenCall,
    /// A timer is removed in another entry than that of its method.
    RemoveTimerSeparately,
    /// A message leaves before its call is committed.
    SendBeforeCommit,
    /// Messages go on while a backup takes its snapshots.
    SendDuringBackup,
    /// A follower looks for a new leader only when a caller asks.
    NeverCampaignWhenIdle,
    /// A method that runs again recognizes its calls to other keys only by their arguments.
    NameInnerCallsByArguments,
    /// A scan of a collection misses what earlier calls have changed, until that is stored.
    ScanWithoutWaitingRows,
    /// The elements that a call has changed are stored although it has returned an `Err`.
    KeepElementsAfterError,
    /// A new collection gets the id of a deleted one.
    ReuseCollectionId,
    /// A leader whose program lacks an index leaves it marked as complete.
    KeepRecordOfUnknownIndex,
    /// Indexes still count as complete after a restore.
    KeepIndexesInRestore,
    /// The messages of a call are sent in the order of their ids.
    SortMessagesById,
    /// A node that starts does not say that it knows collections, as those of earlier releases.
    HideCollectionsFeature,
    /// A subscription relies on a read that has come before its feed had a position.
    ReadBeforePosition,
    /// A change of elements alone leaves the state as it is, so no subscription learns of it.
    IgnoreChangedElements,
    /// A guard runs before its call waits for the key.
    GuardBeforeQueue,
    /// A step begins before the results before it are committed.
    StepBeforeCommit,
    /// A call wakes a waiting run only in memory, and not in its own entry.
    WakeRunOnlyInMemory,
    /// The record of a run's call is removed in one entry, and its reply is written in the next.
    RecordReplySeparately,
    /// The reply of another node does not raise the cut.
    ReplyWithoutCut,
    /// A cut counts as complete although half of the groups are not read up to it.
    ApplyPartialCut,
    /// A follower acknowledges entries before they are synced.
    AcknowledgeBeforeSync,
    /// A vote leaves before it is synced.
    VoteBeforeSync,
    /// The end of a sync also counts for the entries that were written during it.
    CountLaterEntriesAsSynced,
    /// A read passes the uncommitted writes of its own key.
    ReadPastOwnWrites,
    /// Jobs that a used-up budget has left for the next round are not looked at again.
    ForgetPausedJobs,
}

#[cfg(feature = "mutants")]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
}

/// Activates a bug, or none, on this thread.
#[cfg(feature = "mutants")]
pub fn plant(mutant: Option<Mutant>) {
    PLANTED.set(mutant);
}

#[cfg(feature = "mutants")]
pub(crate) fn planted(mutant: Mutant) -> bool {
    PLANTED.get() == Some(mutant)
}

#[cfg(not(feature = "mutants"))]
pub(crate) fn planted(_: Mutant) -> bool {
    false
}
