//! How clients reach a simulated cluster, and what they can look up about it. It injects no faults into machines.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_client::{Client, ClientBuilder, Dial, Stream};
use varve_cluster::metadata_log::InternalTopic;
use varve_groups::coordinator::groups::partition_of;
use varve_metadata::{MetadataImage, PartitionImage};
use varve_protocol::ApiKey;
use varve_protocol::messages::delete_records::{DeleteRecordsRequest, DeleteRecordsTopic};
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, PartitionIndex, TopicIdPartition};
use varve_protocol::wire::{Message, Reader, RequestHeader};
use varve_server::broker::Broker;

use crate::acknowledgements::{Acknowledgements, ProduceTap};
use crate::bucket::SimBucket;
use crate::job_faults::SimJobs;
use crate::random::Random;
use crate::simulation::{KAFKA_PORT, Simulation, WALL_MS, host};
use crate::tap::{Tap, Verdict};

/// The brokers, leaders and bucket of a simulated cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ClusterHandle {
    inner: Arc<Inner>,
}

/// Each lock is held for one access.
#[derive(Debug)]
struct Inner {
    simulation: Arc<Simulation>,
    bucket: SimBucket,
    jobs: Arc<SimJobs>,
    broker_count: usize,
    random: Mutex<Random>,
    lost_end_txn: Arc<Mutex<Option<LostMessage>>>,
    /// The DeleteRecords requests that the invariants have not received yet.
    deletions: Arc<Mutex<Vec<DeleteRecordsTopic>>>,
    /// Set only in a scripted test.
    acknowledgements: OnceLock<Arc<Mutex<Acknowledgements>>>,
    /// The first violation, or why a broker has ended by itself.
    failure: Mutex<Option<String>>,
}

/// The message that [`TestCluster::lose_end_txn`](crate::TestCluster::lose_end_txn) loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostMessage {
    /// The broker does not receive the request.
    Request,
    /// The broker processes the request, but the client does not receive the response.
    Response,
}

