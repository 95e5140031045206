//! Changes of pointers into the bucket that follow from the settings of their topics.

use varve_metadata::record::{MetadataRecord, RemoteLogRecord};
use varve_metadata::topic_config::StaticConfig;
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteKind, RemoteLog};

use super::topics::COMPACT;

/// Empties the backups of excluded topics. Marks the empty pointers of compacted topics as backups, so that
/// their replicas keep the tombstones that the first upload needs.
pub(crate) fn plan_backup_pointers(
    image: &MetadataImage,
    fixed: &StaticConfig,
) -> Vec<MetadataRecord> {
    let layers = image.config_layers(None, fixed);
    let plan = |topic: &TopicImage| {
        let is_backed_up = image.is_backed_up(topic, fixed);
        let is_marked = is_backed_up && layers.topic_values(&topic.configs).has_policy(COMPACT);
        change_pointers(topic, |log| match log.is_backup() {
            true if !is_backed_up => emptied(log),
            false if is_marked && !log.has_records() => log.into_backup(),
            _ => log,
        })
    };
    image.stored_topics().filter(|topic| !topic.is_tiered()).flat_map(|topic| plan(topic)).collect()
}

/// The uploaded records of a topic that is no longer tiered become its backup. Each leader then
/// removes those that its disk lacks (KIP-950).
pub(super) fn plan_end_of_tiering(topic: &TopicImage) -> Vec<MetadataRecord> {
    change_pointers(topic, |log| match !topic.is_internal && log.has_records() {
        true => log.into_backup(),
        false => emptied(log),
    })
}

pub(super) fn plan_empty_pointers(topic: &TopicImage) -> Vec<MetadataRecord> {
    change_pointers(topic, emptied)
}

/// The next version of a pointer, without records. That version rejects running uploads.
pub(super) fn emptied(log: RemoteLog) -> RemoteLog {
    let manifest = ObjectId { version: log.manifest.version + 1, nonce: 0 };
    let has_only_copies = log.has_only_copies() || log.manifest.version == 0;
    let kind = RemoteKind::None { has_only_copies };
    RemoteLog { kind, manifest, ..RemoteLog::default() }.starting_at(log.log_start)
}

fn change_pointers(
    topic: &TopicImage,
    change: impl Fn(RemoteLog) -> RemoteLog,
) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
        let log = change(partition.remote);
        let record = RemoteLogRecord { topic_id: name.topic_id, partition: name.partition, log };
        records.extend((log != partition.remote).then(|| record.into()));
    }
    records
}
