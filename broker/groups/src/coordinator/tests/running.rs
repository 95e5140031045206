//! Counters with real tasks, shards and metadata.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use varve_budget::Budget;
use varve_cluster::metadata_log::testing::{MemoryHost, MemoryLog, with_metadata};
use varve_cluster::metadata_log::{InternalTopic, MetadataHandle};
use varve_coordinator::partition_of;
use varve_partition::shard::{HostedLog, PartitionRole, Partitions, ShardSettings, Shards};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, PartitionIndex, TopicIdPartition};
use varve_runtime::metrics::Metrics;
use varve_storage::config::ShardOptions;
use varve_storage::{DataDir, LogConfig};

use super::counter::{Counter, Total};
use crate::coordinator::kind::{CoordinatorKind, LogEvent};
use crate::coordinator::runtime::CoordinatorRuntime;

pub(in crate::coordinator) const ID: &str = "visitors";
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// What the runtime reports.
#[derive(Debug, PartialEq)]
enum Report {
    Total(i64),
    Loaded { records: u64 },
    AppendFailed(ErrorCode),
}

#[derive(Debug)]
struct Counters(mpsc::UnboundedSender<Report>);

impl CoordinatorKind for Counters {
    type Machine = Counter;
    const TOPIC: InternalTopic = InternalTopic::ConsumerOffsets;
    const TASK: &'static str = "counter";

    fn new_machine(&self) -> Counter {
        Counter::new()
    }

    fn budgets(&self) -> Vec<&varve_budget::Budget> {
        Vec::new()
    }

    fn on_event(&self, total: i64) {
        let _ = self.0.send(Report::Total(total));
    }

    fn on_log_event(&self, _: PartitionIndex, event: &LogEvent) {
        let report = match event {
            LogEvent::Loaded { records, .. } => Report::Loaded { records: *records },
            LogEvent::AppendFailed(error) => Report::AppendFailed(*error),
            LogEvent::LoadFailed(error) => panic!("{error}"),
        };
        let _ = self.0.send(report);
    }
}

struct Broker {
    runtime: CoordinatorRuntime<Counters>,
    reports: mpsc::UnboundedReceiver<Report>,
}

impl Broker {
    fn start(metadata: &MetadataHandle, partitions: &Partitions) -> Self {
        let (sender, reports) = mpsc::unbounded_channel();
        let runtime =
            CoordinatorRuntime::start(Counters(sender), metadata.clone(), partitions.clone());
        Self { runtime, reports }
    }

    async fn add(&self, number: i64) -> Total {
        let asked = self.runtime.ask(ID, |counter, _, token| counter.on_add(number, token));
        tokio::time::timeout(TEST_TIMEOUT, asked).await.expect("it gets a response").unwrap()
    }

    async fn report(&mut self) -> Report {
        let report = tokio::time::timeout(TEST_TIMEOUT, self.reports.recv());
        report.await.expect("something is reported").unwrap()
    }
}

pub(in crate::coordinator) async fn start_shards(data_dir: &DataDir) -> (Shards, Partitions) {
    let settings = ShardSettings {
        metadata_lease: Arc::default(),
        clock: Arc::default(),
        broker: BrokerId(1),
        disk: data_dir.disk(),
        stored_shard_count: data_dir.shard_count(),
        options: ShardOptions {
            shard_count: data_dir.shard_count(),
            journal_file_bytes: 1 << 20,
            ..ShardOptions::default()
        },
        recoveries_max: 1,
        queue_bytes_max: 1 << 20,
        producers: Budget::new(u64::MAX),
        lag_ms_max: 30_000,
        metrics: Arc::new(Metrics::new()),
        vitals: Arc::default(),
        observer: None,
    };
    Shards::start(settings).await.unwrap()
}

