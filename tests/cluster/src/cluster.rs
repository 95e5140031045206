//! The handle that a test holds.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use thiserror::Error;
use varve_client::{Client, ClientBuilder, ConnectError, Dial, Stream};
use varve_config::{BrokerConfig, ByteSize, DurationMs, Voter};
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::ApiKey;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};
use varve_server::broker::Broker;
use varve_server::coordinator::groups::partition_of;
use varve_server::lifecycle::Setup;
use varve_server::metadata_log::InternalTopic;
use varve_storage::{ShardOptions, SimDisk};

use crate::bucket::SimBucket;
use crate::network::Node;
use crate::random::Random;
use crate::simulation::{Exit, KAFKA_PORT, Simulation, Timing, WALL_MS, host};
use crate::spawn::spawn;
use crate::tap::{Tap, Verdict};

/// At most this many brokers vote in the metadata quorum.
const VOTERS_MAX: usize = 5;
const INTERNAL_PORT: u16 = 9192;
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
    simulation: Simulation,
    bucket: SimBucket,
    /// The failure domain of each broker.
    racks: Vec<String>,
    configure: Configure,
    /// Guards the state; held briefly.
    state: Mutex<State>,
    /// Guards the message that the taps lose; held for a copy.
    lost_end_txn: Arc<Mutex<Option<LostMessage>>>,
}

struct State {
    disks: Vec<SimDisk>,
    random: Random,
    step_count: u64,
    /// `cluster.voters` of all brokers.
    voters: Vec<BrokerId>,
    /// The machines whose current broker may exit.
    expected_exits: Vec<usize>,
    /// Why a broker has ended by itself.
    failure: Option<String>,
}

