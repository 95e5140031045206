//! Gives mirrors the compaction settings of their sources. Otherwise a mirror would keep removing
//! records after its source has turned compaction off.

use std::time::Duration;

use varve_metadata::TopicImage;
use varve_mirror::Failure;
use varve_partition::shard::PartitionHandle;
use varve_protocol::messages::AlterMirrorsRequest;
use varve_protocol::mirror::{CLEANUP_SETTINGS, MirrorReport};

use super::follow::Following;
use super::led::{edit, following_epoch};
use super::{note_result, send_edits};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until it is dropped.
pub(super) async fn follow_cleanup(following: &Following) {
    let broker = &following.broker;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let ids: Vec<_> = following.topics.lock().keys().copied().collect();
        for id in ids {
            let Some(topic) = broker.metadata.load().topic_by_id(id).cloned() else { continue };
            let result = match first_following(following, &topic) {
                Some(handle) => check(following, &topic, &handle).await,
                None => Ok(()),
            };
            let mut statuses = broker.mirrors.statuses.lock();
            for name in topic.topic_id_partitions() {
                if let Some(status) = statuses.get_mut(&name) {
                    note_result(&mut status.settings, "follow the compaction settings", &result);
                }
            }
        }
    }
}

/// Only the leader of this partition asks the source.
fn first_following(following: &Following, topic: &TopicImage) -> Option<PartitionHandle> {
    let (name, _) = topic.topic_id_partitions().zip(&topic.partitions).find(|(_, partition)| {
        partition.leader.is_some() && partition.mirror.is_some_and(|state| state.halt.is_none())
    })?;
    following.broker.partitions.get(&name)
}

async fn check(
    following: &Following,
    topic: &TopicImage,
    handle: &PartitionHandle,
) -> Result<(), Failure> {
    let Some((source, epoch)) = topic.source.as_ref().zip(following_epoch(handle)) else {
        return Ok(());
    };
    let (client, _) = following.source().await?;
    let mut settings = client.settings(&source.topic).await?;
    settings.retain(|name, _| CLEANUP_SETTINGS.contains(&&**name));
    if settings.iter().all(|(name, value)| topic.configs.get(name) == Some(value)) {
        return Ok(());
    }
    // The name may now stand for another topic. Then the rounds halt the mirror.
    let located = client.locate(&[&source.topic]).await?;
    if located.cluster_id != source.cluster_id
        || !source.may_be_topic(located.topic(&source.topic)?.id)
    {
        return Ok(());
    }
    let edits = vec![edit(handle, epoch, MirrorReport::Cleanup { settings })];
    let request = AlterMirrorsRequest { edits, ..Default::default() };
    let rejection = match send_edits(&following.broker, request, COMMIT_TIMEOUT).await {
        Ok(mut rejections) => rejections.remove(0),
        Err(code) => Some(format!("the controller responds with {code}")),
    };
    rejection.map_or(Ok(()), |text| Err(Failure::Request(text)))
}
