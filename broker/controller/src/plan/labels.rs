//! Rebuilds metadata from the labels of the logs.

use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::record::{
    ClusterIdRecord, ClusterVersionRecord, ConfigRecord, ConfigTarget, MetadataRecord,
    PartitionRecord, ProducerIdBlockRecord, RemoteLogRecord, RemoveTopicRecord, TopicRecord,
};
use varve_metadata::topic_config::REMOTE_ENABLE;
use varve_metadata::{BrokerImage, MetadataImage, PartitionImage, is_internal_topic};
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, ClusterId, DirectoryId, LeaderEpoch, PartitionIndex, TopicId,
};
use varve_replication::LogEnd;

use super::survivor::{Label, PRODUCER_ID_STEP, Survivor};

/// Stands for the data directory of a broker that only labels name. Kafka calls it LOST (KIP-858).
const UNKNOWN_DIRECTORY: DirectoryId = DirectoryId(1);

/// Rebuilds the topics and adds the brokers whose labels are newer than `image`, which has the metadata log up to
/// `index`. An empty image becomes a cluster with a new ID, which no old broker can join.
pub(super) fn add_labelled(image: &mut MetadataImage, index: u64, survivors: &[Survivor]) {
    let mut labels: Vec<&Label> = survivors.iter().flat_map(|survivor| &survivor.labels).collect();
    labels.sort_by_key(|label| std::cmp::Reverse(label.metadata_index));
    let mut apply = |plan: &dyn Fn(&MetadataImage) -> Vec<MetadataRecord>| {
        image.apply_all(&plan(image)).expect("records planned on an image fit that image");
    };
    apply(&|image| plan_cluster(image, &labels, survivors));
    labels.retain(|label| label.metadata_index > index);
    apply(&|image| plan_brokers(image, &labels, survivors));
    let holders = holders_of(survivors);
    let mut ids = BTreeSet::new();
    labels.retain(|label| ids.insert(label.topic_id) && !label.name.is_empty());
    let mut names = BTreeSet::new();
    // The newest label of a topic decides its name, and the newest label of a name decides who has it.
    for label in labels.iter().filter(|label| names.insert(&label.name)) {
        apply(&|image| {
            let old =
                image.topic(&label.name).into_iter().chain(image.stored_topic(label.topic_id));
            let old: BTreeSet<_> = old.map(|old| old.id).collect();
            let removals = old.into_iter().map(|id| RemoveTopicRecord { id }.into());
            let topic = plan_topic(label, &holders, survivors);
            removals.chain(topic).chain(plan_pointers(image, label)).collect()
        });
    }
}

fn plan_cluster(
    image: &MetadataImage,
    labels: &[&Label],
    survivors: &[Survivor],
) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    if image.cluster_id().is_empty() {
        // Each machine must compute the same ID.
        let old = ClusterId::parse(&labels[0].cluster_id).map_or(0, |id| id.0);
        let id =
            survivors.iter().fold(old, |id, survivor| id.rotate_left(7) ^ survivor.directory.0);
        records.push(ClusterIdRecord { id: ClusterId(id).to_string() }.into());
    }
    let version = labels.iter().map(|label| label.cluster_version).max().unwrap_or_default();
    records.push(ClusterVersionRecord { version }.into());
    let steps = labels.iter().map(|label| label.producer_id_steps).max().unwrap_or(0);
    let next =
        image.next_producer_id().max(steps.saturating_add(1).saturating_mul(PRODUCER_ID_STEP));
    records.extend(
        (!labels.is_empty()).then(|| ProducerIdBlockRecord { next, ..<_>::default() }.into()),
    );
    records
}

