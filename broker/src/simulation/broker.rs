//! The stepped broker.

mod calls;
mod clients;
mod consumers;
mod controller_requests;
mod effects;
mod hello;
mod inspection;
mod markers;
mod packets;
mod pending_call;
mod space;
mod transactions;

use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use varve_protocol::vocabulary::{BrokerId, TimestampMs};
use varve_replication::quorum::QuorumOptions;
use varve_storage::config::ShardId;
use varve_storage::{CommitJob, Disk, LogShard, MaintenanceDone, MaintenanceJob, SimDisk};

pub use self::consumers::{FetchedRecords, StableRecords};
use self::pending_call::Call;
use self::space::DiskSpaceMonitor;
use super::coordinators::Coordinators;
use super::durable_log::{DurableLogState, RecordingLog};
use super::following::ReplicaFetchers;
use super::isr_proposer::IsrProposer;
use super::leading::Sessions;
use super::membership::{Links, Phase, RepeatedRequest};
use super::options::{BrokerOptions, StartError, Work};
use super::shard::SteppedShard;
use super::tasks::Tasks;
use super::transactions::TransactionCoordinators;
use super::wire::{ConnectionId, Output, Packet};
use crate::controller::{BrokerRegistration, PlanSettings};
use crate::handlers::transactions::VerifiedPartitions;
use crate::metadata::{
    Endpoint, HostReady, MetadataHandle, MetadataImage, MetadataOptions, MetadataWriter,
    OpenedMetadata, QuorumTransport, ReconcileError, Reconciled,
};
use crate::metadata::{LogOwner, MetadataStore, StoreOptions};
use crate::peers::{AddressBook, INTERNAL_LISTENER, LocalIdentity};
use crate::shard::{CoreSettings, Now};
use crate::topic_config::StaticConfig;

/// The interval of the quorum's ticks, and of the shard's.
const QUORUM_TICK_MS: i64 = 50;
const SHARD_TICK_MS: i64 = 100;
const MAINTENANCE_MS: i64 = 1_000;
/// A step that needs more rounds than this is considered an endless loop.
const ROUNDS_MAX: usize = 10_000;

/// One broker. It does its work only in its `on_*` methods, in [`Self::run`], and in the methods
/// for requests, such as [`Self::produce`] and [`Self::change`].
pub struct SimulatedBroker {
    options: BrokerOptions,
    disk: SimDisk,
    now: Now,
    metadata: MetadataHandle,
    writer: MetadataWriter,
    publisher: Pin<Box<dyn Future<Output = ()> + Send>>,
    publisher_woken: Arc<Woken>,
    is_finish_due: bool,
    host_ready: Option<oneshot::Sender<HostReady>>,
    reconciled: Option<oneshot::Receiver<Result<Reconciled, ReconcileError>>>,
    transport: Arc<Outgoing>,
    durable_log: Arc<Mutex<DurableLogState>>,
    phase: Phase,
    identity: LocalIdentity,
    registration: BrokerRegistration,
    /// The known addresses of the other brokers.
    addresses: AddressBook,
    links: Links,
    register: RepeatedRequest,
    heartbeats: RepeatedRequest,
    controller: Option<BrokerId>,
    shard: Option<SteppedShard>,
    commit: Option<CommitJob<SimDisk>>,
    /// Maintenance jobs in progress. Real brokers run them on several threads, so they can complete
    /// in any order.
    maintenance: BTreeMap<u64, Maintenance>,
    sessions: Sessions,
    following: ReplicaFetchers,
    isr_proposer: IsrProposer,
    coordinators: Coordinators,
    transactions: TransactionCoordinators,
    /// The partitions that are known to belong to an ongoing transaction.
    verified: Arc<VerifiedPartitions>,
    /// The cluster ID that another broker reported. A broker that is not a voter has no metadata of
    /// its own before it is registered.
    reported_cluster_id: String,
    /// The metadata that requests use.
    image: Arc<MetadataImage>,
    /// The last metadata entry that the links and the coordinators have applied.
    followed: u64,
    /// Fetch requests that arrived before the logs were open.
    early: Vec<(ConnectionId, BrokerId, Packet)>,
    calls: Vec<Call>,
    tasks: Tasks<Self>,
    /// The last call that was completed. For the panic message of an endless loop.
    last_call: &'static str,
    next_number: u64,
    quorum_tick_ms: i64,
    /// Whether the quorum has not processed its last tick yet.
    has_ticked: bool,
    shard_tick_ms: i64,
    maintained_ms: i64,
    scrubbed_ms: i64,
    space: DiskSpaceMonitor,
    outputs: VecDeque<Output>,
}

