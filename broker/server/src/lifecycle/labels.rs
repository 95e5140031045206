//! Keeps the labels of the logs current, so that a recovery can do without the metadata.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_controller::plan::Label;
use varve_protocol::vocabulary::{LeaderEpoch, TopicId, TopicIdPartition};
use varve_runtime::{clock, spawn};
use varve_storage::Disk;

use crate::broker::Broker;
use crate::recovery::label_file::{load_label, save_label};

/// The pause after a pass, in which further changes collect.
const PAUSE: Duration = Duration::from_secs(1);
/// After this time, a pass tries only one label for each topic. That is enough for a recovery,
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
    for topic in image.stored_topics() {
        let partitions = topic.topic_id_partitions().zip(&topic.partitions);
        let mut hosted =
            partitions.filter(|(_, partition)| partition.replicas.contains(&own.id)).peekable();
        if hosted.peek().is_none() {
            continue;
        }
        let label = Label::of(&image, own, topic);
        let known = before.remove(&topic.id).filter(|(known, _)| *known == label);
        let known = known.map(|(_, epochs)| epochs).unwrap_or_default();
        let (epochs, is_labelled) = update_topic(
            hosted.map(|(name, partition)| (name, partition.leader_epoch)),
            &known,
            || clock::now() < deadline,
            |name| store(&broker.disk, name, &label, metadata_index),
        );
        is_complete &= is_labelled;
        written.insert(topic.id, (label, epochs));
    }
    (written, is_complete)
}

/// Returns the partitions that have the label, and whether all have it.
fn update_topic(
    hosted: impl Iterator<Item = (TopicIdPartition, LeaderEpoch)>,
    known: &BTreeMap<i32, LeaderEpoch>,
    has_time: impl Fn() -> bool,
    write: impl Fn(&TopicIdPartition) -> bool,
) -> (BTreeMap<i32, LeaderEpoch>, bool) {
    let mut epochs = BTreeMap::new();
    let mut is_complete = true;
    for (position, (name, epoch)) in hosted.enumerate() {
        let is_known = known.get(&name.partition.0) == Some(&epoch);
        let is_due = || position == 0 || has_time();
        if is_known || (is_due() && write(&name)) {
            epochs.insert(name.partition.0, epoch);
        } else {
            is_complete = false;
        }
    }
    (epochs, is_complete)
}

/// Returns whether the log has this label. It may not exist yet, or the disk may be full.
fn store(disk: &impl Disk, name: &TopicIdPartition, label: &Label, metadata_index: u64) -> bool {
    // A higher index is from before a recovery.
    let found = load_label(disk, name).filter(|found| found.metadata_index <= metadata_index);
    found.is_some_and(|found| Label { metadata_index: 0, ..found } == *label)
        || save_label(disk, name, &Label { metadata_index, ..label.clone() })
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use varve_protocol::vocabulary::PartitionIndex;

    use super::*;

    /// A topic has four logs, and the pass has time for `writes_left` labels.
    #[track_caller]
    fn check(known: &[i32], writes_left: usize, expected: &[i32]) {
        let name =
            |index| TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(index) };
        let writes = RefCell::new(Vec::<i32>::new());
        let (epochs, is_complete) = update_topic(
            (0..4).map(|index| (name(index), LeaderEpoch(0))),
            &known.iter().map(|index| (*index, LeaderEpoch(0))).collect(),
            || writes.borrow().len() < writes_left,
            |name| {
                writes.borrow_mut().push(name.partition.0);
                true
            },
        );
        assert_eq!(writes.into_inner(), expected);
        assert_eq!(epochs.len(), known.len() + expected.len());
        assert_eq!(is_complete, epochs.len() == 4);
    }

    #[test]
    fn a_full_disk_gets_one_attempt_for_a_topic_after_the_deadline() {
        let name =
            |index| TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(index) };
        let attempts = RefCell::new(0);
        let (_, is_complete) = update_topic(
            (0..4).map(|index| (name(index), LeaderEpoch(0))),
            &BTreeMap::new(),
            || false,
            |_| {
                *attempts.borrow_mut() += 1;
                false
            },
        );
        assert_eq!((attempts.into_inner(), is_complete), (1, false));
    }

    /// Regression: a new topic waited for all syncs of a large one, so a recovery did not know it.
    #[test]
    fn each_topic_gets_a_label_before_a_large_one_has_all() {
        // A large topic uses up the time.
        check(&[], 2, &[0, 1]);
        // Later topics get only their first label.
        check(&[], 0, &[0]);
        check(&[0], 0, &[]);
        // The next pass continues.
        check(&[0, 1], 2, &[2, 3]);
    }
}
