//! Forms a new quorum from the data directories that survive a disaster. All brokers are stopped.
//!
//! A plan depends only on the scans of all survivors, so each machine can compute it and apply it to
//! its own directory. The broker with the newest metadata becomes the only voter. If none has
//! any, the labels of the logs take its place.

pub(crate) mod label_file;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use varve_cluster::metadata_log::store::{
    InspectedLog, QuorumLog, SNAPSHOT_ENTRY_BYTES_MIN, inspect_log, set_log_aside,
};
use varve_cluster::metadata_log::{AppendError, LogOwner, MetadataStore, OpenError, StoreOptions};
use varve_controller::plan::{Label, SurvivingLog, plan_recovery};
pub use varve_controller::plan::{Loss, RecoveredPartition, RecoveryPlan, Survivor};
use varve_metadata::events::list;
use varve_metadata::{MetadataImage, batch_version, decode_batch};
use varve_net::peers::internal_address;
use varve_protocol::codec::{Message, Reader, Writer};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, TimestampMs, TopicIdPartition};
use varve_replication::LogEnd;
use varve_replication::quorum::{Membership, Persist, QuorumSnapshot, RecoveredQuorum};
use varve_storage::{CheckProgress, Disk, check};

use self::label_file::{load_label, save_label};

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
    #[error("there is neither metadata nor a log to recover; leave this data directory out")]
    NoMetadata,
    #[error(
        "the scan of broker {0} has invalid metadata; scan its directory again with this release"
    )]
    InvalidScan(BrokerId),
    #[error(
        "broker {0} is given twice, with different contents; scan its directory again. If it has two directories, name the one whose records you want to keep"
    )]
    Twice(BrokerId),
    #[error(
        "brokers {0} and {1} belong to different clusters. If separate recoveries have rebuilt them \
         from labels, move their directories 'metadata' away, and recover all survivors together. \
         Include those that were started empty since then"
    )]
    OtherCluster(BrokerId, BrokerId),
    #[error(
        "an earlier recovery has declared the data directory of broker {0} lost; leave it out. If that \
         was a mistake, stop all brokers, move the directory 'metadata' of each one away, and recover \
         them together. Include those that were started empty since then"
    )]
    AlreadyLost(BrokerId),
    #[error(
        "no recovery is needed: most voters are intact (brokers {}); start these brokers",
        list(.0)
    )]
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
    let ends = check(disk, shard_count, on_progress)?.ends;
    let mut labels: Vec<_> = ends.keys().filter_map(|name| load_label(disk, name)).collect();
    labels.sort_by_key(|label| (label.topic_id, std::cmp::Reverse(label.metadata_index)));
    labels.dedup_by_key(|label| label.topic_id);
    let logs = ends.into_iter().map(|(name, log)| {
        // As in the report for an election.
        let confirmed = log.confirmed_epoch.filter(|_| log.is_intact);
        let epoch = confirmed.max(Some(log.epoch)).filter(|epoch| epoch.0 >= 0);
        let end = LogEnd { epoch, offset: log.end };
        let is_intact = log.is_intact;
        SurvivingLog {
            topic_id: name.topic_id,
            partition: name.partition,
            start: log.start,
            end,
            is_intact,
        }
    });
    let logs = logs.collect();
    let newest = labels.iter().max_by_key(|label| label.metadata_index).cloned();
    match (inspect_log(disk), newest) {
        (Ok(Some(log)), newest) if log.image.topics_created() > 0 || newest.is_none() => {
            let InspectedLog { owner, quorum, image, is_intact } = log;
            let term = quorum.hard_state.map_or(0, |state| state.term);
            let all = quorum.into_snapshot(owner.voters, image.to_snapshot());
            Ok(Survivor {
                broker: owner.broker,
                directory: owner.directory,
                cluster_id: image.cluster_id().to_owned(),
                term: term.max(all.term),
                last_term: all.term,
                last_index: all.index,
                metadata: all.encode_data(),
                is_intact,
                logs,
                labels,
            })
        }
        // A start without the metadata may have created a new cluster, which has no topics.
        (Ok(_), Some(Label { broker, directory, cluster_id, .. })) => {
            Ok(Survivor { broker, directory, cluster_id, logs, labels, ..Survivor::default() })
        }
        (Err(error), _) => Err(error.into()),
        (Ok(_), None) => Err(RecoveryError::NoMetadata),
    }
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

