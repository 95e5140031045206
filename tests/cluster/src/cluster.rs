//! The handle that a test holds.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use varve_client::{Client, ClientBuilder, ConnectError};
use varve_config::{BrokerConfig, ByteSize, DurationMs, Voter};
use varve_mirror::SourceSettings;
use varve_protocol::vocabulary::BrokerId;
use varve_server::lifecycle::Setup;
use varve_storage::{ShardOptions, SimDisk};
use varve_tier::Bucket;

use crate::acknowledgements::Acknowledgements;
use crate::bucket::SimBucket;
use crate::coverage::Coverage;
use crate::handle::{ClusterHandle, LostMessage, id_of};
use crate::invariants::{Invariants, Violation};
use crate::machine::{INTERNAL_PORT, Machine};
use crate::network::Node;
use crate::random::Random;
use crate::simulation::{Exit, KAFKA_PORT, Simulation, Step, Timing, host, panic_message};
use crate::spawn::spawn;
use crate::trace::Trace;

/// At most this many brokers vote in the metadata quorum.
const VOTERS_MAX: usize = 5;

/// The partitions of each internal topic.
const INTERNAL_PARTITIONS: i32 = 6;
/// How long a cluster may take to start, or to recover from a fault.
const PATIENCE: Duration = Duration::from_secs(60);
/// Too little for records, but enough for the metadata.
const FULL_DISK_FREE_BYTES: u64 = 1 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A cluster of simulated brokers. Cheap to clone. It runs as long as a clone or a client exists.
#[derive(Clone)]
pub struct TestCluster {
    inner: Arc<Inner>,
}

type Configure = fn(&mut BrokerConfig, &mut Setup);

struct Inner {
    handle: ClusterHandle,
    /// The failure domain of each broker.
    racks: Vec<String>,
    configure: Configure,
    other_buckets: BTreeMap<String, Arc<dyn Bucket>>,
    sources: BTreeMap<String, SourceSettings>,
    /// Taps lock this under the lock of the simulation, so its holder must not take that one.
    acknowledgements: Arc<Mutex<Acknowledgements>>,
    /// Guards the state; held briefly.
    state: Mutex<State>,
}

struct State {
    machines: Vec<Machine>,
    invariants: Invariants,
    coverage: Coverage,
    step_count: u64,
    /// `cluster.voters` of all brokers.
    voters: Vec<BrokerId>,
    /// The machines whose current broker may exit.
    expected_exits: Vec<usize>,
}

/// The condition that a [`TestCluster`] did not reach in time.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("after a minute of virtual time {0}")]
pub struct WaitTimeout(String);

impl TestCluster {
    /// Starts three brokers, numbered from 1, each in a rack of its own. All of them are ready on
    /// return.
    ///
    /// The seed determines all random choices: the latency of each frame, which unsynced data
    /// survives a power failure, and the results of elections.
    ///
    /// # Panics
    /// Outside of a tokio runtime, and if the brokers do not start.
    pub async fn start(seed: u64) -> Self {
        Self::builder().seed(seed).start().await
    }

    /// Configures a cluster with other settings.
    pub fn builder() -> TestClusterBuilder {
        let timing = Timing { latency_us: 200, sync_us: 100, task_delays_us: Vec::new() };
        TestClusterBuilder {
            seed: 1,
            racks: Vec::new(),
            timing,
            checks_invariants: true,
            configure: |_, _| (),
            bucket: None,
            other_buckets: BTreeMap::new(),
            sources: BTreeMap::new(),
        }
        .brokers(3)
    }

    /// A client with the settings that [`client_builder`](Self::client_builder) has.
    ///
    /// # Panics
    /// If no broker responds.
    pub async fn client(&self) -> Client {
        self.client_builder().build().await.expect("a broker of the test cluster responds")
    }

