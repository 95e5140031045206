//! Switches for the deliberate bugs that varve's simulator must find. They prove that its checks
//! can fail.
//!
//! At most one bug is on, for one thread. The switches exist only if this crate is compiled with
//! debug assertions, so a release build has no deliberate bugs and pays nothing for them. With a
//! Cargo feature instead, the program and the tests could not share their builds.
#![forbid(unsafe_code)]

use std::cell::Cell;

/// Whether this build has the deliberate bugs.
pub const IS_AVAILABLE: bool = cfg!(debug_assertions);

thread_local! {
    static ACTIVE: Cell<Option<Sabotage>> = const { Cell::new(None) };
}

/// Switches a bug on for this thread, or all of them off.
///
/// # Panics
/// For a bug, unless [`IS_AVAILABLE`].
pub fn set(sabotage: Option<Sabotage>) {
    assert!(IS_AVAILABLE || sabotage.is_none(), "a release build has no deliberate bugs");
    ACTIVE.set(sabotage);
}

/// Whether a bug is on for this thread.
#[inline]
#[must_use]
pub fn is_on(sabotage: Sabotage) -> bool {
    IS_AVAILABLE && ACTIVE.get() == Some(sabotage)
}

/// Runs a test with a bug that has no stored seed in the simulator. Does nothing unless
/// [`IS_AVAILABLE`].
///
/// # Panics
/// Unless the test fails with a message that contains `expected`.
#[track_caller]
pub fn assert_found(sabotage: Sabotage, test: fn(), expected: &str) {
    if !IS_AVAILABLE {
        return;
    }
    set(Some(sabotage));
    let outcome = std::panic::catch_unwind(test);
    set(None);
    let Err(payload) = outcome else { panic!("{sabotage:?} was not found") };
    let formatted = payload.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or(payload.downcast_ref::<&str>().copied()).unwrap_or_default();
    assert!(message.contains(expected), "{sabotage:?} caused another failure: {message}");
}

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    // Replication, the controller, coordinators and handlers.
    /// The leader responds to `acks=all` as soon as it has appended the records itself.
    AcknowledgeBeforeReplicating,
    /// A follower truncates its log to its high watermark, as Kafka did before KIP-101.
    TruncateToHighWatermark,
    /// The quorum's log does not store this broker's vote.
    ForgetVote,
    /// A start does not put a damaged or restored metadata log in doubt.
    TrustDamagedMetadata,
    /// A voter without doubt does not ask the others for their logs after a start.
    TrustOldMetadata,
    /// A voter that may have lost votes or entries votes and campaigns at once.
    VoteBeforeCatchingUp,
    /// A voter that may have lost votes or entries acknowledges uncommitted entries at once.
    CountBeforeCatchingUp,
    /// An election in which an old copy of a voter may take part uses the next term.
    ReuseTerms,
    /// Brokers identify a peer only by its ID, so a replaced process keeps running.
    AcceptReplacedProcess,
    /// The controller accepts an ISR proposal with any partition epoch and any broker epochs
    /// (without KIP-497 and KIP-903).
    IsrWithoutEpochs,
    /// A leader counts records that followers have appended but not synced.
    HighWatermarkAheadOfDurable,
    /// A leader commits records by the committed ISR alone, even while a proposal is pending.
    /// KIP-497 requires both sets.
    IgnorePendingIsr,
    /// A follower reports its positions before its leader has confirmed its log (KAFKA-13141).
    CountUnreconciled,
    /// A leader accepts fetches of any leader epoch, and does not compare logs (without KIP-320).
    FetchWithoutEpochs,
    /// A follower joins the ISR wherever its log ends.
    JoinFromAnywhere,
    /// `min.insync.replicas` is ignored.
    IgnoreMinInsync,
    /// The controller elects any live replica.
    ElectAnybody,
    /// The controller elects the first candidate that reports its log, even if it is in doubt.
    ElectFirstReport,
    /// A broker does not check whether its data directory is new or an old copy.
    TrustAnyDirectory,
    /// A restarted broker stays in the ISR and keeps its leaderships (without KIP-903).
    StayInSyncOnRestart,
    /// The same producer id is assigned twice.
    GiveProducerIdsTwice,
    /// Consumers read past the high watermark.
    ServeAboveHighWatermark,
    /// A fetch reports a high watermark that may lack what earlier leaders have committed.
    ReportOldEnd,
    /// Offset commits are accepted from any member and any generation.
    CommitWithoutFencing,
    /// A member of a classic group commits its position in a deleted topic to the next one.
    CommitToRecreatedTopic,
    /// A coordinator loads its partition before it knows what earlier leaders committed.
    LoadGroupsEarly,
    /// Generations that were assigned but not stored are assigned again.
    ForgetGenerations,
    /// A consumer group passes a partition on before its owner has confirmed the revocation.
    ReleaseUnconfirmed,
    /// A member gets its epoch and its partitions before they are stored.
    AssignBeforeStoring,
    /// A member that has missed a response is fenced.
    ForgetPreviousEpoch,
    /// A member commits with an epoch from before it got the partition.
    CommitWithOldEpochs,
    /// The coordinator of a share group accepts a window from an earlier owner.
    WriteOldWindows,
    /// An acknowledgement gets its response before the window is stored.
    AcknowledgeBeforeStoring,
    /// A window forgets the records that are acquired when it is stored.
    StoreOnlyAvailable,
    /// A member can acquire records that another one holds.
    AcquireLockedRecords,
    /// A failed record is finished without its dead letter.
    SkipDeadLetters,
    /// The dead letters that a group keeps are not stored, so the next leader lacks them.
    StoreNoDeadLetters,
    /// A replica deletes local records of a tiered partition before they are uploaded.
    DeleteBeforeUpload,
    /// A leader uploads records beyond the last stable offset.
    UploadOpenTransactions,
    /// A leader keeps its log although it lacks uploaded records.
    IgnoreRemoteEnd,
    /// The controller accepts a manifest with any version, from any leader epoch.
    CommitAnyManifest,
    /// Garbage is chosen by the newest backup instead of the oldest.
    CollectByNewestBackup,
    /// No garbage is deleted.
    KeepGarbage,
    /// A leader removes tombstones that it has not uploaded, and continues the copy without them.
    CopyWithoutTombstones,
    /// A leader that continues after the uploaded records does not end their open transactions.
    LeadWithoutMarkers,
    /// A restore keeps group offsets beyond the ends of their partitions.
    RestoreLaterOffsets,
    /// A backup has the newest uploaded offsets of groups, although earlier records are not uploaded.
    BackUpOffsetsBeforeRecords,
    /// A backup has the trims that came after the offsets of its groups.
    BackUpLaterTrims,
    /// A restored cluster collects garbage by the backups of the former cluster.
    CollectByFormerCluster,
    /// A restore takes a bucket over without watching the mark of its owner.
    TakeOverAtOnce,
    /// `verify` reads the manifests and pages, but no segment.
    VerifyWithoutSegments,
    /// A new replica of a tiered partition gets no state of the producers.
    StartWithoutProducers,
    /// Manifests have no state of the producers.
    UploadWithoutProducers,
    /// Blocks from the bucket are not verified.
    TrustBlocks,
    /// A search by time ignores the bucket.
    SearchOnlyLocally,
    /// DeleteRecords gets its response as soon as the leader has deleted the records. Followers that
    /// still have them can join the ISR.
    DeleteAlone,
    /// Only the most likely address of another broker is tried.
    TryOneAddress,
    /// A topic that a request names by its ID is not authorized.
    TrustTopicIds,
    /// An undo takes the present rights for those at the time of its operation.
    UndoByPresentRights,
    /// The connections of a deleted user stay open.
    KeepDeletedUsers,
    /// The controller handles forwarded requests with the rights of a broker.
    TrustForwarded,
    /// The producer epoch stays the same when a transaction ends (without part 2 of KIP-890).
    KeepEpochAtEnd,
    /// InitProducerId does not fence the former producer.
    KeepEpochAtInit,
    /// The offsets of a transaction are visible before it is committed.
    ApplyPendingOffsets,
    /// A group coordinator applies and confirms markers without appending them.
    KeepMarkersInMemory,
    /// The transaction coordinator confirms partitions that do not belong to the transaction
    /// (KAFKA-14402).
    ConfirmAnyPartition,
    /// A new transaction coordinator does not write the markers that its predecessor left out.
    ForgetMarkers,
    /// Partitions that rejected a marker count as if they had it.
    CountFailedMarkers,
    /// The transaction coordinator does not abort transactions that reach their timeout.
    IgnoreTransactionTimeout,
    /// The last stable offset is always the high watermark.
    IgnoreOpenTransactions,
    /// A broker without a lease reports end offsets and committed offsets.
    NoLease,
    /// DescribeConfigs ignores the values that are set for a topic.
    DescribeDefaults,
    /// The Produce handler responds to `acks=all` after the append.
    IgnoreAcks,
    /// The Fetch handler treats `read_committed` as `read_uncommitted`.
    IgnoreIsolationLevel,
    /// A shard does not report changes to fetch sessions, so they return no new records.
    WakeNoReaders,
    /// An ejected broker leaves in-sync sets that are too small without it.
    EjectBelowMinimum,
    /// A broker keeps its lease while it is ejected.
    EjectWithLease,
    /// A shorter session timeout of brokers applies while leases still rest on the longer one.
    ShortenTimeoutEarly,
    /// An ejected broker never returns.
    NeverReadmit,
    /// An upgrade is finalized although a broker has an older release.
    FinalizeEarly,
    /// The format file keeps its cluster version after an upgrade.
    KeepDirectoryVersion,
    /// A broker of any release can register and store metadata.
    AcceptAnyRelease,
    /// A reassignment removes the old replicas before the new ones are in sync.
    FinishMovesEarly,
    /// The balancer moves partitions that a user has placed.
    MovePinned,
    /// The balancer moves a partition for any difference between two brokers.
    BalanceForEver,
    /// Brokers that are drained or gone keep their replicas.
    NeverEvacuate,
    /// The controller never changes the voters by itself.
    KeepVoters,
    /// The plan of a recovery takes every surviving replica for complete.
    PromiseNoLoss,
    /// After a recovery, any surviving replica may lead first.
    TrustAnySurvivor,
    /// A recovery does not exclude the data directories of the lost brokers.
    AcceptLostDirectories,
    /// A broker removes data by settings that may be outdated.
    CleanUpWithoutLease,
    /// A broker makes timestamps with a clock that it knows to be wrong.
    StampWithOwnClock,
    /// A leader hands over before its followers have the acknowledged records.
    HandOverEarly,
    /// A leader responds to `acks=1` before the in-sync replicas have the batch.
    AcknowledgeAlone,
    /// A leader drops a batch with `acks=0` from memory before the in-sync replicas have it.
    ForgetAfterAppend,
    /// A former leader rejects the batches that it should pass on.
    RelayNothing,
    /// Later batches of a connection do not wait for those that are being passed on.
    RelayOutOfOrder,
    /// A leader that has handed over still reports the end of the partition.
    RespondAfterHandover,
    /// A coordinator accepts EndTxn on a connection that its client has given up.
    EndOnAnyConnection,
    /// A repeated marker ends the producer's next transaction.
    IgnoreMarkerNumbers,

    // Operations that can be undone.
    /// A broker deletes the logs of a deleted topic before its deletion is dropped.
    DestroyDeletedTopics,
    /// A leader destroys the records of a trim that the history keeps.
    DestroyTrimmedRecords,
    /// Consumers can read hidden records.
    ServeHiddenRecords,
    /// The logs apply a shorter retention at once.
    ForgetFormerRetention,
    /// Operations expire after half of `undo.retention.ms`.
    ExpireOperationsEarly,
    /// The drop of an operation does not move the start of the logs.
    ShowDroppedRecords,
    /// An undo leaves the settings as they are.
    KeepSettingsAfterUndo,
    /// A coordinator removes the offsets of a topic before its deletion is dropped.
    ForgetOffsetsOfDeletedTopics,
    /// The undo of a reset writes no offsets.
    KeepOffsetsAfterUndo,
    /// An undo that is repeated fails.
    RejectRepeatedUndo,
    /// Deleted topics get no transaction markers.
    SkipMarkersOfDeletedTopics,
    /// A broker keeps records for an undo although its disk fills up.
    KeepUntilFull,
    /// The oldest operation makes room, even if there are routine trims.
    DropOldestFirst,
    /// A disk counts as full only by its free space, although writes fail.
    TrustFreeSpace,

    // Health.
    /// No condition names a job that keeps failing.
    HideFailedJobs,
    /// The failure of a job stays after its next progress.
    KeepFailures,
    /// A failed deletion of garbage counts as progress.
    IgnoreFailedDeletion,
    /// A broker forgets a read that has failed.
    ForgetFailedReads,

    // Mirrors.
    /// A mirror continues after its source has lost copied records.
    FollowDivergedSource,
    /// A mirror continues after its source has recreated the topic.
    FollowRecreatedTopic,
    /// A mirror copies gaps without a verification.
    TrustGaps,
    /// A mirror halts when its source has no leader.
    HaltWithoutLeader,
    /// A comparison ignores the content of records.
    VerifyOnlyOffsets,
    /// A promotion does not wait for the last records of the source.
    PromoteWithoutWaiting,
    /// A promotion does not copy the last offsets of groups.
    PromoteWithoutOffsets,
    /// A mirror takes the records of clients before its promotion.
    WriteToMirror,
    /// A failover leaves the transactions of the source open.
    KeepSourceTransactions,
    /// The epochs of the source do not end at the cut.
    IgnoreCutForEpochs,
    /// The offsets of groups are stored before the mirrors have the records of those groups.
    CopyOffsetsEarly,
    /// A copied offset replaces the commit of a client.
    ReplaceOwnOffsets,
    /// A mirror follows a trim before it has what the groups have made of those records.
    TrimBeforeOffsets,
    /// A mirror deletes all its records when its source deletes some.
    TrimAllRecords,
    /// No alert names the records that a source has after the cut.
    IgnoreStrays,

    // Budgets of owners.
    /// A dropped charge stays in its budget.
    KeepCharges,
    /// A group is not charged for what a request has added.
    SkipRecount,
    /// A transactional ID stays charged for a change whose append has failed.
    ChargeFailedChanges,
    /// A new coordinator ignores the stored owners of groups and transactional IDs.
    ForgetOwners,
    /// One owner may fill a budget of stored state.
    LeaveNoReserve,
    /// The largest owner loses no session for another owner.
    KeepLargestOwner,
    /// A commit that exceeds the budget evicts a group with its offsets.
    EvictOffsets,

    // Storage. The simulated disk has the switches for missing syncs.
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
    /// A flush of several segments waits for their write-back, but does not sync them.
    TrustWriteBack,
    /// A write of the journal replaces the earlier entries of its first sector with zeros.
    OverwriteSectorStart,
    /// A read ends with the copy of a batch that is no longer the last one.
    ServeOutdatedCopy,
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
    /// A purge leaves the journals as they are.
    PurgeWithoutJournals,
    /// A purge deletes objects, but leaves the backups that lead to them as they are.
    PurgeWithoutBackups,
    /// A log that knows all its producers accepts any first sequence of a new one.
    AnyFirstSequence,
    /// Recovery takes the producers of the snapshot for those of a later checkpoint.
    IgnoreProducerChanges,
    /// Recovery restores producers that expired or were evicted after the snapshot.
    RestoreRemovedProducers,

    // The client crate.
    /// A batch that may be written is sent again with another epoch.
    RenumberWhatMayBeWritten,
    /// An error that can follow an append counts as "not written", so the sequence numbers are used
    /// again.
    TakeRefusalsForUnwritten,
    /// After a connection breaks, the batches in flight on it do not count as possibly written.
    ForgetAttempts,
    /// The consumer commits offsets of records that the application has not processed yet.
    CommitUnprocessed,
    /// The consumer returns records that it fetched during an earlier assignment of the partition.
    DeliverFromBefore,
    /// With `OffsetReset::Latest`, a position below the log start continues at the end.
    SkipRemainingRecords,
}
