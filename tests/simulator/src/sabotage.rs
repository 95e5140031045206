//! Deliberate bugs. The simulator must find each of them within a given number of seeds.

use varve_sabotage::Sabotage;
use varve_storage::SimDisk;
use varve_test::BucketOperation;

use super::profile::{
    Ending, Fault, LastingFault, Profile, Scenario, SiteId, Timestamps, TopicDamage,
};

/// A deliberate bug.
#[derive(Clone, Copy, Debug)]
pub struct Bug {
    pub name: &'static str,
    /// The bug must be found within this number of relevant seeds, regardless of the first
    /// seed.
    pub seeds_max: u64,
    /// The feature that reveals the bug.
    pub scenario: Scenario,
    /// Whether only the lasting fault at the end of a run reveals it.
    pub is_of_health: bool,
    component: Component,
    /// Whether a run with this profile is likely to reveal the bug. The search skips other seeds.
    is_relevant: fn(&Profile) -> bool,
}

/// The part of the code with the bug.
#[derive(Clone, Copy, Debug)]
enum Component {
    /// The broker or the client.
    Code(Sabotage),
    /// Skips the syncs of files whose path contains this text.
    Syncs(&'static str),
    /// Skips the syncs of directories.
    DirectorySyncs,
}

const fn bug(name: &'static str, component: Component, seeds_max: u64) -> Bug {
    Bug {
        name,
        seeds_max,
        scenario: Scenario::Main,
        is_of_health: false,
        component,
        is_relevant: |_| true,
    }
}

const fn code(name: &'static str, sabotage: Sabotage, seeds_max: u64) -> Bug {
    bug(name, Component::Code(sabotage), seeds_max)
}

/// For bugs that only transactional producers reveal.
const fn in_transactions(name: &'static str, sabotage: Sabotage, seeds_max: u64) -> Bug {
    code(name, sabotage, seeds_max).only_if(|run| run.transactions)
}

/// For bugs that only a damaged disk reveals, in runs that excuse no loss because of their topics.
const fn with_damage(name: &'static str, sabotage: Sabotage, seeds_max: u64) -> Bug {
    code(name, sabotage, seeds_max).only_if(Profile::tests_one_disk)
}

const fn in_groups(name: &'static str, sabotage: Sabotage, seeds_max: u64) -> Bug {
    code(name, sabotage, seeds_max).in_scenario(Scenario::Groups)
}

const fn in_tiering(name: &'static str, sabotage: Sabotage, seeds_max: u64) -> Bug {
    code(name, sabotage, seeds_max).in_scenario(Scenario::Tiering)
}

const fn in_health(name: &'static str, sabotage: Sabotage, seeds_max: u64) -> Bug {
    Bug { is_of_health: true, ..code(name, sabotage, seeds_max) }
}

const fn in_mirrors(name: &'static str, sabotage: Sabotage, seeds_max: u64) -> Bug {
    code(name, sabotage, seeds_max)
        .in_scenario(Scenario::Mirrors)
        .only_if(|run| run.mirrors.ending != Ending::HostileSource)
}

/// For bugs that only an undo reveals, in runs whose operations do not expire.
const fn in_undo(name: &'static str, sabotage: Sabotage, seeds_max: u64) -> Bug {
    code(name, sabotage, seeds_max)
        .in_scenario(Scenario::Undo)
        .only_if(|run| run.undo_setting().is_none())
}

/// Whether faults last long enough for records to reach their delivery timeout.
fn has_long_faults(run: &Profile) -> bool {
    run.faults_us >= 15_000_000
}

impl Bug {
    /// All bugs.
    ///
    /// One bug is missing here: a leader that counts the reports of a follower from another epoch
    /// of that leader. Finding it needs a frame that survives two leader changes, and two followers
    /// of which only one has what the first change truncated. Not every range of 2,000 seeds
    /// contains this. `CountBeforeCatchingUp` and `ReuseTerms` are rare too, so scripted tests of
    /// the quorum find them.
    pub const ALL: &[Bug] = &[
        code("acknowledge before replicating", Sabotage::AcknowledgeBeforeReplicating, 50),
        code("truncate to the high watermark", Sabotage::TruncateToHighWatermark, 50),
        bug("skip an fsync", Component::Syncs("/journal-"), 50),
        code("forget the vote", Sabotage::ForgetVote, 50),
        code("ISR change without epoch check", Sabotage::IsrWithoutEpochs, 3_000),
        code("high watermark ahead of durable", Sabotage::HighWatermarkAheadOfDurable, 50),
        bug("skip a directory's sync", Component::DirectorySyncs, 50),
        bug("skip the quorum's fsync", Component::Syncs("metadata"), 50),
        code("high watermark without the pending ISR", Sabotage::IgnorePendingIsr, 50),
        code("progress before the logs are compared", Sabotage::CountUnreconciled, 1_000),
        code("fetch without epochs", Sabotage::FetchWithoutEpochs, 100),
        code("join the ISR without catching up", Sabotage::JoinFromAnywhere, 100),
        code("ignore min.insync.replicas", Sabotage::IgnoreMinInsync, 100)
            .only_if(|run| run.min_insync > 1),
        code("elect any live replica", Sabotage::ElectAnybody, 200),
        code("stay in sync after a restart", Sabotage::StayInSyncOnRestart, 50),
        code("assign producer IDs twice", Sabotage::GiveProducerIdsTwice, 50),
        code("serve above the high watermark", Sabotage::ServeAboveHighWatermark, 50),
        code("report an old end", Sabotage::ReportOldEnd, 200),
        code("commit with a stale generation", Sabotage::CommitWithoutFencing, 100)
            .only_if(|run| run.groups > 0),
        code("commit to a recreated topic", Sabotage::CommitToRecreatedTopic, 100)
            .in_scenario(Scenario::Recreation),
        code("load groups too early", Sabotage::LoadGroupsEarly, 200),
        code("forget generations", Sabotage::ForgetGenerations, 100).only_if(|run| run.groups > 0),
        code("dedup window of one", Sabotage::DedupWindowOfOne, 50),
        code("no dedup", Sabotage::NoDedup, 50),
        code("confirm DeleteRecords without the followers", Sabotage::DeleteAlone, 100)
            .only_if(|run| run.deletes && run.keeps_nothing()),
        // A batch must expire, and a later one must arrive late on a connection that was closed.
        code("renumber batches that may be written", Sabotage::RenumberWhatMayBeWritten, 600)
            .only_if(|run| {
                let is_calm = run.fault_every_us >= 1_500_000 && !run.repeats_damage;
                run.delays_retries && run.in_flight_max > 1 && is_calm && has_long_faults(run)
            }),
        code("report rejected batches as not written", Sabotage::TakeRefusalsForUnwritten, 1_000)
            .only_if(has_long_faults),
        code("forget attempts", Sabotage::ForgetAttempts, 1_000),
        code("commit unprocessed records", Sabotage::CommitUnprocessed, 50)
            .only_if(|run| run.groups > 0),
        code("deliver records of an outdated fetch", Sabotage::DeliverFromBefore, 1_000)
            .only_if(|run| run.groups > 0),
        code("no timestamp is 1970", Sabotage::MissingTimestampIsZero, 500)
            .only_if(|run| matches!(run.timestamps, Timestamps::Missing | Timestamps::Odd)),
        code("replace the journal early", Sabotage::ReplaceJournalEarly, 1_500)
            .only_if(|run| run.resizes && run.has(Fault::PowerCutAtSync)),
        // A record must follow the change of `write.caching` before the next sync.
        code("journal behind the cache", Sabotage::JournalBehindCache, 1_000)
            .only_if(|run| run.caches && run.produce_every_us <= 10_000),
        code("trust the write-back", Sabotage::TrustWriteBack, 100),
        code("overwrite the start of a sector", Sabotage::OverwriteSectorStart, 50),
        code("forget the log start", Sabotage::ForgetLogStart, 2_000)
            .only_if(|run| run.retains && run.keeps_nothing()),
        code("drop the latest record", Sabotage::DropLatestRecord, 50).only_if(|run| run.compacts),
        code("remove tombstones alone", Sabotage::RemoveTombstonesAlone, 500)
            .only_if(|run| run.compacts && has_long_faults(run)),
        code("retention on followers", Sabotage::RetainOnFollowers, 50)
            .only_if(|run| run.retains && run.keeps_nothing()),
        code("trust the own clock", Sabotage::TrustOwnClock, 1_000)
            .only_if(|run| run.retains && run.keeps_nothing() && run.has(Fault::ClockJump)),
        code("no lease", Sabotage::NoLease, 200),
        code("any first sequence", Sabotage::AnyFirstSequence, 500)
            .only_if(|run| run.in_flight_max > 1 && !run.loses_records()),
        code("eject below the minimum", Sabotage::EjectBelowMinimum, 100)
            .only_if(|run| run.has(Fault::HungDisk) && run.min_insync > 1),
        code("eject a broker that has a lease", Sabotage::EjectWithLease, 200)
            .only_if(|run| run.has(Fault::SickDisk)),
        code("shorten the session timeout early", Sabotage::ShortenTimeoutEarly, 100)
            .only_if(|run| run.changes_session_timeout),
        code("never let an ejected broker return", Sabotage::NeverReadmit, 50)
            .only_if(|run| run.has(Fault::HungDisk)),
        code("finalize an upgrade early", Sabotage::FinalizeEarly, 50).only_if(|run| run.upgrades),
        code("keep the version of the directory", Sabotage::KeepDirectoryVersion, 100)
            .only_if(|run| run.upgrades),
        code("accept any release", Sabotage::AcceptAnyRelease, 400).only_if(|run| run.upgrades),
        code("finish moves early", Sabotage::FinishMovesEarly, 50)
            .only_if(|run| run.balances && run.brokers > 3),
        code("move pinned partitions", Sabotage::MovePinned, 50).only_if(|run| run.balances),
        code("balance for ever", Sabotage::BalanceForEver, 50).only_if(|run| run.balances),
        code("never move replicas off a drained broker", Sabotage::NeverEvacuate, 50)
            .only_if(|run| run.balances && run.brokers > 3),
        code("keep voters in one rack", Sabotage::KeepVoters, 50)
            .only_if(|run| run.replaces_voters() && run.shares_racks && run.brokers >= 5),
        code("change the shards without their journals", Sabotage::ReshardWithoutJournals, 200)
            .only_if(|run| run.resizes && !run.has_damage()),
        code("promise that a recovery loses nothing", Sabotage::PromiseNoLoss, 100)
            .in_scenario(Scenario::Disaster),
        code("let any survivor lead", Sabotage::TrustAnySurvivor, 300)
            .in_scenario(Scenario::Disaster),
        code("let lost voters return", Sabotage::AcceptLostDirectories, 50)
            .in_scenario(Scenario::Disaster),
        code("trust the IDs of topics", Sabotage::TrustTopicIds, 10).in_scenario(Scenario::Access),
        code("keep the connections of deleted users", Sabotage::KeepDeletedUsers, 20)
            .in_scenario(Scenario::Access),
        code("trust forwarded requests", Sabotage::TrustForwarded, 10)
            .in_scenario(Scenario::Access),
        code("undo by the present rights", Sabotage::UndoByPresentRights, 20)
            .in_scenario(Scenario::Access),
        in_groups("move partitions before their revocation", Sabotage::ReleaseUnconfirmed, 50),
        in_groups("assign before storing", Sabotage::AssignBeforeStoring, 300),
        in_groups("forget the previous epoch", Sabotage::ForgetPreviousEpoch, 50),
        in_groups("commit with any old epoch", Sabotage::CommitWithOldEpochs, 50),
        in_groups("let replaced leaders write windows", Sabotage::WriteOldWindows, 500),
        in_groups(
            "confirm acknowledgements before storing",
            Sabotage::AcknowledgeBeforeStoring,
            100,
        ),
        in_groups("do not store acquired records", Sabotage::StoreOnlyAvailable, 50),
        in_groups("acquire locked records", Sabotage::AcquireLockedRecords, 50),
        in_groups("skip dead letters", Sabotage::SkipDeadLetters, 50),
        in_groups("do not store kept dead letters", Sabotage::StoreNoDeadLetters, 50),
        in_tiering("delete local records before their upload", Sabotage::DeleteBeforeUpload, 50),
        in_tiering("upload open transactions", Sabotage::UploadOpenTransactions, 50),
        in_tiering("lead without the uploaded records", Sabotage::IgnoreRemoteEnd, 200),
        in_tiering("commit any manifest", Sabotage::CommitAnyManifest, 200),
        in_tiering("collect garbage by the newest backup", Sabotage::CollectByNewestBackup, 50),
        in_tiering("keep garbage", Sabotage::KeepGarbage, 50),
        in_tiering("copy compacted logs without tombstones", Sabotage::CopyWithoutTombstones, 200),
        in_tiering(
            "lead without the markers of uploaded records",
            Sabotage::LeadWithoutMarkers,
            200,
        ),
        in_tiering("restore offsets beyond the end", Sabotage::RestoreLaterOffsets, 50),
        in_tiering(
            "back up offsets before their results",
            Sabotage::BackUpOffsetsBeforeRecords,
            200,
        ),
        in_tiering("collect garbage by the former cluster", Sabotage::CollectByFormerCluster, 200),
        in_tiering("take over a bucket at once", Sabotage::TakeOverAtOnce, 100),
        in_tiering("verify no segments", Sabotage::VerifyWithoutSegments, 200),
        in_tiering("start replicas without producers", Sabotage::StartWithoutProducers, 100),
        in_tiering("upload no producers", Sabotage::UploadWithoutProducers, 100),
        in_tiering("trust downloaded blocks", Sabotage::TrustBlocks, 50),
        in_tiering("search only the local log", Sabotage::SearchOnlyLocally, 50),
        code("clean up without a lease", Sabotage::CleanUpWithoutLease, 100)
            .only_if(|run| run.isolates_before_expiry() && run.keeps_nothing()),
        code("make timestamps with a wrong clock", Sabotage::StampWithOwnClock, 200)
            .only_if(|run| run.groups > 0 && run.has(Fault::ClockJump)),
        code("hand over early", Sabotage::HandOverEarly, 1_000)
            .only_if(|run| run.reassigns && !run.caches && run.produce_every_us <= 10_000),
        code("acknowledge acks=1 alone", Sabotage::AcknowledgeAlone, 50).only_if(|run| !run.caches),
        code("forget acks=0 after the append", Sabotage::ForgetAfterAppend, 50)
            .only_if(|run| !run.caches),
        code("pass no batches on", Sabotage::RelayNothing, 50).only_if(|run| run.reassigns),
        code("respond after a handover", Sabotage::RespondAfterHandover, 100)
            .only_if(|run| run.reassigns),
        code("accept a replaced process", Sabotage::AcceptReplacedProcess, 50)
            .in_scenario(Scenario::Replacement),
        in_transactions("accept a late EndTxn", Sabotage::EndOnAnyConnection, 300),
        in_transactions("accept a late marker", Sabotage::IgnoreMarkerNumbers, 1_000),
        code("describe default settings", Sabotage::DescribeDefaults, 50),
        code("ignore acks", Sabotage::IgnoreAcks, 50),
        in_transactions("ignore the isolation level", Sabotage::IgnoreIsolationLevel, 50),
        code("wake no readers", Sabotage::WakeNoReaders, 200).only_if(|run| run.groups > 0),
        with_damage("elect the first report", Sabotage::ElectFirstReport, 200),
        with_damage("trust any directory", Sabotage::TrustAnyDirectory, 1_000),
        with_damage("trust damaged metadata", Sabotage::TrustDamagedMetadata, 500),
        code("trust old metadata", Sabotage::TrustOldMetadata, 500)
            .only_if(Profile::tests_old_voter),
        with_damage("vote before catching up", Sabotage::VoteBeforeCatchingUp, 500),
        code("try one address of a broker", Sabotage::TryOneAddress, 100)
            .only_if(|run| run.changes_addresses),
        in_transactions("keep the epoch when a transaction ends", Sabotage::KeepEpochAtEnd, 300),
        in_transactions("do not fence the former producer", Sabotage::KeepEpochAtInit, 50),
        in_transactions("apply offsets before the commit", Sabotage::ApplyPendingOffsets, 50),
        in_transactions("keep markers of offsets in memory", Sabotage::KeepMarkersInMemory, 50),
        in_transactions("confirm any partition", Sabotage::ConfirmAnyPartition, 400),
        in_transactions("forget markers after a failover", Sabotage::ForgetMarkers, 200),
        in_transactions("count failed markers", Sabotage::CountFailedMarkers, 200),
        in_transactions(
            "ignore the timeout of transactions",
            Sabotage::IgnoreTransactionTimeout,
            100,
        ),
        in_transactions("ignore open transactions", Sabotage::IgnoreOpenTransactions, 50),
        code("forget aborted transactions", Sabotage::ForgetAbortedTransactions, 50)
            .only_if(|run| run.transactions),
        code("trust offsets and epochs after the checkpoint", Sabotage::TrustJumps, 1_500)
            .only_if(Profile::tests_one_disk),
        code("repair without copies", Sabotage::RepairWithoutCopies, 200)
            .only_if(Profile::tests_one_disk),
        code("delete instead of setting aside", Sabotage::SkipSetAside, 1_000)
            .only_if(Profile::may_outvote_last_copy),
        in_undo("destroy deleted topics", Sabotage::DestroyDeletedTopics, 20),
        in_undo("forget the former retention", Sabotage::ForgetFormerRetention, 20),
        in_undo("keep settings after an undo", Sabotage::KeepSettingsAfterUndo, 20),
        in_undo("forget the offsets of deleted topics", Sabotage::ForgetOffsetsOfDeletedTopics, 20),
        in_undo("keep offsets after an undo", Sabotage::KeepOffsetsAfterUndo, 20),
        in_undo("reject a repeated undo", Sabotage::RejectRepeatedUndo, 20),
        in_undo("purge without the journals", Sabotage::PurgeWithoutJournals, 20),
        in_undo("skip the markers of deleted topics", Sabotage::SkipMarkersOfDeletedTopics, 50),
        code("serve hidden records", Sabotage::ServeHiddenRecords, 50)
            .only_if(|run| run.deletes && !run.keeps_nothing()),
        code("destroy trimmed records", Sabotage::DestroyTrimmedRecords, 50)
            .only_if(|run| run.deletes && !run.keeps_nothing() && !run.has_damage()),
        code("expire operations early", Sabotage::ExpireOperationsEarly, 50)
            .only_if(Profile::expires_trims),
        code("show dropped records", Sabotage::ShowDroppedRecords, 50)
            .only_if(Profile::expires_trims),
        code("keep records until the disk is full", Sabotage::KeepUntilFull, 50)
            .only_if(|run| run.fills_disks_with_kept),
        code("drop deleted topics for routine trims", Sabotage::DropOldestFirst, 50)
            .only_if(|run| run.fills_disks_with_kept),
        code("trust the free space of a disk", Sabotage::TrustFreeSpace, 50)
            .only_if(|run| run.has_quotas),
        in_health("hide failed jobs", Sabotage::HideFailedJobs, 50)
            .only_if(|run| run.lasting_fault() == LastingFault::Job),
        in_health("keep the failures of jobs", Sabotage::KeepFailures, 50)
            .only_if(|run| run.lasting_fault() == LastingFault::Job),
        in_health("forget failed reads", Sabotage::ForgetFailedReads, 50)
            .only_if(|run| run.lasting_fault() == LastingFault::UnreadableSector),
        in_health("ignore a failed deletion", Sabotage::IgnoreFailedDeletion, 50)
            .in_scenario(Scenario::Tiering)
            .only_if(|run| {
                let deletion = Some(BucketOperation::Delete);
                matches!(run.lasting_fault(), LastingFault::Bucket(it) if it.operation == deletion)
            }),
        in_mirrors("follow a diverged source", Sabotage::FollowDivergedSource, 300)
            .only_if(|run| run.mirrors.damage == Some(TopicDamage::LostRecords)),
        in_mirrors("trust the gaps of a source", Sabotage::TrustGaps, 300)
            .only_if(|run| run.mirrors.deletes_key_in_pause && run.mirrors.fences()),
        in_mirrors("promote without waiting", Sabotage::PromoteWithoutWaiting, 300)
            .only_if(|run| run.mirrors.fences()),
        in_mirrors("write to a mirror", Sabotage::WriteToMirror, 300),
        in_mirrors("keep the transactions of a source", Sabotage::KeepSourceTransactions, 300)
            .only_if(|run| run.mirrors.ending == Ending::Failover),
        in_mirrors("ignore the cut for epochs", Sabotage::IgnoreCutForEpochs, 300)
            .only_if(|run| run.mirrors.ending == Ending::Failover),
        in_mirrors("promote without offsets", Sabotage::PromoteWithoutOffsets, 300)
            .only_if(|run| run.mirrors.fences()),
        in_mirrors("replace own offsets with copies", Sabotage::ReplaceOwnOffsets, 300),
        in_mirrors("copy offsets early", Sabotage::CopyOffsetsEarly, 300)
            .only_if(|run| run.mirrors.fails_over_without_output()),
        in_mirrors("follow a recreated topic", Sabotage::FollowRecreatedTopic, 300)
            .only_if(|run| run.mirrors.damage == Some(TopicDamage::Recreated)),
        in_mirrors("halt without a leader at the source", Sabotage::HaltWithoutLeader, 300)
            .only_if(|run| run.mirrors.own_site == SiteId::East && run.has(Fault::PowerCutAll)),
        in_mirrors("verify only offsets", Sabotage::VerifyOnlyOffsets, 300)
            .only_if(|run| run.mirrors.damage.is_some()),
        in_mirrors("trim before the offsets are copied", Sabotage::TrimBeforeOffsets, 300)
            .only_if(|run| run.mirrors.fails_over_without_output()),
        in_mirrors("trim more than the source", Sabotage::TrimAllRecords, 300)
            .only_if(|run| run.mirrors.trims),
        in_mirrors("ignore records after the cut", Sabotage::IgnoreStrays, 300)
            .only_if(|run| run.mirrors.ending == Ending::Failover),
    ];

    const fn only_if(self, is_relevant: fn(&Profile) -> bool) -> Self {
        Self { is_relevant, ..self }
    }

    const fn in_scenario(self, scenario: Scenario) -> Self {
        Self { scenario, ..self }
    }

    /// Whether the search for this bug runs seeds with this profile.
    pub(super) fn is_relevant(self, profile: &Profile) -> bool {
        (self.is_relevant)(profile)
    }

    /// Applies the bug to a disk, if it affects disks.
    pub(super) fn arm(self, disk: &SimDisk) {
        match self.component {
            Component::Syncs(part) => disk.skip_syncs_of(part),
            Component::DirectorySyncs => disk.skip_syncs_of_directories(),
            Component::Code(_) => {}
        }
    }
}

/// Enables a bug for this thread until it is dropped.
#[derive(Debug)]
pub(super) struct Armed(());

impl Armed {
    pub(super) fn new(bug: Option<Bug>) -> Self {
        if let Some(Bug { component: Component::Code(sabotage), .. }) = bug {
            varve_sabotage::set(Some(sabotage));
        }
        Self(())
    }
}

impl Drop for Armed {
    fn drop(&mut self) {
        varve_sabotage::set(None);
    }
}
