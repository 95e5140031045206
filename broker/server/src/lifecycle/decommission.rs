//! A decommissioned broker stops by itself. The controller removes it once it is fenced.

use std::time::Duration;

use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::{BrokerIntent, MetadataImage};
use varve_protocol::vocabulary::BrokerId;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when this broker is decommissioned, and has neither replicas nor a vote.
pub(super) async fn until_decommissioned(metadata: &MetadataHandle) {
    let own = metadata.broker_id();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let image = metadata.image();
        let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
        if image.broker(own).is_some_and(|broker| broker.intent == BrokerIntent::Decommission)
            && !metadata.quorum_status().membership.voters.contains(&own)
            && !partitions.any(|partition| partition.replicas.contains(&own))
            && !has_last_copy(&image, own)
        {
            return tracing::info!(reason = "decommissioned", "shutting down");
        }
    }
}

/// Whether a deleted topic has its only in-sync replica here, and another broker can take that over.
fn has_last_copy(image: &MetadataImage, own: BrokerId) -> bool {
    let has_successor = image
        .brokers()
        .any(|broker| broker.intent == BrokerIntent::default() && broker.is_active());
    let mut partitions = image.stored_topics().flat_map(|topic| &topic.partitions);
    has_successor && partitions.any(|partition| partition.isr == [own])
}
