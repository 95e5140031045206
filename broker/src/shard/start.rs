//! Starts and stops the shards of a data directory.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc as std_mpsc;
use std::thread::JoinHandle;

use thiserror::Error;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};
use varve_protocol::vocabulary::BrokerId;
use varve_storage::config::{ShardId, ShardOptions};
use varve_storage::{CorruptLog, LogShard, OpenError, RealDisk, RecoveryReport};

use super::commit_history::CommitHistory;
use super::core::{CoreSettings, ShardCore};
use super::handle::Partitions;
use super::message::Message;
use super::queue_capacity::QueueCapacity;
use super::responses::Responses;
use super::thread::{SentJob, ShardThread, run_commits, run_compaction};
use crate::clock;
use crate::cluster_clock::ClusterClock;
use crate::metrics::{CrcSource, Metrics};
use crate::spawn;

/// The maximum number of messages in a shard's queue. [`QueueCapacity`] and the memory for requests
/// limit their size.
const QUEUE_MAX: usize = 1 << 16;

/// Why the shards failed to start.
#[derive(Debug, Error)]
pub enum ShardError {
    /// The logs of a shard failed to open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The operating system refused to start another thread.
    #[error("failed to start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// The settings of all shards of a broker.
pub(crate) struct ShardSettings {
    pub(crate) broker: BrokerId,
    pub(crate) disk: RealDisk,
    /// Decides whether records may expire by the wall clock.
    pub(crate) clock: Arc<ClusterClock>,
    /// `shard_count` sets the number of shards.
    pub(crate) options: ShardOptions,
    /// The maximum record bytes from clients that wait for one shard.
    pub(crate) queue_bytes_max: u64,
    /// A follower that has not caught up for this long leaves the ISR.
    pub(crate) lag_ms_max: i64,
    pub(crate) metrics: Arc<Metrics>,
    /// Its blocking threads run maintenance.
    pub(crate) runtime: tokio::runtime::Handle,
}

/// The queue of a shard.
type ShardQueue = mpsc::Sender<Message>;

#[derive(Debug)]
pub(crate) struct Shards {
    queues: Vec<ShardQueue>,
    threads: Vec<JoinHandle<()>>,
}

type Opened = Result<(LogShard<RealDisk>, RecoveryReport), OpenError>;

impl Shards {
    /// Recovers all shards in parallel, and starts their threads.
    pub(crate) fn start(settings: ShardSettings) -> Result<(Self, Partitions), ShardError> {
        let count = settings.options.shard_count;
        let logs = open_all(&settings)?;
        let (senders, receivers): (Vec<_>, Vec<_>) =
            (0..count).map(|_| mpsc::channel(QUEUE_MAX)).unzip();
        let runtimes = (0..count).map(thread_runtime).collect::<Result<Vec<_>, _>>()?;
        let handles = runtimes.iter().map(|runtime| runtime.handle().clone());
        let partitions = Partitions::new(senders.clone(), handles.collect());
        let mut shards = Self { queues: senders, threads: Vec::new() };
        let (compaction, jobs) = std_mpsc::channel();
        let metrics = Arc::clone(&settings.metrics);
        shards.threads.push(spawn::background_thread("compaction", move || {
            run_compaction(&jobs, &metrics);
        })?);
        let parts = logs.into_iter().zip(receivers).zip(runtimes);
        for (number, ((logs, queue), runtime)) in parts.enumerate() {
            let parts = (logs, queue, runtime);
            shards.start_one(&settings, number, parts, &partitions, compaction.clone())?;
        }
        Ok((shards, partitions))
    }

