//! Performs what the replicas of this broker request from the bucket.
//!
//! A replica has at most one job for each activity. The job ends when the replica withdraws its
//! request. A replica without requests costs nothing.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use varve_partition::shard::{BucketResponse, PartitionHandle};
use varve_protocol::backoff::{Backoff, Jitter};
use varve_protocol::condition::BucketActivity;
use varve_protocol::vocabulary::{LeaderEpoch, TopicIdPartition};
use varve_replication::BucketRequest;
use varve_tier::DOWNLOAD_BLOCKS_MAX;

use super::downloads::{load, load_producers};
use super::local_retention::{Deleter, explain, remove_set_aside};
use super::uploads::permits;
use crate::broker::Broker;
use crate::remote::{Failure, Tier};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// The pause before a request is repeated that has succeeded but is still open. For example, a log
/// removes segments only at its next maintenance.
const REPEAT_PAUSE: Duration = Duration::from_secs(5);

/// The downloads of logs that run at once, and those of producers.
const DOWNLOADS_MAX: usize = 32;

type JobId = (BucketActivity, TopicIdPartition);

/// What the jobs share.
struct Worker<'a> {
    broker: &'a Broker,
    tier: &'a Tier,
    deleter: Deleter<'a>,
    /// A load can take minutes, so each activity has its own turns.
    loads: Semaphore,
    producer_loads: Semaphore,
    repairs: Semaphore,
    /// One permit for each KiB of records in memory.
    memory: &'a Semaphore,
    /// The last error of each job that fails now. Held for a change.
    errors: Mutex<BTreeMap<BucketActivity, BTreeMap<TopicIdPartition, String>>>,
}

pub(super) async fn run(broker: Arc<Broker>, tier: Arc<Tier>, memory: Arc<Semaphore>) {
    let worker = Worker {
        broker: &broker,
        tier: &tier,
        deleter: Deleter::new(&broker, &tier),
        loads: Semaphore::new(DOWNLOADS_MAX),
        producer_loads: Semaphore::new(DOWNLOADS_MAX),
        repairs: Semaphore::new(1),
        memory: &memory,
        errors: Mutex::default(),
    };
    // They may have failed because the bucket was not open.
    ACTIVITIES.into_iter().for_each(|activity| broker.remote.end(activity));
    tokio::select! {
        biased;
        () = worker.run_jobs() => {}
        () = remove_set_aside(&worker.deleter) => {}
    }
}

/// Reports the requests that wait because the bucket cannot be opened.
pub(super) fn note_blocked(broker: &Broker) {
    let requests = broker.partitions.bucket_requests();
    let open: BTreeSet<_> =
        requests.partitions().iter().flat_map(|tp| requests.of(tp)).map(activity_of).collect();
    for activity in ACTIVITIES {
        let is_blocked = open.contains(&activity) && broker.remote.url().is_some();
        let result = if is_blocked { Err("the bucket is not open") } else { Ok(()) };
        broker.remote.note(activity, result.map_err(Failure::of_cluster));
    }
}

const ACTIVITIES: [BucketActivity; 4] = [
    BucketActivity::Load,
    BucketActivity::LoadProducers,
    BucketActivity::Repair,
    BucketActivity::DeleteLocalCopies,
];

fn activity_of(request: BucketRequest) -> BucketActivity {
    match request {
        BucketRequest::Load(_) => BucketActivity::Load,
        BucketRequest::Producers => BucketActivity::LoadProducers,
        BucketRequest::Copies(_) => BucketActivity::Repair,
        BucketRequest::Find(_) => BucketActivity::DeleteLocalCopies,
    }
}

