//! Completes committed changes: creates and deletes logs, publishes the image, and responds to
//! requests.
//!
//! New logs are created before the image is published, so that clients never see a partition that
//! is not ready. Logs are deleted after the image is published, so that clients never see a log
//! that is partly deleted. Batches are completed one after the other.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};
use varve_controller::FailedLogs;
use varve_metadata::topic_config::PartitionConfig;
use varve_metadata::{Delta, MetadataImage};
use varve_partition::shard::PartitionHost;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_runtime::clock;
use varve_sabotage::{self as sabotage, Sabotage};

use super::handle::{MetadataHandle, MetadataState, MetadataUpdate};
use super::hosted::{delete_logs, hosted_logs, hosted_partitions, is_hosted, missing_logs};
use super::node::Batch;
use super::reconcile::{ReconcileError, Reconciled, reconcile};
use super::roles::{changed_roles, role_of};

/// How many logs are created or deleted at once. Other work of their shards, such as appends, waits
/// in the meantime.
const LOGS_AT_ONCE_MAX: usize = 256;

/// The publisher; its owner calls [`Self::run`] on a task of its own.
pub struct MetadataPublisher {
    pub(super) batches: mpsc::Receiver<Batch>,
    pub(super) shared: Arc<MetadataState>,
}

/// Logs can be created from now on.
pub struct HostReady {
    /// Creates the logs.
    pub host: Arc<dyn PartitionHost>,
    /// Receives the result of `reconcile`.
    pub reconciled: oneshot::Sender<Result<Reconciled, ReconcileError>>,
}

impl MetadataPublisher {
    /// Only publishes images until logs can be created. Then reconciles the logs with the image,
    /// and completes batches until the writer has ended.
    pub async fn run_from_start(
        mut self,
        handle: MetadataHandle,
        mut ready: oneshot::Receiver<HostReady>,
    ) {
        let mut removed = BTreeSet::new();
        loop {
            tokio::select! {
                biased;
                ready = &mut ready => {
                    // An error means that the broker failed to start.
                    let Ok(HostReady { host, reconciled }) = ready else { return };
                    let outcome = reconcile(&handle, &*host, &removed).await;
                    drop(removed);
                    let unmade = missing_logs(&handle.image(), &*host, handle.broker_id());
                    drop(handle);
                    // As above.
                    let _ = reconciled.send(outcome);
                    return self.run_with(host, unmade).await;
                }
                batch = self.batches.recv() => {
                    let Some(batch) = batch else { return };
                    let previous = self.shared.image.load_full();
                    let broker = self.shared.broker_id;
                    removed.extend(removed_logs(&previous, &batch.image, &batch.delta, broker));
                    publish(batch, &self.shared, &FailedLogs::new());
                }
            }
        }
    }

    /// Completes batches until the writer has ended.
    pub async fn run(self, host: Arc<dyn PartitionHost>) {
        self.run_with(host, BTreeSet::new()).await;
    }

    async fn run_with(
        mut self,
        host: Arc<dyn PartitionHost>,
        mut unmade: BTreeSet<TopicIdPartition>,
    ) {
        let mut is_complete = false;
        let mut undeleted = BTreeSet::new();
        loop {
            if !is_complete && unmade.is_empty() {
                is_complete = true;
                host.report_complete().await;
            }
            tokio::select! {
                biased;
                batch = self.batches.recv() => {
                    let Some(batch) = batch else { return };
                    finish(batch, &self.shared, &*host, &mut unmade, &mut undeleted).await;
                }
                () = self.shared.retry_due.notified() => {
                    retry_deletions(&self.shared, &*host, &mut undeleted).await;
                    retry(&self.shared, &*host, &mut unmade).await;
                }
            }
        }
    }
}

/// Completes a batch. `unmade` are logs that could not be created because the disk was full. The
/// publisher tries again with every change of the metadata, and from time to time. `undeleted` are
/// logs whose removal has failed.
async fn finish(
    batch: Batch,
    shared: &MetadataState,
    host: &dyn PartitionHost,
    unmade: &mut BTreeSet<TopicIdPartition>,
    undeleted: &mut BTreeSet<TopicIdPartition>,
) {
    let previous = shared.image.load_full();
    let image = Arc::clone(&batch.image);
    let mut delta = batch.delta.clone();
    // Their roles were not taken either.
    delta.partitions_changed.extend(unmade.iter().copied());
    let failed = create_logs(&previous, &image, &delta, shared, host, unmade).await;
    set_roles(&image, &delta, shared, host).await;
    // `read.only` is a fence: once this broker describes a setting, its logs must apply it.
    change_configs(&previous, &image, &delta, shared, host).await;
    show(shared, &image, &delta);
    undeleted.extend(remove_logs(&previous, &image, &delta, shared, host).await);
    publish(batch, shared, &failed);
}

