//! Starts and stops the shards of a data directory.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use varve_budget::Budget;
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::metrics::{CrcSource, Metrics};
use varve_runtime::spawn::Thread;
use varve_runtime::vitals::Vitals;
use varve_runtime::{ThreadKind, clock, spawn};
use varve_storage::config::{ShardId, ShardOptions};
use varve_storage::{AnyDisk, CorruptLog, LogShard, OpenError, RecoveryReport, reshard};

use super::core::{CoreSettings, ShardCore};
use super::flush_history::FlushHistory;
use super::handle::Partitions;
use super::message::Message;
use super::observer::ShardObserver;
use super::responses::Responses;
use super::thread::{ShardThread, run_compaction, run_flushes};
use crate::cluster_clock::ClusterClock;
use crate::metadata_lease::MetadataLease;

/// The maximum number of messages in a shard's queue. Its capacity in bytes and the memory for
/// requests limit their size.
const QUEUE_MAX: usize = 1 << 16;

/// Why the shards failed to start.
#[derive(Debug, Error)]
pub enum ShardError {
    /// The logs of a shard failed to open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The operating system failed to start another thread.
    #[error("failed to start a thread: {0}")]
    Thread(#[from] std::io::Error),
}

/// The settings of all shards of a broker.
pub struct ShardSettings {
    pub broker: BrokerId,
    pub disk: AnyDisk,
    /// Decides whether records may expire by the wall clock.
    pub clock: Arc<ClusterClock>,
    pub metadata_lease: Arc<MetadataLease>,
    /// The number of shards in the directory.
    pub stored_shard_count: u32,
    /// `shard_count` sets the number of shards.
    pub options: ShardOptions,
    /// How many shards are recovered at once.
    pub recoveries_max: usize,
    /// The maximum record bytes from clients that wait for one shard.
    pub queue_bytes_max: u64,
    /// The bytes of the producer state of all logs.
    pub producers: Budget,
    /// A follower that has not caught up for this long leaves the ISR.
    pub lag_ms_max: i64,
    pub metrics: Arc<Metrics>,
    pub vitals: Arc<Vitals>,
    pub observer: Option<Arc<dyn ShardObserver>>,
}

type ShardQueue = mpsc::Sender<Message>;

#[derive(Debug)]
pub struct Shards {
    queues: Vec<ShardQueue>,
}

impl Shards {
    /// Recovers all shards, and starts their threads.
    pub async fn start(mut settings: ShardSettings) -> Result<(Self, Partitions), ShardError> {
        settings.options.shard_count = change_shard_count(&settings).await?;
        let logs = open_all(&settings).await?;
        let (queues, receivers): (Vec<_>, Vec<_>) =
            logs.iter().map(|_| mpsc::channel(QUEUE_MAX)).unzip();
        let start = |number| Thread::start(&format!("log-{number}"), ThreadKind::Network);
        let threads = (0..logs.len()).map(start).collect::<Result<Vec<_>, _>>()?;
        let partitions =
            Partitions::new(queues.clone(), threads.iter().map(Thread::executor).collect());
        let metrics = &settings.metrics;
        let vitals = &settings.vitals;
        let workers = spawn::executor();
        // The shards limit how many jobs they start.
        let (compaction, jobs) = mpsc::unbounded_channel();
        let compacting = run_compaction(jobs);
        Thread::start("compaction", ThreadKind::Background)?.run("compaction", compacting);

        let parts = logs.into_iter().zip(receivers).zip(threads);
        for (number, ((logs, queue), thread)) in parts.enumerate() {
            let (sync, jobs) = mpsc::channel(1);
            let flushing =
                run_flushes(jobs, queues[number].clone(), Arc::clone(metrics), Arc::clone(vitals));
            Thread::start(&format!("sync-{number}"), ThreadKind::Disk)?.run("sync", flushing);
            let core_settings =
                CoreSettings { broker: settings.broker, lag_ms_max: settings.lag_ms_max };
            let mut shard = ShardThread {
                number,
                core: ShardCore::new(core_settings, logs, settings.producers.clone()),
                queue,
                own_queue: queues[number].clone(),
                queue_capacity: FairSemaphore::new(
                    usize::try_from(settings.queue_bytes_max).unwrap_or(usize::MAX),
                ),
                partitions: partitions.clone(),
                clock: Arc::clone(&settings.clock),
                metadata_lease: Arc::clone(&settings.metadata_lease),
                metrics: Arc::clone(metrics),
                vitals: Arc::clone(vitals),
                workers: Arc::clone(&workers),
                observer: settings.observer.clone(),
                responses: Some(Responses::start(&*workers)?),
                sync,
                flush_history: FlushHistory::default(),
                compaction: compaction.clone(),
                handles: HashMap::new(),
                maintenance_jobs: 0,
                unreadable_logs: Vec::new(),
                failed_compactions: 0,
                maintained_at: clock::monotonic(),
                has_failed: false,
                has_warned_of_segments: false,
            };
            // Publish the recovered partitions, so that they are ready for use on return.
            shard.deliver(&mut Vec::new());
            thread.run("log shard", shard.run());
        }
        Ok((Self { queues }, partitions))
    }

    /// Flushes all appends, writes checkpoints, and stops the threads.
    pub async fn close(self) {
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
    }
}

/// Returns the number of shards that the directory has afterwards.
async fn change_shard_count(settings: &ShardSettings) -> Result<u32, OpenError> {
    let disk = settings.disk.clone();
    let options = settings.options.clone();
    let from = settings.stored_shard_count;
    let wanted = options.shard_count;
    let to = spawn::blocking(move || reshard(&disk, from, &options, clock::wall(), log_recovery))
        .await?;
    if to != wanted {
        tracing::warn!(
            shards = to,
            wanted,
            "failed to change the number of shards, because the disk is too full; the next start \
             tries again"
        );
    } else if to != from {
        tracing::info!(from, to, "changed the number of shards");
    }
    Ok(to)
}

fn log_recovery(shard: ShardId, report: &RecoveryReport) {
    let RecoveryReport { logs: count, scanned_bytes, replayed_bytes, torn_tails, .. } = report;
    tracing::info!(
        %shard, logs = count, scanned_bytes, replayed_bytes, torn_tails,
        logs_in_doubt = report.logs_in_doubt, "logs recovered"
    );
    for damage in &report.damage {
        tracing::error!(
            %shard, damage,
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
             has them, and serves all other records. If no replica has them, see \
             docs/tasks/recovery/corrupt-data.md"
        );
    }
}

async fn open_all(settings: &ShardSettings) -> Result<Vec<LogShard<AnyDisk>>, ShardError> {
    let open = |number| {
        let disk = settings.disk.clone();
        let options = settings.options.clone();
        spawn::blocking(move || LogShard::open(disk, ShardId(number), options, clock::wall()))
    };
    let mut waiting = (0..settings.options.shard_count).map(open);
    let mut opening: VecDeque<_> = waiting.by_ref().take(settings.recoveries_max.max(1)).collect();
    let mut shards = Vec::new();
    while let Some(opened) = opening.pop_front() {
        let (logs, report) = opened.await?;
        opening.extend(waiting.next());
        settings.observer.iter().for_each(|observer| observer.on_recovered(&report));
        log_recovery(logs.id(), &report);
        settings.metrics.storage.crc_failed(CrcSource::Disk, report.corrupt.len() as u64);
        shards.push(logs);
    }
    Ok(shards)
}
