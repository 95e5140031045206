//! Starts a broker in the current environment. Each phase has its own type.
//!
//! ```text
//! Bound ── join ──► Joined ── recover ──► Recovered ── serve ──► Launched
//! data directory    metadata,             logs,                  heartbeats,
//! and ports         registration          coordinators           clients
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{oneshot, watch};
use varve_cluster::controller_client::ControllerClient;
use varve_cluster::lease::Lease;
use varve_cluster::metadata_log::store::{
    SNAPSHOT_ENTRY_BYTES_MIN, is_marked_replaced, is_marked_restored,
};
use varve_cluster::metadata_log::{
    HostReady, MetadataHandle, MetadataObserver, MetadataOptions, OpenError, OpenedMetadata,
    Reconciled, StartedMetadata, count_replica_changes, log_epochs,
};
use varve_config::BrokerConfig;
use varve_controller::BrokerRegistration;
use varve_groups::budgets::StateBudgets;
use varve_groups::coordinator::groups::GroupCoordinator;
use varve_groups::coordinator::transactions::marker_writer::MarkerWriter;
use varve_groups::coordinator::transactions::{MarkerSender, TransactionCoordinator};
use varve_groups::lag::LagMeter;
use varve_groups::share::{ShareContext, ShareLeader};
use varve_jobs::mirroring::Sources;
use varve_jobs::remote::{RemoteStorage, SimulatedBuckets};
use varve_jobs::{JobFaults, Jobs, Services};
use varve_mirror::SourceSettings;
use varve_net::listener::{Admission, DescriptorPlan, ServerLimits};
use varve_net::peers::{HelloError, PeersOptions};
use varve_net::peers::{LocalIdentity, internal_address};
use varve_partition::consumer_fetch::session::SessionCache;
use varve_partition::shard::{ShardObserver, ShardSettings, Shards};
use varve_protocol::codec::Secret;
use varve_protocol::release::Release;
use varve_protocol::vocabulary::{BrokerId, ClusterId, DirectoryId, IncarnationId, MonotonicMs};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::log_rate_limit::LogRateLimit;
use varve_runtime::memory::Memory;
use varve_runtime::metrics::Metrics;
use varve_runtime::spawn::{self, Tasks, Thread};
use varve_runtime::turns::Turns;
use varve_runtime::{Resources, ThreadKind, clock, random, with_environment};
use varve_security::Security;
use varve_storage::config::{CompactionMemory, SEGMENT_MEMORY_BYTES, ShardOptions};
use varve_storage::{DataDir, Disk, RESERVE_BYTES, SpaceLimits};
use varve_tier::{Bucket, TierLimits};

use super::decommission::until_decommissioned;
use super::disk_probe::probe_disk;
use super::first_admin::ensure_administrator;
use super::observer::BrokerMonitor;
use super::page_cache;
use super::secrets::Secrets;
use super::serving::Serving;
use crate::broker::Broker;
use crate::broker::connections::Connections;
use crate::broker::history::History;
use crate::broker::relay_links::Relays;
use crate::broker::response_cache::ResponseCache;
use crate::handlers::ClientService;
use crate::http::{Hosts, MonitoredBroker, PortOptions};
use crate::membership::{Membership, PeersTransport};
use crate::ports::{ClientPort, InternalPort};
use crate::start_error::{JoinError, StartError};

/// Segments, the indexes of active ones and those of closed ones each get this fraction of the memory.
const SEGMENT_MEMORY_DIVISOR: usize = 50;

/// A shard's recovery needs up to twice the size of its journal, and all recoveries get half of the memory.
const RECOVERY_FACTOR: usize = 4;

/// How long a start waits for the first administrator. The attempts continue after that.
const FIRST_ADMIN_WAIT: Duration = Duration::from_secs(3);

