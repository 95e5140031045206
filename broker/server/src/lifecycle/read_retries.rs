//! Repeats the reads that have failed, in the way of a client. Health follows their results.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use varve_partition::failed_reads::{ReadFault, ReadPosition};
use varve_partition::reader::{PartitionReader, ReadFailure};
use varve_protocol::codec::Text;
use varve_runtime::clock;

use crate::broker::Broker;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CONCURRENT_READS_MAX: usize = 16;
/// The bucket has shorter timeouts. Such a read waits for memory, which proves nothing.
const READ_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs until it is aborted.
pub(super) async fn retry_failed_reads(broker: Arc<Broker>) {
    let reads = broker.partitions.failed_reads();
    loop {
        reads.until_any().await;
        tokio::time::sleep(CHECK_INTERVAL).await;
        let due = stream::iter(reads.due(clock::monotonic()));
        due.for_each_concurrent(CONCURRENT_READS_MAX, |position| retry(&broker, position)).await;
    }
}

async fn retry(broker: &Broker, position: ReadPosition) {
    let reads = broker.partitions.failed_reads();
    match tokio::time::timeout(READ_TIMEOUT, read(broker, position)).await {
        Ok(Some(fault)) => reads.on_retry_failed(position, fault, clock::monotonic()),
        Ok(None) => reads.remove(position),
        Err(_) => {}
    }
}

/// `None` if the read succeeds, or if its records or its replica are gone.
async fn read(broker: &Broker, position: ReadPosition) -> Option<ReadFault> {
    broker.metadata.load().topic_by_id(position.partition.topic_id)?;
    let handle = broker.partitions.get(&position.partition)?;
    let reader = PartitionReader::new(&handle, &*broker.remote);
    let failure = reader.read_batch(position.offset).await.err()?;
    // Another leader has another disk, but the same bucket.
    let is_of_disk =
        matches!(failure, ReadFailure::Disk(_) | ReadFailure::Bucket { is_disk_corrupt: true, .. });
    if is_of_disk && !handle.is_leader() {
        return None;
    }
    Some(ReadFault { fault: failure.fault()?, error: Text::new(failure) })
}