/// A maintenance job. Its result returns to the shard after a delay, as if it came from another
/// thread.
#[derive(Debug)]
enum Maintenance {
    Job(Box<MaintenanceJob<SimDisk>>),
    Done(Box<MaintenanceDone<SimDisk>>),
}

#[derive(Debug, Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Messages of the quorum that are not sent yet.
#[derive(Debug, Default)]
struct Outgoing(Mutex<Vec<(BrokerId, Vec<Bytes>)>>);

impl QuorumTransport for Outgoing {
    fn send(&self, to: BrokerId, messages: Vec<Bytes>) {
        self.0.lock().push((to, messages));
    }
}

impl SimulatedBroker {
    /// Starts a broker with the data on its disk.
    ///
    /// # Errors
    /// [`StartError`] if the metadata cannot be used.
    pub fn start(
        disk: SimDisk,
        options: BrokerOptions,
        now: (i64, i64),
    ) -> Result<Self, StartError> {
        let now = time(now);
        // Ignore an error: the disk has failed, so the start will fail too.
        let _ = disk.space_guard().open(&disk, options.space);
        let voters = options.voter_ids();
        let quorum = QuorumOptions {
            id: options.id,
            voters: voters.clone(),
            configured_voters: voters.clone(),
            election_ticks: crate::metadata::start::ELECTION_TICKS,
            heartbeat_ticks: crate::metadata::start::HEARTBEAT_TICKS,
            seed: options.seed,
        };
        let owner = LogOwner { broker: options.id, directory: options.directory, voters };
        let store_options = StoreOptions {
            is_alone: false,
            snapshot_bytes_min: options.snapshot_bytes,
            clock: Box::new(move || now.wall),
        };
        let opened = MetadataStore::open(disk.clone(), owner, store_options);
        let (log, recovered) = opened.map_err(|error| StartError::Metadata(error.to_string()))?;
        let directory = log.owner().directory;
        let registration = BrokerRegistration { directory, ..registration(&options) };
        let quorum = QuorumOptions { voters: log.owner().voters.clone(), ..quorum };
        let durable_log = Arc::new(Mutex::new(DurableLogState::recovered(&recovered.quorum)));
        let log = RecordingLog { log, durable_log: Arc::clone(&durable_log) };
        let mut fixed = StaticConfig::default();
        // The defaults are minutes, which is too long for a simulation.
        for interval in ["log.retention.check.interval.ms", "log.cleaner.backoff.ms"] {
            fixed.set(interval, MAINTENANCE_MS.to_string());
        }
        let settings = PlanSettings { fixed, ..PlanSettings::default() };
        let (cluster_id, is_alone) = (None, false);
        let fsync_duration = Arc::default();
        let metadata = MetadataOptions {
            registration: registration.clone(),
            settings,
            quorum,
            cluster_id,
            is_alone,
            fsync_duration,
        };
        let transport = Arc::new(Outgoing::default());
        let mut state = options.seed;
        let ids = Box::new(move || {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            u128::from(state) << 64 | u128::from(state.rotate_left(31) | 1)
        });
        let opened = OpenedMetadata::new(Box::new(log), recovered, metadata);
        let addresses = AddressBook::new(options.id, &options.voters, opened.addresses().clone());
        let started = opened
            .start(Arc::clone(&transport) as _, ids)
            .map_err(|error| StartError::Metadata(error.to_string()))?;
        let (host_ready, ready) = oneshot::channel();
        let publisher = started.publisher.run_from_start(started.handle.clone(), ready);
        let identity = LocalIdentity {
            broker: options.id,
            incarnation: options.incarnation,
            directory_id: directory,
            cluster_id: None,
            address: options.address.clone(),
        };
        let now_ms = now.monotonic_ms;
        let mut broker = Self {
            links: Links::default(),
            identity,
            registration,
            addresses,
            options,
            disk,
            now,
            image: started.handle.image(),
            metadata: started.handle,
            writer: started.writer,
            publisher: Box::pin(publisher),
            publisher_woken: Arc::new(Woken(AtomicBool::new(true))),
            is_finish_due: false,
            host_ready: Some(host_ready),
            reconciled: None,
            transport,
            durable_log,
            phase: Phase::Joining,
            register: RepeatedRequest::registration(now_ms),
            heartbeats: RepeatedRequest::heartbeats(now_ms),
            controller: None,
            shard: None,
            commit: None,
            maintenance: BTreeMap::new(),
            sessions: Sessions::default(),
            following: ReplicaFetchers::default(),
            isr_proposer: IsrProposer::default(),
            coordinators: Coordinators::default(),
            transactions: TransactionCoordinators::default(),
            verified: Arc::default(),
            reported_cluster_id: String::new(),
            followed: 0,
            early: Vec::new(),
            calls: Vec::new(),
            tasks: Tasks::default(),
            last_call: "",
            next_number: 1,
            quorum_tick_ms: now_ms + QUORUM_TICK_MS,
            has_ticked: false,
            shard_tick_ms: now_ms + SHARD_TICK_MS,
            maintained_ms: now_ms,
            scrubbed_ms: now_ms,
            space: DiskSpaceMonitor::new(now_ms),
            outputs: VecDeque::new(),
        };
        broker.metadata.clock().require_majority();
        broker.follow_addresses();
        broker.settle()?;
        Ok(broker)
    }

