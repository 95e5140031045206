//! Repeats the reads that have failed, in the way of a client. Health follows their results.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use varve_cluster::metadata_log::MetadataHandle;
use varve_partition::failed_reads::{ReadFault, ReadPosition};
use varve_partition::reader::{PartitionReader, ReadFailure, ReadResources};
use varve_partition::shard::Partitions;
use varve_protocol::codec::Text;
use varve_runtime::clock;

use crate::failures::Failure;
use crate::remote::RemoteStorage;
use crate::runner::{EachBroker, Job, Progress, Scope};

const CONCURRENT_READS_MAX: usize = 16;
/// The bucket has shorter timeouts. Such a read waits for memory, which proves nothing.
const READ_TIMEOUT: Duration = Duration::from_mins(5);

/// Both tiers of a broker's partitions.
#[derive(Debug)]
pub(crate) struct Reads {
    pub(crate) metadata: MetadataHandle,
    pub(crate) partitions: Partitions,
    pub(crate) remote: Arc<RemoteStorage>,
}

pub(crate) struct RetryReads(Arc<Reads>);

impl Scope for Reads {}

impl Job for RetryReads {
    type Scope = Reads;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "repeat the reads that have failed";
    const INTERVAL: Duration = Duration::from_millis(500);
    const STEP_TIME_MAX: Duration = Duration::from_hours(1);

    fn start(reads: Arc<Reads>, _: EachBroker) -> Self {
        Self(reads)
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let Reads { partitions, remote, .. } = &*self.0;
        for (name, offset) in remote.bucket().iter().flat_map(|it| it.unclaimed_failures()) {
            partitions.get(&name).inspect(|handle| handle.note_failed_read(offset));
        }
        let due = stream::iter(partitions.failed_reads().due(clock::monotonic()));
        due.for_each_concurrent(CONCURRENT_READS_MAX, |position| self.0.retry(position)).await;
        Ok(Progress::Idle)
    }
}

impl Reads {
    async fn retry(&self, position: ReadPosition) {
        let reads = self.partitions.failed_reads();
        match tokio::time::timeout(READ_TIMEOUT, self.read(position)).await {
            Ok(Some(fault)) => reads.on_retry_failed(position, fault, clock::monotonic()),
            Ok(None) => reads.remove(position),
            Err(_) => {}
        }
    }

    /// `None` if the read succeeds, or if its records or its replica are gone.
    async fn read(&self, position: ReadPosition) -> Option<ReadFault> {
        self.metadata.load().topic_by_id(position.partition.topic_id)?;
        let handle = self.partitions.get(&position.partition)?;
        let reader = PartitionReader::new(&handle, &*self.remote);
        let failure = reader.read_batch(position.offset).await.err()?;
        // Another leader has another disk, but the same bucket.
        let is_of_disk = matches!(
            failure,
            ReadFailure::Disk(_) | ReadFailure::Bucket { is_disk_corrupt: true, .. }
        );
        if is_of_disk && !handle.is_leader() {
            return None;
        }
        Some(ReadFault { fault: failure.fault()?, error: Text::new(failure) })
    }
}