    /// Like [`client`](Self::client), but returns an error, for example when most brokers are down.
    ///
    /// # Errors
    /// No broker responds.
    pub async fn try_client(&self) -> Result<Client, ConnectError> {
        self.client_builder().build().await
    }

    /// Configures a client that is connected to this cluster in memory. Its random choices depend on the cluster's seed,
    /// and its timestamps come from the cluster's clock.
    pub fn client_builder(&self) -> ClientBuilder {
        // The client keeps the cluster running.
        let inner = Arc::clone(&self.inner);
        self.client_at(KAFKA_PORT).wall_clock(move || inner.handle.wall_ms())
    }

    /// Kills a broker's process. Its operating system continues, so all written data remains, and
    /// connections are closed.
    pub fn crash(&self, broker: BrokerId) {
        let State { machines, invariants, .. } = &mut *self.inner.state.lock();
        machines[self.index(broker)].kill(invariants);
    }

    /// Cuts the power of a broker's machine. Any part of the unsynced data is lost, and connections
    /// do not report an end.
    pub fn power_cut(&self, broker: BrokerId) {
        let State { machines, invariants, .. } = &mut *self.inner.state.lock();
        machines[self.index(broker)].cut_power(self.draw(), invariants);
    }

    /// Stops a broker's process, as SIGSTOP does. Its operating system still accepts connections and receives requests,
    /// but nothing responds.
    pub fn stop(&self, broker: BrokerId) {
        if self.is_running(broker) {
            self.simulation().pause(self.index(broker));
        }
    }

    /// Continues a broker after [`stop`](Self::stop). It processes all that it has received since.
    pub fn resume(&self, broker: BrokerId) {
        self.simulation().resume(self.index(broker));
    }

    /// Lets each sync of a broker take `delay` longer, for the time `lasting`. With
    /// [`Duration::MAX`] as the delay, its disk hangs.
    pub fn delay_syncs(&self, broker: BrokerId, delay: Duration, lasting: Duration) {
        let until_us = as_us(self.now() + lasting);
        self.simulation().delay_syncs(self.index(broker), as_us(delay), until_us);
    }

    /// Delays all that a broker sends to other brokers, for the time `lasting`.
    pub fn delay_links(&self, broker: BrokerId, delay: Duration, lasting: Duration) {
        let (from, until_us) = (self.index(broker), as_us(self.now() + lasting));
        for to in self.machines() {
            self.simulation().delay_link(from, to, as_us(delay), until_us);
        }
    }

    /// Fills the disk of a broker, as another program would, or frees that space again.
    pub fn set_disk_full(&self, broker: BrokerId, is_full: bool) {
        let disk = &self.inner.state.lock().machines[self.index(broker)].disk;
        disk.set_capacity(is_full.then(|| disk.bytes_used() + FULL_DISK_FREE_BYTES));
    }

    /// Fails the next sync of a broker. It then uses its disk no more until a restart.
    pub fn fail_disk(&self, broker: BrokerId) {
        self.inner.state.lock().machines[self.index(broker)].disk.fail_sync_at(0);
    }

    /// Starts a broker again after [`crash`](Self::crash) or [`power_cut`](Self::power_cut).
    pub fn restart(&self, broker: BrokerId) {
        if !self.is_running(broker) {
            self.inner.start(self.index(broker));
        }
    }

    /// Lets the running process of a broker exit with an error. Otherwise that fails the test.
    pub fn expect_exit(&self, broker: BrokerId) {
        self.inner.state.lock().expected_exits.push(self.index(broker));
    }

    /// The disk of a broker. The test may change its files, so it counts as damaged from now on.
    #[must_use]
    pub fn disk(&self, broker: BrokerId) -> SimDisk {
        let State { machines, invariants, .. } = &mut *self.inner.state.lock();
        let machine = &mut machines[self.index(broker)];
        machine.on_damaged(true, invariants);
        machine.disk.clone()
    }

