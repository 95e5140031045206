//! Performs what the replicas of this broker request from the bucket.
//!
//! A replica has at most one task for each kind of request. The task ends when the replica withdraws its
//! request. A replica without requests costs nothing.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use varve_partition::shard::{BucketResponse, PartitionHandle};
use varve_protocol::backoff::Backoff;
use varve_protocol::vocabulary::{LeaderEpoch, TopicIdPartition};
use varve_replication::BucketRequest;
use varve_tier::DOWNLOAD_BLOCKS_MAX;

use super::downloads::{load, load_producers};
use super::local_copies::{check_uploaded, explain};
use super::scope::OpenBucket;
use crate::failures::{Attempts, Failure};
use crate::runner::{EachBroker, Job, Progress, Running};

/// The pause before a request is repeated that has succeeded but is still open. For example, a log
/// removes segments only at its next maintenance.
const REPEAT_PAUSE: Duration = Duration::from_secs(5);

/// The downloads of logs that run at once, and those of producers.
const DOWNLOADS_MAX: usize = 32;

pub(crate) struct ServeReplicas {
    worker: Arc<Worker>,
    /// The partitions whose requests have changed since the last step.
    changed: BTreeSet<TopicIdPartition>,
    /// Each task is notified of those changes.
    tasks: BTreeMap<(Kind, TopicIdPartition), (Running, Arc<Notify>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Load,
    Producers,
    Repair,
    DeleteLocalCopies,
}

/// What the tasks share. A load can take minutes, so each kind has its own turns.
struct Worker {
    bucket: Arc<OpenBucket>,
    loads: Semaphore,
    producer_loads: Semaphore,
    repairs: Semaphore,
}

impl Job for ServeReplicas {
    type Scope = OpenBucket;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "perform the requests of its replicas to the bucket";
    const INTERVAL: Duration = REPEAT_PAUSE;
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

    fn start(bucket: Arc<OpenBucket>, _: EachBroker) -> Self {
        let changed = bucket.tiering.partitions.bucket_requests().partitions();
        let worker = Worker {
            bucket,
            loads: Semaphore::new(DOWNLOADS_MAX),
            producer_loads: Semaphore::new(DOWNLOADS_MAX),
            repairs: Semaphore::new(1),
        };
        Self { worker: Arc::new(worker), changed, tasks: BTreeMap::new() }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        for name in std::mem::take(&mut self.changed) {
            for kind in Kind::ALL {
                let is_wanted = !self.worker.requests_of(kind, name).is_empty();
                match self.tasks.entry((kind, name)) {
                    Entry::Occupied(entry) if is_wanted => entry.get().1.notify_one(),
                    Entry::Occupied(entry) => drop(entry.remove()),
                    Entry::Vacant(entry) if is_wanted => {
                        let changed = Arc::new(Notify::new());
                        let serving =
                            Arc::clone(&self.worker).serve(kind, name, Arc::clone(&changed));
                        entry.insert((Running::task("request of a replica", serving), changed));
                    }
                    Entry::Vacant(_) => {}
                }
            }
        }
        Ok(Progress::Idle)
    }

    async fn until_due(&mut self) {
        if self.changed.is_empty() {
            self.changed = self.worker.bucket.tiering.partitions.bucket_requests().changed().await;
        }
    }
}

impl Kind {
    const ALL: [Self; 4] = [Self::Load, Self::Producers, Self::Repair, Self::DeleteLocalCopies];

    fn of(request: BucketRequest) -> Self {
        match request {
            BucketRequest::Load(_) => Self::Load,
            BucketRequest::Producers => Self::Producers,
            BucketRequest::Copies(_) => Self::Repair,
            BucketRequest::Find(_) => Self::DeleteLocalCopies,
        }
    }

    fn activity(self) -> &'static str {
        match self {
            Self::Load => "load a partition from the bucket, which has no leader until then",
            Self::Producers => {
                "load lost producer state from the bucket, without which a leader rejects idempotent producers"
            }
            Self::Repair => "repair corrupt records from the bucket",
            Self::DeleteLocalCopies => "delete the local copies of uploaded records",
        }
    }
}

