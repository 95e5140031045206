//! Starts a broker: ports, metadata, cluster membership, logs, coordinators. Then the broker
//! serves.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use varve_protocol::vocabulary::{BrokerId, TopicId};
use varve_storage::config::{CompactionMemory, ShardOptions};
use varve_storage::{DataDir, DataDirError, Disk, RESERVE_BYTES, RESTORED_FILE, SpaceLimits};

use super::observer::BrokerMonitor;
use super::serving::Serving;
use super::signals::ShutdownSignals;
use super::{Broker, HttpPort, RunningBroker, StartError};
use crate::clock;
use crate::cluster::{Membership, PeersTransport};
use crate::config::BrokerConfig;
use crate::coordinator::groups::GroupCoordinator;
use crate::coordinator::transactions::{MarkerSender, TransactionCoordinator};
use crate::fetch::session::SessionCache;
use crate::handlers::topics::ResponseCache;
use crate::http::{self, Health, MonitoredBroker};
use crate::lease::Lease;
use crate::memory::Memory;
use crate::metadata::OpenError;
use crate::metadata::{
    HostReady, METADATA_DIRECTORY, MetadataHandle, MetadataOptions, OpenedMetadata, Reconciled,
    StartedMetadata, count_replica_changes,
};
use crate::metrics::Metrics;
use crate::peers::{LocalIdentity, internal_address};
use crate::ports::{InternalPort, KafkaPorts, bind};
use crate::security::AllowAll;
use crate::server::DescriptorPlan;
use crate::shard::{Partitions, ShardSettings, Shards};
use crate::spawn::{self, Tasks};
use crate::transaction_markers::MarkerWriter;

/// The maximum number of threads for blocking disk I/O. They keep the network workers free.
const BLOCKING_THREADS_MAX: usize = 64;