    /// Gives a broker that does not run an empty disk.
    pub fn erase_disk(&self, broker: BrokerId) {
        self.restore_disk(broker, &SimDisk::new(0));
    }

    /// Gives a broker that does not run the files of an earlier copy of its disk.
    pub fn restore_disk(&self, broker: BrokerId, backup: &SimDisk) {
        let restored = self.disk(broker).restored_from(backup);
        self.inner.state.lock().machines[self.index(broker)].disk = restored;
    }

    /// Blocks all traffic between the brokers of `one` and those of `other`. Clients still reach
    /// all brokers.
    pub fn partition(&self, one: &[BrokerId], other: &[BrokerId]) {
        for from in one {
            for to in other.iter().filter(|to| !one.contains(to)) {
                self.separate(self.index(*from), Node::Machine(self.index(*to)));
            }
        }
    }

    /// Blocks all traffic between a broker and the other brokers and clients.
    pub fn isolate(&self, broker: BrokerId) {
        self.partition(&[broker], &self.brokers());
        self.separate(self.index(broker), Node::Clients);
    }

    /// Blocks all traffic between clients and brokers. Brokers still reach each other.
    pub fn isolate_clients(&self) {
        self.machines().for_each(|index| self.separate(index, Node::Clients));
    }

    /// From now on, loses this message whenever a client commits or aborts a transaction, and closes
    /// the connection. [`heal`](Self::heal) ends this.
    pub fn lose_end_txn(&self, message: LostMessage) {
        self.set_lost_end_txn(Some(message));
    }

    /// Ends all network partitions, isolations and losses of messages. Pending frames arrive.
    pub fn heal(&self) {
        self.set_lost_end_txn(None);
        for (from, to) in self.simulation().stalled_links() {
            self.simulation().flow(from, to);
        }
    }

    /// Waits until every broker serves and every replica is in sync.
    ///
    /// # Errors
    /// [`WaitTimeout`] after a minute of virtual time.
    pub async fn settled(&self) -> Result<(), WaitTimeout> {
        self.wait("not every broker serves with all replicas in sync", || self.is_settled()).await
    }

    /// A hash of all events in the cluster and on its connections so far. Two identical runs have
    /// the same hash.
    #[must_use]
    pub fn history(&self) -> u64 {
        self.simulation().history()
    }

