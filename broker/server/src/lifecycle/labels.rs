//! Keeps the labels of the logs current, so that a recovery can do without the metadata.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_controller::plan::Label;
use varve_protocol::codec::{Message, Reader, Writer};
use varve_protocol::vocabulary::{LeaderEpoch, TopicId, TopicIdPartition};
use varve_runtime::{clock, spawn};
use varve_storage::{Disk, read_label, write_label};

use crate::broker::Broker;

/// The pause after a pass, in which further changes collect.
const PAUSE: Duration = Duration::from_secs(1);
/// After this time, a pass writes only one label for each topic. That is enough for a recovery,
/// and a new topic does not wait for the syncs of a large one.
const PASS_TIME: Duration = Duration::from_secs(1);

/// The label of each topic, and the partitions that have it. A replica that was removed and added
/// again has another leader epoch.
type Written = BTreeMap<TopicId, (Label, BTreeMap<i32, LeaderEpoch>)>;

/// Runs until the broker stops.
pub(super) async fn keep_labels(broker: Arc<Broker>) {
    let mut written = Written::new();
    loop {
        let index = broker.metadata.applied_index();
        let shared = Arc::clone(&broker);
        let is_complete;
        (written, is_complete) = spawn::blocking(move || update(&shared, written)).await;
        tokio::time::sleep(PAUSE).await;
        if is_complete {
            broker.metadata.wait_applied_change(index).await;
        }
    }
}

/// Also returns whether all logs have their labels.
fn update(broker: &Broker, mut before: Written) -> (Written, bool) {
    let deadline = clock::now() + PASS_TIME;
    let metadata_index = broker.metadata.applied_index();
    let image = broker.metadata.image();
    let mut written = Written::new();
    let mut is_complete = true;
    let Some(own) = image.broker(broker.metadata.broker_id()) else { return (before, true) };
    for topic in image.topics() {
        let partitions = topic.topic_id_partitions().zip(&topic.partitions);
        let mut hosted =
            partitions.filter(|(_, partition)| partition.replicas.contains(&own.id)).peekable();
        if hosted.peek().is_none() {
            continue;
        }
        let label = Label::of(&image, own, topic);
        let known = before.remove(&topic.id).filter(|(known, _)| *known == label);
        let known = known.map(|(_, epochs)| epochs).unwrap_or_default();
        let mut epochs = BTreeMap::new();
        for (name, partition) in hosted {
            let is_known = known.get(&name.partition.0) == Some(&partition.leader_epoch);
            let is_due = || epochs.is_empty() || clock::now() < deadline;
            if is_known || (is_due() && store(&broker.disk, &name, &label, metadata_index)) {
                epochs.insert(name.partition.0, partition.leader_epoch);
            } else {
                is_complete = false;
            }
        }
        written.insert(topic.id, (label, epochs));
    }
    (written, is_complete)
}

/// Returns whether the log has this label. It may not exist yet, or the disk may be full.
fn store(disk: &impl Disk, name: &TopicIdPartition, label: &Label, metadata_index: u64) -> bool {
    // A higher index is from before a recovery.
    let found = load_label(disk, name).filter(|found| found.metadata_index <= metadata_index);
    found.is_some_and(|found| Label { metadata_index: 0, ..found } == *label)
        || save_label(disk, name, &Label { metadata_index, ..label.clone() })
}

/// Returns whether it has succeeded.
pub(crate) fn save_label(disk: &impl Disk, name: &TopicIdPartition, label: &Label) -> bool {
    let mut writer = Writer::new();
    label.encode(&mut writer, 0).is_ok() && write_label(disk, name, &writer.into_bytes()).is_ok()
}

pub(crate) fn load_label(disk: &impl Disk, name: &TopicIdPartition) -> Option<Label> {
    let label = Label::decode(&mut Reader::new(read_label(disk, name)?), 0).ok()?;
    (label.topic_id == name.topic_id).then_some(label)
}
