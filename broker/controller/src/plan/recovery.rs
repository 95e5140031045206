//! Plans how a cluster continues with only some of its brokers, after the quorum is lost for good.

use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::record::{
    ConfigRecord, ConfigTarget, LostDirectoriesRecord, MetadataRecord, ProducerIdBlockRecord,
};
use varve_metadata::topic_config::{CLEANUP_PAUSED, REMOTE_ENABLE, StaticConfig};
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::vocabulary::{BrokerId, Offset, PartitionIndex, TopicIdPartition};
use varve_sabotage::{self as sabotage, Sabotage};

use super::broker_state::plan_fence;
use super::labels::add_labelled;
use super::partition_changes::{PartitionChangePlanner, change};
use super::survivor::{PRODUCER_ID_STEP, SurvivingLog, Survivor};

/// The records with `acks=all` that a partition may lose. The smallest loss comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// None, unless the survivors had lost contact with the cluster before the disaster.
    Nothing,
    /// Those after the end of the best log.
    End,
    /// Those after the end of the best log, and some that this log cannot read.
    Damaged,
    Everything,
}

/// What remains of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredPartition {
    pub topic: String,
    pub partition: PartitionIndex,
    /// The survivor with the best log, and the end of that log.
    pub best: Option<(BrokerId, Offset)>,
    pub loss: Loss,
    /// The metadata does not lead to the uploaded records before this offset, so the partition may start there.
    pub detached_end: Option<Offset>,
}

#[derive(Clone, Debug)]
pub struct RecoveryPlan {
    /// The metadata with which the cluster continues.
    pub image: MetadataImage,
    pub lost_brokers: Vec<BrokerId>,
    /// By topic name and partition.
    pub partitions: Vec<RecoveredPartition>,
    /// The logs that the metadata does not place on their survivors. They will be set aside.
    pub unknown_logs: usize,
    /// Whether a topic was tiered. The bucket may then have a backup that is better than this plan.
    pub was_tiered: bool,
}

/// `image` is the newest metadata of any survivor, as of entry `index`. It is empty if none has any;
/// one survivor must have a label then. All brokers are fenced, so that each partition elects its
/// leader from the logs that the replicas report.
#[must_use]
pub fn plan_recovery(mut image: MetadataImage, index: u64, survivors: &[Survivor]) -> RecoveryPlan {
    let is_new_cluster = image.cluster_id().is_empty();
    add_labelled(&mut image, index, survivors);
    let image = &image;
    let mut next = image.clone();
    let mut apply = |records: Vec<MetadataRecord>| {
        next.apply_all(&records).expect("records planned on an image fit that image");
        next.clone()
    };
    let all: Vec<_> = image.brokers().map(|broker| (broker.id, broker.epoch)).collect();
    // The metadata has all settings that matter here.
    let fixed = StaticConfig::default();
    let fenced = apply(plan_fence(image, &fixed, &all));
    let planner = PartitionChangePlanner::new(image, &fixed);
    let (lost_brokers, mut records) = plan_lost_brokers(image, survivors);
    // An old setting could delete the records that the plan promises to keep.
    let name = CLEANUP_PAUSED.to_owned();
    let value = Some(true.to_string());
    records.push(ConfigRecord { target: ConfigTarget::Cluster, name, value }.into());

    // Otherwise a survivor may have seen elections that the metadata lacks.
    let is_current = survivors.iter().all(|survivor| survivor.is_intact);
    let mut logs = logs_by_partition(survivors);
    let mut topics: Vec<_> = fenced.stored_topics().collect();
    topics.sort_by_key(|topic| &topic.name);
    let mut partitions = Vec::with_capacity(image.partition_count());
    for topic in topics {
        // Records that were only in the page cache may be gone on every replica.
        let is_certain = is_current && !planner.rule(topic).is_cached;
        let least = if is_certain { Loss::Nothing } else { Loss::End };
        // The bucket belongs to the old cluster, and no other one can be set while a topic is tiered.
        if is_new_cluster && topic.is_tiered() {
            let target = ConfigTarget::Topic(topic.id);
            let name = REMOTE_ENABLE.to_owned();
            records.push(ConfigRecord { target, name, value: None }.into());
        }
        for (name, old) in topic.topic_id_partitions().zip(&topic.partitions) {
            let is_replica =
                |(survivor, _): &mut (&Survivor, _)| old.replicas.contains(&survivor.broker);
            let copies: Vec<_> = logs.entry(name).or_default().extract_if(.., is_replica).collect();
            let (best, loss) = assess(image, old, &copies);
            let mut changed = old.clone();
            if old.replicas.len() > 1 {
                changed.elr = choose_eligible(old, &copies, &lost_brokers);
            }
            records.extend(change(name, old, &changed, false));
            let local_start = copies.iter().map(|(_, log)| log.start).max();
            let detached_end =
                local_start.filter(|start| topic.is_tiered() && *start > old.remote.end);
            let topic = topic.name.to_string();
            let loss = loss.max(least);
            partitions.push(RecoveredPartition {
                topic,
                partition: name.partition,
                best,
                loss,
                detached_end,
            });
        }
    }
    let unknown_logs = logs.values().map(Vec::len).sum();
    let was_tiered = image.stored_topics().any(|topic| topic.is_tiered());
    RecoveryPlan { image: apply(records), lost_brokers, partitions, unknown_logs, was_tiered }
}

