//! The handle that a test holds.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use varve_broker::metadata::InternalTopic;
use varve_client::{Client, ClientBuilder, ConnectError};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex};

use crate::address;
use crate::dialer::Dialer;
use crate::frontend::LostMessage;
use crate::frontend::coordinators::coordinator;
use crate::options::ClusterOptions;
use crate::shared::Shared;
use crate::world::{World, index_of, wall_ms};

/// How long a cluster may take to start, or to recover from a fault.
const PATIENCE: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A cluster of simulated brokers. Cheap to clone. It runs as long as a clone or a connection exists.
#[derive(Clone)]
pub struct TestCluster {
    shared: Arc<Shared>,
    options: Arc<ClusterOptions>,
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
        TestClusterBuilder { options: ClusterOptions::new(1) }
    }

    /// A client with the settings that [`client_builder`](Self::client_builder) has.
    ///
    /// # Panics
    /// If no broker answers.
    pub async fn client(&self) -> Client {
        self.client_builder().build().await.expect("a broker of the test cluster answers")
    }

    /// Like [`client`](Self::client), but returns an error, for example when most brokers are down.
    ///
    /// # Errors
    /// No broker answers.
    pub async fn try_client(&self) -> Result<Client, ConnectError> {
        self.client_builder().build().await
    }

    /// Configures a client that is connected to this cluster in memory. Its random choices depend on the cluster's seed,
    /// and its timestamps come from the cluster's clock.
    pub fn client_builder(&self) -> ClientBuilder {
        let hosts = (1..=self.options.brokers).map(BrokerId);
        let servers: Vec<_> =
            hosts.map(|id| format!("{}:{}", address::host(id), address::PORT)).collect();
        let shared = Arc::downgrade(&self.shared);
        let seed = self.shared.with(|world| world.random.draw());
        Client::builder(&servers.join(","))
            .dial_with(Dialer::new(Arc::clone(&self.shared)))
            .seed(seed)
            .wall_clock(move || wall_ms(shared.upgrade().map_or(0, |it| as_us(it.elapsed()))))
    }

    /// The brokers' numbers.
    #[must_use]
    pub fn brokers(&self) -> Vec<BrokerId> {
        (1..=self.options.brokers).map(BrokerId).collect()
    }

    /// Kills a broker's process. Its operating system continues, so all written data remains, and
    /// connections are closed.
    pub fn crash(&self, broker: BrokerId) {
        self.at(broker, World::crash);
    }

    /// Cuts the power of a broker's machine. Any part of the unsynced data is lost, and connections
    /// do not report an end.
    pub fn power_cut(&self, broker: BrokerId) {
        self.at(broker, World::cut_power);
    }

    /// Stops a broker's process, as SIGSTOP does. Its operating system still accepts connections and receives requests,
    /// but nothing responds.
    pub fn stop(&self, broker: BrokerId) {
        self.at(broker, World::stop);
    }

    /// Continues a broker after [`stop`](Self::stop). It processes all that it has received since.
    pub fn resume(&self, broker: BrokerId) {
        self.at(broker, World::resume);
    }

    /// Starts a broker again after [`crash`](Self::crash) or [`power_cut`](Self::power_cut).
    pub fn restart(&self, broker: BrokerId) {
        self.at(broker, World::restart);
    }

    /// Blocks all traffic between the brokers of `one` and those of `other`. Clients still reach
    /// all brokers.
    pub fn partition(&self, one: &[BrokerId], other: &[BrokerId]) {
        let indexes = |brokers: &[BrokerId]| -> BTreeSet<usize> {
            brokers.iter().map(|broker| self.index(*broker)).collect()
        };
        let (one, other) = (indexes(one), indexes(other));
        self.shared.with(|world| world.partition(&one, &other));
    }

    /// Blocks all traffic between a broker and the other brokers and clients.
    pub fn isolate(&self, broker: BrokerId) {
        self.at(broker, World::isolate);
    }

    /// Blocks all traffic between clients and brokers. Brokers still reach each other.
    pub fn isolate_clients(&self) {
        self.shared.with(World::isolate_clients);
    }

    /// From now on, loses this message whenever a client commits or aborts a transaction, and closes
    /// the connection. [`heal`](Self::heal) ends this.
    pub fn lose_end_txn(&self, message: LostMessage) {
        self.shared.with(|world| world.frontend.lost_end_txn = Some(message));
    }

    /// Ends all network partitions, isolations and losses of messages. Pending frames arrive.
    pub fn heal(&self) {
        self.shared.with(World::heal);
    }

    /// The leader of a partition, by the newest metadata of any broker. None if the partition does
    /// not exist or has no leader. A broker that has just failed may still be returned.
    #[must_use]
    pub fn leader_of(&self, topic: &str, partition: i32) -> Option<BrokerId> {
        let leader = |world: &mut World| {
            let image = world.newest_image()?;
            image.topic(topic)?.partition(PartitionIndex(partition))?.leader
        };
        self.shared.with(leader)
    }

    /// The in-sync replicas of a partition, including the leader.
    #[must_use]
    pub fn in_sync(&self, topic: &str, partition: i32) -> Vec<BrokerId> {
        let in_sync = |world: &mut World| {
            let image = world.newest_image()?;
            Some(image.topic(topic)?.partition(PartitionIndex(partition))?.isr.clone())
        };
        self.shared.with(in_sync).unwrap_or_default()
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

    /// The controller.
    #[must_use]
    pub fn controller(&self) -> Option<BrokerId> {
        self.shared.with(|world| world.controller())
    }

    /// Whether a broker's process runs.
    #[must_use]
    pub fn is_running(&self, broker: BrokerId) -> bool {
        let index = self.index(broker);
        self.shared.with(|world| world.machines[index].broker.is_some())
    }

    /// Waits until every broker serves and every replica is in sync.
    ///
    /// # Errors
    /// [`WaitTimeout`] after a minute of virtual time.
    pub async fn settled(&self) -> Result<(), WaitTimeout> {
        self.wait("not every broker serves with all replicas in sync", World::is_settled).await
    }

    /// The virtual time since the cluster was created.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.shared.elapsed()
    }

    /// A hash of all events in the cluster and on its connections so far. Two identical runs have
    /// the same hash.
    #[must_use]
    pub fn history(&self) -> u64 {
        self.shared.with(|world| world.hash())
    }

    /// The number of events so far.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.shared.with(|world| world.events)
    }

    fn coordinator(&self, topic: InternalTopic, key: &str) -> Option<BrokerId> {
        self.shared.with(|world| coordinator(&*world.newest_image()?, topic, key))
    }

    async fn wait(&self, failure: &str, is_so: impl Fn(&World) -> bool) -> Result<(), WaitTimeout> {
        let deadline = self.now() + PATIENCE;
        while !self.shared.with(|world| is_so(world)) {
            if self.now() > deadline {
                return Err(WaitTimeout(failure.to_owned()));
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    fn at(&self, broker: BrokerId, act: impl FnOnce(&mut World, usize)) {
        let index = self.index(broker);
        self.shared.with(|world| act(world, index));
    }

    fn index(&self, broker: BrokerId) -> usize {
        let count = self.options.brokers;
        assert!((1..=count).contains(&broker.0), "there are brokers 1 to {count}, no {broker}");
        index_of(broker)
    }
}

impl std::fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestCluster").field("options", &self.options).finish_non_exhaustive()
    }
}

