//! Deliberate bugs of the storage crate that the simulator must find.
//!
//! At most one is enabled at a time. Without the feature `sabotage` none can be enabled, and the
//! checks for them cost nothing. Missing syncs are simulated by the disk instead
//! ([`crate::SimDisk`]).

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// Only a producer's last batch is detected as a duplicate.
    DedupWindowOfOne,
    /// Duplicate batches are not detected.
    NoDedup,
    /// A missing timestamp is treated as the year 1970.
    MissingTimestampIsZero,
    /// A start replaces journal files of another size before their entries were written to the
    /// segments.
    ReplaceJournalEarly,
    /// After `write.caching` was turned off, records go to the journal although earlier ones are
    /// not synced.
    JournalBehindCache,
    /// Retention removes segments without storing the new log start.
    ForgetLogStart,
    /// Compaction also removes the newest record of each key.
    DropLatestRecord,
    /// Aborted transactions are missing in the list for `read_committed` consumers.
    ForgetAbortedTransactions,
    /// Compaction removes old tombstones and markers without regard to other replicas.
    RemoveTombstonesAlone,
    /// Followers apply `retention.ms` and `retention.bytes` themselves.
    RetainOnFollowers,
    /// Records expire by a clock that disagrees with the majority of the brokers.
    TrustOwnClock,
    /// A start accepts any higher offset or epoch after the checkpoint.
    TrustJumps,
    /// A repair ends the new segment at the first unreadable batch.
    RepairWithoutCopies,
    /// Records that should be set aside are deleted.
    SkipSetAside,
    /// A change of the number of shards drops the records that only the journals have.
    ReshardWithoutJournals,
    /// A log that knows all its producers accepts any first sequence of a new one.
    AnyFirstSequence,
}

thread_local! {
    static ACTIVE: std::cell::Cell<Option<Sabotage>> = const { std::cell::Cell::new(None) };
}

/// Enables a bug on this thread, or disables all of them.
#[cfg(feature = "sabotage")]
pub fn set(sabotage: Option<Sabotage>) {
    ACTIVE.set(sabotage);
}

/// Whether a bug is enabled: never without the feature `sabotage`.
#[must_use]
pub fn is_on(sabotage: Sabotage) -> bool {
    cfg!(feature = "sabotage") && ACTIVE.get() == Some(sabotage)
}