/// Starts a broker, and returns when it serves. Blocks while it recovers its logs, so it must not
/// be called from a task.
///
/// # Errors
/// [`StartError`].
pub fn start(config: Arc<BrokerConfig>) -> Result<RunningBroker, StartError> {
    let metrics = Arc::new(Metrics::new());
    let memory = Memory::new(&config.memory);
    let health = Arc::new(Health::default());
    let began = clock::monotonic_ms();
    let data_dir = lock_data_dir(&config)?;
    open_space_guard(&config, &data_dir);
    data_dir.renew_shared_dirs(clock::wall())?;
    let descriptors = DescriptorPlan::make(config.limits.connections_max, data_dir.shard_count());
    let kafka = KafkaPorts::bind(&config)?;
    let kafka_addr = kafka.tcp.local_addr()?;
    let observer = Arc::new(BrokerMonitor {
        metrics: Arc::clone(&metrics),
        health: Arc::clone(&health),
        broker: OnceLock::new(),
    });
    let (http_addr, http) = start_http(&config, &observer)?;
    let runtime = runtime(&config)?;

    let signals = {
        let _entered = runtime.enter();
        ShutdownSignals::catch()?
    };
    let internal = InternalPort::bind(&config)?;

    let mut options = MetadataOptions::of_broker(&config, kafka_addr, rand::random());
    options.fsync_duration = Arc::clone(&metrics.storage.quorum_fsync_duration);
    // The ID for a new data directory. An existing directory keeps its own ID.
    options.registration.directory = rand::random();
    options.registration.endpoints.extend(internal.as_ref().map(|port| port.endpoint().clone()));
    // No other broker can correct the settings of a backup, and the logs may be newer.
    let is_cleanup_paused = config.cluster.voters.len() <= 1 && is_marked_restored(&data_dir);
    let transport = Arc::new(PeersTransport::default());
    let mut registration = options.registration.clone();
    let (started, identity, addresses) = start_metadata(&data_dir, options, &transport)?;
    registration.directory = identity.directory_id;
    let StartedMetadata { handle: metadata, writer, publisher } = started;
    let metadata_writer = spawn::thread("metadata", move || writer.run())?;
    let mut tasks = Tasks::new();
    let (host_ready, ready) = oneshot::channel();
    let entered = runtime.enter();
    let publishing = publisher.run_from_start(metadata.clone(), ready);
    let (publisher_ending, publisher_ended) = oneshot::channel();
    tasks.spawn_critical("metadata publisher", async move {
        publishing.await;
        drop(publisher_ending);
    });
    let membership = internal.map(|port| {
        let counted = (&metrics, &memory);
        Membership::start(&config, port, (identity, addresses), &metadata, &transport, counted)
    });
    drop(entered);
    let membership = membership.transpose()?;
    if let Some(membership) = &membership {
        metadata.clock().require_majority();
        runtime.block_on(membership.register(&registration))?;
    }
    health.set_registered(true);
    let cluster_id = metadata.image().cluster_id().to_owned();
    if let Some(expected) = config.cluster.id.clone().filter(|id| *id != cluster_id) {
        return Err(OpenError::OtherCluster { found: cluster_id, expected }.into());
    }
    tracing::info!(cluster_id, broker = config.node.id, "broker registered");
    crate::config::warn_about_ignored_keys(&metadata.layers(&metadata.image()));

    let mut settings = shard_settings(&config, &data_dir, &metadata, &metrics, runtime.handle());
    settings.options.is_cleanup_paused = is_cleanup_paused;
    settings.options.open_files_max = descriptors.shard_files_max;
    settings.options.slice_files_max = descriptors.response_files_max;
    let (shards, partitions, reconciled) =
        open_logs(settings, &runtime, membership.as_ref(), host_ready)?;
    let (groups, transactions, marker_writer) = {
        let _entered = runtime.enter();
        start_coordinators(&config, &metadata, &partitions, &metrics, membership.as_ref())
    };
    let took_ms = clock::monotonic_ms() - began;
    metrics.recovery.took_ms.set(u64::try_from(took_ms).unwrap_or(0));
    metrics.recovery.finish();

    let broker = Arc::new(Broker {
        fetch_sessions: SessionCache::new(
            config.limits.fetch_sessions_max as usize,
            memory.fetch_sessions.clone(),
        ),
        metadata_responses: ResponseCache::default(),
        config: Arc::clone(&config),
        is_cleanup_paused,
        metadata,
        partitions,
        groups,
        transactions,
        verified_partitions: Arc::clone(&marker_writer.verified),
        marker_writer,
        metrics,
        memory,
        forwarder: membership.as_ref().map(|membership| Arc::clone(&membership.forwarder)),
        lease: Lease::default(),
        authorizer: Box::new(AllowAll),
    });
    // This is the only place that sets it, so it cannot fail.
    let _ = observer.broker.set(Arc::clone(&broker));
    let (stop, stopped) = watch::channel(false);
    let (ending, ended) = oneshot::channel();
    let entered = runtime.enter();
    // This task ends with the runtime.
    let counting = count_replica_changes(broker.metadata.clone(), Arc::clone(&broker.metrics));
    spawn::noncritical("replica metrics", counting);
    if let Some(membership) = &membership {
        membership.serve(&broker, &registration);
    }
    drop(entered);
    if let Some(membership) = &membership {
        runtime.block_on(membership.wait_until_unfenced());
    }
    let entered = runtime.enter();
    let serving = Serving {
        descriptors,
        broker: Arc::clone(&broker),
        shards,
        tasks,
        publisher_ended,
        health,
        membership,
        data_dir,
    };
    let listener = kafka.listen()?;
    spawn::critical("serving", serving.run(listener, stopped, ending));
    drop(entered);
    let (tls, quic) = (config.listeners.kafka.tls.cert.is_some(), config.listeners.kafka.quic);
    tracing::info!(
        kafka = %kafka_addr, tls, quic, http = ?http_addr, partitions = broker.partitions.count(),
        created = reconciled.created, removed = reconciled.removed,
        set_aside = reconciled.set_aside, duration_ms = took_ms,
        "broker started"
    );
    let signals = runtime.block_on(signals.over());
    Ok(RunningBroker {
        runtime,
        broker,
        kafka_addr,
        http_addr,
        stop,
        ended,
        http,
        metadata_writer,
        signals,
    })
}