    /// Sets [`BrokerOptions::has_disk_fault`] after the start.
    pub fn expect_disk_faults(&mut self) {
        self.options.has_disk_fault = true;
    }

    /// Returns the next output of the broker, in order.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// The latest time for the next call of [`Self::on_time`], by the monotonic clock.
    #[must_use]
    pub fn next_due_ms(&self) -> i64 {
        let mut due = self.quorum_tick_ms;
        let others = [self.links.next_due_ms(), self.sessions.next_due_ms()];
        due = others.into_iter().flatten().fold(due, i64::min);
        match self.phase {
            Phase::Joining if self.has_cluster_id() => {
                due = due.min(self.register.next_due_ms());
            }
            Phase::Joining => due = self.links.next_redial_ms().map_or(due, |at| due.min(at)),
            Phase::Reconciling => due = due.min(self.shard_tick_ms),
            Phase::Serving => {
                due = due.min(self.shard_tick_ms).min(self.heartbeats.next_due_ms());
                if self.epoch() < 0 {
                    due = due.min(self.register.next_due_ms());
                }
            }
        }
        let others = [
            self.following.next_due_ms(),
            self.isr_proposer.next_due_ms(),
            self.coordinators.next_due_ms(),
            self.transactions.next_due_ms(),
            self.tasks.next_due_ms(),
        ];
        others.into_iter().flatten().fold(due, i64::min)
    }

    /// Must be called when the time [`Self::next_due_ms`] has come.
    ///
    /// # Errors
    /// [`StartError`] if the broker was just registered and its logs cannot be used.
    pub fn on_time(&mut self) -> Result<(), StartError> {
        let now_ms = self.now.monotonic_ms;
        if now_ms >= self.quorum_tick_ms {
            self.quorum_tick_ms = now_ms + QUORUM_TICK_MS;
            self.has_ticked = true;
            if self.phase == Phase::Serving && now_ms < self.next_due_ms() && self.is_tick_idle() {
                return Ok(());
            }
        }
        if let Some(shard) = self.shard.clone()
            && now_ms >= self.shard_tick_ms
        {
            self.shard_tick_ms = now_ms + SHARD_TICK_MS;
            shard.tick();
            if self.space.measure(&self.disk, now_ms, self.now.wall) {
                self.metadata.retry_logs();
            }
            let is_due = shard.with(|core| core.is_maintenance_due());
            if is_due || now_ms - self.maintained_ms >= MAINTENANCE_MS {
                self.maintained_ms = now_ms;
                self.maintain(&shard);
            }
            if self.options.scrub_ms.is_some_and(|every_ms| now_ms - self.scrubbed_ms >= every_ms) {
                self.scrubbed_ms = now_ms;
                shard.scrub();
            }
        }
        self.settle()
    }

