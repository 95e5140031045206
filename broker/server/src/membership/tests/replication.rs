//! The shards, fetchers and listeners of three brokers in one process, with real logs and
//! connections. The test elects the leaders. The controller only commits ISR proposals.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use varve_config::MemoryConfig;
use varve_metadata::BrokerImage;
use varve_metadata::record::MetadataRecord;
use varve_metadata::{Endpoint, MetadataImage};
use varve_net::listener::{self, ServerLimits};
use varve_net::peers::{INTERNAL_LISTENER, LocalIdentity, PeerHost, Peers, PeersOptions};
use varve_partition::replica_fetch::*;
use varve_partition::shard::{
    HostedLog, PartitionHandle, PartitionRole, Partitions, ProposedIsr, ReplicaRack, ShardSettings,
    Shards,
};
use varve_protocol::messages::alter_partition::{
    AlterPartitionResult, AlterPartitionTopicResponse,
};
use varve_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use varve_protocol::records::{
    BatchBuilder, BatchOrigin, Compression, NewRecord, ValidatedBatch, ValidationLimits,
    validate_batch,
};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{
    Acks, BrokerEpoch, BrokerId, DirectoryId, IncarnationId, LeaderEpoch, Offset, PartitionIndex,
    TimestampMs, TopicId, TopicIdPartition,
};
use varve_protocol::wire::RecordSource;
use varve_runtime::memory::Memory;
use varve_runtime::metrics::Metrics;
use varve_runtime::spawn;
use varve_storage::config::ShardOptions;
use varve_storage::{AppendOrigin, DataDir, LogConfig};

use crate::membership::service::{InternalService, StartedParts};

mod relay;

use relay::Relay;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const PARTITIONS: i32 = 3;

fn tp(partition: i32) -> TopicIdPartition {
    TopicIdPartition { topic_id: TopicId(7), partition: PartitionIndex(partition) }
}

/// A batch of one record that contains its number.
fn batch(number: usize) -> ValidatedBatch {
    let mut builder = BatchBuilder::new(Compression::None);
    let value = format!("record {number}");
    let record = NewRecord {
        timestamp: TimestampMs(1_000),
        value: Some(value.as_bytes()),
        ..NewRecord::default()
    };
    builder.push(record).unwrap();
    let limits = ValidationLimits { origin: BatchOrigin::Client, ..ValidationLimits::default() };
    validate_batch(builder.build().unwrap(), &limits).unwrap()
}

/// The metadata of the cluster, and its running brokers.
#[derive(Debug, Default)]
struct SharedMetadata {
    image: Mutex<Arc<MetadataImage>>,
    roles: Mutex<BTreeMap<TopicIdPartition, PartitionRole>>,
    alive: Mutex<BTreeMap<i32, Partitions>>,
}

impl SharedMetadata {
    /// Sends the roles to every running broker.
    async fn publish(&self) {
        let roles: Vec<PartitionRole> = self.roles.lock().values().cloned().collect();
        let alive: Vec<Partitions> = self.alive.lock().values().cloned().collect();
        for partitions in alive {
            for result in partitions.set_roles(roles.clone()).await {
                result.unwrap();
            }
        }
    }

    /// Elects a leader in a new epoch.
    async fn elect(&self, leader: i32, isr: &[i32]) {
        for role in self.roles.lock().values_mut() {
            role.leader = Some(BrokerId(leader));
            role.leader_epoch = LeaderEpoch(role.leader_epoch.0 + 1);
            role.partition_epoch += 1;
            role.isr = isr.iter().copied().map(BrokerId).collect();
        }
        self.publish().await;
    }

    fn isr(&self, partition: i32) -> Vec<i32> {
        let roles = self.roles.lock();
        let mut isr: Vec<i32> = roles[&tp(partition)].isr.iter().map(|id| id.0).collect();
        isr.sort_unstable();
        isr
    }

    async fn until_isr(&self, isr: &[i32]) {
        until(|| (0..PARTITIONS).all(|partition| self.isr(partition) == isr)).await;
    }