/// What the configuration file does not set. A simulator makes the sizes tiny, and observes.
#[derive(Clone, Debug)]
pub struct Setup {
    /// A simulator mixes releases.
    pub release: Release,
    /// The configuration and the metadata override some of these options.
    pub storage: ShardOptions,
    /// The disk space that is allocated in advance for a full disk.
    pub reserve_bytes: u64,
    /// A snapshot of the metadata is due after at least this many bytes of entries.
    pub snapshot_bytes_min: u64,
    /// Replaces `security.admin_password_file`.
    pub admin_password: Option<Secret>,
    pub metadata_observer: Option<Arc<dyn MetadataObserver>>,
    pub shard_observer: Option<Arc<dyn ShardObserver>>,
    pub job_faults: Option<Arc<dyn JobFaults>>,
    pub tier: TierLimits,
    /// Replaces the bucket, whatever its URL is.
    pub bucket: Option<Arc<dyn Bucket>>,
    /// The exceptions from `bucket`, by URL.
    pub other_buckets: BTreeMap<String, Arc<dyn Bucket>>,
    /// Replaces the files in `mirror.sources_dir`.
    pub sources: Option<BTreeMap<String, SourceSettings>>,
    /// Whether the configuration is translated from Kafka's, whose users expect a restart to apply it.
    pub is_translated: bool,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            release: Release::default(),
            storage: ShardOptions::default(),
            reserve_bytes: RESERVE_BYTES,
            snapshot_bytes_min: SNAPSHOT_ENTRY_BYTES_MIN,
            admin_password: None,
            metadata_observer: None,
            shard_observer: None,
            job_faults: None,
            tier: TierLimits::default(),
            bucket: None,
            other_buckets: BTreeMap::new(),
            sources: None,
            is_translated: false,
        }
    }
}

/// Starts a broker without an HTTP port and signals, and returns when it serves.
///
/// # Errors
/// [`StartError`].
pub async fn launch(config: Arc<BrokerConfig>, setup: Setup) -> Result<Launched, StartError> {
    Bound::new(config, setup)?.launch(None, |_| ()).await
}

/// A broker that has its data directory and its port for clients.
pub(super) struct Bound {
    config: Arc<BrokerConfig>,
    setup: Setup,
    began_at: MonotonicMs,
    resources: Resources,
    descriptors: DescriptorPlan,
    data_dir: DataDir,
    /// The number of shards that the configuration asks for.
    shard_count: u32,
    /// `listeners.kafka` comes first.
    ports: Vec<ClientPort>,
    secrets: Secrets,
    monitor: Arc<BrokerMonitor>,
}

/// A broker that is registered in its metadata.
struct Joined {
    bound: Bound,
    metadata: MetadataHandle,
    memory: Memory,
    cluster: ClusterTasks,
    is_cleanup_paused: bool,
    host_ready: oneshot::Sender<HostReady>,
}

/// What keeps the metadata of a broker current.
struct ClusterTasks {
    registration: BrokerRegistration,
    /// `None` in a cluster of one broker.
    membership: Option<Membership>,
    tasks: Tasks,
    publisher_ended: oneshot::Receiver<()>,
    writer_ended: oneshot::Receiver<()>,
}

/// A broker whose logs agree with its metadata.
struct Recovered {
    bound: Bound,
    cluster: ClusterTasks,
    broker: Arc<Broker>,
    shards: Shards,
    reconciled: Reconciled,
}

/// A broker that serves.
#[derive(Debug)]
pub struct Launched {
    broker: Arc<Broker>,
    monitor: Arc<BrokerMonitor>,
    kafka_addr: SocketAddr,
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<()>,
}

/// The broker stopped serving without a request to shut down: its Kafka listener has failed.
#[derive(Debug, Error)]
#[error("the broker stopped unexpectedly; see its log for the reason")]
pub struct ServingEnded;

