//! The metadata log on the disk.
//!
//! Each entry of storage's [`EntryLog`] is an entry of the quorum, usually one batch of records
//! (see [`varve_metadata::encode_batch`]). It is durable when [`QuorumLog::persist`] returns. A
//! snapshot is the image as one batch. It replaces the entries before it, so that replay stays
//! short. The owner of the log and the initial voters are stored with the vote. A later change of
//! the configuration file therefore cannot change the meaning of the log.
//!
//! Nothing of a cluster version is stored before the format file of the data directory has that
//! version. A release that does not support it therefore exits before it reads or writes anything.
//!
//! A damaged log is set aside, and replaced by its readable beginning. That log is in doubt, like a
//! new or restored one, until the quorum has caught up. A broker that is a cluster by itself cannot
//! catch up. It continues only if no entry is missing, or if an operator has accepted the loss.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use varve_controller::ChangeError;
use varve_metadata::record::{ClusterIdRecord, MetadataRecord};
use varve_metadata::{ApplyError, DecodeError, MetadataImage, batch_version, decode_batch};
use varve_net::peers::internal_address;
use varve_protocol::release::{ClusterVersion, NewerVersion};
use varve_protocol::vocabulary::{BrokerId, DirectoryId, TimestampMs};
use varve_replication::quorum::{
    HardState, LogEntry, MalformedBytes, MembershipChange, Payload, Persist, QuorumDoubt,
    QuorumSnapshot, RecoveredQuorum,
};
use varve_sabotage::{self as sabotage, Sabotage};
use varve_storage::{
    Disk, Entry, EntryLog, EntryLogError, MIGRATED_VERSIONS, OpenMode, REPLACED_FILE,
    RESTORED_FILE, RecoveredEntries, SetAside, SetAsideReason, is_full, raise_directory_version,
    renew_dir, set_aside_shards,
};

/// The directory of the metadata log, inside the data directory.
pub const METADATA_DIRECTORY: &str = "metadata";
/// A snapshot is written after this many bytes of entries, or after the size of the last snapshot
/// if that is larger. All snapshots together therefore cost no more than the entries.
pub const SNAPSHOT_ENTRY_BYTES_MIN: u64 = 1 << 20;

/// A durable log of the quorum's entries, its vote and a snapshot.
pub trait QuorumLog: Send {
    /// Reserves space for an entry that is about to be proposed, so that it can be written even if
    /// the disk fills up.
    ///
    /// # Errors
    /// [`AppendError`]; nothing has changed.
    fn reserve(&mut self, entry_bytes: usize) -> Result<(), AppendError>;

    /// Makes the data of a quorum step durable. Can be repeated after
    /// [`AppendError::Full`].
    ///
    /// # Errors
    /// [`AppendError::Full`]: the disk is full. [`AppendError::Failed`]: it is unknown which bytes
    /// are on the disk, and nothing may be written until a restart.
    /// [`AppendError::Newer`], [`AppendError::Older`]: the broker has to exit.
    fn persist(&mut self, persist: &Persist) -> Result<(), AppendError>;

    /// Replaces the initial voters and the hard state while the log has no entries. Durable on
    /// return.
    ///
    /// # Errors
    /// [`AppendError`].
    fn adopt_voters(&mut self, voters: &[BrokerId], state: &HardState) -> Result<(), AppendError>;

    /// Sets aside a log whose committed entries the cluster has replaced, and continues with only
    /// this hard state. Also sets all partition logs aside, because their leader epochs may have
    /// been assigned again. They must not be open. Durable on return.
    ///
    /// # Errors
    /// [`AppendError`]; nothing may be written until a restart.
    fn discard(&mut self, state: &HardState) -> Result<(), AppendError>;

    /// Whether a snapshot should be written now.
    fn is_snapshot_due(&self) -> bool;

    /// Stores a snapshot, and removes the entries that it covers.
    ///
    /// # Errors
    /// [`AppendError::Failed`]: nothing may be written until a restart. A full disk is no error:
    /// the entries stay, and a snapshot is due later.
    fn compact(&mut self, snapshot: &QuorumSnapshot) -> Result<(), AppendError>;
}

