//! Creates one topic from a backup, on the controller of a running cluster.
//!
//! 1. It copies the records to the objects of a new topic ID. The original topic may still exist, and its objects
//!    become garbage on their own schedule.
//! 2. It commits the topic with its pointers in one entry. Each leader then loads its partition (`downloads`).
//!
//! No garbage is collected in between. After a failure, the copied objects belong to no topic, so they are garbage.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{ChangeError, RestoreTopic, select_topic};
use varve_metadata::topic_config::topic_config;
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::{TopicId, TopicIdPartition};
use varve_runtime::random;
use varve_tier::RemotePartition;

use super::error::BackupError;
use super::restore_state::{Attempt, TopicOrder};
use super::scope::Tiering;
use crate::remote::Tier;

/// The partitions that are copied at once. Each has one segment in memory, twice.
const PARTITIONS_MAX: usize = 4;

/// The settings that decide which records a topic keeps.
const CLEANUP_SETTINGS: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];

/// Fails unless the cluster can restore the topic from the backup with the image `source`. Changes nothing.
pub async fn check_topic(
    metadata: &MetadataHandle,
    source: &MetadataImage,
    order: &TopicOrder,
) -> Result<(), BackupError> {
    let source = find_topic(metadata, source, order)?;
    let id = TopicId(random::id());
    let name = order.new_name.clone();
    let check = RestoreTopic { backup: order.number, source, name, id, logs: None };
    Ok(metadata.submit(check).await??)
}

/// A restore continues if the result is dropped. The next call with the same order gets its result.
pub async fn restore_topic(
    tiering: &Tiering,
    acting: &MetadataHandle,
    from: Arc<Tier>,
    order: TopicOrder,
) -> Result<(), BackupError> {
    let to = tiering.remote.tier().ok_or(BackupError::NoBucket)?;
    let last = &tiering.state.topic_restores.last;
    let attempt = {
        let last = &mut *last.lock();
        let has_topic =
            |attempt: &Attempt| tiering.metadata.committed().topic_by_id(attempt.id).is_some();
        let has_failed = |attempt: &Attempt| matches!(attempt.result.peek(), Some(Err(_)));
        match last {
            Some(known) if known.order != order && known.is_running() => {
                return Err(BackupError::Refused(
                    "another topic is being restored; try again when that has ended".to_owned(),
                ));
            }
            Some(known)
                if known.order == order
                    && (known.is_running() || has_failed(known) || has_topic(known)) =>
            {
                known.clone()
            }
            _ => last.insert(start(acting.clone(), from, to, order)).clone(),
        }
    };
    attempt.result.await.map_err(|(code, message)| {
        last.lock().take_if(|known| known.id == attempt.id);
        BackupError::Failed(code, message)
    })
}

fn start(metadata: MetadataHandle, from: Arc<Tier>, to: Arc<Tier>, order: TopicOrder) -> Attempt {
    let id = TopicId(random::id());
    let own = order.clone();
    let running = Arc::clone(&from).run(async move {
        // Another controller may delete the copies as garbage.
        let restored = metadata.while_controller(run(&metadata, &from, &to, &own, id)).await;
        restored.unwrap_or(Err(ChangeError::NotController.into()))
    });
    let result = running.map(|result| result.map_err(|error| (error.code(), error.to_string())));
    Attempt { order, id, result: result.boxed().shared() }
}

async fn run(
    metadata: &MetadataHandle,
    from: &Tier,
    to: &Tier,
    order: &TopicOrder,
    id: TopicId,
) -> Result<(), BackupError> {
    let kept = from.store.kept_backups().await?;
    let image = from.store.choose_backup(order.number, &kept).await?.image()?;
    check_topic(metadata, &image, order).await?;
    let source = find_topic(metadata, &image, order)?;

    let partitions = source.topic_id_partitions().zip(&source.partitions);
    let partitions: Vec<_> = partitions
        .map(|(name, partition)| RemotePartition {
            name,
            leader_epoch: partition.leader_epoch,
            log: partition.restorable(),
        })
        .collect();
    let store = &to.store;
    let copies = stream::iter(partitions).map(|at| async move {
        let name = TopicIdPartition { topic_id: id, ..at.name };
        store.copy_log(&from.store, &at, name, metadata.now().wall).await
    });
    let logs: Vec<RemoteLog> = copies.buffered(PARTITIONS_MAX).try_collect().await?;

    if metadata.committed().bucket().usable_url() != Some(&to.url) {
        return Err(ChangeError::Outdated.into());
    }
    let name = order.new_name.clone();
    let change = RestoreTopic { backup: order.number, source, name, id, logs: Some(logs) };
    metadata.submit(change).await??;
    tracing::info!(
        backup = order.number,
        topic = order.topic,
        new_name = order.new_name,
        "restored a topic from a backup"
    );
    Ok(())
}

/// The topic as the restore creates it.
pub fn find_topic(
    metadata: &MetadataHandle,
    source: &MetadataImage,
    order: &TopicOrder,
) -> Result<TopicImage, BackupError> {
    let topic = select_topic(source, &metadata.committed(), metadata.fixed(), &order.topic);
    let topic = topic.ok_or_else(|| {
        BackupError::Refused(format!(
            "the backup has no topic {}; varve cluster backup describe lists its topics",
            order.topic
        ))
    })?;
    Ok(pin_cleanup(metadata, source, topic))
}

/// Overrides the defaults of this cluster where those in the backup differ. They could delete the restored records.
fn pin_cleanup(
    metadata: &MetadataHandle,
    source: &MetadataImage,
    mut topic: TopicImage,
) -> TopicImage {
    let target = metadata.committed();
    for name in CLEANUP_SETTINGS {
        let definition = topic_config(name).expect("the table has the key");
        let value_in = |image: &MetadataImage| {
            let layers = image.config_layers(None, metadata.fixed());
            layers.resource_value(definition, &topic.configs).map(|(text, _)| text.to_owned())
        };
        let (former, current) = (value_in(source), value_in(&target));
        if let Some(value) = former.filter(|value| Some(value) != current.as_ref()) {
            topic.configs.insert(name.to_owned(), value);
        }
    }
    topic
}
