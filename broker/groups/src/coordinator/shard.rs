//! The coordinator of one partition of an internal topic, with its clock, pending requests and log.
//!
//! Handlers call the state machine under a short lock, so requests with an immediate response, such as
//! heartbeats, need no task switch. A panic in the state machine ends the process, since its state may
//! be inconsistent. One task per partition does the rest: it advances the clock, appends records in
//! batches, one append at a time, and reports durable appends to the state machine. The number of
//! pending requests is bounded by the connections, each of which has a bounded number in flight.

use std::future::Future;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, Semaphore, oneshot};
use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_coordinator::{
    AppendId, CoordinatorCore, LogAppend, Output, Phase, StateMachine, Token, Usage,
};
use varve_metadata::MetadataImage;
use varve_partition::shard::error_codes::produce_error;
use varve_partition::shard::{PartitionHandle, Partitions, Waiter};
use varve_protocol::codec::Text;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    Acks, LeaderEpoch, MonotonicMs, Now, Offset, TopicId, TopicIdPartition,
};
use varve_runtime::clock;
use varve_runtime::spawn::AbortOnPanic;
use varve_sabotage::{self as sabotage, Sabotage};

use super::kind::{CoordinatorKind, LogEvent};
use super::load::{LoadError, LoadedLog, load};
use super::write_debt::QueuedWrite;
use super::write_rates::{WriteRates, rate_of};

/// Entries expire late by at most this fraction of their expiration time.
const EXPIRY_CHECKS_PER_EXPIRATION: i64 = 20;
const EXPIRY_CHECK_MS_MIN: i64 = 100;
/// Corresponds to Kafka's `offsets.retention.check.interval.ms`.
const EXPIRY_CHECK_MS_MAX: i64 = 600_000;
/// The longest backoff before a log that is not readable yet is checked again.
const LOG_RETRY: Duration = Duration::from_millis(20);
/// The backoff before a failed load is repeated.
const LOAD_RETRY: Duration = Duration::from_secs(5);
/// How long a request waits for a coordinator that is loading its log. Most logs load faster, so
/// that the first clients after an election see no error.
const LOADING_WAIT: Duration = Duration::from_secs(2);
/// How many coordinators of one kind read their logs at once; Kafka has one thread for that. Until
/// it reaches their tombstones, a load also holds deleted entries. These can have filled a whole budget.
pub(super) const LOADS_MAX: usize = 2;

/// What all coordinators of one kind share.
#[derive(Debug)]
pub(super) struct CoordinatorContext<K> {
    pub(super) kind: K,
    pub(super) metadata: MetadataHandle,
    pub(super) partitions: Partitions,
    /// Of all their state machines. Guarded for a sum.
    pub(super) usage: Mutex<Usage>,
    /// Held for one owner's figure.
    pub(super) writes: Mutex<WriteRates>,
    /// Has [`LOADS_MAX`] permits.
    pub(super) loads: Semaphore,
}

/// The coordinator of one partition.
#[derive(Debug)]
pub(super) struct CoordinatorShard<K: CoordinatorKind> {
    pub(super) partition: TopicIdPartition,
    context: Arc<CoordinatorContext<K>>,
    /// Guards the state machine and what must change together with it.
    inner: Mutex<Inner<K::Machine>>,
    /// The task has to act earlier than planned.
    wake: Notify,
    /// The coordinator was elected, has loaded its log, or has resigned.
    phase_changed: Notify,
}

#[derive(Debug)]
struct Inner<M: StateMachine> {
    core: CoordinatorCore<M, oneshot::Sender<M::Response>>,
    /// How many of its entries are included in the shared count.
    counted: Usage,
    expiry_checked_at: MonotonicMs,
    is_closing: bool,
    /// Why the last load has failed, with the epoch of its election.
    load_error: Option<(LeaderEpoch, Text)>,
}

