//! Makes the logs on the disk agree with the metadata when a broker starts.

use std::collections::BTreeSet;

use varve_partition::shard::{HostError, PartitionHost};
use varve_protocol::vocabulary::TopicIdPartition;

use super::handle::MetadataHandle;
use super::hosted::{delete_logs, hosted_logs, hosted_partitions, set_aside_logs};
use super::roles::all_roles;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reconciled {
    /// Missing logs that were created.
    pub created: usize,
    /// Deleted logs of topics and replicas that the metadata has removed.
    pub removed: usize,
    /// Logs that the metadata does not know, which were set aside.
    pub set_aside: usize,
    /// Logs that could not be created. Their partitions return storage errors.
    pub failed: usize,
}

/// Why a broker must not use its data directory.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReconcileError {
    /// There are logs, but the metadata never contained a topic.
    #[error(
        "the metadata log has no topics, but the data directory has {logs} partition logs, for \
         example {example}: the metadata was lost or belongs to another data directory. Nothing \
         was deleted. Restore the directory 'metadata' from a backup, and run `varve storage \
         mark-restored`; or rebuild it from the logs, see `varve recover --help`; or start the broker \
         with another, empty data directory"
    )]
    MetadataLost {
        /// How many logs there are.
        logs: usize,
        example: TopicIdPartition,
    },
}

/// Makes the logs on the disk agree with the image. Creates missing logs, and sets configuration
/// and roles of all.
///
/// `removed` are the logs whose removal from the metadata this process has seen. They are deleted.
/// Other logs that the image does not have are set aside: the metadata may be older than they are.
///
/// # Errors
/// [`ReconcileError`] when the metadata seems to be lost. Nothing has changed then.
pub(crate) async fn reconcile(
    handle: &MetadataHandle,
    host: &dyn PartitionHost,
    removed: &BTreeSet<TopicIdPartition>,
) -> Result<Reconciled, ReconcileError> {
    let image = handle.image();
    let broker = handle.broker_id();
    let wanted: BTreeSet<_> = image
        .stored_topics()
        .flat_map(|topic| hosted_partitions(topic, broker).map(|(name, _)| name))
        .collect();
    let found: BTreeSet<_> = host.list().into_iter().collect();
    // A crash can leave logs of deleted topics, but only if there was a topic.
    if let Some(example) = found.first().filter(|_| image.topics_created() == 0) {
        return Err(ReconcileError::MetadataLost { logs: found.len(), example: *example });
    }
    let (orphans, unknown): (Vec<_>, Vec<_>) =
        found.difference(&wanted).copied().partition(|name| removed.contains(name));
    let missing: BTreeSet<_> = wanted.difference(&found).copied().collect();
    let removed = orphans.len();
    let set_aside = unknown.len();
    if let Some(example) = orphans.first() {
        tracing::info!(logs = removed, %example, "deleting logs of removed replicas");
        let errors = delete_logs(orphans, &image, |_| false, host).await;
        log_failures(
            "failed to delete logs of removed replicas",
            errors.into_iter().map(Err).collect(),
        );
    }
    if let Some(example) = unknown.first() {
        tracing::warn!(logs = set_aside, %example, "setting aside logs that are not in the metadata");
        let errors = set_aside_logs(unknown, &image, host).await;
        log_failures("failed to set logs aside", errors.into_iter().map(Err).collect());
    }
    // Before new logs are created, which can take long: without settings, logs neither apply
    // retention nor accept records.
    let layers = image.config_layers(Some(broker), handle.fixed());
    let mut configs = Vec::new();
    for topic in image.stored_topics() {
        let config = topic.partition_config(&layers);
        let here = hosted_partitions(topic, broker).map(|(name, _)| name);
        let existing = here.filter(|name| found.contains(name));
        configs.extend(existing.map(|name| (name, config.clone())));
    }
    log_failures("failed to change log configuration", host.set_config(configs).await);
    let is_only_copy =
        |name: &&_| image.partition(name).is_some_and(|partition| partition.replicas == [broker]);
    if let Some(example) = missing.iter().find(is_only_copy) {
        tracing::warn!(
            logs = missing.iter().filter(is_only_copy).count(),
            %example,
            "creating missing logs that have no other replica; any records that they had are lost"
        );
    }
    let reported = host.report_missing(missing.iter().copied().collect()).await;
    log_failures("failed to store the doubt of missing logs", reported);
    let logs = hosted_logs(&image, &missing, broker, handle.fixed());
    let failed = log_failures("failed to create logs", host.create(logs).await);
    let roles = all_roles(&image, broker, handle.fixed());
    log_failures("failed to change replica roles", host.set_roles(roles).await);
    Ok(Reconciled { created: missing.len() - failed, removed, set_aside, failed })
}

fn log_failures(what: &str, results: Vec<Result<(), HostError>>) -> usize {
    let failures: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    if let Some(first) = failures.first() {
        tracing::error!(logs = failures.len(), error = %first, "{what}");
    }
    failures.len()
}