/// Tries again to create the logs in `unmade`.
async fn retry(
    shared: &MetadataState,
    host: &dyn PartitionHost,
    unmade: &mut BTreeSet<TopicIdPartition>,
) {
    let image = shared.image.load_full();
    let partitions_changed = unmade.clone();
    let mut delta = Delta { partitions_changed, ..Delta::default() };
    create_logs(&image, &image, &delta, shared, host, unmade).await;
    delta.partitions_changed.retain(|name| !unmade.contains(name));
    if !delta.partitions_changed.is_empty() {
        let count = delta.partitions_changed.len();
        tracing::info!(logs = count, "created logs on retry");
        set_roles(&image, &delta, shared, host).await;
    }
}

async fn retry_deletions(
    shared: &MetadataState,
    host: &dyn PartitionHost,
    undeleted: &mut BTreeSet<TopicIdPartition>,
) {
    let image = shared.image.load_full();
    let mut gone = Vec::from_iter(std::mem::take(undeleted));
    gone.retain(|name| !is_hosted(&image, name, shared.broker_id));
    for next in gone.chunks(LOGS_AT_ONCE_MAX) {
        // The first failure was logged.
        delete_logs(next.to_vec(), &image, |_| false, host).await;
        undeleted.extend(existing_logs(next, host));
    }
}

fn existing_logs(names: &[TopicIdPartition], host: &dyn PartitionHost) -> Vec<TopicIdPartition> {
    host.list().into_iter().filter(|name| names.contains(name)).collect()
}

/// Replaces the image that the rest of the broker reads.
fn show(shared: &MetadataState, image: &Arc<MetadataImage>, delta: &Delta) {
    if !delta.brokers.is_empty() {
        shared.fenced_since.lock().on_image(image, clock::monotonic());
    }
    shared.image.store(Arc::clone(image));
}

/// Notifies subscribers, and responds to the requests.
fn publish(batch: Batch, shared: &MetadataState, failed: &FailedLogs) {
    let Batch { image, delta, index, complete } = batch;
    show(shared, &image, &delta);
    if !delta.is_empty() {
        // An error means that there are no subscribers.
        let _ = shared.updates.send(Arc::new(MetadataUpdate { image, delta }));
    }
    shared.applied.send_replace(index);
    shared.lease.on_applied(index);
    for change in complete {
        change.complete(failed);
    }
}

async fn create_logs(
    previous: &MetadataImage,
    image: &MetadataImage,
    delta: &Delta,
    shared: &MetadataState,
    host: &dyn PartitionHost,
    unmade: &mut BTreeSet<TopicIdPartition>,
) -> FailedLogs {
    let tried = std::mem::take(unmade);
    let is_new = |name: &&TopicIdPartition| {
        !is_hosted(previous, name, shared.broker_id) || tried.contains(*name)
    };
    let moved_here = delta.partitions_changed.iter().filter(is_new);
    let names = delta.partitions_created.iter().chain(moved_here).copied().collect();
    let logs = hosted_logs(image, &names, shared.broker_id, &shared.fixed);
    if logs.is_empty() {
        return FailedLogs::new();
    }
    let names: Vec<_> = logs.iter().map(|log| log.partition).collect();
    let mut results = Vec::with_capacity(names.len());
    let mut rest = logs.into_iter();
    loop {
        let next: Vec<_> = rest.by_ref().take(LOGS_AT_ONCE_MAX).collect();
        if next.is_empty() {
            break;
        }
        results.extend(host.create(next).await);
    }
    let mut failed = FailedLogs::new();
    for (partition, result) in names.iter().zip(results) {
        if let Err(error) = result {
            if !tried.contains(partition) {
                tracing::error!(%partition, %error, "failed to create log, retrying");
            }
            unmade.insert(*partition);
            failed.entry(partition.topic_id).or_insert_with(|| error.to_string());
        }
    }
    failed
}

/// Sets roles before the image is published, so that this broker is ready when the image names it
/// as the leader.
async fn set_roles(
    image: &MetadataImage,
    delta: &Delta,
    shared: &MetadataState,
    host: &dyn PartitionHost,
) {
    let roles = changed_roles(image, delta, shared.broker_id, &shared.fixed);
    if roles.is_empty() {
        return;
    }
    let names: Vec<_> = roles.iter().map(|role| role.partition).collect();
    for (partition, result) in names.iter().zip(host.set_roles(roles).await) {
        if let Err(error) = result {
            tracing::error!(%partition, %error, "failed to change replica role");
        }
    }
}