/// The brokers that do not survive, and the records that make their return harmless.
fn plan_lost_brokers(
    image: &MetadataImage,
    survivors: &[Survivor],
) -> (Vec<BrokerId>, Vec<MetadataRecord>) {
    let is_lost = |id: &BrokerId| survivors.iter().all(|survivor| survivor.broker != *id);
    let lost = image.brokers().map(|broker| broker.id).filter(is_lost).collect();
    let surviving: BTreeSet<_> = survivors.iter().map(|survivor| survivor.directory).collect();
    let known = image
        .brokers()
        .flat_map(|broker| broker.replaced_directories.iter().chain([&broker.directory]));
    let known = known.filter(|_| !sabotage::is_on(Sabotage::AcceptLostDirectories));
    let directories = known.filter(|directory| !surviving.contains(directory)).copied().collect();
    let next = image.next_producer_id().saturating_add(PRODUCER_ID_STEP);
    let ids = ProducerIdBlockRecord { next, ..ProducerIdBlockRecord::default() };
    (lost, vec![LostDirectoriesRecord { directories }.into(), ids.into()])
}

type Copies<'a> = Vec<(&'a Survivor, SurvivingLog)>;

fn logs_by_partition(survivors: &[Survivor]) -> BTreeMap<TopicIdPartition, Copies<'_>> {
    let mut logs: BTreeMap<_, Copies<'_>> = BTreeMap::new();
    for survivor in survivors {
        for log in &survivor.logs {
            let name = TopicIdPartition { topic_id: log.topic_id, partition: log.partition };
            logs.entry(name).or_default().push((survivor, *log));
        }
    }
    logs
}

/// The replicas that may lead first. Each must have what the plan promises, because the others may
/// start later. A lost replica never reports, so the election must not wait for it.
fn choose_eligible(
    partition: &PartitionImage,
    copies: &Copies<'_>,
    lost_brokers: &[BrokerId],
) -> Vec<BrokerId> {
    if copies.is_empty() {
        return partition.elr.iter().copied().filter(|id| !lost_brokers.contains(id)).collect();
    }
    let is_best = |log: &SurvivingLog| copies.iter().all(|(_, other)| !other.end.is_after(log.end));
    // The metadata does not count, because the lost voters may have removed a replica from the ISR.
    let is_complete = |(_, log): &&(&Survivor, SurvivingLog)| {
        is_best(log) || sabotage::is_on(Sabotage::TrustAnySurvivor)
    };
    copies.iter().filter(is_complete).map(|(survivor, _)| survivor.broker).collect()
}

/// The best copy of a partition whose brokers are all fenced, and what it may lack.
fn assess(
    image: &MetadataImage,
    partition: &PartitionImage,
    copies: &Copies<'_>,
) -> (Option<(BrokerId, Offset)>, Loss) {
    let loss_of = |(survivor, log): &(&Survivor, SurvivingLog)| {
        let id = survivor.broker;
        let is_same_disk =
            image.broker(id).is_some_and(|broker| broker.directory == survivor.directory);
        match partition.isr.contains(&id) || partition.elr.contains(&id) {
            _ if !log.is_intact => Loss::Damaged,
            true if is_same_disk => Loss::Nothing,
            _ if sabotage::is_on(Sabotage::PromiseNoLoss) => Loss::Nothing,
            _ => Loss::End,
        }
    };
    let best = copies.iter().reduce(|best, next| {
        let is_equal = !best.1.end.is_after(next.1.end);
        if next.1.end.is_after(best.1.end) || (is_equal && loss_of(next) < loss_of(best)) {
            next
        } else {
            best
        }
    });
    let Some((survivor, log)) = best else { return (None, Loss::Everything) };
    // A better log has all acknowledged records of an eligible one, unless it is damaged.
    let is_complete = log.is_intact && copies.iter().any(|copy| loss_of(copy) == Loss::Nothing);
    let loss = if is_complete { Loss::Nothing } else { loss_of(&(*survivor, *log)) };
    (Some((survivor.broker, log.end.offset)), loss)
}