impl Worker {
    fn requests_of(&self, kind: Kind, name: TopicIdPartition) -> Vec<BucketRequest> {
        let mut requests = self.bucket.tiering.partitions.bucket_requests().of(&name);
        requests.retain(|request| Kind::of(*request) == kind);
        requests
    }

    /// Runs until it is dropped.
    async fn serve(self: Arc<Self>, kind: Kind, name: TopicIdPartition, changed: Arc<Notify>) {
        let tiering = &self.bucket.tiering;
        let mut attempts =
            Attempts::new(&tiering.runner.failures, kind.activity(), ServeReplicas::BACKOFF)
                .queued();
        let mut begun_load = None;
        loop {
            let requests = self.requests_of(kind, name);
            let mut result = Ok(());
            if let Some(handle) = tiering.partitions.get(&name) {
                for request in &requests {
                    result = result.and(self.perform(&handle, *request, &mut begun_load).await);
                }
            }
            if let Err(error) = result {
                let failure = Failure::of_stored(&tiering.metadata.image(), name, error);
                tokio::time::sleep(attempts.on_failure(failure)).await;
                continue;
            }
            attempts.on_progress();
            let until_others = async {
                while self.requests_of(kind, name) == requests {
                    changed.notified().await;
                }
            };
            let _ = tokio::time::timeout(REPEAT_PAUSE, until_others).await;
        }
    }

    /// `begun_load` is the leader epoch for which this task has already replaced the log.
    async fn perform(
        &self,
        handle: &PartitionHandle,
        request: BucketRequest,
        begun_load: &mut Option<LeaderEpoch>,
    ) -> Result<(), String> {
        let OpenBucket { tiering, tier, .. } = &*self.bucket;
        let at = handle.pointer();
        // The blocks, and the batches that are made of them.
        let step_bytes_max = (DOWNLOAD_BLOCKS_MAX * tiering.remote.limits.block_bytes_max) as u64;
        let load_bytes = if at.log.is_copy() { 2 * step_bytes_max } else { 0 };
        let response = match request {
            BucketRequest::Load(epoch) if epoch != at.leader_epoch => return Ok(()),
            BucketRequest::Load(epoch) => {
                let _turn = self.loads.acquire().await;
                let _memory = tiering.remote.transfers.take(load_bytes).await;
                let mut is_begun = *begun_load == Some(epoch);
                let result = load(tiering, tier, handle, &at, &mut is_begun).await;
                *begun_load = (is_begun && result.is_err()).then_some(epoch);
                return result.map_err(|error| error.to_string());
            }
            BucketRequest::Producers => {
                let _turn = self.producer_loads.acquire().await;
                let producers =
                    load_producers(tiering, tier, &at).await.map_err(|error| error.to_string())?;
                BucketResponse::Producers(at.log, Box::new(producers))
            }
            BucketRequest::Copies(offset) if !at.log.served().contains(offset) => return Ok(()),
            BucketRequest::Copies(offset) => {
                let _turn = self.repairs.acquire().await;
                let (batches, _) =
                    tier.store.download(&at, offset).await.map_err(|error| error.to_string())?;
                BucketResponse::Copies(offset, batches)
            }
            // The controller reports why the cluster does not own the bucket.
            BucketRequest::Find(_)
                if tiering.metadata.image().bucket().usable_url() != Some(&tier.url) =>
            {
                return Ok(());
            }
            BucketRequest::Find(end) => {
                let offsets = handle.log_start()..end;
                check_uploaded(&self.bucket, &handle.remote(), offsets.clone())
                    .await
                    .map_err(|error| explain(&error))?;
                BucketResponse::Found(offsets)
            }
        };
        // It fails only if the replica no longer needs the response.
        let _ = handle.apply(response).await;
        Ok(())
    }
}