/// Opens the space guard before anything is written, because a start on a full disk may need the
/// reserved space.
fn open_space_guard(config: &BrokerConfig, data_dir: &DataDir) {
    let free_bytes_min = config.storage.free_bytes_min.0;
    let limits = SpaceLimits { free_bytes_min, reserve_bytes: RESERVE_BYTES };
    let disk = data_dir.disk();
    // Ignore an error here. The task that watches the free space would find and log it again.
    let _ = disk.space_guard().open(&disk, limits);
}

fn is_marked_restored(data_dir: &DataDir) -> bool {
    let names = data_dir.disk().list(METADATA_DIRECTORY).unwrap_or_default();
    names.iter().any(|entry| entry.name == RESTORED_FILE)
}

fn runtime(config: &BrokerConfig) -> std::io::Result<tokio::runtime::Runtime> {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(worker_count(config.workers, processor_count()));
    builder.max_blocking_threads(BLOCKING_THREADS_MAX).thread_name("net").enable_all().build()
}

/// By default, there is one network worker for each processor, but at least two. The workers also
/// send and answer the heartbeats of brokers. With one worker, a single long request or many TLS
/// handshakes at once could delay them for longer than the lease.
fn worker_count(configured: u16, processors: usize) -> usize {
    match configured {
        0 => processors.max(2),
        _ => usize::from(configured),
    }
}

/// By default, half of the processors run log shards.
fn shard_count(config: &BrokerConfig) -> u16 {
    const CHOSEN_MAX: usize = 32;
    if config.shards > 0 {
        return config.shards;
    }
    u16::try_from((processor_count() / 2).clamp(1, CHOSEN_MAX)).expect("clamped")
}

fn processor_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

fn start_metadata(
    data_dir: &DataDir,
    options: MetadataOptions,
    transport: &Arc<PeersTransport>,
) -> Result<(StartedMetadata, LocalIdentity, BTreeMap<BrokerId, String>), StartError> {
    let opened = OpenedMetadata::open(data_dir.disk(), options)?;
    let registration = opened.registration();
    let identity = LocalIdentity {
        broker: registration.id,
        incarnation: registration.incarnation,
        directory_id: registration.directory,
        cluster_id: opened.cluster_id().map(str::to_owned),
        address: internal_address(&registration.endpoints).unwrap_or_default(),
    };
    let addresses = opened.addresses().clone();
    let started = opened.start(Arc::clone(transport) as _, Box::new(rand::random))?;
    Ok((started, identity, addresses))
}

fn shard_settings(
    config: &BrokerConfig,
    data_dir: &DataDir,
    metadata: &MetadataHandle,
    metrics: &Arc<Metrics>,
    runtime: &tokio::runtime::Handle,
) -> ShardSettings {
    let image = metadata.image();
    let cluster_id = TopicId::parse(image.cluster_id()).map_or([0; 16], |id| id.0.to_be_bytes());
    let defaults = ShardOptions::default();
    let append_bytes_max = config.storage.journal_append_bytes_max.0;
    let (broker_epoch, broker_epoch_min) =
        crate::metadata::log_epochs(&image, metadata.broker_id());
    ShardSettings {
        broker: BrokerId(config.node.id),
        disk: data_dir.disk(),
        clock: Arc::clone(metadata.clock()),
        options: ShardOptions {
            shard_count: data_dir.shard_count(),
            cluster_id,
            broker_epoch,
            broker_epoch_min,
            // The journal consists of two files, which are used in turns.
            journal_file_bytes: config.storage.journal_bytes.0 / 2,
            journal_append_bytes_max: usize::try_from(append_bytes_max)
                .unwrap_or(defaults.journal_append_bytes_max),
            compaction_memory: CompactionMemory::new(config.storage.compaction_bytes_max.0),
            page_cache_bytes_max: super::page_cache::bytes_per_shard(
                config.memory.page_cache_bytes_max.0,
                data_dir.shard_count(),
            ),
            ..defaults
        },
        queue_bytes_max: config.memory.shard_queue_bytes_max.0,
        lag_ms_max: i64::try_from(config.cluster.replica_lag_max_ms.0).unwrap_or(i64::MAX),
        metrics: Arc::clone(metrics),
        runtime: runtime.clone(),
    }
}

