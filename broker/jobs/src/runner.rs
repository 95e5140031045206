//! Runs background jobs. A [`Job`] only performs one step. The runner decides where and when, backs
//! off after a failure, and reports one that lasts.
//!
//! To add a job, implement [`Job`] in a new file, as `undo/expiry.rs` does. Declare its module, and
//! add `Entry::of::<undo::expiry::Expire>()` with its path to `JOBS` in `lib.rs`. A job has no loop,
//! no timer, no retry, and no test for the role of its broker.
//!
//! If steps fail for 10 s, `varve cluster health` names the job, until it advances or ends.
//! `failures.rs` has the other kinds of failures.

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use varve_cluster::metadata_log::MetadataHandle;
use varve_partition::shard::{PartitionHandle, Partitions};
use varve_protocol::backoff::Backoff;
use varve_protocol::vocabulary::{LeaderEpoch, TopicIdPartition};
use varve_runtime::{Executor, spawn};

use crate::failures::{Attempts, Failure, FailureBoard};

/// The pause after progress, so that no job keeps its thread to itself.
const PROGRESS_PAUSE: Duration = Duration::from_millis(1);

/// One kind of background work. The runner drops it, also in the middle of a step, when its broker
/// leaves the place or its scope ends. A change that the step has submitted may still take effect.
pub(crate) trait Job: Sized + Send + 'static {
    /// What the job may use.
    type Scope: Scope;
    /// [`EachBroker`], [`Controller`] or [`Leader`].
    type Place: Place<Self>;
    /// Follows "cannot" in a condition, and identifies the job. It must be unique.
    const ACTIVITY: &'static str;
    /// The pause before the first step, and after one without work.
    const INTERVAL: Duration;
    /// The pauses after failed steps.
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
    /// A longer step is reported, but continues.
    const STEP_TIME_MAX: Duration = Duration::from_secs(45);

    fn start(scope: Arc<Self::Scope>, place: Self::Place) -> Self;

    /// Does some of the work that is due.
    ///
    /// A job that serves many partitions side by side gives each its own [`Attempts`] instead of failing.
    fn step(&mut self) -> impl Future<Output = Result<Progress, Failure>> + Send;

    /// Replaces [`Self::INTERVAL`], for a job that can wait for its work.
    fn until_due(&mut self) -> impl Future<Output = ()> + Send {
        sleep(Self::INTERVAL)
    }
}

/// The result of a step that has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// No work is left for now. Return it only if that is known: a store that fails also finds nothing.
    Idle,
    /// The work has advanced, and the next step follows at once.
    Made,
    /// A setting or a user holds the work back, or other work that reports its own failures.
    Paused,
}

/// The state that some jobs share. They run while it exists: `Undo`, `Tiering`, `Mirroring`,
/// `Balancing` and `Reads` as long as the broker, `OpenBucket` for its bucket, and `Following` for
/// each source.
pub(crate) trait Scope: Any + Send + Sync {}

/// Where a job runs.
pub(crate) trait Place<J: Job> {
    /// Runs the job whenever this broker is in the place.
    fn run(runner: Arc<Runner>, scope: Arc<J::Scope>) -> BoxFuture<'static, ()>;
}

/// On each broker.
pub(crate) struct EachBroker;

/// On the controller, for one term.
pub(crate) struct Controller;

/// On the leader of this partition, for one leader epoch. The job also implements [`LeaderJob`].
pub(crate) struct Leader(pub(crate) PartitionHandle);

/// A job with the place [`Leader`]. Its first step comes without a pause.
pub(crate) trait LeaderJob: Job<Place = Leader> {
    /// The partitions of one broker whose steps run at once.
    const STEPS_MAX: usize;
    /// How often [`Self::partitions`] is called.
    const SCAN_INTERVAL: Duration;

    /// The partitions that have work, whichever broker leads them.
    fn partitions(scope: &Self::Scope) -> Vec<TopicIdPartition>;
}

