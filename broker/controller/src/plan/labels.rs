//! Rebuilds metadata from the labels of the logs.

use std::collections::BTreeMap;

use varve_metadata::record::{
    ClusterIdRecord, ClusterVersionRecord, ConfigRecord, ConfigTarget, MetadataRecord,
    PartitionRecord, ProducerIdBlockRecord, TopicRecord,
};
use varve_metadata::{BrokerImage, MetadataImage, is_internal_topic};
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, PartitionIndex, TopicId,
};

use super::survivor::{Label, PRODUCER_ID_STEP, Survivor};

/// Adds the topics and the brokers that are newer than `image`, which has the metadata log up to
/// `index`. An empty image becomes a cluster with a new ID, which no old broker can join.
pub(super) fn add_labelled(image: &mut MetadataImage, index: u64, survivors: &[Survivor]) {
    let mut labels: Vec<&Label> = survivors.iter().flat_map(|it| &it.labels).collect();
    labels.sort_by_key(|label| std::cmp::Reverse(label.metadata_index));
    let mut apply = |plan: &dyn Fn(&MetadataImage) -> Vec<MetadataRecord>| {
        image.apply_all(&plan(image)).expect("records planned on an image fit that image");
    };
    apply(&|image| plan_cluster(image, &labels, survivors));
    let holders = holders_of(survivors);
    // The newest label of a topic decides. Of two topics with the same name, the newer one is kept.
    for label in labels.iter().filter(|label| label.metadata_index > index) {
        apply(&|image| {
            let is_known =
                image.topic_by_id(label.topic_id).is_some() || image.topic(&label.name).is_some();
            if is_known { Vec::new() } else { plan_topic(label, &holders, survivors) }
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
        let id = survivors.iter().fold(old, |id, it| id.rotate_left(7) ^ it.directory.0);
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
    let unknown = survivors.iter().filter(|it| image.broker(it.broker).is_none());
    records.extend(unknown.zip(image.broker_epoch_last().0 + 1..).map(|(survivor, epoch)| {
        let Survivor { broker: id, directory, .. } = *survivor;
        let (epoch, newest_version) = (BrokerEpoch(epoch), version);
        BrokerImage { id, directory, epoch, newest_version, is_fenced: true, ..<_>::default() }
            .into()
    }));
    records
}

/// For each partition: the brokers with a log, and the highest leader epoch in those logs.
type Holders = BTreeMap<(TopicId, i32), (Vec<BrokerId>, i32)>;

fn holders_of(survivors: &[Survivor]) -> Holders {
    let mut holders = Holders::new();
    for survivor in survivors {
        for log in &survivor.logs {
            let (brokers, epoch) = holders.entry((log.topic_id, log.partition.0)).or_default();
            brokers.push(survivor.broker);
            *epoch = (*epoch).max(log.end.epoch.map_or(0, |epoch| epoch.0));
        }
    }
    holders
}

/// Each broker with a log keeps it, and is a candidate in the first election. Other survivors get
/// the missing replicas.
fn plan_topic(label: &Label, holders: &Holders, survivors: &[Survivor]) -> Vec<MetadataRecord> {
    let Label { topic_id, name, configs, .. } = label.clone();
    let is_internal = is_internal_topic(&name);
    let mut records = vec![TopicRecord { id: topic_id, name, is_internal }.into()];
    let last = holders.range((topic_id, 0)..=(topic_id, i32::MAX)).next_back();
    let count = label.partition_count.max(last.map_or(0, |((_, index), _)| index + 1));
    for index in 0..count {
        let (mut elr, epoch) = holders.get(&(topic_id, index)).cloned().unwrap_or_default();
        let others =
            survivors.iter().map(|it| it.broker).cycle().skip(index as usize % survivors.len());
        let others = others.take(survivors.len()).filter(|id| !elr.contains(id));
        let count = elr.len().max(label.replication_factor.unsigned_abs().max(1).into());
        let replicas: Vec<_> = elr.iter().copied().chain(others).take(count).collect();
        let mut isr = Vec::new();
        if replicas.len() == 1 {
            (isr, elr) = (replicas.clone(), Vec::new());
        } else if elr.is_empty() {
            elr.clone_from(&replicas);
        }
        let (partition, leader) = (PartitionIndex(index), isr.first().copied());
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