impl ClusterHandle {
    #[doc(hidden)]
    #[must_use]
    pub fn new(simulation: Arc<Simulation>, bucket: SimBucket, random: Random) -> Self {
        let inner = Inner {
            broker_count: simulation.machine_count(),
            simulation,
            bucket,
            jobs: Arc::default(),
            random: Mutex::new(random),
            lost_end_txn: Arc::default(),
            deletions: Arc::default(),
            acknowledgements: OnceLock::new(),
            failure: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Configures a client of the listener with this port.
    #[doc(hidden)]
    pub fn client_at(&self, port: u16) -> ClientBuilder {
        self.client_with(port, Duration::ZERO)
    }

    /// Configures a client whose round trips take this much longer.
    pub fn distant_client(&self, round_trip: Duration) -> ClientBuilder {
        self.client_with(KAFKA_PORT, round_trip)
    }

    fn client_with(&self, port: u16, round_trip: Duration) -> ClientBuilder {
        let servers: Vec<_> =
            self.machines().map(|index| format!("{}:{port}", host(index))).collect();
        let lost = Arc::clone(&self.inner.lost_end_txn);
        let deletions = Arc::clone(&self.inner.deletions);
        let acknowledgements = self.inner.acknowledgements.get().cloned();
        let tap = move |machine| ClientTap {
            produce: acknowledgements.as_ref().map(|shared| ProduceTap::new(machine, shared)),
            lost: Arc::clone(&lost),
            deletions: Arc::clone(&deletions),
            correlation_id: None,
        };
        let cluster = self.clone();
        Client::builder(&servers.join(","))
            .dial_with(self.inner.simulation.dialer().with_tap(tap).with_round_trip(round_trip))
            .seed(self.draw())
            .wall_clock(move || cluster.wall_ms())
    }

    /// Whether every broker serves and every replica is in sync.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let image = self.newest_image().unwrap_or_default();
        let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
        self.is_ready()
            && partitions.all(|partition| {
                partition.leader.is_some() && partition.isr.len() == partition.replicas.len()
            })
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
        let mut dialer = self.inner.simulation.dialer();
        if let Some(shared) = self.inner.acknowledgements.get().cloned() {
            dialer = dialer.with_tap(move |machine| ProduceTap::new(machine, &shared));
        }
        dialer.dial(&host(self.index(broker)), KAFKA_PORT).await
    }

    /// Tells the invariants of a DeleteRecords request on a connection from [`Self::dial`].
    #[doc(hidden)]
    pub fn note_deletion(&self, request: &DeleteRecordsRequest) {
        self.inner.deletions.lock().extend(request.topics.iter().cloned());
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

    /// The bucket that tiered topics use, once `remote.storage.url` is set.
    #[must_use]
    pub fn bucket(&self) -> &SimBucket {
        &self.inner.bucket
    }

    /// The background jobs of all brokers, for their faults.
    #[doc(hidden)]
    #[must_use]
    pub fn jobs(&self) -> &Arc<SimJobs> {
        &self.inner.jobs
    }

    /// The machines and their network, for further faults.
    #[doc(hidden)]
    #[must_use]
    pub fn simulation(&self) -> &Simulation {
        &self.inner.simulation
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

    /// The virtual time since the cluster was created.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_millis(self.inner.simulation.now_us() / 1_000)
    }

    /// The newest metadata of any running broker.
    #[doc(hidden)]
    #[must_use]
    pub fn newest_image(&self) -> Option<Arc<MetadataImage>> {
        Some(self.serving().max_by_key(|broker| broker.metadata.applied_index())?.metadata.image())
    }

    /// The newest leader epoch of any running replica of a partition.
    #[doc(hidden)]
    #[must_use]
    pub fn newest_leader_epoch(&self, partition: &TopicIdPartition) -> Option<LeaderEpoch> {
        let replicas = self.serving().filter_map(|broker| broker.partitions.get(partition));
        replicas.map(|replica| replica.leader_epoch()).max()
    }

    /// The machine of a broker in [`Self::simulation`].
    #[doc(hidden)]
    #[must_use]
    pub fn index(&self, broker: BrokerId) -> usize {
        let index = self.machines().find(|index| id_of(*index) == broker);
        index.unwrap_or_else(|| panic!("the cluster has no broker {broker}"))
    }

    #[doc(hidden)]
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let count = self.machines().len();
        let is_ready = |broker: &Arc<Broker>| {
            let active_count = broker.metadata.load().brokers().filter(|it| it.is_active()).count();
            broker.metadata.controller().is_some() && active_count == count
        };
        self.serving().filter(is_ready).count() == count
    }

    pub(crate) fn machines(&self) -> std::ops::Range<usize> {
        0..self.inner.broker_count
    }

    fn coordinator(&self, topic: InternalTopic, key: &str) -> Option<BrokerId> {
        let count = self.newest_image()?.topic(topic.name())?.partition_count();
        self.leader_of(topic.name(), partition_of(key, count))
    }

    fn partition_image(&self, topic: &str, partition: i32) -> Option<PartitionImage> {
        self.newest_image()?.topic(topic)?.partition(PartitionIndex(partition)).cloned()
    }

    fn serving(&self) -> impl Iterator<Item = Arc<Broker>> {
        self.assert_no_failure();
        self.machines().filter_map(|index| self.inner.simulation.broker(index))
    }

    pub(crate) fn draw(&self) -> u64 {
        self.inner.random.lock().draw()
    }

    pub(crate) fn set_lost_end_txn(&self, message: Option<LostMessage>) {
        *self.inner.lost_end_txn.lock() = message;
    }

    /// All later clients and connections report their acknowledgements to the result.
    pub(crate) fn watch_acknowledgements(&self) -> Arc<Mutex<Acknowledgements>> {
        Arc::clone(self.inner.acknowledgements.get_or_init(Arc::default))
    }

    pub(crate) fn take_deletions(&self) -> Vec<DeleteRecordsTopic> {
        std::mem::take(&mut self.inner.deletions.lock())
    }

    pub(crate) fn fail(&self, failure: String) {
        self.inner.failure.lock().get_or_insert_with(|| {
            // The test may fail for a consequence first.
            eprintln!("simulated broker failed at {:?}: {failure}", self.now());
            failure
        });
    }

    pub(crate) fn assert_no_failure(&self) {
        assert_eq!(*self.inner.failure.lock(), None, "a simulated broker has failed");
    }
}

/// Loses EndTxn requests, or their responses. Notes which records a client wants to delete.
#[derive(Debug)]
struct ClientTap {
    produce: Option<ProduceTap>,
    lost: Arc<Mutex<Option<LostMessage>>>,
    deletions: Arc<Mutex<Vec<DeleteRecordsTopic>>>,
    /// Of the response to lose.
    correlation_id: Option<Bytes>,
}

impl Tap for ClientTap {
    fn on_request(&mut self, frame: Bytes) -> Verdict {
        if frame.starts_with(&ApiKey::DeleteRecords.code().to_be_bytes()) {
            let mut reader = Reader::new(frame.clone());
            let header = RequestHeader::decode(&mut reader).expect("a request has a header");
            let request: DeleteRecordsRequest = Message::decode(&mut reader, header.api_version)
                .expect("the client sends valid requests");
            self.deletions.lock().extend(request.topics);
        }
        let is_end_txn = frame.starts_with(&ApiKey::EndTxn.code().to_be_bytes());
        match self.lost.lock().filter(|_| is_end_txn) {
            Some(LostMessage::Request) => return Verdict::Lose,
            Some(LostMessage::Response) => self.correlation_id = Some(frame.slice(4..8)),
            None => {}
        }
        self.produce.as_mut().map_or(Verdict::Pass, |tap| tap.on_request(frame))
    }

    fn on_response(&mut self, frame: Bytes) -> Verdict {
        let is_lost = self.correlation_id.as_ref().is_some_and(|id| frame.starts_with(id));
        if is_lost {
            return Verdict::Lose;
        }
        self.produce.as_mut().map_or(Verdict::Pass, |tap| tap.on_response(frame))
    }
}

pub(crate) fn id_of(machine: usize) -> BrokerId {
    BrokerId(i32::try_from(machine + 1).expect("brokers are few"))
}