    fn register(&self, id: i32, epoch: i64, address: SocketAddr) {
        let endpoint = Endpoint {
            listener: INTERNAL_LISTENER.to_owned(),
            host: address.ip().to_string(),
            port: address.port(),
        };
        let record = BrokerImage {
            id: BrokerId(id),
            incarnation: IncarnationId(epoch.unsigned_abs().into()),
            epoch: BrokerEpoch(epoch),
            endpoints: vec![endpoint],
            directory: DirectoryId(0),
            ..BrokerImage::default()
        };
        let mut image = self.image.lock();
        let mut next = MetadataImage::clone(&image);
        next.apply_all(&[MetadataRecord::RegisterBroker(record)]).unwrap();
        *image = Arc::new(next);
    }
}

async fn until(mut reached: impl FnMut() -> bool) {
    let reached = async {
        while !reached() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, reached).await.expect("it is reached in time");
}

#[derive(Debug)]
struct Host {
    metadata: Arc<SharedMetadata>,
}

impl PeerHost for Host {
    fn image(&self) -> Arc<MetadataImage> {
        Arc::clone(&self.metadata.image.lock())
    }

    fn on_peer_lost(&self, _: BrokerId) {}

    fn on_quorum_messages(&self, _: BrokerId, _: Vec<Bytes>) {}
}

/// A controller that commits every proposal for the current partition epoch.
struct Controller {
    metadata: Arc<SharedMetadata>,
    broker: i32,
    epoch: i64,
}

impl IsrController for Controller {
    fn alter_partition(
        &self,
        request: AlterPartitionRequest,
    ) -> Pin<Box<dyn Future<Output = Option<AlterPartitionResponse>> + Send + '_>> {
        Box::pin(async move {
            let mut topics = Vec::new();
            for topic in request.topics {
                let mut partitions = Vec::new();
                for proposal in topic.partitions {
                    let mut roles = self.metadata.roles.lock();
                    let role = roles.get_mut(&tp(proposal.partition_index)).unwrap();
                    assert_eq!(role.partition_epoch, proposal.partition_epoch);
                    let members = proposal.new_isr_with_epochs.iter();
                    role.isr = members.map(|member| BrokerId(member.broker_id)).collect();
                    role.partition_epoch += 1;
                    partitions.push(AlterPartitionResult {
                        partition_index: proposal.partition_index,
                        isr: role.isr.iter().map(|id| id.0).collect(),
                        partition_epoch: role.partition_epoch,
                        ..AlterPartitionResult::default()
                    });
                }
                topics.push(AlterPartitionTopicResponse { topic_id: topic.topic_id, partitions });
            }
            self.metadata.publish().await;
            Some(AlterPartitionResponse { topics, ..AlterPartitionResponse::default() })
        })
    }

    fn registration(&self) -> (BrokerId, Option<BrokerEpoch>) {
        (BrokerId(self.broker), Some(BrokerEpoch(self.epoch)))
    }

    fn is_superseded(&self, proposal: &ProposedIsr) -> bool {
        let roles = self.metadata.roles.lock();
        let role = &roles[&proposal.partition];
        proposal.is_before(role.leader_epoch, role.partition_epoch)
    }
}

/// The replication part of a broker.
struct Node {
    id: i32,
    address: SocketAddr,
    metadata: Arc<SharedMetadata>,
    partitions: Partitions,
    shards: Shards,
    peers: Peers,
    listening: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
    _data_dir: DataDir,
}