/// Makes jobs fail in a simulation.
pub trait JobFaults: Debug + Send + Sync {
    /// Whether the next step of the job with this activity fails instead of running.
    fn fails(&self, activity: &'static str) -> bool;
}

/// One line in the list of jobs.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) activity: &'static str,
    /// Returns `None` for a scope of another type.
    run: fn(&Arc<Runner>, &dyn Any) -> Option<BoxFuture<'static, ()>>,
}

/// Runs the jobs of some scopes, and has their failures.
#[derive(Debug)]
pub(crate) struct Runner {
    jobs: &'static [Entry],
    metadata: MetadataHandle,
    partitions: Partitions,
    faults: Option<Arc<dyn JobFaults>>,
    pub(crate) failures: Arc<FailureBoard>,
}

/// Tasks that end when this is dropped.
#[must_use = "the tasks end at once"]
pub struct Running(Vec<BoxFuture<'static, ()>>);

/// The constants of a job.
#[derive(Clone)]
struct Timing {
    activity: &'static str,
    interval: Duration,
    backoff: Backoff,
    step_time_max: Duration,
}

/// A [`Job`] without its type.
trait Steps: Send {
    fn next_step(&mut self) -> BoxFuture<'_, Result<Progress, Failure>>;
    fn wait(&mut self) -> BoxFuture<'_, ()>;
}

/// Starts and ends a [`LeaderJob`] on each partition.
struct Leaderships {
    runner: Arc<Runner>,
    timing: Timing,
    list: Box<dyn Fn() -> Vec<TopicIdPartition> + Send>,
    start: Box<dyn Fn(PartitionHandle) -> Box<dyn Steps> + Send>,
    turns: Arc<Semaphore>,
    scan_interval: Duration,
    running: BTreeMap<(TopicIdPartition, LeaderEpoch), Running>,
}

impl Entry {
    pub(crate) const fn of<J: Job>() -> Self {
        Self {
            activity: J::ACTIVITY,
            run: |runner, scope| {
                let scope = Arc::clone(scope.downcast_ref::<Arc<J::Scope>>()?);
                Some(<J::Place as Place<J>>::run(Arc::clone(runner), scope))
            },
        }
    }
}

impl Runner {
    pub(crate) fn new(
        jobs: &'static [Entry],
        metadata: MetadataHandle,
        partitions: Partitions,
        faults: Option<Arc<dyn JobFaults>>,
    ) -> Arc<Self> {
        Arc::new(Self { jobs, metadata, partitions, faults, failures: Arc::default() })
    }

    /// Starts a task for each job with this type of scope.
    pub(crate) fn start<S: Scope>(
        self: &Arc<Self>,
        scope: &Arc<S>,
        executor: &dyn Executor,
    ) -> Running {
        let tasks = self.jobs.iter().filter_map(|job| {
            let task = spawn::run_on(executor, job.activity, (job.run)(self, scope)?);
            Some(Box::pin(task) as _)
        });
        Running(tasks.collect())
    }

    async fn run_as_controller(
        self: Arc<Self>,
        timing: Timing,
        start: Box<dyn Fn() -> Box<dyn Steps> + Send + Sync>,
    ) {
        loop {
            let term = self.metadata.until_controller().await;
            let steps = Arc::clone(&self).run_steps(timing.clone(), start(), None);
            self.metadata.during_term(term, steps).await;
        }
    }

    /// With `turns`, each step needs one, and the first one comes at once.
    async fn run_steps(
        self: Arc<Self>,
        timing: Timing,
        mut job: Box<dyn Steps>,
        turns: Option<Arc<Semaphore>>,
    ) {
        let mut attempts = Attempts::new(&self.failures, timing.activity, timing.backoff.clone());
        if turns.is_none() {
            job.wait().await;
        }
        loop {
            let turn = OptionFuture::from(turns.as_deref().map(Semaphore::acquire)).await;
            let result = self.run_step(&timing, &mut *job, &mut attempts).await;
            drop(turn);
            match result {
                Ok(Progress::Idle) => {
                    attempts.on_progress();
                    job.wait().await;
                }
                Ok(Progress::Made) => {
                    attempts.on_progress();
                    sleep(PROGRESS_PAUSE).await;
                }
                Ok(Progress::Paused) => {
                    attempts.on_paused();
                    sleep(timing.interval).await;
                }
                Err(failure) => sleep(attempts.on_failure(failure)).await,
            }
        }
    }

    async fn run_step(
        &self,
        timing: &Timing,
        job: &mut dyn Steps,
        attempts: &mut Attempts,
    ) -> Result<Progress, Failure> {
        if self.faults.as_ref().is_some_and(|faults| faults.fails(timing.activity)) {
            return Err(Failure::of_cluster("a simulated fault"));
        }
        let mut step = job.next_step();
        if let Ok(result) = timeout(timing.step_time_max, &mut step).await {
            return result;
        }
        attempts.on_failure(Failure::overdue(timing.step_time_max));
        step.await
    }
}

impl Running {
    /// Runs one task on the thread of the caller.
    pub(crate) fn task(
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        Self(vec![Box::pin(spawn::run_on(&*spawn::executor(), name, task))])
    }

    pub(crate) fn all(parts: impl IntoIterator<Item = Self>) -> Self {
        Self(parts.into_iter().flat_map(|part| part.0).collect())
    }
}

impl Timing {
    const fn of<J: Job>() -> Self {
        Self {
            activity: J::ACTIVITY,
            interval: J::INTERVAL,
            backoff: J::BACKOFF,
            step_time_max: J::STEP_TIME_MAX,
        }
    }
}

impl<J: Job<Place = Self>> Place<J> for EachBroker {
    fn run(runner: Arc<Runner>, scope: Arc<J::Scope>) -> BoxFuture<'static, ()> {
        // It starts on the thread that runs it, which has its timers.
        Box::pin(async move {
            let job = Box::new(J::start(scope, Self));
            runner.run_steps(Timing::of::<J>(), job, None).await;
        })
    }
}