/// The message that [`TestCluster::lose_end_txn`] loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostMessage {
    /// The broker does not receive the request.
    Request,
    /// The broker processes the request, but the client does not receive the response.
    Response,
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
            configure: |_, _| (),
            bucket: None,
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
        let servers: Vec<_> =
            self.machines().map(|it| format!("{}:{KAFKA_PORT}", host(it))).collect();
        let lost = Arc::clone(&self.inner.lost_end_txn);
        let tap = move |_| EndTxnTap { lost: Arc::clone(&lost), correlation_id: None };
        let cluster = self.clone();
        Client::builder(&servers.join(","))
            .dial_with(self.inner.simulation.dialer().with_tap(tap))
            .seed(self.inner.state.lock().random.draw())
            .wall_clock(move || cluster.wall_ms())
    }

    /// The date of the cluster, in milliseconds since 1970.
    #[must_use]
    pub fn wall_ms(&self) -> i64 {
        WALL_MS + self.now().as_millis() as i64
    }

    /// Opens a connection, for frames that the client would not send.
    ///
    /// # Errors
    /// The broker does not listen.
    #[doc(hidden)]
    pub async fn dial(&self, broker: BrokerId) -> std::io::Result<Box<dyn Stream>> {
        self.inner.simulation.dialer().dial(&host(self.index(broker)), KAFKA_PORT).await
    }

    /// Whether all running brokers have started, and their metadata meets the condition.
    #[doc(hidden)]
    pub fn has_applied(&self, condition: impl Fn(&MetadataImage) -> bool) -> bool {
        let running_count = self.brokers().into_iter().filter(|id| self.is_running(*id)).count();
        self.serving().filter(|broker| condition(&broker.metadata.load())).count() == running_count
    }

    /// The brokers' numbers.
    #[must_use]
    pub fn brokers(&self) -> Vec<BrokerId> {
        self.machines().map(id_of).collect()
    }

    /// Kills a broker's process. Its operating system continues, so all written data remains, and
    /// connections are closed.
    pub fn crash(&self, broker: BrokerId) {
        let index = self.index(broker);
        self.inner.replace_disk(index, |disk, _| disk.after_kill());
        self.inner.simulation.kill(index);
    }

    /// Cuts the power of a broker's machine. Any part of the unsynced data is lost, and connections
    /// do not report an end.
    pub fn power_cut(&self, broker: BrokerId) {
        let index = self.index(broker);
        self.inner.replace_disk(index, SimDisk::after_power_cut);
        self.inner.simulation.cut_power(index);
    }

    /// Stops a broker's process, as SIGSTOP does. Its operating system still accepts connections and receives requests,
    /// but nothing responds.
    pub fn stop(&self, broker: BrokerId) {
        if self.is_running(broker) {
            self.inner.simulation.pause(self.index(broker));
        }
    }

    /// Continues a broker after [`stop`](Self::stop). It processes all that it has received since.
    pub fn resume(&self, broker: BrokerId) {
        self.inner.simulation.resume(self.index(broker));
    }

    /// Lets each sync of a broker take `delay` longer, for the time `lasting`. With
    /// [`Duration::MAX`] as the delay, its disk hangs.
    pub fn delay_syncs(&self, broker: BrokerId, delay: Duration, lasting: Duration) {
        let until_us = as_us(self.now() + lasting);
        self.inner.simulation.delay_syncs(self.index(broker), as_us(delay), until_us);
    }

    /// Delays all that a broker sends to other brokers, for the time `lasting`.
    pub fn delay_links(&self, broker: BrokerId, delay: Duration, lasting: Duration) {
        let (from, until_us) = (self.index(broker), as_us(self.now() + lasting));
        for to in self.machines() {
            self.inner.simulation.delay_link(from, to, as_us(delay), until_us);
        }
    }

    /// Fills the disk of a broker, as another program would, or frees that space again.
    pub fn set_disk_full(&self, broker: BrokerId, is_full: bool) {
        let disk = &self.inner.state.lock().disks[self.index(broker)];
        disk.set_capacity(is_full.then(|| disk.bytes_used() + FULL_DISK_FREE_BYTES));
    }

    /// Fails the next sync of a broker. It then uses its disk no more until a restart.
    pub fn fail_disk(&self, broker: BrokerId) {
        self.inner.state.lock().disks[self.index(broker)].fail_sync_at(0);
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

    /// The disk of a broker. Change it only while the broker does not run.
    #[must_use]
    pub fn disk(&self, broker: BrokerId) -> SimDisk {
        self.inner.state.lock().disks[self.index(broker)].clone()
    }

    /// The bucket that tiered topics use, once `remote.storage.url` is set.
    #[must_use]
    pub fn bucket(&self) -> &SimBucket {
        &self.inner.bucket
    }

    /// Gives a broker that does not run an empty disk.
    pub fn erase_disk(&self, broker: BrokerId) {
        self.inner.replace_disk(self.index(broker), |_, seed| SimDisk::new(seed));
    }

    /// Gives a broker that does not run the files of an earlier copy of its disk.
    pub fn restore_disk(&self, broker: BrokerId, backup: &SimDisk) {
        self.inner.replace_disk(self.index(broker), |disk, _| disk.restored_from(backup));
    }

    /// The machines and their network, for further faults.
    #[doc(hidden)]
    #[must_use]
    pub fn simulation(&self) -> &Simulation {
        &self.inner.simulation
    }

    /// Changes `cluster.voters` for all later starts.
    pub fn set_voters(&self, voters: Vec<BrokerId>) {
        self.inner.state.lock().voters = voters;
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
        *self.inner.lost_end_txn.lock() = Some(message);
    }

    /// Ends all network partitions, isolations and losses of messages. Pending frames arrive.
    pub fn heal(&self) {
        *self.inner.lost_end_txn.lock() = None;
        for (from, to) in self.inner.simulation.stalled_links() {
            self.inner.simulation.flow(from, to);
        }
    }

    /// The leader of a partition, by the newest metadata of any broker. None if the partition does
    /// not exist or has no leader. A broker that has just failed may still be returned.
    #[must_use]
    pub fn leader_of(&self, topic: &str, partition: i32) -> Option<BrokerId> {
        self.partition_image(topic, partition)?.leader
    }

    /// The in-sync replicas of a partition, including the leader.
    #[must_use]
    pub fn in_sync(&self, topic: &str, partition: i32) -> Vec<BrokerId> {
        self.partition_image(topic, partition).map(|it| it.isr).unwrap_or_default()
    }

    /// The coordinator of a group. None before the first request for a coordinator. A broker that
    /// has just failed may still be returned.
    #[must_use]
    pub fn coordinator_of(&self, group: &str) -> Option<BrokerId> {
        self.coordinator(InternalTopic::ConsumerOffsets, group)
    }

    /// The coordinator of a transactional ID. None as for [`coordinator_of`](Self::coordinator_of).
    #[must_use]
    pub fn transaction_coordinator_of(&self, transactional_id: &str) -> Option<BrokerId> {
        self.coordinator(InternalTopic::TransactionState, transactional_id)
    }

    /// The leader of the metadata quorum, if there is one.
    #[must_use]
    pub fn controller(&self) -> Option<BrokerId> {
        let controllers = self.serving().filter(|broker| broker.metadata.is_controller());
        let newest = controllers.max_by_key(|broker| broker.metadata.quorum_status().role.term)?;
        Some(newest.metadata.broker_id())
    }

    /// Whether a broker's process runs.
    #[must_use]
    pub fn is_running(&self, broker: BrokerId) -> bool {
        self.inner.simulation.is_running(self.index(broker))
    }

    /// Waits until every broker serves and every replica is in sync.
    ///
    /// # Errors
    /// [`WaitTimeout`] after a minute of virtual time.
    pub async fn settled(&self) -> Result<(), WaitTimeout> {
        let is_settled = || {
            let image = self.newest_image().unwrap_or_default();
            let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
            self.is_ready()
                && partitions.all(|it| it.leader.is_some() && it.isr.len() == it.replicas.len())
        };
        self.wait("not every broker serves with all replicas in sync", is_settled).await
    }

    /// The virtual time since the cluster was created.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_millis(self.inner.simulation.now_us() / 1_000)
    }

    /// A hash of all events in the cluster and on its connections so far. Two identical runs have
    /// the same hash.
    #[must_use]
    pub fn history(&self) -> u64 {
        self.inner.simulation.history()
    }

    /// The number of events so far.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.inner.state.lock().step_count
    }

    fn coordinator(&self, topic: InternalTopic, key: &str) -> Option<BrokerId> {
        let count = self.newest_image()?.topic(topic.name())?.partition_count();
        self.leader_of(topic.name(), partition_of(key, count))
    }

    fn partition_image(&self, topic: &str, partition: i32) -> Option<PartitionImage> {
        self.newest_image()?.topic(topic)?.partition(PartitionIndex(partition)).cloned()
    }

    /// The newest metadata of any running broker.
    #[doc(hidden)]
    #[must_use]
    pub fn newest_image(&self) -> Option<Arc<MetadataImage>> {
        Some(self.serving().max_by_key(|broker| broker.metadata.applied_index())?.metadata.image())
    }

    fn is_ready(&self) -> bool {
        let count = self.machines().len();
        let is_ready = |broker: &Arc<Broker>| {
            let active_count = broker.metadata.load().brokers().filter(|it| it.is_active()).count();
            broker.metadata.controller().is_some() && active_count == count
        };
        self.serving().filter(is_ready).count() == count
    }

    fn serving(&self) -> impl Iterator<Item = Arc<Broker>> {
        let failure = self.inner.state.lock().failure.clone();
        assert_eq!(failure, None, "a simulated broker has failed");
        self.machines().filter_map(|index| self.inner.simulation.broker(index))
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
        self.inner.simulation.stall(Node::Machine(machine), other);
        self.inner.simulation.stall(other, Node::Machine(machine));
    }

    fn machines(&self) -> std::ops::Range<usize> {
        0..self.inner.racks.len()
    }

    /// The machine of a broker in [`Self::simulation`].
    #[doc(hidden)]
    #[must_use]
    pub fn index(&self, broker: BrokerId) -> usize {
        let index = self.machines().find(|index| id_of(*index) == broker);
        index.unwrap_or_else(|| panic!("the cluster has no broker {broker}"))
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
        config.listeners.kafka.advertised = Some(format!("{}:{KAFKA_PORT}", host(index)));
        config.listeners.internal.bind.set_port(INTERNAL_PORT);
        config.listeners.internal.advertised = Some(internal(index));
        config.groups.initial_rebalance_delay_ms = DurationMs(0);
        config.groups.offsets_partitions = INTERNAL_PARTITIONS;
        config.transactions.state_partitions = INTERNAL_PARTITIONS;
        // The sizes are small, because simulated disks are in memory.
        config.storage.journal_bytes = ByteSize::kib(512);
        config.storage.journal_append_bytes_max = ByteSize::kib(8);
        let storage = ShardOptions {
            journal_flush_bytes_max: 32 << 10,
            checkpoint_bytes_max: 128 << 10,
            allocation_step_bytes_max: 64 << 10,
            fast_append_bytes: 64 << 10,
            ..ShardOptions::default()
        };
        let bucket = Some(Arc::new(self.bucket.for_broker(id_of(index))) as _);
        let mut setup = Setup { storage, reserve_bytes: 0, bucket, ..Setup::default() };
        (self.configure)(&mut config, &mut setup);
        let disk = self.state.lock().disks[index].clone();
        self.simulation.start(index, disk, config, setup);
    }

    fn replace_disk(&self, index: usize, after_fault: impl FnOnce(&SimDisk, u64) -> SimDisk) {
        let mut state = self.state.lock();
        let seed = state.random.draw();
        state.disks[index] = after_fault(&state.disks[index], seed);
    }

    /// Runs the brokers until the cluster is dropped. After a failure of one, all are ended, so that
    /// the test cannot pass.
    async fn drive(cluster: Weak<Self>) {
        poll_fn(|context| {
            let Some(inner) = cluster.upgrade() else { return Poll::Ready(()) };
            while let Poll::Ready(Some(step)) = inner.simulation.poll_step(context, u64::MAX >> 16)
            {
                let mut state = inner.state.lock();
                state.step_count += 1;
                match step.exit {
                    // The power has failed at a sync.
                    None | Some(Exit::NotStarted(_) | Exit::Failed)
                        if state.disks[step.machine].is_off() =>
                    {
                        inner.simulation.cut_power(step.machine);
                    }
                    None => {}
                    Some(Exit::Stopped) => inner.simulation.kill(step.machine),
                    Some(Exit::NotStarted(_) | Exit::Failed)
                        if state.expected_exits.contains(&step.machine) =>
                    {
                        inner.simulation.kill(step.machine);
                    }
                    Some(exit) => {
                        state.failure = Some(format!("{}: {exit:?}", host(step.machine)));
                        (0..inner.racks.len()).for_each(|index| inner.simulation.kill(index));
                    }
                }
            }
            Poll::Pending
        })
        .await;
    }
}