/// The owner of a metadata log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOwner {
    pub broker: BrokerId,
    /// The id of the data directory, chosen when it was created.
    pub directory: DirectoryId,
    /// The initial voters. Entries of the log can change them.
    pub voters: Vec<BrokerId>,
}

/// The settings of a metadata log.
pub struct StoreOptions {
    /// This broker is a cluster by itself, so no other broker has the log.
    pub is_alone: bool,
    /// A snapshot is written after at least this many bytes of entries.
    pub snapshot_bytes_min: u64,
    /// The highest cluster version that this release supports.
    pub newest_version: ClusterVersion,
    /// The wall clock, for data that is set aside.
    pub clock: Box<dyn Fn() -> TimestampMs + Send>,
}

impl std::fmt::Debug for StoreOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreOptions").field("is_alone", &self.is_alone).finish_non_exhaustive()
    }
}

/// Why a write to the metadata log failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The disk is full; nothing has changed.
    #[error("failed to change the metadata: the disk is full; free some space and try again")]
    Full,
    /// The disk failed.
    #[error("{0}")]
    Failed(String),
    /// This release does not support the entries; nothing has changed.
    #[error(transparent)]
    Newer(#[from] NewerVersion),
    /// The controller runs a release from before the first cluster version; nothing has changed.
    #[error(
        "other brokers still run a release with cluster version {0}; stop all brokers, and then run \
         varve storage migrate with the data directory of each"
    )]
    Older(ClusterVersion),
}

impl From<AppendError> for ChangeError {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Full => Self::DiskFull,
            AppendError::Failed(reason) => Self::StoreFailed(reason),
            AppendError::Newer(_) | AppendError::Older(_) => Self::StoreFailed(error.to_string()),
        }
    }
}

/// Why the metadata cannot be read. Nothing was changed on the disk.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log itself cannot be opened.
    #[error("failed to open the metadata log: {0}")]
    Log(#[from] EntryLogError),
    /// A newer release has written it, and the format file of the data directory was damaged.
    #[error(transparent)]
    Newer(#[from] NewerVersion),
    /// An earlier release has written it, and the format file of the data directory does not show that.
    #[error(
        "the metadata log has cluster version {0}, which needs a migration; stop all brokers, and then \
         run varve storage migrate with the data directory of each"
    )]
    NeedsMigration(ClusterVersion),
    /// A snapshot or an entry has bytes that this version does not understand.
    #[error("failed to decode the metadata log at {location}: {reason}")]
    Decode {
        /// Which snapshot or entry.
        location: Location,
        /// What is wrong with it.
        reason: DecodeError,
    },
    /// A snapshot, an entry or the vote is not one that this version wrote.
    #[error("failed to decode the metadata log at {location}: {reason}")]
    Entry {
        /// Which snapshot, entry or vote.
        location: Location,
        /// What is wrong with it.
        reason: MalformedBytes,
    },
    /// Entries are missing, and no other broker has them.
    #[error(
        "the metadata log has lost entries, and no other broker has a copy: {reason}. Nothing was \
         changed. Restore the directory '{METADATA_DIRECTORY}' from a recent backup{}. Then run \
         'varve storage mark-restored'. The broker sets aside the logs of topics that the remaining \
         metadata does not know. Or keep all logs with 'varve recover'",
        if *readable > 0 { format!(", or keep it to continue with its first {readable} entries") } else { String::new() }
    )]
    Lost {
        /// What is damaged.
        reason: String,
        /// The last entry that can be read.
        readable: u64,
    },
    /// The data directory belongs to another broker.
    #[error(
        "the data directory belongs to broker {found}, but node.id is {expected}; correct \
         data_dir, or node.id if this is broker {found}"
    )]
    OtherBroker {
        /// The broker that owns the directory.
        found: BrokerId,
        /// The broker that tries to open it.
        expected: BrokerId,
    },
    /// The configuration names another cluster.
    #[error(
        "the data directory belongs to cluster {found}, but cluster.id is {expected}; set it to \
         {found}, or choose an empty data directory"
    )]
    OtherCluster {
        /// The cluster id in the log.
        found: String,
        /// The cluster id in the configuration.
        expected: String,
    },
    /// The configuration describes a single broker, but the log belongs to a larger cluster.
    #[error(
        "the data directory belongs to a cluster with the brokers {found:?}, but cluster.voters \
         has no other broker; restore cluster.voters"
    )]
    NotAlone { found: Vec<i32> },
    /// A snapshot or an entry contradicts what comes before it.
    #[error(
        "the metadata log is corrupt at {location}, although its checksums match: {reason}. Restore \
         the directory '{METADATA_DIRECTORY}' from a backup, and run 'varve storage mark-restored'"
    )]
    Apply {
        /// Which snapshot or entry.
        location: Location,
        /// What is wrong with it.
        reason: ApplyError,
    },
}