impl Bound {
    pub(super) fn new(config: Arc<BrokerConfig>, setup: Setup) -> Result<Self, StartError> {
        let began_at = clock::monotonic();
        let resources = with_environment(|environment| environment.resources());
        let shard_count = config.shard_count(resources.processors);
        let newest = setup.release.newest_version;
        let data_dir = with_environment(|environment| {
            environment.lock_data_dir(&config.data_dir, shard_count, newest)
        })?;
        // This comes before any write, because a start on a full disk may need the reserved space.
        // The task that watches the free space finds and logs an error again.
        let disk = data_dir.disk();
        let free_bytes_min = config.storage.free_bytes_min.0;
        let limits = SpaceLimits { free_bytes_min, reserve_bytes: setup.reserve_bytes };
        let _ = disk.space_guard().open(&disk, limits);
        data_dir.renew_shared_dirs(clock::wall())?;
        let descriptors = DescriptorPlan::make(
            resources.open_files_max,
            config.limits.connections_max,
            shard_count.max(data_dir.shard_count()),
        )
        .with_logins_max(config.memory.logins_max());
        if let Some(sum) = config.overcommitted_memory() {
            tracing::warn!(
                budget_bytes = sum.0,
                bytes_max = config.memory.bytes_max.0,
                "memory budgets exceed memory.bytes_max; lower or remove the keys that override \
                 them, or give the broker more memory"
            );
        }
        let mut secrets = Secrets::read(&config)?;
        secrets.security.admin_password =
            setup.admin_password.clone().or(secrets.security.admin_password);
        let ports = config.listeners.for_clients().zip(&secrets.clients);
        let ports =
            ports.map(|((name, listener), tls)| ClientPort::bind(name, listener, tls.clone()));
        let ports = ports.collect::<Result<_, _>>()?;
        let metrics = Arc::new(Metrics::new());
        let health = Arc::default();
        let monitor = Arc::new(BrokerMonitor {
            metrics,
            vitals: Arc::default(),
            health,
            authenticates: config.listeners.authenticate(),
            broker: OnceLock::new(),
        });
        Ok(Self {
            config,
            setup,
            began_at,
            resources,
            descriptors,
            data_dir,
            shard_count,
            ports,
            secrets,
            monitor,
        })
    }

    /// The data for the HTTP port.
    pub(super) fn monitor(&self) -> Arc<dyn MonitoredBroker> {
        Arc::clone(&self.monitor) as _
    }

    pub(super) fn http_options(&self, console: Router) -> PortOptions {
        let tls = self.secrets.http.clone();
        let hosts = Hosts::of(&self.config);
        let console = (self.config.http.console != "off").then_some(console);
        PortOptions {
            tls,
            hosts,
            console,
            connections_max: self.descriptors.side_port_max,
            unread_bytes_max: self.config.memory.unread_http_bytes_max().as_usize(),
        }
    }

    /// `http` is only logged.
    pub(super) async fn launch(
        self,
        http: Option<SocketAddr>,
        on_joined: impl FnOnce(&MetadataHandle),
    ) -> Result<Launched, StartError> {
        let joined = self.join().await?;
        on_joined(&joined.metadata);
        joined.recover().await?.serve(http).await
    }