/// Loses EndTxn requests, or their responses.
#[derive(Debug)]
struct EndTxnTap {
    lost: Arc<Mutex<Option<LostMessage>>>,
    /// Of the response to lose.
    correlation_id: Option<Bytes>,
}

impl Tap for EndTxnTap {
    fn on_request(&mut self, frame: Bytes) -> Verdict {
        let is_end_txn = frame.starts_with(&ApiKey::EndTxn.code().to_be_bytes());
        match self.lost.lock().filter(|_| is_end_txn) {
            Some(LostMessage::Request) => return Verdict::Lose,
            Some(LostMessage::Response) => self.correlation_id = Some(frame.slice(4..8)),
            None => {}
        }
        Verdict::Pass
    }

    fn on_response(&mut self, frame: Bytes) -> Verdict {
        let is_lost = self.correlation_id.as_ref().is_some_and(|id| frame.starts_with(id));
        if is_lost { Verdict::Lose } else { Verdict::Pass }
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
    configure: Configure,
    bucket: Option<SimBucket>,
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

    /// Uses the bucket of another cluster. By default, the cluster has an empty one.
    pub fn bucket(mut self, bucket: SimBucket) -> Self {
        self.bucket = Some(bucket);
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
        let Self { seed, racks, timing, configure, bucket } = self;
        let mut random = Random::new(seed);
        let simulation = Simulation::new(racks.len(), timing, random.draw());
        let disks = racks.iter().map(|_| SimDisk::new(random.draw())).collect();
        // An odd number, so that every voter counts.
        let voters = (0..(racks.len().min(VOTERS_MAX) - 1) | 1).map(id_of).collect();
        let (expected_exits, failure) = (Vec::new(), None);
        let state =
            Mutex::new(State { disks, random, step_count: 0, voters, expected_exits, failure });
        let inner = Arc::new(Inner {
            simulation,
            racks,
            configure,
            state,
            bucket: bucket.unwrap_or_else(|| SimBucket::new(seed)),
            lost_end_txn: Arc::default(),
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

fn id_of(machine: usize) -> BrokerId {
    BrokerId(i32::try_from(machine + 1).expect("brokers are few"))
}