impl<J: Job<Place = Self>> Place<J> for Controller {
    fn run(runner: Arc<Runner>, scope: Arc<J::Scope>) -> BoxFuture<'static, ()> {
        let start = move || Box::new(J::start(Arc::clone(&scope), Self)) as _;
        Box::pin(runner.run_as_controller(Timing::of::<J>(), Box::new(start)))
    }
}

impl<J: LeaderJob> Place<J> for Leader {
    fn run(runner: Arc<Runner>, scope: Arc<J::Scope>) -> BoxFuture<'static, ()> {
        let listed = Arc::clone(&scope);
        let leaderships = Leaderships {
            runner: Arc::clone(&runner),
            timing: Timing::of::<J>(),
            list: Box::new(move || J::partitions(&listed)),
            start: Box::new(move |handle| Box::new(J::start(Arc::clone(&scope), Self(handle)))),
            turns: Arc::new(Semaphore::new(J::STEPS_MAX)),
            scan_interval: J::SCAN_INTERVAL,
            running: BTreeMap::new(),
        };
        Box::pin(runner.run_steps(Timing::of::<J>(), Box::new(leaderships), None))
    }
}

impl<J: Job> Steps for J {
    fn next_step(&mut self) -> BoxFuture<'_, Result<Progress, Failure>> {
        Box::pin(self.step())
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.until_due())
    }
}

impl Steps for Leaderships {
    fn next_step(&mut self) -> BoxFuture<'_, Result<Progress, Failure>> {
        let mut before = std::mem::take(&mut self.running);
        for name in (self.list)() {
            let handle = self.runner.partitions.get(&name).filter(PartitionHandle::is_leader);
            let Some(handle) = handle else { continue };
            let key = (name, handle.leader_epoch());
            let running = before.remove(&key).unwrap_or_else(|| {
                let turns = Some(Arc::clone(&self.turns));
                let job = (self.start)(handle);
                let steps = Arc::clone(&self.runner).run_steps(self.timing.clone(), job, turns);
                Running::task(self.timing.activity, steps)
            });
            self.running.insert(key, running);
        }
        Box::pin(std::future::ready(Ok(Progress::Idle)))
    }

    fn wait(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(sleep(self.scan_interval))
    }
}
