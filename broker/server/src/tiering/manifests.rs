//! Puts lost manifests and pages back from the cache of this broker. Without them, intact segments cannot be found.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use varve_metadata::MetadataImage;
use varve_protocol::condition::BucketActivity;
use varve_protocol::vocabulary::TopicIdPartition;

use super::backups::check_newest_backup;
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

const TICK: Duration = Duration::from_secs(1);

/// Visits each partition when its damage is reported, and again after each backup.
pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>) {
    let mut visited = BTreeSet::new();
    let mut sequence = 0;
    loop {
        tokio::time::sleep(TICK).await;
        let image = broker.metadata.image();
        if sequence != image.bucket().sequence {
            sequence = image.bucket().sequence;
            visited.clear();
        }
        let result = put_back(&broker, &tier, &image, &mut visited).await;
        broker.remote.note(BucketActivity::RewriteManifests, result);
    }
}

async fn put_back(
    broker: &Broker,
    tier: &Tier,
    image: &MetadataImage,
    visited: &mut BTreeSet<TopicIdPartition>,
) -> Result<(), Failure> {
    let partitions =
        image.stored_topics().flat_map(|topic| topic.topic_id_partitions().zip(&topic.partitions));
    let due: Vec<_> = partitions
        .map(|(name, partition)| (name, partition.remote))
        .filter(|(name, log)| !log.lost().is_empty() && !visited.contains(name))
        .map(|(name, log)| (name, tier.store.cached_manifests(&name, &log)))
        .filter(|(_, manifests)| !manifests.is_empty())
        .collect();
    if due.is_empty() || image.bucket().usable_url() != Some(&tier.url) {
        return Ok(());
    }
    check_newest_backup(broker, tier).await.map_err(Failure::of_cluster)?;
    for (name, manifests) in due {
        for (path, manifest) in manifests {
            let written = tier.store.put_back(&path, &manifest).await;
            if written.map_err(|error| Failure::of_stored(image, name, error))? {
                tracing::warn!(partition = %name, path, "rewrote missing or corrupt manifest");
            }
        }
        visited.insert(name);
    }
    Ok(())
}
