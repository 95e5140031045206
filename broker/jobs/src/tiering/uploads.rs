//! Decides which of the partitions that this broker leads upload now, and commits their pointers together.
//!
//! ```text
//! idle ── due ──► task: retention, read, PUT ──► commit, with those of other partitions ──► idle
//! ```
//!
//! A partition has one task at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture, select_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Interval, MissedTickBehavior};
use varve_metadata::topic_config::{REMOTE_DOWNLOAD_RATE, REMOTE_UPLOAD_RATE};
use varve_metadata::{MetadataImage, PartitionImage, TopicImage};
use varve_partition::shard::PartitionHandle;
use varve_protocol::ErrorCode;
use varve_protocol::backoff::Backoff;
use varve_protocol::messages::commit_remote_logs::{CompletedUpload, RemoteCommit};
use varve_protocol::vocabulary::{MonotonicMs, TopicIdPartition};
use varve_runtime::clock;
use varve_tier::RemotePartition;
use varve_tier::policy::{Rules, Task, UploadState};

use super::commits::{commit, report_uploads};
use super::scope::{OpenBucket, Tiering};
use super::turns::UploadTurn;
use super::uploader::{
    Outcome, TaskError, Uploader, bytes_between, log_facts, rules_of, stable_end,
};
use crate::failures::{Attempts, Failure};
use crate::runner::{EachBroker, Job, Progress};

/// A broker with many replicas visits them less often than each step.
const VISITS_PER_MS_MAX: usize = 20;
/// The completed uploads in one request to the controller.
const REPORTED_MAX: usize = 10_000;

pub(crate) struct Upload {
    tiering: Arc<Tiering>,
    uploader: Arc<Uploader>,
    replicas: BTreeMap<TopicIdPartition, Replica>,
    /// Each returns the pointer that it has started from.
    tasks: FuturesUnordered<BoxFuture<'static, (RemotePartition, Result<Outcome, TaskError>)>>,
    /// The next step sends these.
    commits: Vec<RemoteCommit>,
    committing: Vec<BoxFuture<'static, CommitResults>>,
    reporting: Option<BoxFuture<'static, Vec<CompletedUpload>>>,
    next_visit: MonotonicMs,
    ticks: Interval,
}

type CommitResults = Vec<(RemoteCommit, Result<(), ErrorCode>)>;

/// A replica of this broker that uses the bucket.
struct Replica {
    state: UploadState,
    /// While a task runs, or its result is being committed.
    turn: Option<UploadTurn>,
    attempts: Attempts,
    retry_at: MonotonicMs,
}

/// What the visit of all replicas has found.
#[derive(Default)]
struct Visit {
    lag_bytes: u64,
    /// The requests that are complete but not reported.
    completed: Vec<CompletedUpload>,
}

impl Job for Upload {
    type Scope = OpenBucket;
    type Place = EachBroker;
    const ACTIVITY: &'static str = "upload records";
    const INTERVAL: Duration = Duration::from_millis(250);
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(8));

    fn start(bucket: Arc<OpenBucket>, _: EachBroker) -> Self {
        let mut ticks = tokio::time::interval(Self::INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            tiering: Arc::clone(&bucket.tiering),
            uploader: Arc::new(Uploader::new(bucket)),
            replicas: BTreeMap::new(),
            tasks: FuturesUnordered::new(),
            commits: Vec::new(),
            committing: Vec::new(),
            reporting: None,
            next_visit: clock::monotonic(),
            ticks,
        }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        if self.next_visit <= clock::monotonic() {
            let mut completed = self.visit_all();
            completed.truncate(REPORTED_MAX);
            if self.reporting.is_none() && !completed.is_empty() {
                let tiering = Arc::clone(&self.tiering);
                self.reporting =
                    Some(Box::pin(async move { report_uploads(&tiering, completed).await }));
            }
            let pause_ms = self.replicas.len() / VISITS_PER_MS_MAX;
            self.next_visit = clock::monotonic().after(pause_ms as i64);
        }
        if !self.commits.is_empty() {
            let commits = std::mem::take(&mut self.commits);
            let controller = self.tiering.controller.clone();
            self.committing.push(Box::pin(async move {
                let results = commit(&controller, &commits).await;
                commits.into_iter().zip(results).collect()
            }));
        }
        Ok(Progress::Idle)
    }

    /// Runs the tasks and the commits meanwhile.
    async fn until_due(&mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.ticks.tick() => return,
                results = take_first_ready(&mut self.committing), if !self.committing.is_empty() => {
                    self.on_committed(results);
                }
                Some(received) = OptionFuture::from(self.reporting.as_mut()) => self.on_reported(received),
                Some((at, result)) = self.tasks.next() => self.on_task_ended(at, result),
            }
        }
    }
}