    fn start_one(
        &mut self,
        settings: &ShardSettings,
        number: usize,
        (logs, queue, runtime): (LogShard<RealDisk>, mpsc::Receiver<Message>, Runtime),
        partitions: &Partitions,
        compaction: std_mpsc::Sender<SentJob>,
    ) -> Result<(), ShardError> {
        let own_queue = self.queues[number].clone();
        let (sync, jobs) = std_mpsc::sync_channel(1);
        let metrics = Arc::clone(&settings.metrics);
        let committed = own_queue.clone();
        self.threads.push(spawn::thread(&format!("sync-{number}"), move || {
            run_commits(&jobs, &committed, &metrics);
        })?);
        let core_settings =
            CoreSettings { broker: settings.broker, lag_ms_max: settings.lag_ms_max };
        let mut thread = ShardThread {
            number,
            core: ShardCore::new(core_settings, logs),
            queue,
            own_queue,
            queue_capacity: QueueCapacity::new(settings.queue_bytes_max),
            partitions: partitions.clone(),
            clock: Arc::clone(&settings.clock),
            metrics: Arc::clone(&settings.metrics),
            runtime: settings.runtime.clone(),
            responses: Some(Responses::start(&settings.runtime)?),
            sync,
            commit_history: CommitHistory::default(),
            compaction,
            handles: HashMap::new(),
            maintenance_jobs: 0,
            unreadable_logs: 0,
            maintained_ms: clock::monotonic_ms(),
            has_failed: false,
        };
        // Publish the recovered partitions, so that they are ready for use when this function
        // returns.
        thread.deliver(&mut Vec::new());
        self.threads.push(spawn::thread(&format!("log-{number}"), move || thread.run(runtime))?);
        Ok(())
    }

    /// Commits all appends, writes checkpoints, and stops the threads.
    pub(crate) async fn close(self) {
        let mut closing = Vec::new();
        for queue in &self.queues {
            let (closed, is_closed) = oneshot::channel();
            if queue.send(Message::Close(closed)).await.is_ok() {
                closing.push(is_closed);
            }
        }
        for is_closed in closing {
            // An error means that the thread has already stopped.
            let _ = is_closed.await;
        }
        let threads = self.threads;
        spawn::blocking(move || {
            for thread in threads {
                // An error is impossible here, because a panic ends the process.
                let _ = thread.join();
            }
        })
        .await;
    }
}

/// A runtime for the thread of a shard. Its other threads resolve host names, and read old records
/// for followers.
fn thread_runtime(shard: u32) -> std::io::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.thread_name(format!("replication-{shard}")).enable_all().build()
}

fn log_recovery(report: &RecoveryReport, logs: &LogShard<RealDisk>) {
    let RecoveryReport { logs: count, scanned_bytes, replayed_bytes, torn_tails, .. } = report;
    tracing::info!(
        shard = %logs.id(), logs = count, scanned_bytes, replayed_bytes, torn_tails,
        logs_in_doubt = report.logs_in_doubt, "logs recovered"
    );
    for damage in &report.damage {
        tracing::error!(
            shard = %logs.id(), damage,
            "recovered from damaged data; missing records are copied from other replicas. Replace \
             the disk if this happens again"
        );
    }
    for file in &report.rebuilt {
        tracing::error!(
            file,
            "rebuilt corrupt segment header. Replace the disk if this happens again"
        );
    }
    for corrupt in &report.corrupt {
        let CorruptLog { partition, corrupt_from, reason } = corrupt;
        tracing::error!(
            %partition, offset = %corrupt_from, reason,
            "records are missing or corrupt; the broker copies them from any running replica that \
             has them, and serves all other records. If no replica has them, see \"Recover from \
             corrupt data\" in docs/operations.md"
        );
    }
}

fn open_all(settings: &ShardSettings) -> Result<Vec<LogShard<RealDisk>>, ShardError> {
    let mut opening: Vec<JoinHandle<Opened>> = Vec::new();
    for number in 0..settings.options.shard_count {
        let (disk, options) = (settings.disk.clone(), settings.options.clone());
        opening.push(spawn::thread(&format!("open-{number}"), move || {
            LogShard::open(disk, ShardId(number), options, clock::wall())
        })?);
    }
    let mut shards = Vec::new();
    for thread in opening {
        let opened = match thread.join() {
            Ok(opened) => opened,
            Err(panic) => std::panic::resume_unwind(panic),
        };
        let (logs, report) = opened?;
        log_recovery(&report, &logs);
        settings.metrics.storage.crc_failed(CrcSource::Disk, report.corrupt.len() as u64);
        shards.push(logs);
    }
    Ok(shards)
}