    async fn join(self) -> Result<Joined, StartError> {
        let config = &self.config;
        let metrics = &self.monitor.metrics;
        if is_marked_replaced(&self.data_dir.disk())? {
            return Err(JoinError::Rejected(
                HelloError::Replaced(BrokerId(config.node.id)).to_string(),
            )
            .into());
        }
        let internal = InternalPort::bind(
            config,
            self.secrets.brokers.clone(),
            self.descriptors.side_port_max,
        )?;
        // No other broker can correct the settings of a backup, and the logs may be newer.
        let is_cleanup_paused = config.cluster.voters.len() <= 1
            && is_marked_restored(&self.data_dir.disk()).unwrap_or(true);
        let opened = self.open_metadata(internal.as_ref())?;
        let registration = opened.registration().clone();
        let addresses = opened.addresses().clone();
        let identity = LocalIdentity {
            broker: registration.id,
            incarnation: registration.incarnation,
            directory_id: registration.directory,
            cluster_id: opened.cluster_id().map(str::to_owned),
            address: internal_address(&registration.endpoints).unwrap_or_default(),
        };
        let transport = Arc::new(PeersTransport::default());
        let started = opened.start(Arc::clone(&transport) as _, Box::new(random::id))?;
        let StartedMetadata { handle: metadata, writer, publisher } = started;

        let (writing, writer_ended) = with_end(writer.run());
        Thread::start("metadata", ThreadKind::Disk)?.run("metadata", writing);
        let (host_ready, ready) = oneshot::channel();
        let (publishing, publisher_ended) =
            with_end(publisher.run_from_start(metadata.clone(), ready));
        let mut tasks = Tasks::new();
        tasks.spawn_critical("metadata publisher", publishing);

        let memory = Memory::new(&config.memory);
        let membership = internal.map(|port| {
            let options = PeersOptions {
                identity,
                transport: port.transport().clone(),
                voters: config.cluster.voters.clone(),
                limits: ServerLimits::BETWEEN_BROKERS,
                memory: memory.replication.clone(),
                addresses,
            };
            Membership::start(
                port,
                options,
                &metadata,
                &transport,
                self.data_dir.disk(),
                &memory,
                metrics,
            )
        });
        let membership = membership.transpose()?;
        if let Some(membership) = &membership {
            metadata.clock().require_majority();
            metadata.lease().require_controller();
            membership.register(&registration).await?;
        }
        self.monitor.health.set_registered(true);
        let cluster_id = metadata.image().cluster_id().to_owned();
        if let Some(expected) = config.cluster.id.clone().filter(|id| *id != cluster_id) {
            return Err(OpenError::OtherCluster { found: cluster_id, expected }.into());
        }
        tracing::info!(cluster_id, broker = config.node.id, "broker registered");
        let ignored = metadata.layers(&metadata.image()).ignored_retention();
        if let Some(setting) = ignored.filter(|_| self.setup.is_translated) {
            return Err(StartError::IgnoredRetention(setting));
        }
        varve_config::warn_about_ignored_keys(&metadata.layers(&metadata.image()));
        let cluster =
            ClusterTasks { registration, membership, tasks, publisher_ended, writer_ended };
        Ok(Joined { bound: self, metadata, memory, cluster, is_cleanup_paused, host_ready })
    }

    fn open_metadata(&self, internal: Option<&InternalPort>) -> Result<OpenedMetadata, StartError> {
        let kafka_addr = self.ports[0].bound;
        let mut options =
            MetadataOptions::of_broker(&self.config, kafka_addr, IncarnationId(random::id()));
        options.fsync_duration = Arc::clone(&self.monitor.metrics.storage.quorum_fsync_duration);
        options.snapshot_bytes_min = self.setup.snapshot_bytes_min;
        options.observer.clone_from(&self.setup.metadata_observer);
        options.registration.release = self.setup.release.clone();
        // The ID for a new data directory. An existing directory keeps its own ID.
        options.registration.directory = DirectoryId(random::id());
        options
            .registration
            .endpoints
            .extend(self.ports[1..].iter().map(|port| port.endpoint.clone()));
        options.registration.endpoints.extend(internal.map(|port| port.endpoint().clone()));
        Ok(OpenedMetadata::open(self.data_dir.disk(), options)?)
    }
}