    /// The number of events so far.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.inner.state.lock().step_count
    }

    async fn wait(&self, failure: &str, is_so: impl Fn() -> bool) -> Result<(), WaitTimeout> {
        let deadline = self.now() + PATIENCE;
        while !is_so() {
            if self.now() > deadline {
                return Err(WaitTimeout(failure.to_owned()));
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    fn separate(&self, machine: usize, other: Node) {
        self.simulation().stall(Node::Machine(machine), other);
        self.simulation().stall(other, Node::Machine(machine));
    }
}

impl Inner {
    fn start(&self, index: usize) {
        let internal = |index| format!("{}:{INTERNAL_PORT}", host(index));
        let voter = |id: &BrokerId| Voter { id: id.0, address: internal(id.0 as usize - 1) };
        self.state.lock().expected_exits.retain(|machine| *machine != index);
        let mut config = BrokerConfig::default();
        config.node.id = id_of(index).0;
        config.rack = Some(self.racks[index].clone());
        config.cluster.voters = self.state.lock().voters.iter().map(voter).collect();

        config.groups.initial_rebalance_delay_ms = DurationMs(0);
        config.groups.offsets_partitions = INTERNAL_PARTITIONS;
        config.transactions.state_partitions = INTERNAL_PARTITIONS;
        // The sizes are small, because simulated disks are in memory.
        config.storage.journal_bytes = ByteSize::kib(512);
        config.storage.journal_append_bytes_max = ByteSize::kib(8);
        let storage = ShardOptions {
            small_flush_bytes_max: 32 << 10,
            checkpoint_bytes_max: 128 << 10,
            allocation_step_bytes_max: 64 << 10,
            fast_append_bytes: 64 << 10,
            ..ShardOptions::default()
        };

        let sources = Some(self.sources.clone());
        let other_buckets = self.other_buckets.clone();
        let mut setup =
            Setup { storage, reserve_bytes: 0, other_buckets, sources, ..Setup::default() };
        (self.configure)(&mut config, &mut setup);
        let machine = &mut self.state.lock().machines[index];
        machine.config = config;
        machine.setup = setup;
        machine.start();
    }

    /// Runs the brokers until the cluster is dropped.
    async fn drive(cluster: Weak<Self>) {
        poll_fn(|context| {
            let Some(inner) = cluster.upgrade() else { return Poll::Ready(()) };
            while let Poll::Ready(Some(step)) =
                inner.handle.simulation().poll_step(context, u64::MAX >> 16)
            {
                inner.on_step(step);
            }
            Poll::Pending
        })
        .await;
    }

    fn on_step(&self, step: Step) {
        let State { machines, invariants, coverage, step_count, expected_exits, .. } =
            &mut *self.state.lock();
        *step_count += 1;
        let machine = &mut machines[step.machine];
        if !matches!(step.exit, Some(Exit::Panicked(_))) {
            // The power has failed at a sync.
            if machine.disk.is_off() {
                return machine.cut_power(self.handle.draw(), invariants);
            }
            let checked = catch_unwind(AssertUnwindSafe(|| {
                machine.check(step.task, invariants, coverage, &mut Trace::new(false))?;
                let now_us = self.handle.simulation().now_us();
                self.acknowledgements.lock().check(machine, &self.handle, invariants, now_us);
                let mut violations = invariants.take_violations();
                violations.retain(|(tp, violation)| !invariants.is_unpromised_loss(*tp, violation));
                violations.pop().map_or(Ok(()), |(_, violation)| Err(violation))
            }));
            match checked {
                Ok(Ok(())) => {}
                Ok(Err(violation)) if invariants.is_unpromised_loss_of_metadata(&violation) => {}
                Ok(Err(Violation { invariant, what })) => {
                    self.handle.fail(format!("violated \"{invariant}\": {what}"))
                }
                Err(panic) => self.handle.fail(panic_message(&*panic)),
            }
            machine.note_disk_failure(invariants);
        }
        match step.exit {
            None => {}
            Some(Exit::Stopped) => machine.kill(invariants),
            Some(Exit::NotStarted(_) | Exit::Failed) if expected_exits.contains(&step.machine) => {
                machine.kill(invariants)
            }
            Some(exit) => {
                self.handle.fail(format!("{}: {exit:?}", host(step.machine)));
                machines.iter_mut().for_each(|machine| machine.kill(invariants));
            }
        }
    }
}

impl Deref for TestCluster {
    type Target = ClusterHandle;

    fn deref(&self) -> &ClusterHandle {
        &self.inner.handle
    }
}

/// A test cannot pass after a violation.
impl Drop for TestCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.assert_no_failure();
        }
    }
}

impl std::fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestCluster").field("racks", &self.inner.racks).finish_non_exhaustive()
    }
}

/// Configures a [`TestCluster`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until start().await"]
pub struct TestClusterBuilder {
    seed: u64,
    racks: Vec<String>,
    timing: Timing,
    checks_invariants: bool,
    configure: Configure,
    bucket: Option<SimBucket>,
    other_buckets: BTreeMap<String, Arc<dyn Bucket>>,
    sources: BTreeMap<String, SourceSettings>,
}

impl TestClusterBuilder {
    /// Determines all random choices. The default is 1.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// The number of brokers, each in its own rack. The default is 3.
    ///
    /// # Panics
    /// With none, or more than 100.
    pub fn brokers(mut self, brokers: i32) -> Self {
        assert!((1..=100).contains(&brokers), "{brokers} brokers are not 1 to 100");
        self.racks = (1..=brokers).map(|id| format!("rack-{id}")).collect();
        self
    }