impl Upload {
    /// Starts the tasks that are due. Returns the requests that are complete but not reported.
    fn visit_all(&mut self) -> Vec<CompletedUpload> {
        let tiering = Arc::clone(&self.tiering);
        let image = tiering.metadata.image();
        self.set_rates(&image);
        let is_space_low = tiering.vitals.is_space_low();
        let own = tiering.metadata.broker_id();
        let is_hosted = |topic: &TopicImage| {
            topic.partitions.iter().any(|partition| partition.replicas.contains(&own))
        };
        let mut before = std::mem::take(&mut self.replicas);
        let mut visit = Visit::default();
        let hosted = image.stored_topics().filter(|topic| is_hosted(topic));
        for topic in hosted.filter(|topic| uses_bucket(&tiering, &image, topic)) {
            let rules = rules_of(&tiering, &image, topic, is_space_low);
            let request = image.bucket().upload_request(topic);
            for (name, known) in topic.topic_id_partitions().zip(&topic.partitions) {
                let Some(handle) = tiering.partitions.get(&name) else { continue };
                let mut replica = before.remove(&name).unwrap_or_else(|| Replica::new(&tiering));
                let at = handle.pointer();
                // The log of an earlier leader can lack records that were acknowledged before the request.
                let request = (at.leader_epoch >= known.leader_epoch).then_some(request);
                if let Some(task) = replica.visit(&tiering, &handle, at, rules, request, &mut visit)
                {
                    let uploader = Arc::clone(&self.uploader);
                    self.tasks
                        .push(Box::pin(async move { (at, uploader.run(&handle, task).await) }));
                }
                self.replicas.insert(name, replica);
            }
        }
        let due_since =
            self.replicas.values().filter_map(|replica| replica.state.due_since()).min();
        let overdue_ms = due_since.map_or(0, |since| clock::monotonic() - since);
        tiering.state.lag_bytes.set(visit.lag_bytes);
        tiering.state.overdue_ms.set(overdue_ms.unsigned_abs());
        // Their topics may become tiered again before their tasks end.
        self.replicas.extend(before.into_iter().filter(|(_, replica)| replica.turn.is_some()));
        visit.completed
    }

    fn set_rates(&self, image: &MetadataImage) {
        let layers = self.tiering.metadata.layers(image);
        let store = &self.uploader.bucket.tier.store;
        store.upload_rate.set(layers.broker_integer(REMOTE_UPLOAD_RATE).unsigned_abs());
        store.download_rate.set(layers.broker_integer(REMOTE_DOWNLOAD_RATE).unsigned_abs());
    }

    fn on_task_ended(&mut self, at: RemotePartition, result: Result<Outcome, TaskError>) {
        let state =
            &mut self.replicas.get_mut(&at.name).expect("a replica with a turn stays").state;
        match result {
            Ok(Outcome { plan, lacks_former_records }) => {
                state.on_planned(plan);
                if plan.log == at.log {
                    self.end_turn(at.name, Ok(()));
                } else {
                    self.commits.push(RemoteCommit { lacks_former_records, ..at.commit(plan.log) });
                }
            }
            Err(error) => {
                if matches!(error, TaskError::Unreadable(_)) {
                    state.on_unreadable(at.log.end, clock::monotonic());
                }
                self.end_turn(at.name, Err(error));
            }
        }
    }