impl Node {
    async fn start(metadata: &Arc<SharedMetadata>, folder: &Path, id: i32, epoch: i64) -> Node {
        let data_dir =
            DataDir::lock(folder.join(id.to_string()), 2, ClusterVersion::NEWEST).unwrap();
        let metrics = Arc::new(Metrics::new());
        let settings = ShardSettings {
            metadata_lease: Arc::default(),
            clock: Arc::default(),
            broker: BrokerId(id),
            disk: data_dir.disk(),
            stored_shard_count: data_dir.shard_count(),
            options: ShardOptions {
                shard_count: data_dir.shard_count(),
                journal_file_bytes: 1 << 20,
                ..ShardOptions::default()
            },
            queue_bytes_max: 64 << 20,
            lag_ms_max: 300_000,
            metrics: Arc::clone(&metrics),
            vitals: Arc::default(),
            observer: None,
        };
        let (shards, partitions) = Shards::start(settings).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        metadata.register(id, epoch, address);
        let host = Arc::new(Host { metadata: Arc::clone(metadata) });
        let identity = LocalIdentity {
            broker: BrokerId(id),
            incarnation: IncarnationId(epoch.unsigned_abs().into()),
            directory_id: DirectoryId(id.unsigned_abs().into()),
            cluster_id: None,
            address: String::new(),
        };
        let limits = ServerLimits::BETWEEN_BROKERS;
        let parts = StartedParts {
            partitions: watch::channel(Some(partitions.clone())).1,
            broker: watch::channel(None).1,
        };
        let service = InternalService::new(identity.clone(), Arc::clone(&host) as _, parts);
        let memory = Memory::new(&MemoryConfig::default());
        let serving = memory.clone();
        let (listening, stop) = oneshot::channel::<()>();
        let (ending, ended) = oneshot::channel();
        spawn::noncritical("test", async move {
            let shutdown = async { drop(stop.await) };

            let served = listener::serve(
                listener::Listener::new(Box::new(listener)),
                service,
                listener::ServeOptions::between_brokers(&serving, &metrics, 64),
                shutdown,
            );
            served.await.unwrap();
            let _ = ending.send(());
        });
        let options = PeersOptions {
            identity,
            transport: Default::default(),
            voters: Vec::new(),
            limits,
            memory: memory.replication,
            addresses: Default::default(),
        };
        let peers = Peers::start(options, host);
        let pending_proposals = Arc::new(PendingProposals::default());

        let fetcher_manager = ReplicaFetcherManager::new(
            peers.clone(),
            partitions.clone(),
            Arc::clone(&pending_proposals),
        );
        let fetcher_manager = Arc::new(fetcher_manager);
        partitions.set_events(Arc::downgrade(&fetcher_manager) as _);
        let controller = Controller { metadata: Arc::clone(metadata), broker: id, epoch };
        let proposing = propose(pending_proposals, partitions.clone(), controller);
        spawn::noncritical("test", async move {
            proposing.await;
            drop(fetcher_manager);
        });
        // The records are from 1970. Retention would move the start of each replica at another time.
        let config = LogConfig { retention_ms: -1, ..LogConfig::default() };
        let logs = (0..PARTITIONS)
            .map(|partition| HostedLog { partition: tp(partition), config: config.clone().into() });
        for created in partitions.create(logs.collect()).await {
            created.unwrap();
        }
        metadata.alive.lock().insert(id, partitions.clone());
        let metadata = Arc::clone(metadata);
        Node {
            id,
            address,
            metadata,
            partitions,
            shards,
            peers,
            listening,
            ended,
            _data_dir: data_dir,
        }
    }

    /// Stops the node. The other nodes get no notification.
    async fn stop(self) {
        self.metadata.alive.lock().remove(&self.id);
        self.peers.stop();
        drop(self.listening);
        self.ended.await.unwrap();
        self.shards.close().await;
    }

    fn handle(&self, partition: i32) -> PartitionHandle {
        self.partitions.get(&tp(partition)).unwrap()
    }

    async fn append(&self, partition: i32, number: usize, acks: Acks) -> Offset {
        let handle = self.handle(partition);
        let epoch = handle.leader_epoch();
        let appended = handle.append(batch(number), epoch, AppendOrigin::Client, acks);
        let appended =
            tokio::time::timeout(TEST_TIMEOUT, appended).await.expect("it is acknowledged");
        appended.unwrap().base_offset
    }

    /// The bytes of a partition's whole log.
    fn bytes(&self, partition: i32) -> Vec<u8> {
        let handle = self.handle(partition);
        let reader = handle.reader();
        let mut bytes = Vec::new();
        let mut from = reader.log_start();
        while from < reader.log_end() {
            let read = reader.read(from, 1 << 20, reader.log_end(), true).unwrap();
            for slice in &read.slices {
                bytes.extend_from_slice(&slice.to_bytes().unwrap());
            }
            from = read.next_offset;
        }
        bytes
    }
}

struct ThreeBrokers {
    metadata: Arc<SharedMetadata>,
    folder: tempfile::TempDir,
}