impl Joined {
    /// Opens the logs, starts to replicate them, and waits until the metadata publisher has created
    /// missing logs and removed those of deleted topics.
    async fn recover(self) -> Result<Recovered, StartError> {
        let budgets = StateBudgets::new(&self.bound.config);
        let (shards, partitions) = Shards::start(self.shard_settings(&budgets)).await?;
        let Self { bound, metadata, memory, cluster, is_cleanup_paused, host_ready } = self;
        cluster.membership.iter().for_each(|membership| membership.replicate(&partitions));
        let (reconciled, outcome) = oneshot::channel();
        // The publisher runs until the metadata thread ends.
        let _ = host_ready.send(HostReady { host: Arc::new(partitions.clone()), reconciled });
        let reconciled = outcome.await.expect("the publisher runs")?;

        let config = &bound.config;
        let metrics = Arc::clone(&bound.monitor.metrics);
        let forwarder =
            cluster.membership.as_ref().map(|membership| Arc::clone(&membership.forwarder));
        let controller = ControllerClient::new(metadata.clone(), forwarder.clone());
        let groups = GroupCoordinator::start(
            config,
            &budgets,
            metadata.clone(),
            partitions.clone(),
            metrics.clone(),
        );
        let marker_writer = MarkerWriter {
            metadata: metadata.clone(),
            partitions: partitions.clone(),
            groups: groups.clone(),
            verified: Arc::default(),
        };
        let peers = forwarder.as_ref().map(|forwarder| forwarder.peers().clone());
        let lag = LagMeter::new(
            metadata.clone(),
            groups.clone(),
            partitions.clone(),
            peers.clone(),
            config.memory.lag_partitions_max(),
        );
        let remote = Arc::new(RemoteStorage::new(
            metadata.clone(),
            bound.setup.tier,
            memory.remote_records.clone(),
            bound.setup.bucket.clone().map(|default| SimulatedBuckets {
                by_url: bound.setup.other_buckets.clone(),
                default,
            }),
        ));
        let shares = ShareContext::new(
            metadata.clone(),
            partitions.clone(),
            groups.clone(),
            peers,
            Arc::clone(&metrics),
            Arc::clone(&remote) as _,
        );
        let transactions = TransactionCoordinator::start(
            config,
            &budgets,
            metadata.clone(),
            partitions.clone(),
            Arc::clone(&metrics),
            MarkerSender::new(marker_writer.clone(), controller.clone()),
        );
        let took_ms = clock::monotonic() - bound.began_at;
        metrics.storage.recovery_ms.set(u64::try_from(took_ms).unwrap_or(0));
        bound.monitor.vitals.recovery.finish();
        let sessions_max = config.limits.fetch_sessions_max as usize;
        let processors = bound.resources.processors;
        let descriptors = bound.descriptors;
        let security = Security::new(
            Arc::clone(config),
            metadata.clone(),
            bound.secrets.security.clone(),
            processors,
        );
        let security = Arc::new(security);
        let lease = Arc::new(Lease::new(forwarder.is_none()));
        let jobs = Jobs::new(Services {
            config: Arc::clone(config),
            metadata: metadata.clone(),
            controller: controller.clone(),
            lease: Arc::clone(&lease),
            partitions: partitions.clone(),
            disk: bound.data_dir.disk(),
            vitals: Arc::clone(&bound.monitor.vitals),
            groups: groups.clone(),
            budgets: budgets.clone(),
            security: Arc::clone(&security),
            remote: Arc::clone(&remote),
            sources: Sources::new(config, bound.setup.sources.clone()),
            is_cleanup_paused,
            faults: bound.setup.job_faults.clone(),
        });
        let turns = || Turns::new(processors / 2);
        let (connections, mut closed) = Connections::new();
        let broker = Arc::new(Broker {
            shares: ShareLeader::new(shares, &budgets),
            remote,
            jobs,
            connections,
            fetch_sessions: SessionCache::new(sessions_max, budgets.fetch_sessions.clone()),
            metadata_responses: ResponseCache::default(),
            config: Arc::clone(config),
            disk: bound.data_dir.disk(),
            is_cleanup_paused,
            metadata,
            partitions,
            groups,
            transactions,
            verified_partitions: Arc::clone(&marker_writer.verified),
            produce_log_limit: LogRateLimit::new(1),
            marker_writer,
            metrics,
            vitals: Arc::clone(&bound.monitor.vitals),
            memory,
            budgets,
            relays: forwarder.as_ref().map(|forwarder| Relays::new(forwarder.peers())),
            forwarder,
            controller,
            throttle: cluster
                .membership
                .as_ref()
                .map(|membership| Arc::clone(&membership.throttle))
                .unwrap_or_default(),
            lease,
            health_samples: Mutex::default(),
            lag,
            history: Mutex::new(History::new(config.memory.history_bytes_max().as_usize())),
            workers: spawn::executor(),
            descriptors,
            is_suspended: watch::Sender::new(false),
            security,
            admission: Admission::new(descriptors.logins_max, descriptors.connections_max, turns()),
            costly_requests: turns(),
            patterns: FairSemaphore::with_owner_limit(1, 1),
            long_validations: FairSemaphore::new(processors.max(2)),
            large_expansions: FairSemaphore::new(
                processors.clamp(2, config.memory.validations_max()),
            ),
        });
        let weak = Arc::downgrade(&broker);
        spawn::critical("closed connections", async move {
            while let Some((closed, broker)) =
                closed.recv().await.and_then(|closed| Some((closed, weak.upgrade()?)))
            {
                broker.on_connection_closed(closed);
            }
        });
        // This is the only place that sets it, so it cannot fail.
        let _ = bound.monitor.broker.set(Arc::clone(&broker));
        Ok(Recovered { bound, cluster, broker, shards, reconciled })
    }