/// Opens the logs, starts to replicate them, and waits until the metadata publisher has created
/// missing logs and removed those of deleted topics.
fn open_logs(
    settings: ShardSettings,
    runtime: &tokio::runtime::Runtime,
    membership: Option<&Membership>,
    host_ready: oneshot::Sender<HostReady>,
) -> Result<(Shards, Partitions, Reconciled), StartError> {
    let (shards, partitions) = Shards::start(settings)?;
    if let Some(membership) = membership {
        let _entered = runtime.enter();
        membership.replicate(&partitions);
    }
    let (reconciled, outcome) = oneshot::channel();
    // The publisher runs until the metadata thread ends.
    let _ = host_ready.send(HostReady { host: Arc::new(partitions.clone()), reconciled });
    let reconciled = runtime.block_on(outcome).expect("the publisher runs")?;
    Ok((shards, partitions, reconciled))
}

/// Starts the coordinators of groups and transactions. Must be called within the Tokio runtime.
fn start_coordinators(
    config: &BrokerConfig,
    metadata: &MetadataHandle,
    partitions: &Partitions,
    metrics: &Arc<Metrics>,
    membership: Option<&Membership>,
) -> (GroupCoordinator, TransactionCoordinator, MarkerWriter) {
    let groups =
        GroupCoordinator::start(config, metadata.clone(), partitions.clone(), Arc::clone(metrics));
    let writer = MarkerWriter {
        metadata: metadata.clone(),
        partitions: partitions.clone(),
        groups: groups.clone(),
        verified: Arc::default(),
    };
    let peers = membership.map(|membership| membership.forwarder.peers().clone());
    let transactions = TransactionCoordinator::start(
        config,
        metadata.clone(),
        partitions.clone(),
        Arc::clone(metrics),
        MarkerSender::new(writer.clone(), peers),
    );
    (groups, transactions, writer)
}

/// Locks the data directory. A broker that was just killed keeps its lock until the system has
/// ended all its threads, so this tries again for a short time.
fn lock_data_dir(config: &BrokerConfig) -> Result<DataDir, DataDirError> {
    const PAUSE: Duration = Duration::from_millis(20);
    const WAIT_MAX: Duration = Duration::from_secs(2);
    let began = clock::now();
    loop {
        match DataDir::lock(&config.data_dir, u32::from(shard_count(config))) {
            Err(DataDirError::Locked { .. }) if began.elapsed() < WAIT_MAX => {
                std::thread::sleep(PAUSE);
            }
            locked => return locked,
        }
    }
}

fn start_http(
    config: &BrokerConfig,
    observer: &Arc<BrokerMonitor>,
) -> Result<(Option<SocketAddr>, Option<HttpPort>), StartError> {
    let Some(address) = config.http.bind else { return Ok((None, None)) };
    let listener = bind("http.bind", address)?;
    let bound = listener.local_addr()?;
    let (stop, stopped) = oneshot::channel();
    let observed: Arc<dyn MonitoredBroker> = Arc::clone(observer) as _;
    let thread = spawn::thread("http", move || {
        if let Err(error) = http::serve(listener, observed, stopped) {
            tracing::error!(%error, "HTTP listener failed");
        }
    })?;
    Ok((Some(bound), Some(HttpPort { stop, thread })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_waits_briefly_for_the_lock_of_its_predecessor() {
        let folder = tempfile::tempdir().unwrap();
        let config = BrokerConfig { data_dir: folder.path().to_owned(), ..BrokerConfig::default() };
        let predecessor = lock_data_dir(&config).unwrap();
        assert!(matches!(lock_data_dir(&config), Err(DataDirError::Locked { .. })));
        let ending = spawn::thread("predecessor", move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(predecessor);
        });
        lock_data_dir(&config).unwrap();
        ending.unwrap().join().unwrap();
    }

    #[test]
    fn there_are_at_least_two_network_workers_by_default() {
        assert_eq!([1, 2, 3, 16].map(|processors| worker_count(0, processors)), [2, 2, 3, 16]);
        assert_eq!([1, 4].map(|configured| worker_count(configured, 2)), [1, 4]);
    }
}