/// A location in the metadata log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// The snapshot that replaces all entries up to this index.
    Snapshot(u64),
    /// The entry of this index.
    Entry(u64),
    /// Term and vote.
    HardState,
}

impl std::fmt::Display for Location {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Snapshot(index) => write!(f, "snapshot at index {index}"),
            Self::Entry(index) => write!(f, "entry {index}"),
            Self::HardState => f.write_str("term and vote"),
        }
    }
}

/// The metadata log of a data directory. Owned by one thread.
#[derive(Debug)]
pub struct MetadataStore<D: Disk> {
    disk: D,
    log: EntryLog<D>,
    options: StoreOptions,
    owner: LogOwner,
    /// As it was written last.
    hard_state: HardState,
    /// A snapshot is written after at least this many bytes of entries.
    snapshot_due_bytes: u64,
    /// The format file has at least this version.
    directory_version: ClusterVersion,
}

/// The state that was recovered from a metadata log.
#[derive(Debug)]
pub struct RecoveredMetadata {
    /// The state from which the quorum continues.
    pub quorum: RecoveredQuorum,
    /// The image of the snapshot; the entries after it are not applied.
    pub image: MetadataImage,
    /// The cluster's id, as far as it is known to be committed.
    pub cluster_id: Option<String>,
    /// The internal addresses in all entries, committed or not. Brokers must reach each other
    /// before they can commit anything again.
    pub addresses: BTreeMap<BrokerId, String>,
}

impl<D: Disk> MetadataStore<D> {
    /// Opens the log and reads it. A new log gets the owner `owner`. A doubt is durable on return.
    ///
    /// # Errors
    /// [`OpenError`] when it was written by a later version, belongs to another broker or cluster,
    /// or has lost entries that no other broker has.
    pub fn open(
        disk: D,
        owner: LogOwner,
        options: StoreOptions,
    ) -> Result<(Self, RecoveredMetadata), OpenError> {
        let now = (options.clock)();
        if !options.is_alone {
            renew_dir(&disk, METADATA_DIRECTORY, now).map_err(io_error)?;
        }
        let mut found = FoundLog::read(&disk)?;
        let owner = match found.owner.take() {
            // An operator has copied the log of another broker, but not its whole data directory.
            Some(other)
                if found.is_restored
                    && other.broker != owner.broker
                    && found.keeper != Some(other.broker) =>
            {
                LogOwner { voters: other.voters, ..owner }
            }
            Some(found) => check_owner(found, &owner)?,
            None => owner,
        };
        let hard_state = found.choose_hard_state(&owner, options.is_alone)?;
        let recovered = decode_log(&found.content, hard_state, options.newest_version)?;
        if options.is_alone {
            check_alone(&recovered.quorum, owner.broker)?;
        }
        let directory_version =
            version_of(recovered.quorum.snapshot.as_ref(), &recovered.quorum.entries);
        if directory_version > ClusterVersion::FIRST
            && varve_storage::directory_version(&disk).map_err(io_error)? < Some(directory_version)
        {
            raise_directory_version(&disk, directory_version).map_err(io_error)?;
        }
        let log = found.into_log(&disk, encode_vote(&hard_state, &owner), now)?;
        let snapshot = recovered.quorum.snapshot.as_ref();
        let snapshot_bytes = snapshot.map_or(0, |snapshot| snapshot.data.len() as u64);
        let snapshot_due_bytes = options.snapshot_bytes_min.max(snapshot_bytes);
        Ok((
            Self { disk, log, options, owner, hard_state, snapshot_due_bytes, directory_version },
            recovered,
        ))
    }