    fn shard_settings(&self, budgets: &StateBudgets) -> ShardSettings {
        let Bound { config, setup, descriptors, data_dir, monitor, .. } = &self.bound;
        let image = self.metadata.image();
        let cluster_id = ClusterId::parse(image.cluster_id());
        let (broker_epoch, broker_epoch_min) = log_epochs(&image, self.metadata.broker_id());
        let memory_bytes = match config.memory.bytes_max.as_usize() {
            0 => usize::MAX,
            bytes_max => bytes_max,
        };
        let segment_bytes_max =
            memory_bytes / SEGMENT_MEMORY_DIVISOR / self.bound.shard_count as usize;
        let recovery_bytes =
            config.storage.journal_bytes.as_usize().saturating_mul(RECOVERY_FACTOR);
        let options = ShardOptions {
            shard_count: self.bound.shard_count,
            segments_max: segment_bytes_max / SEGMENT_MEMORY_BYTES,
            index_bytes_max: segment_bytes_max.min(setup.storage.index_bytes_max),
            cluster_id: cluster_id.map_or([0; 16], |id| id.0.to_be_bytes()),
            broker_epoch,
            broker_epoch_min,
            is_cleanup_paused: self.is_cleanup_paused,
            recovered_logs: monitor.vitals.recovery.logs.clone(),
            // The journal consists of two files, which are used in turns.
            journal_file_bytes: config.storage.journal_bytes.0 / 2,
            journal_append_bytes_max: config.storage.journal_append_bytes_max.as_usize(),
            compaction_memory: CompactionMemory::new(config.storage.compaction_bytes_max.0),
            page_cache_bytes_max: page_cache::bytes_per_shard(
                config.memory.page_cache_bytes_max.0,
                self.bound.shard_count,
            ),
            open_files_max: descriptors.shard_files_max.min(setup.storage.open_files_max),
            slice_files_max: descriptors.response_files_max,
            ..setup.storage.clone()
        };
        ShardSettings {
            broker: BrokerId(config.node.id),
            disk: data_dir.disk(),
            clock: Arc::clone(self.metadata.clock()),
            metadata_lease: Arc::clone(self.metadata.lease()),
            stored_shard_count: data_dir.shard_count(),
            options,
            recoveries_max: memory_bytes / recovery_bytes.max(1),
            queue_bytes_max: config.memory.shard_queue_bytes_max.0,
            producers: budgets.producers.clone(),
            lag_ms_max: i64::try_from(config.cluster.replica_lag_max_ms.0).unwrap_or(i64::MAX),
            metrics: Arc::clone(&monitor.metrics),
            vitals: Arc::clone(&monitor.vitals),
            observer: setup.shard_observer.clone(),
        }
    }
}