impl<M: StateMachine> Inner<M> {
    fn next_expiry_check(&self) -> MonotonicMs {
        let interval_ms = self.core.machine().expiration_ms() / EXPIRY_CHECKS_PER_EXPIRATION;
        self.expiry_checked_at.after(interval_ms.clamp(EXPIRY_CHECK_MS_MIN, EXPIRY_CHECK_MS_MAX))
    }

    /// When the task has to advance the clock of the state machine.
    fn next_deadline(&self) -> MonotonicMs {
        let check = self.next_expiry_check();
        self.core.machine().next_deadline().map_or(check, |deadline| deadline.min(check))
    }
}

struct RunningAppend {
    ids: Vec<AppendId>,
    results: Pin<Box<dyn Future<Output = BatchResults> + Send>>,
}

type BatchResults = Vec<Result<(), ErrorCode>>;

/// The locked state. If the owner panics, the process ends before the lock is released: the state
/// machine may be inconsistent.
struct Locked<'a, M: StateMachine> {
    // Dropped in this order.
    _abort: AbortOnPanic,
    inner: MutexGuard<'a, Inner<M>>,
}

impl<M: StateMachine> Deref for Locked<'_, M> {
    type Target = Inner<M>;

    fn deref(&self) -> &Inner<M> {
        &self.inner
    }
}

impl<M: StateMachine> DerefMut for Locked<'_, M> {
    fn deref_mut(&mut self) -> &mut Inner<M> {
        &mut self.inner
    }
}

impl<K: CoordinatorKind> CoordinatorShard<K> {
    pub(super) fn new(
        partition: TopicIdPartition,
        context: Arc<CoordinatorContext<K>>,
    ) -> Arc<Self> {
        let mut machine = context.kind.new_machine();
        machine.on_cluster_settings(&context.metadata.layers(&context.metadata.load()));
        let inner = Inner {
            core: CoordinatorCore::new(machine),
            counted: Usage::default(),
            expiry_checked_at: clock::monotonic(),
            is_closing: false,
            load_error: None,
        };
        Arc::new(Self {
            partition,
            context,
            inner: Mutex::new(inner),
            wake: Notify::new(),
            phase_changed: Notify::new(),
        })
    }