impl Worker<'_> {
    async fn run_jobs(&self) {
        let requests = self.broker.partitions.bucket_requests();
        let mut jobs = BTreeMap::<JobId, Arc<Notify>>::new();
        let mut running = FuturesUnordered::new();
        let mut changed = requests.partitions();
        loop {
            for job in changed.into_iter().flat_map(|tp| ACTIVITIES.map(|activity| (activity, tp)))
            {
                match jobs.entry(job) {
                    Entry::Occupied(entry) => entry.get().notify_one(),
                    Entry::Vacant(_) if self.requests_of(job).is_empty() => {}
                    Entry::Vacant(entry) => running.push(Box::pin(
                        self.run_job(job, Arc::clone(entry.insert(Arc::default()))),
                    )),
                }
            }
            changed = tokio::select! {
                biased;
                Some(job) = running.next() => {
                    jobs.remove(&job).expect("a running job is known");
                    [job.1].into()
                }
                changed = requests.changed() => changed,
            };
        }
    }

    fn requests_of(&self, (activity, tp): JobId) -> Vec<BucketRequest> {
        let mut requests = self.broker.partitions.bucket_requests().of(&tp);
        requests.retain(|request| activity_of(*request) == activity);
        requests
    }

    async fn run_job(&self, job: JobId, changed: Arc<Notify>) -> JobId {
        let mut backoff = BACKOFF;
        let mut begun_load = None;
        loop {
            let requests = self.requests_of(job);
            if requests.is_empty() {
                break;
            }
            let perform = async {
                let Some(handle) = self.broker.partitions.get(&job.1) else { return Ok(()) };
                let mut result = Ok(());
                for request in &requests {
                    result = result.and(self.perform(&handle, *request, &mut begun_load).await);
                }
                result
            };
            let withdrawn = async {
                while !self.requests_of(job).is_empty() {
                    changed.notified().await;
                }
            };
            let result = tokio::select! {
                biased;
                result = perform => result,
                () = withdrawn => break,
            };
            let has_failed = result.is_err();
            self.note(job, result);
            let pause = if has_failed {
                backoff.next(Jitter::NONE)
            } else {
                backoff.reset();
                REPEAT_PAUSE
            };
            let must_wait =
                |open: Vec<_>| if has_failed { !open.is_empty() } else { open == requests };
            let _ = tokio::time::timeout(pause, async {
                while must_wait(self.requests_of(job)) {
                    changed.notified().await;
                }
            })
            .await;
        }
        self.note(job, Ok(()));
        job
    }

    /// `begun_load` is the leader epoch for which this job has already replaced the log.
    async fn perform(
        &self,
        handle: &PartitionHandle,
        request: BucketRequest,
        begun_load: &mut Option<LeaderEpoch>,
    ) -> Result<(), String> {
        let Self { broker, tier, .. } = *self;
        let at = handle.pointer();
        // The blocks, and the batches that are made of them.
        let limits = broker.remote.limits;
        let block_permits = permits(
            (2 * DOWNLOAD_BLOCKS_MAX * limits.block_bytes_max).min(limits.upload_bytes_max),
        );
        let response = match request {
            BucketRequest::Load(epoch) if epoch != at.leader_epoch => return Ok(()),
            BucketRequest::Load(epoch) => {
                let _turn = self.loads.acquire().await;
                let _memory = self
                    .memory
                    .acquire_many(if at.log.is_copy() { block_permits } else { 0 })
                    .await;
                let mut is_begun = *begun_load == Some(epoch);
                let result = load(broker, tier, handle, &at, &mut is_begun).await;
                *begun_load = (is_begun && result.is_err()).then_some(epoch);
                return result.map_err(|error| error.to_string());
            }
            BucketRequest::Producers => {
                let _turn = self.producer_loads.acquire().await;
                let producers =
                    load_producers(broker, tier, &at).await.map_err(|error| error.to_string())?;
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
                if broker.metadata.image().bucket().usable_url() != Some(&tier.url) =>
            {
                return Ok(());
            }
            BucketRequest::Find(end) => {
                let offsets = handle.log_start()..end;
                self.deleter
                    .check(&handle.remote(), offsets.clone())
                    .await
                    .map_err(|error| explain(&error))?;
                BucketResponse::Found(offsets)
            }
        };
        // It fails only if the replica no longer needs the response.
        let _ = handle.apply(response).await;
        Ok(())
    }

    /// Reports the first partition for which the activity fails.
    fn note(&self, (activity, tp): JobId, result: Result<(), String>) {
        let mut errors = self.errors.lock();
        let errors = errors.entry(activity).or_default();
        match result {
            Ok(()) => errors.remove(&tp),
            Err(error) => errors.insert(tp, error),
        };
        let image = self.broker.metadata.image();
        let failure = errors.iter().find_map(|(tp, error)| {
            Some(Failure::of_partition(&image.stored_topic(tp.topic_id)?.name, tp.partition, error))
        });
        self.broker.remote.note(activity, failure.map_or(Ok(()), Err));
    }
}
