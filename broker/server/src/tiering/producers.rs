//! Loads the producer state from the bucket for replicas that have lost their snapshots.
//! Followers load it too, so that a later failover does not need the bucket.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use varve_metadata::{MetadataImage, TopicImage};
use varve_partition::shard::PartitionHandle;
use varve_protocol::condition::BucketActivity;
use varve_storage::ProducerHistory;

use super::backups::check_newest_backup;
use super::uploads::UNCLEAN_ELECTION;
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

const TICK: Duration = Duration::from_millis(500);
/// The manifests that are downloaded at once.
const LOADS_MAX: usize = 32;

pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>) {
    loop {
        let image = broker.metadata.image();
        let mut loads = Vec::new();
        for (topic, handle) in waiting(&broker, &image) {
            loads.push(load(&broker, &tier, &image, topic, handle));
        }
        let results: Vec<_> = stream::iter(loads).buffer_unordered(LOADS_MAX).collect().await;
        broker
            .remote
            .note(BucketActivity::LoadProducers, results.into_iter().collect::<Result<(), _>>());
        tokio::time::sleep(TICK).await;
    }
}

/// The replicas that lack producers.
pub(super) fn waiting<'a>(
    broker: &Broker,
    image: &'a MetadataImage,
) -> Vec<(&'a TopicImage, PartitionHandle)> {
    let mut found = Vec::new();
    for topic in image.topics().filter(|topic| topic.is_tiered()) {
        let handles =
            topic.topic_id_partitions().filter_map(|partition| broker.partitions.get(&partition));
        found.extend(
            handles.filter(PartitionHandle::lacks_producers).map(|handle| (&**topic, handle)),
        );
    }
    found
}

async fn load(
    broker: &Broker,
    tier: &Tier,
    image: &MetadataImage,
    topic: &TopicImage,
    handle: PartitionHandle,
) -> Result<(), Failure> {
    let at = handle.remote();
    let failed = |error| Err(Failure::of_partition(&topic.name, at.name.partition, error));
    let producers = match tier.store.producers(&at).await {
        Ok(producers) => producers,
        Err(error) if error.is_damage() => {
            let is_allowed = broker
                .metadata
                .layers(image)
                .topic_values(&topic.configs)
                .boolean(UNCLEAN_ELECTION);
            // With a wrong endpoint or a missing mount, all objects are missing.
            let may_skip = is_allowed
                && check_newest_backup(broker, tier).await.is_ok()
                && tier.store.check_not_empty().await.is_ok();
            if !may_skip {
                return failed(format!(
                    "{error}; check the endpoint or the mount of the bucket first; then put the object back, or set {UNCLEAN_ELECTION}=true for this topic to continue and risk duplicates"
                ));
            }
            tracing::error!(partition = %at.name, %error, "lost producer state because of a damaged manifest, retries can create duplicates");
            ProducerHistory::default()
        }
        Err(error) => return failed(error.to_string()),
    };
    handle.complete_producers(at.log, producers);
    Ok(())
}