/// Configures a [`TestCluster`].
#[derive(Clone, Debug)]
#[must_use = "a builder does nothing until start().await"]
pub struct TestClusterBuilder {
    options: ClusterOptions,
}

impl TestClusterBuilder {
    /// Determines all random choices. The default is 1.
    pub fn seed(mut self, seed: u64) -> Self {
        self.options.seed = seed;
        self
    }

    /// The number of brokers, each in its own rack. The default is 3.
    ///
    /// # Panics
    /// With none, or more than 100.
    pub fn brokers(mut self, brokers: i32) -> Self {
        assert!((1..=100).contains(&brokers), "{brokers} brokers are not 1 to 100");
        self.options.set_brokers(brokers);
        self
    }

    /// Starts one broker in each of these racks. A rack may occur several times.
    pub fn racks<S: Into<String>>(mut self, racks: impl IntoIterator<Item = S>) -> Self {
        let racks: Vec<String> = racks.into_iter().map(Into::into).collect();
        let count = i32::try_from(racks.len()).unwrap_or(i32::MAX);
        self = self.brokers(count);
        self.options.racks = racks;
        self
    }

    /// The average network latency of a frame. The default is 200 µs.
    pub fn latency(mut self, latency: Duration) -> Self {
        self.options.latency = latency;
        self
    }

    /// The average duration of an fsync. The default is 100 µs.
    pub fn sync_time(mut self, sync: Duration) -> Self {
        self.options.sync = sync;
        self
    }

    /// Starts the brokers; on return all of them serve.
    ///
    /// # Panics
    /// Outside of a tokio runtime, and if the brokers do not come up.
    pub async fn start(self) -> TestCluster {
        let shared = Shared::start(self.options.clone());
        let cluster = TestCluster { shared, options: Arc::new(self.options) };
        let came_up = cluster.wait("not every broker serves", World::is_ready).await;
        came_up.expect("a cluster without faults comes up");
        cluster
    }
}

fn as_us(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
