//! A broker is ready only once its replicas are in sync. Tools that restart brokers one after the
//! other stop the next one as soon as it is ready.

use std::sync::Arc;

use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::vocabulary::BrokerId;

use crate::http::Health;

/// Reports the lagging replicas now. The returned task repeats that until there is none. A replica
/// that falls behind later does not make the broker unready, because it still serves its clients.
pub(super) fn watch_catch_up(
    metadata: MetadataHandle,
    health: Arc<Health>,
) -> impl Future<Output = ()> {
    let report = move |metadata: &MetadataHandle| {
        // Read first, so that an entry that is applied after the count is waited for.
        let applied = metadata.applied_index();
        let count = lagging_replicas(&metadata.load(), metadata.broker_id());
        health.set_lagging_replicas(count);
        (count > 0).then_some(applied)
    };
    let mut lagging_at = report(&metadata);
    async move {
        while let Some(applied) = lagging_at {
            metadata.wait_applied_change(applied).await;
            lagging_at = report(&metadata);
        }
    }
}

/// A partition without a leader may wait for a broker that starts only after this one is ready. A
/// replica that a move adds is not needed yet.
fn lagging_replicas(image: &MetadataImage, own: BrokerId) -> usize {
    let lags = |partition: &&PartitionImage| {
        let is_needed = partition.replicas.contains(&own) && !partition.adding.contains(&own);
        is_needed && partition.leader.is_some() && !partition.isr.contains(&own)
    };
    image.stored_topics().flat_map(|topic| &topic.partitions).filter(lags).count()
}
