//! Puts lost manifests and pages back from the cache of this broker. Without them, intact segments cannot be found.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::TopicIdPartition;

use super::backups::check_newest_backup;
use super::scope::{OpenBucket, Tiering};
use crate::failures::Failure;
use crate::remote::Tier;
use crate::runner::{EachBroker, Job, Progress};

/// Visits each partition when its damage is reported, and again after each backup.
pub(crate) struct PutBackManifests {
    bucket: Arc<OpenBucket>,
    /// Of the backup since which the partitions were visited.
    sequence: u64,
    visited: BTreeSet<TopicIdPartition>,
}

impl Job for PutBackManifests {
    type Scope = OpenBucket;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "rewrite missing or corrupt manifests in the bucket";
    const INTERVAL: Duration = Duration::from_secs(1);
    const STEP_TIME_MAX: Duration = Duration::from_mins(30);

    fn start(bucket: Arc<OpenBucket>, _: EachBroker) -> Self {
        Self { bucket, sequence: 0, visited: BTreeSet::new() }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let image = tiering.metadata.image();
        if !self.bucket.is_usable(&image) {
            return Ok(Progress::Paused);
        }
        if self.sequence != image.bucket().sequence {
            self.sequence = image.bucket().sequence;
            self.visited.clear();
        }
        put_back(tiering, tier, &image, &mut self.visited).await?;
        Ok(Progress::Idle)
    }
}

async fn put_back(
    tiering: &Tiering,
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
    if due.is_empty() {
        return Ok(());
    }
    check_newest_backup(tiering, tier).await.map_err(Failure::of_cluster)?;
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