    fn lock(&self) -> Locked<'_, K::Machine> {
        let inner = self.inner.lock();
        Locked { _abort: AbortOnPanic(K::TASK), inner }
    }

    /// This broker leads the partition in this epoch. Repeated calls have no effect.
    pub(super) fn on_elected(&self, epoch: LeaderEpoch) {
        let mut inner = self.lock();
        if inner.core.on_elected(epoch) {
            self.on_phase_changed(&mut inner);
        }
    }

    /// Reads the image under the lock, so that the state machine never gets an older one.
    pub(super) fn follow_metadata(&self) {
        self.lock().core.machine_mut().on_metadata(&self.context.metadata.committed());
    }

    /// The leader epoch in which this broker coordinates the partition.
    pub(super) fn epoch(&self) -> Option<LeaderEpoch> {
        self.lock().core.epoch()
    }

    /// Why the coordinator still loads its log, if an attempt has failed.
    pub(super) fn load_error(&self) -> Option<Text> {
        let inner = self.lock();
        let (epoch, error) = inner.load_error.as_ref()?;
        (inner.core.epoch() == Some(*epoch)).then(|| error.clone())
    }

    /// Another broker leads the partition, or it was deleted.
    pub(super) fn on_resigned(&self) {
        let mut inner = self.lock();
        if inner.core.on_resigned() {
            self.on_phase_changed(&mut inner);
        }
    }

    fn on_phase_changed(&self, inner: &mut Inner<K::Machine>) {
        self.drain(inner);
        self.wake.notify_one();
        self.phase_changed.notify_waiters();
    }

    /// Returns once the coordinator is not loading its log, or after a timeout.
    pub(super) async fn wait_until_loaded(&self) {
        let is_loading = || self.lock().core.machine().phase() == Phase::Loading;
        let over = tokio::time::sleep(LOADING_WAIT);
        tokio::pin!(over);
        loop {
            let turned = self.phase_changed.notified();
            tokio::pin!(turned);
            // Register before the check, so that no later change is missed.
            turned.as_mut().enable();
            if !is_loading() {
                return;
            }
            tokio::select! {
                biased;
                () = turned => {}
                () = &mut over => return,
            }
        }
    }

    /// Ends the task. Pending requests receive NOT_COORDINATOR.
    pub(super) fn close(&self) {
        self.on_resigned();
        self.lock().is_closing = true;
        self.wake.notify_one();
    }

    /// Calls the state machine with a request that has an immediate response.
    pub(super) fn step<T>(&self, input: impl FnOnce(&mut K::Machine, Now) -> T) -> T {
        let mut inner = self.lock();
        let before = inner.next_deadline();
        let result = input(inner.core.machine_mut(), self.context.metadata.now());
        self.after_step(&mut inner, before);
        result
    }

    /// Calls the state machine with a request whose response follows later. The error means that the broker
    /// is shutting down.
    pub(super) async fn ask(
        &self,
        input: impl FnOnce(&mut K::Machine, Now, Token),
    ) -> Result<<K::Machine as StateMachine>::Response, ErrorCode> {
        let receiver = {
            let mut inner = self.lock();
            let (response, receiver) = oneshot::channel();
            let elsewhere = self.context.usage.lock().replacing(inner.counted, Usage::default());
            inner.core.machine_mut().on_usage_elsewhere(elsewhere);
            inner.core.machine_mut().on_metadata(&self.context.metadata.committed());
            let before = inner.next_deadline();
            inner
                .core
                .ask(response, |machine, token| input(machine, self.context.metadata.now(), token));
            self.after_step(&mut inner, before);
            receiver
        };
        receiver.await.map_err(|_| ErrorCode::NotCoordinator)
    }

    fn after_step(&self, inner: &mut Inner<K::Machine>, deadline_before: MonotonicMs) {
        let had_appends = inner.core.has_queued_appends();
        self.drain(inner);
        let is_sooner = inner.next_deadline() < deadline_before;
        if is_sooner || (!had_appends && inner.core.has_queued_appends()) {
            self.wake.notify_one();
        }
    }

    /// Executes the effects of the state machine.
    fn drain(&self, inner: &mut Inner<K::Machine>) {
        while let Some(output) = inner.core.poll_output() {
            match output {
                Output::Response(request, response) => {
                    // The receiver may be gone.
                    let _ = request.send(response);
                }
                Output::Event(event) => self.context.kind.on_event(event),
                Output::Written { owner, bytes, record_count } => {
                    self.count_write(owner, bytes as u64, record_count as u64);
                }
            }
        }
        let usage = inner.core.machine().usage();
        let counted = std::mem::replace(&mut inner.counted, usage);
        if usage != counted {
            let mut all = self.context.usage.lock();
            *all = all.replacing(counted, usage);
        }
    }

    fn count_write(&self, owner: Owner, bytes: u64, record_count: u64) {
        let partitions = &self.context.partitions;
        let log_end = partitions.get(&self.partition).map_or(Offset(0), |log| log.log_end());
        let write = QueuedWrite { partition: self.partition, log_end, bytes, record_count };
        let rate = rate_of(&owner, &self.context.metadata.load());
        let mut writes = self.context.writes.lock();
        let now = clock::monotonic();
        writes
            .sweep(now, |partition| partitions.get(partition).map(|log| log.last_stable_offset()));
        writes.on_written(owner, write, rate, now);
    }

    fn report(&self, event: &LogEvent) {
        self.context.kind.on_log_event(self.partition.partition, event);
    }

    // ---- the task ----

    /// The partition's task: runs until [`CoordinatorShard::close`].
    pub(super) async fn run(self: Arc<Self>) {
        let mut running_append = None;
        loop {
            if self.lock().is_closing {
                return;
            }
            if let Some(epoch) = self.start_load() {
                // A running append belongs to an earlier election, which the core has dropped.
                running_append = None;
                self.load(epoch).await;
                continue;
            }
            let deadline = self.tick();
            if running_append.is_none() {
                running_append = self.start_append();
            }
            tokio::select! {
                biased;
                results = append_results(&mut running_append) => {
                    if let Some(append) = running_append.take() {
                        self.on_appended(&append.ids, &results);
                    }
                }
                () = self.wake.notified() => {}
                () = sleep_until(deadline) => {}
            }
        }
    }

    /// Advances the clock of the state machine. Returns the time of the next call.
    fn tick(&self) -> MonotonicMs {
        let mut inner = self.lock();
        let now = self.context.metadata.now();
        inner.core.machine_mut().on_tick(now);
        if now.monotonic >= inner.next_expiry_check() {
            inner.expiry_checked_at = now.monotonic;
            let image = self.context.metadata.committed();
            let machine = inner.core.machine_mut();
            if self.context.metadata.allows_expiry() {
                machine.on_expiry_check(now, |name, id| is_live(&image, name, id));
            }
        }
        self.drain(&mut inner);
        inner.next_deadline()
    }

    /// The epoch of the election whose log must be read now.
    fn start_load(&self) -> Option<LeaderEpoch> {
        let mut inner = self.lock();
        let epoch = inner.core.epoch_to_load()?;
        inner.core.on_load_started();
        Some(epoch)
    }

    async fn load(&self, epoch: LeaderEpoch) {
        let Some(handle) = self.readable_log(epoch).await else { return };
        let reader = handle.reader().clone();
        let end = handle.high_watermark();
        let began = clock::monotonic();
        let permit = self.context.loads.acquire().await.expect("the semaphore is never closed");
        if !self.lock().core.is_loading(epoch) {
            return;
        }
        let read = move || {
            varve_storage::catch_panic(|| reader.read_consistently(|| load(&reader, end)))
                .unwrap_or_else(|panic| Err(LoadError::Panic(panic)))
        };
        let loaded = varve_runtime::spawn::blocking(read).await;
        if self.on_read(epoch, &handle, loaded, began) {
            return;
        }
        drop(permit);
        // The cause may be temporary. Requests that arrive in the meantime do not change it.
        let is_over = || {
            let inner = self.lock();
            inner.is_closing || inner.core.epoch() != Some(epoch)
        };
        let mut retry = std::pin::pin!(tokio::time::sleep(LOAD_RETRY));
        while !is_over() {
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = retry.as_mut() => return,
            }
        }
    }

    /// Passes the loaded state to the state machine. Returns whether the load is finished for this
    /// election.
    fn on_read(
        &self,
        epoch: LeaderEpoch,
        handle: &PartitionHandle,
        loaded: Result<LoadedLog<<K::Machine as StateMachine>::Replay>, LoadError>,
        began: MonotonicMs,
    ) -> bool {
        let mut inner = self.lock();
        if !inner.core.is_loading(epoch) {
            return true;
        }
        inner.load_error = loaded.as_ref().err().map(|error| (epoch, Text::new(error)));
        let log = match loaded {
            Ok(log) => log,
            Err(error) => {
                if let LoadError::Read(error) = &error {
                    handle.report(error);
                }
                self.report(&LogEvent::LoadFailed(error));
                inner.core.on_load_failed();
                return false;
            }
        };
        let image = self.context.metadata.committed();
        let now = self.context.metadata.now();
        inner.core.machine_mut().on_metadata(&image);
        inner.core.on_loaded(now, log.replay, |name, id| is_live(&image, name, id));
        self.drain(&mut inner);
        self.phase_changed.notify_waiters();
        self.report(&LogEvent::Loaded {
            entries: inner.core.machine().usage().entries,
            records: log.records,
            duration_ms: now.monotonic - began,
        });
        true
    }

    /// Waits until this broker leads the partition in the epoch of the election and all records
    /// of the log are committed. Returns the log, or none if the election is over
    /// before that.
    async fn readable_log(&self, epoch: LeaderEpoch) -> Option<PartitionHandle> {
        let waiter = Arc::new(Waiter::default());
        loop {
            if self.lock().core.epoch() != Some(epoch) {
                return None;
            }
            let Some(handle) = self.context.partitions.get(&self.partition) else {
                tokio::time::sleep(LOG_RETRY).await;
                continue;
            };
            let _watching = handle.watch(&waiter, 0);
            // Register before the check, so that no later change is missed.
            waiter.take_changed();
            let is_led = handle.is_leader() && handle.leader_epoch() == epoch;
            let is_committed = handle.high_watermark() >= handle.reader().log_end();
            let is_current = handle.is_high_watermark_current() && is_committed;
            if is_led && (is_current || sabotage::is_on(Sabotage::LoadGroupsEarly)) {
                return Some(handle);
            }
            tokio::select! {
                biased;
                () = waiter.woken() => {}
                () = tokio::time::sleep(LOG_RETRY) => {}
            }
        }
    }

    /// Starts the next append, if there is one.
    fn start_append(&self) -> Option<RunningAppend> {
        let (epoch, next) = self.lock().core.start_append()?;
        let handle = self.context.partitions.get(&self.partition);
        let now = self.context.metadata.now();
        Some(RunningAppend { ids: next.ids(), results: Box::pin(append(handle, next, epoch, now)) })
    }

    fn on_appended(&self, ids: &[AppendId], results: &[Result<(), ErrorCode>]) {
        let mut errors = results.iter().filter_map(|result| result.err());
        if let Some(error) = errors.find(|error| !is_outdated(*error)) {
            self.report(&LogEvent::AppendFailed(error));
        }
        let mut inner = self.lock();
        inner.core.on_appended(self.context.metadata.now(), ids, results);
        self.drain(&mut inner);
    }
}