impl ThreeBrokers {
    /// Broker 1 leads all partitions. No broker is running.
    fn new() -> ThreeBrokers {
        let metadata = Arc::new(SharedMetadata::default());
        let broker = |id| ReplicaRack { id: BrokerId(id), rack: None };
        for partition in 0..PARTITIONS {
            let role = PartitionRole {
                partition: tp(partition),
                leader: Some(BrokerId(1)),
                leader_epoch: LeaderEpoch(0),
                partition_epoch: 0,
                replicas: vec![broker(1), broker(2), broker(3)],
                isr: vec![BrokerId(1), BrokerId(2), BrokerId(3)],
                elr: Vec::new(),
                recovery: None,
                ejected: Vec::new(),
                min_insync_replicas: 1,
                is_handover_due: false,
                min_insync_domains: 1,
                remote: Default::default(),
            };
            metadata.roles.lock().insert(tp(partition), role);
        }
        ThreeBrokers { metadata, folder: tempfile::tempdir().unwrap() }
    }

    async fn start(&self, id: i32, epoch: i64) -> Node {
        Node::start(&self.metadata, self.folder.path(), id, epoch).await
    }
}

#[track_caller]
fn check_same(nodes: &[&Node]) {
    for partition in 0..PARTITIONS {
        let first = nodes[0].bytes(partition);
        assert!(!first.is_empty());
        for node in &nodes[1..] {
            let bytes = node.bytes(partition);
            let same = bytes.iter().zip(&first).take_while(|(one, other)| one == other).count();
            let id = node.id;
            let lengths = [first.len(), bytes.len()];
            assert!(bytes == first, "broker {id} partition {partition}: {same} of {lengths:?}");
        }
    }
}

async fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.stop().await;
    }
}