    /// Processes the last tick of the quorum. Returns whether there is nothing else to do, as after
    /// most ticks.
    fn is_tick_idle(&mut self) -> bool {
        if !self.calls.is_empty() {
            return false;
        }
        self.run_writer();
        self.transport.0.lock().is_empty()
            && !self.writer.has_commands()
            && !self.publisher_woken.0.load(Ordering::Relaxed)
            && self.metadata.applied_index() == self.followed
            && self.metadata.controller() == self.controller
    }

    /// Lets the quorum process its commands, and its last tick if there is one.
    fn run_writer(&mut self) {
        let has_ticked = std::mem::take(&mut self.has_ticked);
        // Ignore an error: the simulator owns the disk and detects the failure itself.
        let _ = self.writer.run_ready(has_ticked, self.now.monotonic_ms);
    }

    /// Handles a frame from broker `from`.
    ///
    /// # Errors
    /// Same as [`Self::on_time`].
    pub fn on_packet(
        &mut self,
        connection: ConnectionId,
        from: BrokerId,
        packet: Packet,
    ) -> Result<(), StartError> {
        self.take(connection, from, packet);
        self.settle()
    }

    /// Does work that an [`Output::Work`] requested.
    ///
    /// # Errors
    /// Same as [`Self::on_time`].
    pub fn run(&mut self, work: Work) -> Result<(), StartError> {
        match work {
            Work::Commit => {
                if let (Some(job), Some(shard)) = (self.commit.take(), &self.shard) {
                    let done = job.run();
                    shard.on_done(|core| core.on_committed(done));
                }
            }
            Work::Finish => self.finish(),
            Work::Maintain(number) => {
                match (self.maintenance.remove(&number), &self.shard) {
                    (Some(Maintenance::Job(job)), _) => {
                        self.maintenance.insert(number, Maintenance::Done(Box::new(job.run())));
                        self.outputs.push_back(Output::Work(Work::Maintain(number)));
                    }
                    (Some(Maintenance::Done(done)), Some(shard)) => {
                        // Ignore an error: the disk then reports its failure, which the simulator
                        // detects.
                        let _ = shard.on_done(|core| core.on_maintained(*done, self.now));
                        if let Some(job) = shard.with(|core| core.poll_prompt_job()) {
                            self.start_maintenance(job);
                        }
                    }
                    _ => {}
                }
            }
        }
        self.settle()
    }

    /// Sets the monotonic clock and the wall clock, in milliseconds. Must be called before all
    /// other events at this time.
    pub fn set_now(&mut self, now: (i64, i64)) {
        self.now = time(now);
        if let Some(shard) = &self.shard {
            shard.set_now(self.now);
        }
    }

    /// Does everything that can be done at the current time.
    ///
    /// # Panics
    /// If this never ends, because some task repeats a request without waiting.
    fn settle(&mut self) -> Result<(), StartError> {
        self.tasks.on_time(self.now.monotonic_ms);
        for round in 0.. {
            assert!(
                round < ROUNDS_MAX,
                "broker {} settles: {:?}, controller {:?}, {:?}, commands wait: {}",
                self.options.id,
                self.last_call,
                self.controller,
                self.heartbeats,
                self.writer.has_commands()
            );
            self.poll_calls();
            self.run_writer();
            self.follow_controller();
            self.follow_image();
            self.join()?;
            self.step_shard();
            let has_appended = self.coordinate();
            self.ask();
            let has_answers = self.poll_calls();
            if !has_answers && !has_appended && !self.writer.has_commands() {
                break;
            }
        }
        self.send_messages();
        if self.publisher_woken.0.swap(false, Ordering::Relaxed) && !self.is_finish_due {
            self.is_finish_due = true;
            self.outputs.push_back(Output::Work(Work::Finish));
        }
        Ok(())
    }

    fn follow_controller(&mut self) {
        let controller = self.metadata.controller();
        if controller != self.controller {
            self.controller = controller;
            // Send a heartbeat to a new controller at once.
            self.heartbeats.retry_now(self.now.monotonic_ms);
        }
    }

    /// Updates the links and the coordinators to the current metadata.
    fn follow_image(&mut self) {
        let shown = self.metadata.applied_index();
        if self.followed == shown {
            return;
        }
        self.followed = shown;
        self.image = self.metadata.image();
        self.follow_addresses();
        self.coordinators.follow(self.options.id, &self.image);
        self.transactions.follow(self.options.id, &self.image);
    }

