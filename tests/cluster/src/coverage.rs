//! Counts the faults and code paths that occurred. A run that lacks an expected one is not valid,
//! even if it found no violation.

macro_rules! branches {
    ($($(#[$doc:meta])* $name:ident => $text:literal,)*) => {
        /// A fault or a code path.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Branch {
            $($(#[$doc])* $name,)*
        }

        impl Branch {
            pub const ALL: &[Branch] = &[$(Branch::$name,)*];

            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Branch::$name => $text,)*
                }
            }
        }
    };
}

branches! {
    /// A process was killed.
    Kill => "process killed",
    /// A process completed an orderly shutdown.
    Shutdown => "orderly shutdown",
    /// A voter was added or removed.
    VotersChanged => "voters changed",
    /// A record with `acks=1` was acknowledged.
    LeaderAcknowledged => "produce: acks=1",
    /// A batch without a producer ID was written through a broker that does not lead its partition.
    WrittenThroughFormerLeader => "produce: through a former leader",
    /// A healthy leader handed over to another replica.
    HandedOver => "planned handover",
    /// The large packets of a machine were lost.
    WrongMtu => "large packets dropped",
    /// A broker reported the end of a partition.
    EndListed => "end offset listed",
    /// A machine lost its power.
    PowerCut => "power cut",
    /// A machine lost its power in place of a sync.
    PowerCutAtSync => "power cut at a sync",
    /// All machines lost their power at once.
    PowerCutAll => "power cut of all machines",
    /// A process was stopped for a while.
    Pause => "process paused",
    /// A broker was silent for seconds.
    SilentBroker => "broker silent for seconds",
    /// The link between two machines stalled in both directions.
    Stall => "link stalled both ways",
    /// A link stalled in one direction.
    OneWayStall => "link stalled one way",
    /// A machine was partitioned from all others.
    Isolation => "machine isolated",
    /// Connections were reset.
    Reset => "connections reset",
    ClockJump => "wall clock jumped",
    /// A disk was slow for a while.
    SlowDisk => "disk slow",
    BrokerDrained => "placement: broker drained",
    FactorChanged => "placement: replication factor changed",
    DeadReplicaReplaced => "placement: replica of a dead broker replaced",
    Balanced => "placement: balanced and still",
    RightsRevoked => "access: rights revoked during faults",
    QueueFinished => "groups: queue finished, consumer group stable",
    UploadCompared => "tiering: upload compared with the committed records",
    RecordsTiered => "tiering: records read from the bucket, garbage deleted",
    BackupRestored => "tiering: new cluster for a restore",
    TopicRecreated => "topic recreated during faults",
    RecordsHidden => "undo: records hidden",
    OperationDropped => "undo: operation dropped",
    OperationUndone => "undo: operation undone",
    MistakesUndone => "undo: topics compared with their model",
    KeptRecordsGaveWay => "undo: kept records gave way to producers",
    PurgeCompleted => "undo: purged records searched for",
    MirrorsChecked => "mirrors: compared with their model",
    /// One cluster has had a mirror and its backup, an undo and a complete purge.
    MirrorWithUndo => "mirror, undo, purge and backup together",
    ReplacedProcessExited => "replaced process continued and exited",
    RestartAfterFailedSync => "restart after a failed sync, without a power cycle",
    MostVotersLost => "recovery: most voters lost",
    AllVotersLost => "recovery: all voters lost",
    AllMetadataLost => "recovery: all metadata lost",
    RolledBack => "upgrade: rolled back",
    Finalized => "upgrade: finalized",
    OldReleaseRejected => "upgrade: old release rejected",
    SickDisk => "disk sick for seconds",
    HungDisk => "disk hung",
    SlowLink => "link slow",
    EjectedForHungDisk => "ejected: hung disk",
    EjectedForSlowDisk => "ejected: slow disk",
    EjectedForSlowLink => "ejected: slow link",
    EjectedForUnusableDisk => "ejected: full or failed disk",
    FailedDisk => "sync or write failed",
    /// A disk was replaced by an empty one.
    EmptyDisk => "damage: empty disk",
    /// A backup was restored and marked as in doubt.
    MarkedCopy => "damage: old copy with the mark",
    /// A backup was restored without the mark.
    UnmarkedCopy => "damage: old copy without the mark",
    /// A bit of a file flipped.
    FlippedBit => "damage: flipped bit",
    /// A sector of a file was replaced by zeros.
    ZeroedSector => "damage: zeroed sector",
    /// The last write to a file was lost.
    LostWrite => "damage: lost write",
    /// The end of the last write to a file was lost.
    TornWrite => "damage: torn write",
    /// A write reached the wrong sector or the wrong file.
    MisdirectedWrite => "damage: misdirected write",
    /// Reads of a sector failed.
    ReadError => "damage: read error",
    /// A file lost its end.
    ShortenedFile => "damage: shortened file",
    /// A file disappeared.
    MissingFile => "damage: missing file",
    /// A directory disappeared.
    MissingDirectory => "damage: missing directory",
    /// A segment was damaged.
    DamagedSegment => "damaged file: segment",
    /// An index was damaged.
    DamagedIndex => "damaged file: index",
    /// A producer snapshot was damaged.
    DamagedSnapshot => "damaged file: snapshot",
    /// A `partition.state` was damaged.
    DamagedPartitionState => "damaged file: partition.state",
    /// A checkpoint was damaged.
    DamagedCheckpoint => "damaged file: checkpoint",
    /// A journal was damaged.
    DamagedJournal => "damaged file: journal",
    /// A file of the metadata log was damaged.
    DamagedMetadata => "damaged file: metadata log",
    /// A file of another kind was damaged.
    DamagedOtherFile => "damaged file: other",
    /// A disk was damaged while a partition or the quorum had no leader.
    DamageDuringElection => "damage during an election",
    /// A disk was damaged while another broker was down.
    DamageWhileOthersDown => "damage while another broker is down",
    /// A disk was damaged, and all brokers crashed.
    DamageWithAllDown => "damage with a crash of all brokers",
    /// Two disks were damaged at the same time.
    TwoDisksDamaged => "two disks damaged",
    /// A broker started with a damaged disk.
    StartWithDamage => "start with a damaged disk",
    /// A broker was complete again without a restart.
    RepairedWhileRunning => "complete after damage without a restart",
    /// A damaged disk was repaired.
    DamageRepaired => "damaged disk repaired",
    /// A disk had returned to an earlier state, and no reachable broker could know.
    UnrecognisedCopy => "loss: old state not recognisable",
    /// Records were lost after more damage than the topics tolerate.
    LossBeyondPromise => "loss: too many damaged disks",
    /// The cluster stopped after more damage than it tolerates.
    StoppedBeyondPromise => "stop: too many damaged disks",
    /// The last copy of a batch was set aside.
    LastCopySetAside => "last copy set aside",
    /// A disk had no room for a while.
    FullDisk => "disk full",
    /// A broker did not start because its disk was full.
    FullAtStart => "broker exited on a full disk",
    /// The machines were split into two partitions.
    Split => "machines split",
    BackToBack => "leader failed right after an election",
    QuorumElection => "quorum leader elected",
    /// A voter granted its vote.
    VoteGiven => "vote granted",
    /// Entries of the quorum's log were replaced.
    QuorumLogCut => "quorum entries replaced",
    /// A snapshot of the quorum's log was taken.
    Snapshot => "metadata snapshot taken",
    /// A leader's snapshot was installed.
    SnapshotInstalled => "metadata snapshot installed",
    /// A broker was fenced.
    Fenced => "broker fenced",
    /// A broker was unfenced.
    Unfenced => "broker unfenced",
    /// A partition got another leader.
    LeaderMoved => "partition leader moved",
    /// A partition was without a leader.
    Leaderless => "partition without leader",
    /// An ISR became smaller.
    IsrShrunk => "ISR shrunk",
    /// An ISR became larger.
    IsrGrown => "ISR grown",
    /// An ISR had only one member.
    IsrAlone => "ISR of one",
    /// A follower truncated records that the leader did not have.
    Truncated => "follower truncated",
    /// A batch was acknowledged.
    Acknowledged => "batch acknowledged",
    /// A batch that the log already had was acknowledged again.
    Duplicate => "retry acknowledged with the first offset",
    /// The client crate's producer sent a batch again.
    CrateRetried => "client crate: batch sent again",
    /// That producer raised its epoch and restarted its sequences.
    CrateEpochRaised => "client crate: epoch raised",
    /// That producer reported that a record may have been written.
    CrateUnknown => "client crate: possibly written",
    /// That producer reported that a record was not written.
    CrateUnwritten => "client crate: not written",
    /// A producer received an error because a broker is not the leader.
    NotLeader => "produce: not leader",
    /// A producer received an error because too few replicas are in sync.
    NotEnoughReplicas => "produce: not enough replicas",
    /// A producer received no response in time.
    NoResponse => "produce: no response",
    /// A producer received an error because a disk is full.
    DiskFull => "produce: disk full",
    /// A broker that is not a voter registered.
    Learner => "broker that does not vote registered",
    /// A reassignment began.
    Reassigning => "reassignment begun",
    /// A reassignment was completed.
    Reassigned => "reassignment completed",
    /// A replica was deleted.
    ReplicaDeleted => "replica deleted",
    /// The preferred leader was elected on request.
    Elected => "preferred leader elected",
    /// Records were deleted.
    RecordsDeleted => "records deleted",
    /// Retention deleted records by their age.
    RetainedByTime => "records deleted by time",
    /// Retention deleted records because of the size of the log.
    RetainedBySize => "records deleted by size",
    /// Retention deleted records without timestamps.
    RetainedWithoutTime => "records without timestamp deleted by time",
    /// After a crash, a log whose topic had used `write.caching` still had the records that it had
    /// reported as durable since then.
    DurableAfterCaching => "durable records kept after write.caching",
    /// A machine lost its power while its broker was starting.
    PowerCutAtStart => "power cut during a start",
    /// A broker started with other storage settings.
    StorageChanged => "start with other storage settings",
    /// A broker started with another address.
    AddressChanged => "start with another address",
    /// All brokers got other addresses at once.
    AllAddressesChanged => "other addresses for all brokers",
    /// A broker started at an address that another broker had before.
    AddressReused => "address of another broker taken",
    /// All leaders rejected records because of low disk space.
    SpaceLow => "records rejected on full disks",
    /// A topic was deleted while the disks were completely full.
    TopicDeletedOnFullDisk => "topic deleted on full disks",
    /// Records were deleted while the disks were completely full.
    RecordsDeletedOnFullDisk => "DeleteRecords on full disks",
    /// A lower retention deleted records while the disks were completely full.
    RetentionLoweredOnFullDisk => "retention lowered on full disks",
    /// Another broker took over from a leader whose disk reported free space, but rejected writes.
    QuotaReached => "leader replaced at its quota",
    /// Hundreds of topics were created.
    TopicsCreated => "hundreds of topics created",
    /// Hundreds of topics were deleted.
    TopicsDeleted => "hundreds of topics deleted",
    /// Compaction removed a batch, because all of its records were outdated.
    BatchCompacted => "batch compacted away",
    /// Compaction removed some records of a batch.
    BatchRewritten => "batch rewritten by compaction",
    /// Settings of a topic were changed.
    SettingsChanged => "topic settings changed",
    /// A follower deleted records that its leader had deleted.
    LogStartFollowed => "log start followed",
    /// A leader that was elected after an acknowledged deletion was checked.
    LedAfterDeletion => "leader elected after a deletion",
    /// The client crate's consumer returned records to the application.
    RecordsReturned => "client crate: records returned",
    /// That consumer started at the beginning of the log, because there was no committed offset or
    /// its records were deleted.
    PositionReset => "client crate: position reset",
    /// That consumer asked a new leader whether its position is in the log.
    PositionConfirmed => "client crate: position confirmed",
    /// That consumer gave up its partitions and committed the processed records.
    ShareHandedBack => "client crate: partitions revoked",
    /// A member got its assignment.
    Assigned => "group: member assigned",
    /// Offsets were committed.
    OffsetsCommitted => "group: offsets committed",
    /// A commit was rejected because of its member or generation.
    CommitFenced => "group: commit fenced",
    /// A member continued after a pause that was longer than its session timeout.
    ZombieMember => "group: zombie member",
    /// Another coordinator than before completed a generation.
    CoordinatorMoved => "group: coordinator moved",
    /// A coordinator received a request while it was loading its log.
    CoordinatorLoading => "group: coordinator loading",
    /// A transaction was committed.
    TransactionCommitted => "transaction committed",
    /// A producer aborted its transaction.
    TransactionAborted => "transaction aborted",
    /// A producer was replaced, and did not learn whether its transaction was committed.
    TransactionUnknown => "transaction with unknown result",
    /// A producer left its transaction open until the timeout.
    TransactionAbandoned => "transaction left to its timeout",
    /// A producer was replaced while it was running.
    TransactionalProducerFenced => "transactional producer fenced",
    /// A broker responded to an arbitrary request.
    ArbitraryRequest => "arbitrary request handled",
    /// After a crash, a log had less than before.
    TornTail => "log lost an unsynced tail",
    /// After a crash, a log had records that were never reported as durable.
    UnsyncedKept => "log kept an unsynced tail",
    /// Each step of a job failed, until health named it.
    FailedJobNamed => "health: failed job",
    /// The bucket refused requests, until health reported that.
    RefusingBucketNamed => "health: refusing bucket",
    /// The only replica of a partition had an unreadable sector.
    OnlyReplicaUnreadable => "health: unreadable replica",
    /// The faults ended, and the cluster became stable.
    Healed => "healed and live",
}