/// Appends only in the epoch of the election: records that a coordinator decided on before it lost
/// the partition must not reach a log that another one has written to since.
async fn append(
    handle: Option<PartitionHandle>,
    append: LogAppend,
    epoch: LeaderEpoch,
    now: Now,
) -> BatchResults {
    let failed = |error| vec![Err(error); append.ids_by_batch().len()];
    let Some(handle) = handle else { return failed(ErrorCode::NotLeaderOrFollower) };
    let batches = match append.build(now.wall) {
        Ok(batches) => batches,
        Err(error) => return failed(error),
    };
    let results = handle.append_all(batches, epoch, append.origin(), Acks::All).await.into_iter();
    results.map(|result| result.map(|_| ()).map_err(|error| produce_error(&error))).collect()
}

/// Whether the log has rejected a late batch of a transaction. That is no fault of the broker.
fn is_outdated(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidTxnState
            | ErrorCode::TransactionCoordinatorFenced
    )
}

/// The results of the running append; pending forever if there is none.
async fn append_results(running_append: &mut Option<RunningAppend>) -> BatchResults {
    match running_append {
        Some(append) => append.results.as_mut().await,
        None => std::future::pending().await,
    }
}

async fn sleep_until(deadline: MonotonicMs) {
    let ms = deadline - clock::monotonic();
    tokio::time::sleep(Duration::from_millis(u64::try_from(ms).unwrap_or(0))).await;
}

/// Whether a topic exists or can return. Records without an ID have the ID zero.
fn is_live(image: &MetadataImage, name: &str, id: TopicId) -> bool {
    varve_coordinator::groups::find_stored_topic(image, name, id).is_some()
}