/// Creates the log of the counter, led in the epoch that the metadata says.
pub(in crate::coordinator) async fn host(
    metadata: &MetadataHandle,
    partitions: &Partitions,
) -> (TopicIdPartition, LeaderEpoch) {
    let topic = metadata.ensure_internal_topic(InternalTopic::ConsumerOffsets).await.unwrap();
    let index = PartitionIndex(partition_of(ID, topic.partition_count()));
    let partition = TopicIdPartition { topic_id: topic.id, partition: index };
    let epoch = topic.partition(index).unwrap().leader_epoch;
    let log = HostedLog { partition, config: LogConfig::default().into() };
    partitions.create(vec![log]).await.remove(0).unwrap();
    lead(partitions, partition, epoch).await;
    (partition, epoch)
}

async fn lead(partitions: &Partitions, partition: TopicIdPartition, epoch: LeaderEpoch) {
    let role = PartitionRole::single_replica(partition, BrokerId(1), epoch);
    partitions.set_roles(vec![role]).await.remove(0).unwrap();
}

/// A call for many IDs reaches the state machine of each partition once.
#[track_caller]
fn check_steps_by_partition(runtime: &CoordinatorRuntime<Counters>) {
    let ids: Vec<String> = (0..1_000).map(|number| format!("id-{number}")).collect();
    let mut calls: i32 = 0;
    let mut received: Vec<&String> = Vec::new();
    runtime.step_by_partition(
        &ids,
        |id| id,
        |_, ids| {
            calls += 1;
            received.extend(ids);
        },
    );
    let topic = InternalTopic::ConsumerOffsets.name();
    assert_eq!(calls, runtime.metadata().image().topic(topic).unwrap().partition_count());
    received.sort_unstable();
    let mut expected: Vec<&String> = ids.iter().collect();
    expected.sort_unstable();
    assert_eq!(received, expected);
}

#[test]
fn the_runtime_hosts_any_state_machine() {
    let folder = tempfile::tempdir().unwrap();
    let log = MemoryLog::default();
    let memory_host = Arc::new(MemoryHost::default());
    with_metadata(&log, &memory_host, async |metadata| {
        let data_dir = DataDir::lock(folder.path(), 1, ClusterVersion::NEWEST).unwrap();
        let (shards, partitions) = start_shards(&data_dir).await;
        let (partition, epoch) = host(&metadata, &partitions).await;

        let mut broker = Broker::start(&metadata, &partitions);
        assert_eq!(broker.add(3).await, Ok(3));
        assert_eq!(broker.add(4).await, Ok(7));
        assert_eq!(broker.report().await, Report::Loaded { records: 0 });
        assert_eq!(broker.report().await, Report::Total(3));
        assert_eq!(broker.report().await, Report::Total(7));

        // The task wakes up for the new deadline, and appends.
        let later = |counter: &mut Counter, now| counter.on_add_later(now, 5, 10);
        broker.runtime.step(ID, later).await.unwrap();
        assert_eq!(broker.report().await, Report::Total(12));
        check_steps_by_partition(&broker.runtime);
        broker.runtime.close();
        assert_eq!(broker.runtime.step(ID, |_, _| ()).await, Err(ErrorCode::NotCoordinator));

        // The next coordinator loads the log.
        let mut broker = Broker::start(&metadata, &partitions);
        assert_eq!(broker.runtime.step(ID, |counter, _| counter.total()).await, Ok(12));
        assert_eq!(broker.report().await, Report::Loaded { records: 3 });

        // The log is led in a later epoch than that of the election, so nothing may be appended.
        lead(&partitions, partition, LeaderEpoch(epoch.0 + 1)).await;
        assert_eq!(broker.add(1).await, Err(ErrorCode::NotLeaderOrFollower));
        assert_eq!(broker.report().await, Report::AppendFailed(ErrorCode::NotLeaderOrFollower));
        assert_eq!(broker.runtime.step(ID, |counter, _| counter.total()).await, Ok(12));
        broker.runtime.close();
        shards.close().await;
    });
}