/// The survivor with the newest metadata. `survivors` are sorted by broker.
fn choose_voter(survivors: &[Survivor]) -> Result<&Survivor, RecoveryError> {
    // The lowest ID wins among equals, so that each machine makes the same choice.
    let rank = |survivor: &&Survivor| {
        // A recovery that was planned with an old scan must not hide newer metadata.
        let log = QuorumSnapshot::decode(
            survivor.last_index,
            survivor.last_term,
            survivor.metadata.clone(),
        );
        let last = (survivor.last_term, survivor.last_index);
        (log.map_or(last, |log| log.last_evidence()), last, survivor.is_intact, -survivor.broker.0)
    };
    let newest =
        survivors.iter().filter(|survivor| !survivor.cluster_id.is_empty()).max_by_key(rank);
    let voter = newest.ok_or(RecoveryError::NoMetadata)?;
    if let Some(pair) = survivors.windows(2).find(|pair| pair[0].broker == pair[1].broker) {
        return Err(RecoveryError::Twice(pair[0].broker));
    }
    // Each recovery from labels gives them a new cluster ID, but the random IDs of topics stay.
    let topics: BTreeSet<_> = voter.labels.iter().map(|label| label.topic_id).collect();
    let is_related = |survivor: &Survivor| {
        voter.metadata.is_empty()
            && survivor.labels.iter().any(|label| topics.contains(&label.topic_id))
    };
    let is_foreign = |survivor: &&Survivor| {
        !survivor.cluster_id.is_empty()
            && survivor.cluster_id != voter.cluster_id
            && !is_related(survivor)
    };
    match survivors.iter().find(is_foreign) {
        Some(other) => Err(RecoveryError::OtherCluster(voter.broker, other.broker)),
        None => Ok(voter),
    }
}

fn metadata_of(survivor: &Survivor) -> Option<(QuorumSnapshot, MetadataImage)> {
    let Survivor { last_index, last_term, metadata, .. } = survivor;
    if metadata.is_empty() {
        let nothing = RecoveredQuorum::default().into_snapshot(Vec::new(), Bytes::new());
        return Some((nothing, MetadataImage::default()));
    }
    let snapshot = QuorumSnapshot::decode(*last_index, *last_term, metadata.clone()).ok()?;
    batch_version(&snapshot.data)?.check(ClusterVersion::NEWEST).ok()?;
    let mut image = MetadataImage::default();
    image.apply_all(&decode_batch(&snapshot.data).ok()?).ok()?;
    Some((snapshot, image))
}

/// Whether the survivors are at different stages of earlier recoveries, each of which leaves a sole
/// voter. Started like that, some of them would set their logs aside.
fn is_unfinished(survivors: &[Survivor], newest: &QuorumSnapshot, image: &MetadataImage) -> bool {
    let all: Vec<_> = survivors
        .iter()
        .filter_map(|survivor| Some((survivor.broker, metadata_of(survivor)?)))
        .collect();
    let has_sole_voter = all.iter().any(|(_, (log, _))| log.membership.voters.len() == 1);
    let has_missed = all.iter().any(|(broker, (log, own))| {
        let is_behind = newest.membership.voters == [*broker] && log.index < newest.index;
        is_behind || !newest.contains(log) || !own.has_lost_directories_of(image)
    });
    has_sole_voter && has_missed
}

fn plan_id(snapshot_data: &[u8], term: u64) -> String {
    format!("{:08x}", crc32c::crc32c_append(crc32c::crc32c(snapshot_data), &term.to_be_bytes()))
}

/// Whether a survivor has applied the plan with this [`Recovery::id`], and has not run since.
#[must_use]
pub fn has_applied(survivor: &Survivor, id: &str) -> bool {
    plan_id(&survivor.metadata, survivor.last_term) == id
}

/// A planned recovery.
#[derive(Debug)]
pub struct Recovery {
    pub plan: RecoveryPlan,
    /// The only voter of the new quorum.
    pub voter: BrokerId,
    /// Whether its metadata log is neither damaged nor in doubt.
    pub is_intact: bool,
    /// Whether no survivor had metadata, so that the cluster gets a new ID.
    pub is_from_labels: bool,
    /// The last known addresses at which the brokers listen for each other.
    pub addresses: BTreeMap<BrokerId, String>,
    survivors: Vec<Survivor>,
    persist: Persist,
}