    /// Updates the links to the currently known addresses.
    fn follow_addresses(&mut self) {
        self.links.set_addresses(self.addresses.all(&self.image), self.now.monotonic_ms);
    }

    fn is_voter(&self) -> bool {
        self.options.voters.iter().any(|voter| voter.id == self.options.id.0)
    }

    fn has_cluster_id(&self) -> bool {
        !self.reported_cluster_id.is_empty() || !self.image.cluster_id().is_empty()
    }

    /// The cluster ID, from this broker's own metadata or as reported by others.
    fn cluster_id(&self) -> String {
        match self.image.cluster_id() {
            "" => self.reported_cluster_id.clone(),
            known => known.to_owned(),
        }
    }

    /// Continues the start of the broker.
    fn join(&mut self) -> Result<(), StartError> {
        if self.phase == Phase::Joining && self.epoch() >= 0 {
            let (disk, mut options) = (self.disk.clone(), self.options.shard.clone());
            (options.broker_epoch, options.broker_epoch_min) =
                crate::metadata::log_epochs(&self.metadata.image(), self.options.id);
            let opened = LogShard::open(disk, ShardId(0), options, self.now.wall);
            let (logs, report) = opened.map_err(|error| StartError::Logs(error.to_string()))?;
            if let Some(corrupt) = report.corrupt.first().filter(|_| !self.options.has_disk_fault) {
                return Err(StartError::Logs(format!("corruption: {corrupt:?}")));
            }
            let settings =
                CoreSettings { broker: self.options.id, lag_ms_max: self.options.lag_ms_max };
            let shard = SteppedShard::new(settings, logs, self.now);
            self.shard = Some(shard.clone());
            self.phase = Phase::Reconciling;
            let (reconciled, outcome) = oneshot::channel();
            self.reconciled = Some(outcome);
            if let Some(ready) = self.host_ready.take() {
                // The publisher exists as long as the broker.
                let _ = ready.send(HostReady { host: Arc::new(shard), reconciled });
            }
            for (connection, from, packet) in std::mem::take(&mut self.early) {
                self.take(connection, from, packet);
            }
        }
        if let Some(outcome) = &mut self.reconciled
            && let Ok(outcome) = outcome.try_recv()
        {
            self.reconciled = None;
            outcome.map_err(|error| StartError::Logs(error.to_string()))?;
            self.phase = Phase::Serving;
            self.heartbeats = RepeatedRequest::heartbeats(self.now.monotonic_ms);
        }
        Ok(())
    }

    fn finish(&mut self) {
        self.is_finish_due = false;
        let waker = Waker::from(Arc::clone(&self.publisher_woken));
        let mut context = Context::from_waker(&waker);
        // The publisher ends with the writer, which never ends here.
        let _ = self.publisher.as_mut().poll(&mut context);
    }

    /// Sends the messages of the quorum, and dials connections.
    fn send_messages(&mut self) {
        let mut by_broker: BTreeMap<BrokerId, Vec<Bytes>> = BTreeMap::new();
        for (to, messages) in std::mem::take(&mut *self.transport.0.lock()) {
            by_broker.entry(to).or_default().extend(messages);
        }
        for (to, messages) in by_broker {
            // Without a connection, the messages are lost, as in a real broker.
            if let Some(connection) = self.links.to(to) {
                self.outputs.push_back(Output::Send(connection, Packet::Quorum(messages)));
            }
        }
        self.outputs.extend(self.links.dial(self.now.monotonic_ms));
    }
}

/// The registration that the broker sends to the controller.
fn registration(options: &BrokerOptions) -> BrokerRegistration {
    let (host, port) = options.address.rsplit_once(':').expect("an address has a port");
    let port = port.parse().expect("a port is a number");
    let listener = INTERNAL_LISTENER.to_owned();
    BrokerRegistration {
        id: options.id,
        incarnation: options.incarnation,
        rack: options.rack.clone(),
        endpoints: vec![Endpoint { listener, host: host.to_owned(), port }],
        directory: options.directory,
    }
}

fn time((monotonic_ms, wall_ms): (i64, i64)) -> Now {
    Now { wall: TimestampMs(wall_ms), monotonic_ms }
}