    #[must_use]
    pub fn owner(&self) -> &LogOwner {
        &self.owner
    }
}

impl<D: Disk> QuorumLog for MetadataStore<D> {
    fn reserve(&mut self, entry_bytes: usize) -> Result<(), AppendError> {
        // The vote is written beside it.
        self.log.reserve(2, entry_bytes + VOTE_BYTES_MAX).map_err(rejected)
    }

    fn persist(&mut self, persist: &Persist) -> Result<(), AppendError> {
        let versions = versions_of(persist.snapshot.as_ref(), &persist.entries);
        if let Some(oldest) = versions.min().filter(|oldest| *oldest < ClusterVersion::FIRST) {
            return Err(AppendError::Older(oldest));
        }
        self.require_version(version_of(persist.snapshot.as_ref(), &persist.entries))?;
        if let Some(snapshot) = &persist.snapshot {
            self.install(snapshot)?;
        }
        if let Some(first) = persist.entries.first() {
            self.log.truncate_from(first.index).map_err(rejected)?;
            let entry = |entry: &LogEntry| Entry {
                index: entry.index,
                term: entry.term,
                data: entry.payload.encode(),
            };
            let entries: Vec<Entry> = persist.entries.iter().map(entry).collect();
            self.log.append(&entries).map_err(rejected)?;
        }
        if let Some(state) = &persist.hard_state {
            // The leader sends the commit index again after a restart. It is therefore written only
            // together with entries or a vote, which need a sync anyway.
            let has_voted =
                (state.term, state.vote) != (self.hard_state.term, self.hard_state.vote);
            let is_alone = persist.entries.is_empty() && persist.snapshot.is_none();
            if !has_voted && is_alone && !persist.is_kept {
                return Ok(());
            }
            let mut kept = *state;
            if sabotage::is_on(Sabotage::ForgetVote) {
                kept.vote = None;
            }
            self.log.set_hard_state(&encode_vote(&kept, &self.owner)).map_err(rejected)?;
            self.hard_state = *state;
        }
        self.log.sync().map_err(rejected)
    }

    fn adopt_voters(&mut self, voters: &[BrokerId], state: &HardState) -> Result<(), AppendError> {
        self.owner.voters = voters.to_vec();
        self.hard_state = *state;
        self.log.set_hard_state(&encode_vote(state, &self.owner)).map_err(rejected)?;
        self.log.sync().map_err(rejected)
    }

    fn discard(&mut self, state: &HardState) -> Result<(), AppendError> {
        let disk = &self.disk;
        let now = (self.options.clock)();
        // The partition logs go first. After a crash, the old metadata shows the divergence again.
        let item = set_aside_shards(disk, SetAsideReason::Diverged, now).and_then(|()| {
            SetAside::create(disk, SetAsideReason::Diverged, METADATA_DIRECTORY, now)
        });
        let item = item.map_err(io_error).map_err(rejected)?;
        let hard_state = Some(encode_vote(state, &self.owner));
        let content = RecoveredEntries { hard_state, ..RecoveredEntries::default() };
        self.log = EntryLog::replace(disk, METADATA_DIRECTORY, content, item).map_err(rejected)?;
        self.hard_state = *state;
        self.snapshot_due_bytes = self.options.snapshot_bytes_min;
        Ok(())
    }

    fn is_snapshot_due(&self) -> bool {
        self.log.size_bytes() >= self.snapshot_due_bytes
    }

    fn compact(&mut self, snapshot: &QuorumSnapshot) -> Result<(), AppendError> {
        let has_room = self.disk.space_guard().can_spare(&self.disk, snapshot.data.len() as u64);
        match if has_room { self.install(snapshot) } else { Err(AppendError::Full) } {
            Err(AppendError::Full) => {
                self.snapshot_due_bytes += self.options.snapshot_bytes_min;
                tracing::warn!("disk full, postponing metadata snapshot");
                Ok(())
            }
            other => other,
        }
    }
}