async fn until_durable(node: &Node, partition: i32, end: Offset) {
    let handle = node.handle(partition);
    until(|| handle.durable_end() >= end).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledged_record_is_on_all_replicas() {
    let cluster = ThreeBrokers::new();
    let nodes =
        [cluster.start(1, 11).await, cluster.start(2, 12).await, cluster.start(3, 13).await];
    cluster.metadata.publish().await;
    for number in 0..30 {
        let partition = i32::try_from(number).unwrap() % PARTITIONS;
        let offset = nodes[0].append(partition, number, Acks::All).await;
        for node in &nodes {
            assert!(node.handle(partition).durable_end() > offset, "broker {}", node.id);
        }
    }
    check_same(&nodes.each_ref());
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_was_away_catches_up_and_is_in_sync_again() {
    let cluster = ThreeBrokers::new();
    let one = cluster.start(1, 11).await;
    let two = cluster.start(2, 12).await;
    cluster.metadata.elect(1, &[1, 2]).await;
    for number in 0..300 {
        one.append(number % PARTITIONS, number as usize, Acks::Leader).await;
    }
    one.append(0, 300, Acks::All).await;
    // The new follower must copy many batches.
    let three = cluster.start(3, 13).await;
    cluster.metadata.publish().await;
    cluster.metadata.until_isr(&[1, 2, 3]).await;
    for partition in 0..PARTITIONS {
        one.append(partition, 301, Acks::All).await;
        assert_eq!(three.handle(partition).durable_end(), one.handle(partition).log_end());
    }
    check_same(&[&one, &two, &three]);
    // The connections break, but the logs remain.
    three.stop().await;
    cluster.metadata.elect(1, &[1, 2]).await;
    one.append(1, 302, Acks::All).await;
    let three = cluster.start(3, 23).await;
    cluster.metadata.publish().await;
    cluster.metadata.until_isr(&[1, 2, 3]).await;
    one.append(1, 303, Acks::All).await;
    check_same(&[&one, &two, &three]);
    stop_all([one, two, three]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_leader_truncates_records_that_only_it_had() {
    let cluster = ThreeBrokers::new();
    let one = cluster.start(1, 11).await;
    cluster.metadata.elect(1, &[1]).await;
    for partition in 0..PARTITIONS {
        for number in 0..5 {
            one.append(partition, number, Acks::All).await;
        }
    }
    one.stop().await;
    // Brokers 2 and 3 have none of the records. The unclean election makes broker 1 truncate its
    // log.
    let two = cluster.start(2, 12).await;
    let three = cluster.start(3, 13).await;
    cluster.metadata.elect(2, &[2, 3]).await;
    for partition in 0..PARTITIONS {
        two.append(partition, 100, Acks::All).await;
    }
    let one = cluster.start(1, 21).await;
    cluster.metadata.publish().await;
    cluster.metadata.until_isr(&[1, 2, 3]).await;
    two.append(0, 101, Acks::All).await;
    until_durable(&one, 0, Offset(2)).await;
    check_same(&[&one, &two, &three]);
    stop_all([one, two, three]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_only_truncated_rejoins_the_isr() {
    let cluster = ThreeBrokers::new();
    let one = cluster.start(1, 11).await;
    let two = cluster.start(2, 12).await;
    cluster.metadata.elect(1, &[1, 2]).await;
    for partition in 0..PARTITIONS {
        one.append(partition, 1, Acks::All).await;
    }
    two.stop().await;
    cluster.metadata.elect(1, &[1]).await;
    for partition in 0..PARTITIONS {
        one.append(partition, 2, Acks::All).await;
    }
    one.stop().await;
    // An unclean election. After the truncation of the second records, there is nothing left to
    // fetch.
    let two = cluster.start(2, 22).await;
    cluster.metadata.elect(2, &[2]).await;
    let one = cluster.start(1, 21).await;
    cluster.metadata.publish().await;
    cluster.metadata.until_isr(&[1, 2]).await;
    check_same(&[&one, &two]);
    stop_all([one, two]).await;
}

/// Followers learn the high watermark of an idle partition even if other partitions on the same
/// connection are always busy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_partitions_do_not_delay_an_idle_one() {
    let cluster = ThreeBrokers::new();
    let one = cluster.start(1, 11).await;
    let two = cluster.start(2, 12).await;
    cluster.metadata.elect(1, &[1, 2]).await;
    // Two of the three partitions share a connection.
    for idle in 0..PARTITIONS {
        one.append(idle, 1, Acks::All).await;
        let leader = one.handle(idle);
        let follower = two.handle(idle);
        let busy = async {
            loop {
                for other in (0..PARTITIONS).filter(|other| *other != idle) {
                    one.append(other, 2, Acks::Leader).await;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            () = until(|| follower.high_watermark() == leader.log_end()) => {}
            () = busy => {}
        }
    }
    stop_all([one, two]).await;
}

/// If a connection breaks while the shard appends a response, only the result of that append shows
/// where to continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_connection_resets_stall_no_partition() {
    const RESETS: usize = 200;
    let cluster = ThreeBrokers::new();
    let one = cluster.start(1, 11).await;
    let two = cluster.start(2, 12).await;
    let relay = Relay::start(one.address).await;
    cluster.metadata.register(1, 11, relay.address);
    cluster.metadata.elect(1, &[1, 2]).await;
    for round in 0..RESETS {
        let had = two.handle(0).durable_end();
        for number in 0..12 {
            one.append(number % PARTITIONS, round, Acks::Leader).await;
        }
        until(|| two.handle(0).durable_end() > had).await;
        for number in 0..12 {
            one.append(number % PARTITIONS, round, Acks::Leader).await;
        }
        relay.reset();
    }
    for partition in 0..PARTITIONS {
        until_durable(&two, partition, one.handle(partition).log_end()).await;
    }
    check_same(&[&one, &two]);
    stop_all([one, two]).await;
}

/// Receiving, appending and syncing fetched records then wakes no other thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetchers_run_on_the_thread_of_their_shard() {
    let cluster = ThreeBrokers::new();
    let one = cluster.start(1, 11).await;
    for shard in 0..one.partitions.shard_count() {
        let (ran, has_run) = oneshot::channel();
        spawn::critical_on(&**one.partitions.shard_executor(shard), "test", async move {
            ran.send(std::thread::current().name().map(str::to_owned)).unwrap();
        });
        assert_eq!(has_run.await.unwrap(), Some(format!("log-{shard}")));
    }
    one.stop().await;
}
