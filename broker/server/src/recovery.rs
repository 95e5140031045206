//! Forms a new quorum from the data directories that survive a disaster. All brokers are stopped.
//!
//! Only the directory with the newest metadata is changed. Its broker becomes the only voter, and the
//! other survivors follow it when they start.

use std::collections::BTreeMap;

use bytes::Bytes;
pub use varve_controller::plan::{Loss, RecoveredPartition, RecoveryPlan, Survivor};
use varve_controller::plan::{SurvivingLog, plan_recovery};
use varve_metadata::events::list;
use varve_net::peers::internal_address;
use varve_protocol::codec::{Message, Reader, Writer};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, TimestampMs, TopicIdPartition};
use varve_replication::LogEnd;
use varve_replication::quorum::Membership;
use varve_storage::{CheckProgress, CheckedLog, Disk, check};

use crate::metadata_log::store::{InspectedLog, QuorumLog, SNAPSHOT_ENTRY_BYTES_MIN, inspect_log};
use crate::metadata_log::{AppendError, MetadataStore, OpenError, StoreOptions};

/// The first bytes of a scan in a file.
const SCAN_MAGIC: &[u8] = b"VRVSCAN0";

/// Why a cluster cannot be recovered. Nothing was changed, unless a write has failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Write(#[from] AppendError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("the metadata log is missing or empty; a recovery needs the metadata of a survivor")]
    NoMetadata,
    #[error("broker {0} is given twice")]
    Twice(BrokerId),
    #[error("brokers {0} and {1} belong to different clusters")]
    OtherCluster(BrokerId, BrokerId),
    #[error("an earlier recovery has declared the data directory of broker {0} lost; leave it out")]
    AlreadyLost(BrokerId),
    #[error("no recovery is needed, because a majority of the voters {} survives; start these brokers", list(.0))]
    NotNeeded(Vec<BrokerId>),
}

/// Reads every byte of a data directory, and changes nothing.
///
/// # Errors
/// [`RecoveryError`].
pub fn scan(
    disk: &impl Disk,
    shard_count: u32,
    on_progress: impl FnMut(CheckProgress),
) -> Result<Survivor, RecoveryError> {
    let InspectedLog { owner, quorum, image, is_intact } =
        inspect_log(disk)?.ok_or(RecoveryError::NoMetadata)?;
    let log = |(name, log): (TopicIdPartition, CheckedLog)| SurvivingLog {
        topic_id: name.topic_id,
        partition: name.partition,
        end: LogEnd { epoch: Some(log.epoch).filter(|epoch| epoch.0 >= 0), offset: log.end },
        is_intact: log.is_intact,
    };
    let (last_term, last_index) = quorum.last_position();
    Ok(Survivor {
        broker: owner.broker,
        directory: owner.directory,
        cluster_id: image.cluster_id().to_owned(),
        term: quorum.hard_state.map_or(0, |state| state.term).max(last_term),
        last_term,
        last_index,
        is_intact,
        logs: check(disk, shard_count, on_progress)?.ends.into_iter().map(log).collect(),
    })
}

/// A scan as a file, to be copied to another machine. It ends with a CRC-32C.
#[must_use]
pub fn encode_scan(survivor: &Survivor) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.put(SCAN_MAGIC);
    survivor.encode(&mut writer, 0).expect("the cluster ID was encoded in the metadata");
    let bytes = writer.into_bytes();
    [&bytes[..], &crc32c::crc32c(&bytes).to_be_bytes()].concat()
}

/// `None` if the file is no intact scan.
#[must_use]
pub fn decode_scan(file: &[u8]) -> Option<Survivor> {
    let (bytes, crc) = file.split_last_chunk()?;
    let body =
        bytes.strip_prefix(SCAN_MAGIC).filter(|_| crc32c::crc32c(bytes).to_be_bytes() == *crc)?;
    Survivor::decode(&mut Reader::new(Bytes::copy_from_slice(body)), 0).ok()
}

/// The position in `survivors` of the one with the newest metadata.
///
/// # Errors
/// [`RecoveryError`] if they are not different brokers of one cluster.
pub fn choose_voter(survivors: &[Survivor]) -> Result<usize, RecoveryError> {
    // The lowest ID wins among equals, so that each machine makes the same choice.
    let rank = |(_, it): &(usize, &Survivor)| (it.last_term, it.last_index, -it.broker.0);
    let newest =
        survivors.iter().enumerate().filter(|(_, it)| !it.cluster_id.is_empty()).max_by_key(rank);
    let (position, voter) = newest.ok_or(RecoveryError::NoMetadata)?;
    for (index, other) in survivors.iter().enumerate() {
        if !other.cluster_id.is_empty() && other.cluster_id != voter.cluster_id {
            return Err(RecoveryError::OtherCluster(voter.broker, other.broker));
        }
        if survivors[..index].iter().any(|it| it.broker == other.broker) {
            return Err(RecoveryError::Twice(other.broker));
        }
    }
    Ok(position)
}

/// A recovery that is planned on the data directory of the new voter.
#[derive(Debug)]
pub struct Recovery {
    pub plan: RecoveryPlan,
    /// The last known addresses at which the brokers listen for each other.
    pub addresses: BTreeMap<BrokerId, String>,
    log: InspectedLog,
    membership: Membership,
    term: u64,
}

impl Recovery {
    /// `disk` belongs to the survivor that [`choose_voter`] has chosen. Changes nothing.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub fn plan(disk: &impl Disk, survivors: &[Survivor]) -> Result<Self, RecoveryError> {
        let log = inspect_log(disk)?.ok_or(RecoveryError::NoMetadata)?;
        if let Some(lost) = survivors.iter().find(|it| log.image.is_lost(it.directory)) {
            return Err(RecoveryError::AlreadyLost(lost.broker));
        }
        let voters = log.quorum.last_voters(&log.owner.voters);
        let intact = survivors.iter().filter(|it| it.is_intact && voters.contains(&it.broker));
        if intact.count() > voters.len() / 2 {
            return Err(RecoveryError::NotNeeded(voters));
        }
        let others = survivors.iter().map(|it| it.broker).filter(|id| *id != log.owner.broker);
        let mut learners: Vec<_> = others.collect();
        learners.sort_unstable();
        let addresses =
            log.image.brokers().filter_map(|it| Some((it.id, internal_address(&it.endpoints)?)));
        Ok(Self {
            plan: plan_recovery(&log.image, survivors),
            addresses: addresses.collect(),
            membership: Membership { voters: vec![log.owner.broker], learners },
            term: survivors.iter().map(|it| it.term).max().unwrap_or(0) + 1,
            log,
        })
    }

    /// Replaces the metadata log on the disk that the recovery was planned on. The caller must have
    /// locked the data directory. Durable on return.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub fn apply(self, disk: impl Disk, now: TimestampMs) -> Result<(), RecoveryError> {
        let options = StoreOptions {
            is_alone: false,
            snapshot_bytes_min: SNAPSHOT_ENTRY_BYTES_MIN,
            newest_version: ClusterVersion::NEWEST,
            clock: Box::new(move || now),
        };
        let (mut store, _) = MetadataStore::open(disk, self.log.owner, options)?;
        let data = self.plan.image.to_snapshot();
        Ok(store.persist(&self.log.quorum.refound(self.membership, self.term, data))?)
    }
}