impl<D: Disk> MetadataStore<D> {
    fn require_version(&mut self, version: ClusterVersion) -> Result<(), AppendError> {
        if version <= self.directory_version || sabotage::is_on(Sabotage::KeepDirectoryVersion) {
            return Ok(());
        }
        if !sabotage::is_on(Sabotage::AcceptAnyRelease) {
            version.check(self.options.newest_version)?;
        }
        raise_directory_version(&self.disk, version).map_err(|error| match is_full(&error) {
            true => AppendError::Full,
            false => AppendError::Failed(error.to_string()),
        })?;
        self.directory_version = version;
        Ok(())
    }

    fn install(&mut self, snapshot: &QuorumSnapshot) -> Result<(), AppendError> {
        let data = snapshot.encode_data();
        let installed = self.log.install_snapshot(snapshot.index, snapshot.term, &data);
        installed.map_err(rejected)?;
        self.snapshot_due_bytes = self.options.snapshot_bytes_min.max(data.len() as u64);
        // A broker that falls behind needs the controller's snapshot to learn of deletions.
        self.disk.space_guard().enlarge_reserve(data.len() as u64);
        Ok(())
    }
}

/// What is readable of a metadata log.
#[derive(Debug)]
pub struct InspectedLog {
    pub owner: LogOwner,
    pub quorum: RecoveredQuorum,
    /// With all entries, committed or not.
    pub image: MetadataImage,
    /// Whether it is neither damaged nor in doubt.
    pub is_intact: bool,
}

/// Reads a metadata log, and changes nothing. `None` if it names no owner.
///
/// # Errors
/// [`OpenError`].
pub fn inspect_log<D: Disk>(disk: &D) -> Result<Option<InspectedLog>, OpenError> {
    let left = EntryLog::salvage(disk, METADATA_DIRECTORY)?;
    let vote = left.synced_hard_state.as_ref().or(left.recovered.hard_state.as_ref());
    let invalid = |reason| OpenError::Entry { location: Location::HardState, reason };
    let Some((state, owner)) = vote.map(decode_vote).transpose().map_err(invalid)? else {
        return Ok(None);
    };
    let RecoveredMetadata { quorum, mut image, .. } =
        decode_log(&left.recovered, state, ClusterVersion::NEWEST)?;
    for LogEntry { index, payload, .. } in &quorum.entries {
        if let Payload::Data(data) = payload {
            replay(&mut image, data, Location::Entry(*index), ClusterVersion::NEWEST)?;
        }
    }
    let is_intact = left.is_complete
        && state.doubt.is_none()
        && is_marked_restored(disk).is_ok_and(|is_marked| !is_marked);
    Ok(Some(InspectedLog { owner, quorum, image, is_intact }))
}

/// Replaces whatever is left of the log by an empty one. Durable on return.
pub fn set_log_aside<D: Disk>(
    disk: &D,
    owner: &LogOwner,
    now: TimestampMs,
) -> Result<(), OpenError> {
    renew_dir(disk, METADATA_DIRECTORY, now).map_err(io_error)?;
    let item = SetAside::create(disk, SetAsideReason::Corrupt, METADATA_DIRECTORY, now);
    let hard_state = Some(encode_vote(&HardState::default(), owner));
    let content = RecoveredEntries { hard_state, ..RecoveredEntries::default() };
    EntryLog::replace(disk, METADATA_DIRECTORY, content, item.map_err(io_error)?)?;
    Ok(())
}

/// Whether an operator has marked the log as restored.
pub fn is_marked_restored(disk: &impl Disk) -> std::io::Result<bool> {
    has_file(disk, METADATA_DIRECTORY, RESTORED_FILE)
}

/// Keeps later starts from using this directory, until an operator marks it as restored. Durable on return.
/// The mark is outside the directory of the log, which a start replaces if it is unreadable.
pub fn mark_replaced(disk: &impl Disk) -> std::io::Result<()> {
    disk.open(REPLACED_FILE, OpenMode::Replace)?;
    disk.sync_dir("")
}