    /// Starts one broker in each of these racks. A rack may occur several times.
    pub fn racks<S: Into<String>>(mut self, racks: impl IntoIterator<Item = S>) -> Self {
        let racks: Vec<String> = racks.into_iter().map(Into::into).collect();
        let count = i32::try_from(racks.len()).unwrap_or(i32::MAX);
        self = self.brokers(count);
        self.racks = racks;
        self
    }

    /// Does not check varve's invariants after each step. Those checks take time in proportion to all partitions, so a
    /// cluster with thousands of them hardly advances.
    pub fn without_invariants(mut self) -> Self {
        self.checks_invariants = false;
        self
    }

    /// The average network latency of a frame. The default is 200 µs.
    pub fn latency(mut self, latency: Duration) -> Self {
        self.timing.latency_us = as_us(latency);
        self
    }

    /// The average duration of an fsync. The default is 100 µs.
    pub fn sync_time(mut self, sync: Duration) -> Self {
        self.timing.sync_us = as_us(sync);
        self
    }

    /// Lets one URL lead to another bucket than the cluster's own.
    pub fn other_bucket(mut self, url: &str, bucket: SimBucket) -> Self {
        self.other_buckets.insert(url.to_owned(), Arc::new(bucket));
        self
    }

    /// Uses the bucket of another cluster. By default, the cluster has an empty one.
    pub fn bucket(mut self, bucket: SimBucket) -> Self {
        self.bucket = Some(bucket);
        self
    }

    /// Adds a source for mirror topics. The brokers connect to it as this client does.
    pub fn source(mut self, name: &str, client: ClientBuilder) -> Self {
        self.sources.insert(name.to_owned(), SourceSettings(client));
        self
    }

    /// Changes the settings of each broker before it starts.
    #[doc(hidden)]
    pub fn configure(mut self, configure: Configure) -> Self {
        self.configure = configure;
        self
    }

    /// Starts the brokers; on return all of them serve.
    ///
    /// # Panics
    /// Outside of a tokio runtime, and if the brokers do not come up.
    pub async fn start(self) -> TestCluster {
        let Self {
            seed,
            racks,
            timing,
            checks_invariants,
            configure,
            bucket,
            other_buckets,
            sources,
        } = self;
        let mut random = Random::new(seed);
        let simulation = Simulation::new(racks.len(), timing, random.draw());
        let disks: Vec<_> = racks.iter().map(|_| SimDisk::new(random.draw())).collect();
        let bucket = bucket.map_or_else(|| SimBucket::new(seed), |bucket| bucket.share());
        let handle = ClusterHandle::new(Arc::new(simulation), bucket, random);
        let machines =
            (0..).zip(disks).map(|(index, disk)| Machine::new(&handle, index, disk)).collect();
        // An odd number, so that every voter counts.
        let voters = (0..(racks.len().min(VOTERS_MAX) - 1) | 1).map(id_of).collect();
        let state = Mutex::new(State {
            machines,
            invariants: if checks_invariants { Invariants::default() } else { Invariants::ended() },
            coverage: Coverage::default(),
            step_count: 0,
            voters,
            expected_exits: Vec::new(),
        });
        let acknowledgements = handle.watch_acknowledgements();
        let inner = Arc::new(Inner {
            handle,
            racks,
            configure,
            other_buckets,
            sources,
            acknowledgements,
            state,
        });
        spawn(tokio::task::unconstrained(Inner::drive(Arc::downgrade(&inner))));
        let cluster = TestCluster { inner };
        cluster.machines().for_each(|index| cluster.inner.start(index));
        let came_up = cluster.wait("not every broker serves", || cluster.is_ready()).await;
        came_up.expect("a cluster without faults comes up");
        cluster
    }
}

fn as_us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX >> 24)
}