impl Recovered {
    async fn serve(self, http: Option<SocketAddr>) -> Result<Launched, StartError> {
        let Self { bound, cluster, broker, shards, reconciled } = self;
        let ClusterTasks { registration, membership, mut tasks, publisher_ended, writer_ended } =
            cluster;
        // This task ends with the process.
        let counting = count_replica_changes(broker.metadata.clone(), Arc::clone(&broker.metrics));
        spawn::noncritical("replica metrics", counting);
        if let Some(membership) = &membership {
            membership.serve(&broker, &registration);
            membership.wait_until_unfenced().await;
        }
        if broker.security.files.admin_password.is_some() {
            let (creating, created) = with_end(ensure_administrator(Arc::clone(&broker)));
            tasks.spawn("first administrator", creating);
            let _ = tokio::time::timeout(FIRST_ADMIN_WAIT, created).await;
        }
        if let Some(provider) = &broker.security.files.provider {
            tasks.spawn("token keys", Arc::clone(provider).keep_keys());
        }
        let serving = Serving {
            broker: Arc::clone(&broker),
            shards,
            tasks,
            publisher_ended,
            writer_ended,
            health: Arc::clone(&bound.monitor.health),
            membership,
            data_dir: bound.data_dir,
        };
        let kafka_addr = bound.ports[0].bound;
        let (stop, stopped) = watch::channel(false);
        let probing = probe_disk(broker.disk.clone(), Arc::clone(&broker.vitals), stopped.clone());
        Thread::start("disk-probe", ThreadKind::Disk)?.run("disk probe", probing);
        let mut listeners = Vec::new();
        for port in bound.ports {
            let name = &port.endpoint.listener;
            let protocol = port.config.security_protocol();
            if !listeners.is_empty() {
                tracing::info!(listener = name, address = %port.bound, protocol, "listener started");
            }
            let service = ClientService::new(Arc::clone(&broker), name, port.config.clone());
            listeners
                .push((port.listen()?.with_suspension(broker.is_suspended.subscribe()), service));
        }
        let (serving, ended) = with_end(serving.run(listeners, stopped));
        spawn::critical("serving", serving);
        let listener = &broker.config.listeners.kafka;
        #[expect(clippy::disallowed_methods, reason = "logs a metric")]
        let duration_ms = broker.metrics.storage.recovery_ms.value();
        tracing::info!(
            kafka = %kafka_addr, tls = listener.tls.cert.is_some(), quic = listener.quic,
            http = http.map(tracing::field::display),
            partitions = broker.partitions.count(), created = reconciled.created,
            removed = reconciled.removed, set_aside = reconciled.set_aside,
            duration_ms,
            "broker started"
        );
        Ok(Launched { broker, monitor: bound.monitor, kafka_addr, stop, ended })
    }
}

impl Launched {
    /// The state that the request handlers share.
    #[must_use]
    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// The data for the HTTP port.
    #[must_use]
    pub fn monitor(&self) -> Arc<dyn MonitoredBroker> {
        Arc::clone(&self.monitor) as _
    }

    pub(super) fn kafka_addr(&self) -> SocketAddr {
        self.kafka_addr
    }

    /// Serves until `shutdown` resolves or the broker is decommissioned. Then sends all pending
    /// responses, makes all records durable, and returns.
    ///
    /// # Errors
    /// [`ServingEnded`].
    pub async fn run_until(
        mut self,
        shutdown: impl Future<Output = ()>,
    ) -> Result<(), ServingEnded> {
        tokio::select! {
            biased;
            () = shutdown => self.stop.send_replace(true),
            () = until_decommissioned(&self.broker.metadata) => self.stop.send_replace(true),
            _ = &mut self.ended => {
                tracing::error!("listener failed, shutting down");
                return Err(ServingEnded);
            }
        };
        // The task drops the sender when it ends.
        let _ = self.ended.await;
        Ok(())
    }
}

/// Returns the task, and a channel that closes when it has ended.
fn with_end<F: Future<Output = ()>>(task: F) -> (impl Future<Output = ()>, oneshot::Receiver<()>) {
    let (ending, ended) = oneshot::channel();
    let task = async move {
        task.await;
        drop(ending);
    };
    (task, ended)
}