/// Lost brokers are added too, so that partitions keep their number of replicas.
fn plan_brokers(
    image: &MetadataImage,
    labels: &[&Label],
    survivors: &[Survivor],
) -> Vec<MetadataRecord> {
    let named = labels.iter().flat_map(|label| &label.replicas).map(|id| (*id, UNKNOWN_DIRECTORY));
    let all: BTreeMap<_, _> = named
        .chain(survivors.iter().map(|survivor| (survivor.broker, survivor.directory)))
        .collect();
    let unknown = all.into_iter().filter(|(id, _)| image.broker(*id).is_none());
    let record = |((id, directory), epoch)| {
        let epoch = BrokerEpoch(epoch);
        let newest_version = image.cluster_version();
        BrokerImage { id, directory, epoch, newest_version, is_fenced: true, ..<_>::default() }
            .into()
    };
    unknown.zip(image.broker_epoch_last().0 + 1..).map(record).collect()
}

/// For each partition: the brokers with a log, the best one first.
type Holders = BTreeMap<(TopicId, i32), Vec<(BrokerId, LogEnd)>>;

fn holders_of(survivors: &[Survivor]) -> Holders {
    let mut holders = Holders::new();
    for survivor in survivors {
        for log in &survivor.logs {
            let copies = holders.entry((log.topic_id, log.partition.0)).or_default();
            let worse = copies.iter().position(|(_, end)| log.end.is_after(*end));
            copies.insert(worse.unwrap_or(copies.len()), (survivor.broker, log.end));
        }
    }
    holders
}

/// A topic keeps its backups, and its other pointers if it is still tiered. Without them, its objects would become garbage.
fn plan_pointers(image: &MetadataImage, label: &Label) -> Vec<MetadataRecord> {
    let is_tiered = label.configs.get(REMOTE_ENABLE).is_some_and(|value| value == "true");
    let topic = image.stored_topic(label.topic_id);
    let partitions =
        topic.into_iter().flat_map(|topic| (0..label.partition_count).zip(&topic.partitions));
    let record = |(index, partition): (i32, &PartitionImage)| {
        RemoteLogRecord {
            topic_id: label.topic_id,
            partition: PartitionIndex(index),
            log: match is_tiered || partition.remote.is_backup() {
                true => partition.remote,
                false => super::pointers::emptied(partition.remote),
            },
        }
        .into()
    };
    partitions.filter(|(_, partition)| partition.remote != Default::default()).map(record).collect()
}

/// The brokers with the best logs keep them. Other survivors get the missing replicas, and lost
/// brokers the rest.
fn plan_topic(label: &Label, holders: &Holders, survivors: &[Survivor]) -> Vec<MetadataRecord> {
    let Label { topic_id, name, configs, .. } = label.clone();
    let is_internal = is_internal_topic(&name);
    let mut records = vec![TopicRecord { id: topic_id, name, is_internal }.into()];
    let last = holders.range((topic_id, 0)..=(topic_id, i32::MAX)).next_back();
    let count = label.partition_count.max(last.map_or(0, |((_, index), _)| index + 1));
    for index in 0..count {
        let copies = holders.get(&(topic_id, index)).map_or(&[][..], Vec::as_slice);
        let epoch = copies.iter().filter_map(|(_, end)| end.epoch).max().map_or(0, |epoch| epoch.0);
        let others = survivors.iter().map(|survivor| survivor.broker).cycle();
        let others = others.skip(index as usize % survivors.len()).take(survivors.len());
        let mut seen = BTreeSet::new();
        let all = copies.iter().map(|(id, _)| *id).chain(others).chain(label.replicas.clone());
        let replicas: Vec<_> =
            all.filter(|id| seen.insert(*id)).take(label.replicas.len().max(1)).collect();
        let (isr, elr) = match replicas.len() {
            1 => (replicas.clone(), Vec::new()),
            _ => (Vec::new(), replicas.clone()),
        };
        let partition = PartitionIndex(index);
        let leader = isr.first().copied();
        let leader_epoch = LeaderEpoch(epoch.saturating_add(1));
        let record = PartitionRecord {
            topic_id,
            partition,
            replicas,
            isr,
            elr,
            leader,
            leader_epoch,
            ..<_>::default()
        };
        records.push(record.into());
    }
    let target = ConfigTarget::Topic(topic_id);
    let config = |(name, value)| ConfigRecord { target, name, value: Some(value) }.into();
    records.extend(configs.into_iter().map(config));
    records
}