pub fn is_marked_replaced(disk: &impl Disk) -> Result<bool, OpenError> {
    has_file(disk, "", REPLACED_FILE)
        .map_err(|source| EntryLogError::Io { path: REPLACED_FILE.to_owned(), source }.into())
}

fn has_file(disk: &impl Disk, directory: &str, name: &str) -> std::io::Result<bool> {
    match disk.list(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        listed => Ok(listed?.iter().any(|entry| entry.name == name)),
    }
}

/// What a start finds in the directory of the log.
struct FoundLog<D: Disk> {
    /// None if the files have to be replaced.
    log: Option<EntryLog<D>>,
    content: RecoveredEntries,
    hard_state: Option<HardState>,
    owner: Option<LogOwner>,
    /// The broker that has used this data directory last, if the log is marked as restored.
    keeper: Option<BrokerId>,
    /// What is wrong with the log.
    damage: Option<String>,
    /// Nothing shows that an entry is missing.
    is_complete: bool,
    /// An operator has marked the log as restored.
    is_restored: bool,
}

impl<D: Disk> FoundLog<D> {
    fn read(disk: &D) -> Result<Self, OpenError> {
        let decode = |bytes: Option<&Bytes>| {
            let vote = bytes.map(decode_vote).transpose();
            let vote =
                vote.map_err(|reason| OpenError::Entry { location: Location::HardState, reason });
            vote.map(Option::unzip)
        };
        let is_restored = is_marked_restored(disk).map_err(io_error)?;
        // Opening the log replaces its synced end.
        let left = is_restored.then(|| EntryLog::salvage(disk, METADATA_DIRECTORY)).transpose()?;
        let (_, keeper) = decode(left.and_then(|left| left.synced_hard_state).as_ref())?;
        let (log, content, copy, damage, is_complete) =
            match EntryLog::open(disk.clone(), METADATA_DIRECTORY) {
                Ok((log, content)) => (Some(log), content, None, None, true),
                Err(error @ EntryLogError::Corrupt { .. }) => {
                    let left = EntryLog::salvage(disk, METADATA_DIRECTORY)?;
                    let damage = Some(error.to_string());
                    (None, left.recovered, left.synced_hard_state, damage, left.is_complete)
                }
                Err(error) => return Err(error.into()),
            };
        let (own, own_owner) = decode(content.hard_state.as_ref())?;
        let (copy, copy_owner) = decode(copy.as_ref())?;
        // The commit index of the copy may refer to other entries than the remaining ones.
        let commit = own.map_or(0, |state| state.commit);
        let newest = own.into_iter().chain(copy).max_by_key(|state| (state.term, state.vote));
        let mut found = Self {
            log,
            content,
            hard_state: newest.map(|state| HardState { commit, ..state }),
            owner: copy_owner.or(own_owner),
            damage,
            is_complete,
            keeper: keeper.map(|owner| owner.broker),
            is_restored,
        };
        let last = found.last();
        if commit > last {
            let reason = format!("it ends at entry {last}, but entry {commit} was committed");
            found.damage.get_or_insert(reason);
            found.is_complete = false;
        }
        Ok(found)
    }

    fn last(&self) -> u64 {
        let snapshot = self.content.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        self.content.entries.last().map_or(snapshot, |entry| entry.index)
    }

    fn choose_hard_state(&self, owner: &LogOwner, is_alone: bool) -> Result<HardState, OpenError> {
        let mut state = self.hard_state.unwrap_or_default();
        state.commit = state.commit.min(self.last());
        let is_new = self.hard_state.is_none() && self.last() == 0;
        if is_alone {
            if !self.is_complete && !self.is_restored {
                let reason = self.damage.clone().unwrap_or_default();
                return Err(OpenError::Lost { reason, readable: self.last() });
            }
            state.doubt = None;
        } else if sabotage::is_on(Sabotage::TrustDamagedMetadata) && !is_new {
            state.doubt = None;
        } else if self.is_restored {
            state.doubt = Some(QuorumDoubt::Restored);
        } else if self.damage.is_some() || is_new {
            state.doubt = Some(QuorumDoubt::Lost);
        }
        if self.damage.is_some() && owner.voters == [owner.broker] {
            // Without a term, the only first voter would create a new cluster.
            state.term = state.term.max(1);
        }
        Ok(state)
    }