impl Recovery {
    /// The order of the survivors does not matter.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub fn plan(mut survivors: Vec<Survivor>) -> Result<Self, RecoveryError> {
        survivors.sort_by_key(|survivor| survivor.broker);
        // A machine may name its own scan beside its directory.
        survivors.dedup();
        let newest = choose_voter(&survivors)?;
        let voter = newest.broker;
        let (snapshot, image) = metadata_of(newest).ok_or(RecoveryError::InvalidScan(voter))?;
        if let Some(lost) = survivors.iter().find(|survivor| image.is_lost(survivor.directory)) {
            return Err(RecoveryError::AlreadyLost(lost.broker));
        }
        let voters = &snapshot.membership.voters;
        let intact: Vec<_> = survivors
            .iter()
            .filter(|survivor| survivor.is_intact && voters.contains(&survivor.broker))
            .map(|survivor| survivor.broker)
            .collect();
        if intact.len() > voters.len() / 2 && !is_unfinished(&survivors, &snapshot, &image) {
            return Err(RecoveryError::NotNeeded(intact));
        }
        let plan = plan_recovery(image.clone(), snapshot.index, &survivors);
        let learners =
            survivors.iter().map(|survivor| survivor.broker).filter(|id| *id != voter).collect();
        let membership = Membership { voters: vec![voter], learners };
        let term = survivors.iter().map(|survivor| survivor.term).max().unwrap_or(0);
        let persist =
            snapshot.refound(membership, plan.image.to_snapshot(), term, plan.image.hash());
        let addresses = image
            .brokers()
            .filter_map(|broker| Some((broker.id, internal_address(&broker.endpoints)?)));
        Ok(Self {
            plan,
            voter,
            is_intact: newest.is_intact,
            is_from_labels: newest.metadata.is_empty(),
            addresses: addresses.collect(),
            persist,
            survivors,
        })
    }

    /// The same on all machines that would write the same metadata.
    #[must_use]
    pub fn id(&self) -> String {
        let snapshot = self.persist.snapshot.as_ref().expect("a recovery writes a snapshot");
        plan_id(&snapshot.encode_data(), snapshot.term)
    }

    #[must_use]
    pub fn survivor_count(&self) -> usize {
        self.survivors.len()
    }

    /// Replaces the metadata log of the survivor `broker`. The caller must have locked its disk.
    /// Durable on return.
    ///
    /// # Errors
    /// [`RecoveryError`].
    pub fn apply(
        &self,
        broker: BrokerId,
        disk: impl Disk,
        now: TimestampMs,
    ) -> Result<(), RecoveryError> {
        let survivor = self.survivors.iter().find(|survivor| survivor.broker == broker);
        let survivor = survivor.ok_or(RecoveryError::NoMetadata)?;
        if survivor.metadata.is_empty() {
            let directory = survivor.directory;
            let voters = vec![self.voter];
            set_log_aside(&disk, &LogOwner { broker, directory, voters }, now)?;
        }
        let owner = inspect_log(&disk)?.ok_or(RecoveryError::NoMetadata)?.owner;
        let options = StoreOptions {
            is_alone: false,
            snapshot_bytes_min: SNAPSHOT_ENTRY_BYTES_MIN,
            newest_version: ClusterVersion::NEWEST,
            clock: Box::new(move || now),
        };
        let (mut store, _) = MetadataStore::open(disk.clone(), owner, options)?;
        store.persist(&self.persist)?;
        self.renew_labels(survivor, &disk);
        Ok(())
    }

    /// Lets the labels belong to the recovered cluster, also if the broker never starts.
    fn renew_labels(&self, survivor: &Survivor, disk: &impl Disk) {
        let image = &self.plan.image;
        let index = self.persist.snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        for SurvivingLog { topic_id, partition, .. } in &survivor.logs {
            let name = TopicIdPartition { topic_id: *topic_id, partition: *partition };
            let (label, index) =
                match image.broker(survivor.broker).zip(image.stored_topic(*topic_id)) {
                    Some((broker, topic)) => (Some(Label::of(image, broker, topic)), index),
                    None => (load_label(disk, &name), 0),
                };
            if let Some(label) = label {
                let cluster_id = image.cluster_id().to_owned();
                save_label(disk, &name, &Label { metadata_index: index, cluster_id, ..label });
            }
        }
    }
}