impl Branch {
    /// These occur in only a few of 1,000 seeds. Each has a stored seed in the simulator.
    pub const RARE: [Self; 5] = [
        Self::LastCopySetAside,
        Self::UnrecognisedCopy,
        Self::LossBeyondPromise,
        Self::RetainedWithoutTime,
        Self::MirrorWithUndo,
    ];
    /// This many seeds must reach the rare branches too.
    pub const RARE_SEEDS: u64 = 8_000;
}

/// Counts how often each branch occurred.
#[derive(Clone, Debug)]
pub struct Coverage {
    counts: Vec<u64>,
}

impl Default for Coverage {
    fn default() -> Self {
        Self { counts: vec![0; Branch::ALL.len()] }
    }
}

impl Coverage {
    /// Counts a branch.
    pub fn hit(&mut self, branch: Branch) {
        self.counts[branch as usize] += 1;
    }

    /// How often a branch occurred.
    #[must_use]
    pub fn count(&self, branch: Branch) -> u64 {
        self.counts[branch as usize]
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (count, more) in self.counts.iter_mut().zip(&other.counts) {
            *count += more;
        }
    }

    /// The branches that never occurred, although this many seeds should reach them.
    pub fn missing(&self, seeds: u64) -> impl Iterator<Item = Branch> + '_ {
        let is_expected =
            move |branch: &Branch| !Branch::RARE.contains(branch) || seeds >= Branch::RARE_SEEDS;
        Branch::ALL.iter().copied().filter(is_expected).filter(|branch| self.count(*branch) == 0)
    }
}