    /// Makes the log durable with this vote, and then removes the operator's mark.
    fn into_log(self, disk: &D, vote: Bytes, now: TimestampMs) -> Result<EntryLog<D>, OpenError> {
        let last_index = self.last();
        let log = if let Some(mut log) = self.log {
            if log.hard_state() != Some(&vote) {
                log.set_hard_state(&vote)?;
                log.sync()?;
            }
            log
        } else {
            let item = SetAside::create(disk, SetAsideReason::Corrupt, METADATA_DIRECTORY, now);
            let content = RecoveredEntries { hard_state: Some(vote), ..self.content };
            EntryLog::replace(disk, METADATA_DIRECTORY, content, item.map_err(io_error)?)?
        };
        if let Some(reason) = self.damage {
            tracing::error!(
                reason,
                last_index,
                "found a damaged metadata log, continuing with its readable entries; check the disk"
            );
        }
        if self.is_restored {
            tracing::warn!(last_index, "found a metadata log that was restored from a backup");
            let removed = disk.remove(&format!("{METADATA_DIRECTORY}/{RESTORED_FILE}"));
            removed.and_then(|()| disk.sync_dir(METADATA_DIRECTORY)).map_err(io_error)?;
        }
        Ok(log)
    }
}

fn io_error(source: std::io::Error) -> EntryLogError {
    EntryLogError::Io { path: METADATA_DIRECTORY.to_owned(), source }
}

/// The highest cluster version of these batches.
fn version_of(snapshot: Option<&QuorumSnapshot>, entries: &[LogEntry]) -> ClusterVersion {
    versions_of(snapshot, entries).max().unwrap_or_default()
}

fn versions_of<'a>(
    snapshot: Option<&'a QuorumSnapshot>,
    entries: &'a [LogEntry],
) -> impl Iterator<Item = ClusterVersion> {
    let batches = entries.iter().filter_map(|entry| match &entry.payload {
        Payload::Data(data) => Some(data),
        _ => None,
    });
    let batches = batches.chain(snapshot.map(|snapshot| &snapshot.data));
    batches.filter_map(|data| batch_version(data))
}

fn decode_at(
    data: &[u8],
    location: Location,
    newest: ClusterVersion,
) -> Result<Vec<MetadataRecord>, OpenError> {
    let version = batch_version(data).unwrap_or_default();
    version.check(newest)?;
    if MIGRATED_VERSIONS.contains(&version) {
        return Err(OpenError::NeedsMigration(version));
    }
    decode_batch(data).map_err(|reason| OpenError::Decode { location, reason })
}

fn replay(
    image: &mut MetadataImage,
    data: &[u8],
    location: Location,
    newest: ClusterVersion,
) -> Result<(), OpenError> {
    let applied = image.apply_all(&decode_at(data, location, newest)?);
    applied.map(drop).map_err(|reason| OpenError::Apply { location, reason })
}

