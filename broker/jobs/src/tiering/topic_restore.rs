//! Creates one topic from a backup, on the controller of a running cluster.
//!
//! 1. It copies the records to the objects of a new topic ID. The original topic may still exist, and its objects
//!    become garbage on their own schedule.
//! 2. It commits the topic with its pointers in one entry. Each leader then loads its partition (`downloads`).
//!
//! No garbage is collected in between. After a failure, the copied objects belong to no topic, so they are garbage.
//! A purge finds them earlier, by their origin.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::{
    ChangeError, RestoreError, RestoreTopic, former_rights, is_being_erased, select_topic,
};
use varve_metadata::topic_config::{RETENTION_PAUSED, topic_config};
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{TopicId, TopicIdPartition};
use varve_runtime::random;
use varve_tier::BucketCopy;
use varve_tier::origins::Origin;

use super::error::BackupError;
use super::expiring::{find_expiring, restorable_partitions, retained_partitions};
use super::restore_state::{Attempt, TopicOrder};
use super::scope::Tiering;
use crate::remote::Tier;

/// The partitions that are copied at once, as far as the memory allows.
const PARTITIONS_MAX: usize = 8;

/// The settings that decide which records a topic keeps.
const CLEANUP_SETTINGS: [&str; 3] = ["cleanup.policy", "retention.bytes", "retention.ms"];

/// Fails unless the cluster can restore the topic from the backup with the image `source`. Returns who would gain
/// access to its records. Changes nothing.
pub async fn check_topic(
    metadata: &MetadataHandle,
    source: &MetadataImage,
    order: &TopicOrder,
) -> Result<Vec<String>, BackupError> {
    let change = plan(metadata, source, order, TopicId(random::id()))?;
    let RestoreTopic { name, former_rights, source, .. } = &change;
    let readers = metadata.committed().security().new_readers(name, former_rights, &source.name);
    let readers = Vec::from_iter(readers);
    metadata.submit(RestoreTopic { accepted_readers: readers.clone(), ..change }).await??;
    Ok(readers)
}

/// A change that only checks the order.
fn plan(
    metadata: &MetadataHandle,
    backup: &MetadataImage,
    order: &TopicOrder,
    id: TopicId,
) -> Result<RestoreTopic, BackupError> {
    let source = find_topic(metadata, backup, order)?;
    Ok(RestoreTopic {
        backup: order.number,
        former_rights: former_rights(backup, &source, &order.topic),
        accepted_readers: order.accepted_readers.clone(),
        source,
        name: order.new_name.clone(),
        id,
        logs: None,
    })
}

/// A restore continues if the result is dropped. The next call with the same order gets its result.
pub async fn restore_topic(
    tiering: &Arc<Tiering>,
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
            _ => last.insert(start(Arc::clone(tiering), acting.clone(), from, to, order)).clone(),
        }
    };
    attempt.result.await.map_err(|(code, message)| {
        last.lock().take_if(|known| known.id == attempt.id);
        BackupError::Failed(code, message)
    })
}

fn start(
    tiering: Arc<Tiering>,
    acting: MetadataHandle,
    from: Arc<Tier>,
    to: Arc<Tier>,
    order: TopicOrder,
) -> Attempt {
    let id = TopicId(random::id());
    let own = order.clone();
    let running = Arc::clone(&from).run(async move {
        // Another controller may delete the copies as garbage.
        let restored = acting.while_controller(run(&tiering, &acting, &from, &to, &own, id)).await;
        restored.unwrap_or(Err(ChangeError::NotController.into()))
    });
    let result = running.map(|result| result.map_err(|error| (error.code(), error.to_string())));
    Attempt { order, id, result: result.boxed().shared() }
}

async fn run(
    tiering: &Tiering,
    metadata: &MetadataHandle,
    from_tier: &Tier,
    to_tier: &Tier,
    order: &TopicOrder,
    id: TopicId,
) -> Result<(), BackupError> {
    let from = &from_tier.store.patient();
    let to = &to_tier.store.patient();
    let image = from.choose_backup(order.number, &from.kept_backups().await?).await?.image()?;
    let mut change = plan(metadata, &image, order, id)?;
    metadata.submit(change.clone()).await??;
    let source = &mut change.source;
    to.write_origin(Origin::new(id, source.id, &source.name)).await?;

    let retained = retained_partitions(source, &metadata.layers(&metadata.committed()));
    if !find_expiring(from, retained, metadata.now().wall).await?.is_empty() {
        check_pause_is_known(tiering, &metadata.committed())?;
        source.configs.insert(RETENTION_PAUSED.to_owned(), "true".to_owned());
    }
    let partitions = restorable_partitions(source);
    let copied_bytes = tiering.state.copy_progress.begin(&partitions);
    let copy = BucketCopy { from, to, memory: &tiering.remote.transfers, copied_bytes };
    let copies = stream::iter(partitions).map(|at| {
        copy.copy_log(at, TopicIdPartition { topic_id: id, ..at.name }, metadata.now().wall)
    });
    let logs = tokio::select! {
        biased;
        () = until_erased(metadata, source) => return Err(RestoreError::BeingErased.into()),
        logs = copies.buffered(PARTITIONS_MAX).try_collect() => logs?,
    };

    if metadata.committed().bucket().usable_url() != Some(&to_tier.url) {
        return Err(ChangeError::Outdated.into());
    }
    metadata.submit(RestoreTopic { logs: Some(logs), ..change }).await??;
    tracing::info!(
        backup = order.number,
        topic = order.topic,
        new_name = order.new_name,
        "restored a topic from a backup"
    );
    Ok(())
}

/// A leader of an earlier release would delete the restored records.
fn check_pause_is_known(tiering: &Tiering, image: &MetadataImage) -> Result<(), BackupError> {
    let mut brokers = image.brokers();
    match brokers.find(|broker| broker.newest_version < ClusterVersion::SAFE_RESTORES) {
        Some(broker) if tiering.cleanup.is_allowed(image) => Err(BackupError::Refused(format!(
            "retention would delete the restored records, and broker {} cannot pause it for one topic; upgrade \
             that broker, or first set log.cleanup.paused=true for the cluster",
            broker.id
        ))),
        _ => Ok(()),
    }
}

/// The purge waits for the end of the restore, which could not succeed anyway.
async fn until_erased(metadata: &MetadataHandle, source: &TopicImage) {
    loop {
        let index = metadata.applied_index();
        if is_being_erased(&metadata.committed(), source) {
            return;
        }
        metadata.wait_applied_change(index).await;
    }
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