    fn on_committed(&mut self, results: CommitResults) {
        for (RemoteCommit { topic_id, partition, .. }, result) in results {
            let result = result.map_err(|code| match code {
                ErrorCode::InvalidUpdateVersion => TaskError::Outdated,
                code => TaskError::Unconfirmed(code),
            });
            self.end_turn(TopicIdPartition { topic_id, partition }, result);
        }
    }

    fn on_reported(&mut self, received: Vec<CompletedUpload>) {
        self.reporting = None;
        for CompletedUpload { topic_id, partition, request } in received {
            if let Some(replica) = self.replicas.get_mut(&TopicIdPartition { topic_id, partition })
            {
                replica.state.on_reported(request);
            }
        }
    }

    fn end_turn(&mut self, name: TopicIdPartition, result: Result<(), TaskError>) {
        let replica = self.replicas.get_mut(&name).expect("a replica with a turn stays");
        assert!(replica.turn.take().is_some(), "a partition has one task at a time");
        let Err(error) = result else { return replica.on_nothing_due() };
        let image = self.tiering.metadata.image();
        let failure = Failure::of_stored(&image, name, &error).warning_if(!error.is_fault());
        let pause = replica.attempts.on_failure(failure);
        replica.retry_at = clock::monotonic().after(pause.as_millis() as i64);
        // Nobody waits for the records of a deleted topic.
        if image.topic_by_id(name.topic_id).is_none() {
            replica.attempts.on_paused();
        }
    }
}

impl Replica {
    fn new(tiering: &Tiering) -> Self {
        Self {
            state: UploadState::default(),
            turn: None,
            attempts: Attempts::new(&tiering.runner.failures, Upload::ACTIVITY, Upload::BACKOFF)
                .queued(),
            retry_at: MonotonicMs(0),
        }
    }

    /// Returns a task that must start now.
    fn visit(
        &mut self,
        tiering: &Tiering,
        handle: &PartitionHandle,
        at: RemotePartition,
        rules: Rules,
        request: Option<u64>,
        visit: &mut Visit,
    ) -> Option<Task> {
        let now = clock::monotonic();
        let waiting = at.log.end.max(handle.log_start())..stable_end(handle);
        self.state.on_visit(at.log.end, !waiting.is_empty(), now);
        if !handle.is_leader() {
            self.on_nothing_due();
            return None;
        }
        let facts = log_facts(handle, at.log, &rules);
        if let Some(number) = request {
            visit.completed.extend(self.state.on_request(number, &at, &facts, &rules));
        }
        let waiting_bytes = bytes_between(handle, waiting.start, waiting.end);
        visit.lag_bytes += rules.wait_ms_max.map_or(0, |_| waiting_bytes as u64);
        let is_full = waiting_bytes >= tiering.remote.limits.segment_bytes_max;
        let Some(task) = self.state.choose_task(at, &facts, rules, is_full, now) else {
            self.on_nothing_due();
            return None;
        };
        if self.turn.is_some() || now < self.retry_at {
            return None;
        }
        self.turn = Some(tiering.state.upload_turns.try_take(at.name)?);
        Some(task)
    }

    fn on_nothing_due(&mut self) {
        self.state.on_nothing_due();
        self.attempts.on_progress();
    }
}

/// A restored topic has copies, even if it is excluded from backups.
fn uses_bucket(tiering: &Tiering, image: &MetadataImage, topic: &TopicImage) -> bool {
    topic.is_tiered()
        || image.is_backed_up(topic, tiering.metadata.fixed())
        || topic.partitions.iter().any(|partition: &PartitionImage| partition.remote.is_copy())
}

/// Polls in a fixed order, unlike `FuturesUnordered`. Commits wait for the same `watch`, which wakes them in a random
/// order, so a simulation could not be replayed.
async fn take_first_ready<T>(futures: &mut Vec<BoxFuture<'_, T>>) -> T {
    let (output, index, _) = select_all(futures.iter_mut()).await;
    drop(futures.remove(index));
    output
}