fn decode_log(
    content: &RecoveredEntries,
    hard_state: HardState,
    newest: ClusterVersion,
) -> Result<RecoveredMetadata, OpenError> {
    let mut image = MetadataImage::default();
    let mut snapshot = None;
    if let Some(stored) = content.snapshot.clone() {
        let location = Location::Snapshot(stored.index);
        let decoded = QuorumSnapshot::decode(stored.index, stored.term, stored.data);
        let decoded = decoded.map_err(|reason| OpenError::Entry { location, reason })?;
        replay(&mut image, &decoded.data, location, newest)?;
        snapshot = Some(decoded);
    }
    let mut cluster_id = Some(image.cluster_id().to_owned()).filter(|id| !id.is_empty());
    let mut addresses = BTreeMap::new();
    let mut entries = Vec::new();
    for Entry { index, term, data } in content.entries.iter().cloned() {
        let location = Location::Entry(index);
        let payload =
            Payload::decode(data).map_err(|reason| OpenError::Entry { location, reason })?;
        // An entry that cannot be decoded is rejected now, not when it is committed.
        if let Payload::Data(data) = &payload {
            for record in decode_at(data, location, newest)? {
                match record {
                    MetadataRecord::ClusterId(ClusterIdRecord { id })
                        if index <= hard_state.commit =>
                    {
                        cluster_id = Some(id);
                    }
                    MetadataRecord::RegisterBroker(broker) => {
                        let address = internal_address(&broker.endpoints);
                        addresses.extend(address.map(|address| (broker.id, address)));
                    }
                    _ => {}
                }
            }
        }
        entries.push(LogEntry { index, term, payload });
    }
    let quorum = RecoveredQuorum { hard_state: Some(hard_state), snapshot, entries };
    Ok(RecoveredMetadata { quorum, image, cluster_id, addresses })
}

/// Checks that the log of a broker that is a cluster by itself has no other members.
fn check_alone(quorum: &RecoveredQuorum, own: BrokerId) -> Result<(), OpenError> {
    let members = quorum.snapshot.iter().map(|snapshot| &snapshot.membership);
    let mut others: BTreeSet<BrokerId> = members
        .flat_map(|members| members.voters.iter().chain(&members.learners))
        .copied()
        .collect();
    for entry in &quorum.entries {
        if let Payload::Membership(
            MembershipChange::AddVoter(id) | MembershipChange::AddLearner(id),
        ) = entry.payload
        {
            others.insert(id);
        }
    }
    others.remove(&own);
    if others.is_empty() {
        return Ok(());
    }
    Err(OpenError::NotAlone { found: others.iter().map(|id| id.0).collect() })
}

/// With five voters, the vote has 66 bytes.
const VOTE_BYTES_MAX: usize = 256;

/// Encodes the vote and the owner of the log.
///
/// ```text
/// hard state, 22 bytes · broker i32 · directory u128 · number of voters u32 · their ids
/// ```
fn encode_vote(state: &HardState, owner: &LogOwner) -> Bytes {
    let mut out = BytesMut::from(&state.encode()[..]);
    out.put_i32(owner.broker.0);
    out.put_u128(owner.directory.0);
    out.put_u32(u32::try_from(owner.voters.len()).expect("voters are few"));
    for voter in &owner.voters {
        out.put_i32(voter.0);
    }
    out.freeze()
}

fn decode_vote(bytes: &Bytes) -> Result<(HardState, LogOwner), MalformedBytes> {
    const SHORT: MalformedBytes = MalformedBytes("wrong size");
    let mut rest = &bytes[..];
    let state = HardState::decode(&mut rest)?;
    let broker = BrokerId(rest.try_get_i32().map_err(|_| SHORT)?);
    let directory = DirectoryId(rest.try_get_u128().map_err(|_| SHORT)?);
    let count = rest.try_get_u32().map_err(|_| SHORT)? as usize;
    if rest.len() != count.saturating_mul(4) {
        return Err(SHORT);
    }
    let voters = (0..count).map(|_| BrokerId(rest.get_i32())).collect();
    Ok((state, LogOwner { broker, directory, voters }))
}

fn check_owner(found: LogOwner, expected: &LogOwner) -> Result<LogOwner, OpenError> {
    if found.broker != expected.broker {
        return Err(OpenError::OtherBroker { found: found.broker, expected: expected.broker });
    }
    if expected.voters == [expected.broker] && found.voters != expected.voters {
        let found = found.voters.iter().map(|voter| voter.0).collect();
        return Err(OpenError::NotAlone { found });
    }
    Ok(found)
}

fn rejected(error: EntryLogError) -> AppendError {
    match error {
        EntryLogError::DiskFull => AppendError::Full,
        // The planner bounds a batch far below the largest entry, and indexes follow each other:
        // any other error means that the log is unusable.
        other => AppendError::Failed(other.to_string()),
    }
}