/// The logs that `broker` has in `previous` and not in `image`. The states between them do not count.
fn removed_logs(
    previous: &MetadataImage,
    image: &MetadataImage,
    delta: &Delta,
    broker: BrokerId,
) -> Vec<TopicIdPartition> {
    let deleted = delta.topics_dropped.iter().flat_map(|topic| topic.topic_id_partitions());
    if sabotage::is_on(Sabotage::DestroyDeletedTopics) {
        let hidden = delta.topics_removed.iter().flat_map(|topic| topic.topic_id_partitions());
        return hidden.filter(|name| is_hosted(previous, name, broker)).collect();
    }
    deleted
        .chain(delta.partitions_changed.iter().copied())
        .filter(|name| is_hosted(previous, name, broker) && !is_hosted(image, name, broker))
        .collect()
}

/// Returns the logs that still exist. They no longer lead.
async fn remove_logs(
    previous: &MetadataImage,
    image: &MetadataImage,
    delta: &Delta,
    shared: &MetadataState,
    host: &dyn PartitionHost,
) -> Vec<TopicIdPartition> {
    let broker = shared.broker_id;
    let mut undeleted = Vec::new();
    let was_copy = |name: &_| {
        previous.partition(name).is_some_and(|partition| {
            partition.adding.contains(&broker) && partition.leader.is_some()
        })
    };
    for next in removed_logs(previous, image, delta, broker).chunks(LOGS_AT_ONCE_MAX) {
        if let Some(error) = delete_logs(next.to_vec(), image, was_copy, host).await.first() {
            let names = existing_logs(next, host);
            tracing::warn!(%error, "failed to delete log, retrying no later than at the next start");
            let roles =
                names.iter().filter_map(|name| role_of(image, *name, broker, &shared.fixed));
            // It fails only for a deleted log.
            host.set_roles(roles.collect()).await;
            undeleted.extend(names);
        }
    }
    undeleted
}

async fn change_configs(
    previous: &MetadataImage,
    image: &MetadataImage,
    delta: &Delta,
    shared: &MetadataState,
    host: &dyn PartitionHost,
) {
    let changed = changed_configs(previous, image, delta, shared);
    if changed.is_empty() {
        return;
    }
    let names: Vec<_> = changed.iter().map(|(partition, _)| *partition).collect();
    for (partition, result) in names.iter().zip(host.set_config(changed).await) {
        if let Err(error) = result {
            tracing::warn!(
                %partition, %error,
                "failed to change log configuration, retrying at the next start"
            );
        }
    }
}

fn changed_configs(
    previous: &MetadataImage,
    image: &MetadataImage,
    delta: &Delta,
    shared: &MetadataState,
) -> Vec<(TopicIdPartition, PartitionConfig)> {
    let topics: Vec<_> = if delta.broker_configs_changed {
        image.stored_topics().collect()
    } else {
        delta.topic_configs_changed.iter().filter_map(|id| image.stored_topic(*id)).collect()
    };
    let before = previous.config_layers(Some(shared.broker_id), &shared.fixed);
    let after = image.config_layers(Some(shared.broker_id), &shared.fixed);
    let mut changed = Vec::new();
    for topic in topics {
        let Some(old) = previous.stored_topic(topic.id) else { continue };
        let config = topic.partition_config(&after);
        if config != old.partition_config(&before) {
            let here = hosted_partitions(topic, shared.broker_id);
            changed.extend(here.map(|(name, _)| (name, config.clone())));
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use varve_metadata::record::{
        PartitionChangeRecord, PartitionRecord, RemoveTopicRecord, TopicRecord,
    };
    use varve_protocol::vocabulary::TopicId;

    use super::*;

    /// Regression: the old replica kept its log and its role, because the deleted topic no longer
    /// named it.
    #[test]
    fn a_move_and_a_deletion_in_one_batch_remove_the_old_log() {
        let topic_id = TopicId(7);
        let topic = TopicRecord { id: topic_id, name: "a".to_owned(), is_internal: false };
        let replicas = vec![BrokerId(1)];
        let partition = PartitionRecord { topic_id, replicas, ..PartitionRecord::default() };
        let mut previous = MetadataImage::default();
        previous.apply_all(&[topic.into(), partition.into()]).unwrap();

        let replicas = Some(vec![BrokerId(2)]);
        let moved =
            PartitionChangeRecord { topic_id, replicas, ..PartitionChangeRecord::default() };
        let mut image = previous.clone();
        let delta =
            image.apply_all(&[moved.into(), RemoveTopicRecord { id: topic_id }.into()]).unwrap();
        let count = |id| removed_logs(&previous, &image, &delta, BrokerId(id)).len();
        assert_eq!([1, 2].map(count), [1, 0]);
    }
}
