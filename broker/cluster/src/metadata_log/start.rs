//! Opens the metadata of a data directory, and starts it.
//!
//! The order at a broker's start: [`OpenedMetadata::open`] replays the log; the broker opens its
//! listeners; [`OpenedMetadata::start`] registers it, so that the image is complete; the shards
//! recover their logs; `reconcile` makes logs and image agree; then requests are served.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use varve_config::{BrokerConfig, KAFKA_LISTENER};
use varve_controller::plan::{BrokerRegistration, MetadataLimits, PlanSettings};
use varve_controller::{
    Change, ChangeError, Ejections, EnsureClusterId, FailedLogs, IdSource, Liveness, RegisterBroker,
};
use varve_metadata::{Endpoint, MetadataImage};
use varve_protocol::history::Actor;
use varve_protocol::release::Release;
use varve_protocol::vocabulary::{BrokerId, DirectoryId, IncarnationId, MonotonicMs};
use varve_replication::quorum::{Quorum, QuorumOptions};
use varve_runtime::clock;
use varve_runtime::metrics::Histogram;
use varve_storage::Disk;

use super::handle::MetadataHandle;
use super::node::{Node, QuorumTransport};
use super::observer::MetadataObserver;
use super::pending_heartbeats::PendingHeartbeats;
use super::planner::Planner;
use super::publisher::MetadataPublisher;
use super::queued_change::queued;
use super::quorum_metrics::{QuorumMetrics, TimedLog};
use super::store::{
    LogOwner, MetadataStore, OpenError, QuorumLog, RecoveredMetadata, SNAPSHOT_ENTRY_BYTES_MIN,
    StoreOptions,
};
use super::writer::MetadataWriter;

/// Followers start an election after half a second to a second without a message from the leader.
pub(crate) const ELECTION_TICKS: usize = 10;
pub(crate) const HEARTBEAT_TICKS: usize = 2;
/// Batches that are durable and wait to be finished.
const BATCHES_MAX: usize = 8;

/// The metadata as read from the disk.
pub struct OpenedMetadata {
    /// As of the snapshot.
    image: MetadataImage,
    log: Box<dyn QuorumLog>,
    quorum: Quorum,
    options: MetadataOptions,
    addresses: BTreeMap<BrokerId, String>,
}

/// The parts of the metadata that the broker has to run.
pub struct StartedMetadata {
    /// Access to the metadata.
    pub handle: MetadataHandle,
    /// Runs on its own thread.
    pub writer: MetadataWriter,
    /// Runs on its own task, once partitions can be created.
    pub publisher: MetadataPublisher,
}

/// The settings of the metadata.
#[derive(Debug, Clone)]
pub struct MetadataOptions {
    pub registration: BrokerRegistration,
    /// What the controller needs to plan changes.
    pub settings: PlanSettings,
    /// The settings of the quorum.
    pub quorum: QuorumOptions,
    /// The configured cluster id. A new cluster gets it; the broker does not join another one.
    pub cluster_id: Option<String>,
    /// The configuration has no other voters: this broker is a cluster by itself.
    pub is_alone: bool,
    /// The metric for syncs of the quorum's log.
    pub fsync_duration: Arc<Histogram>,
    /// A snapshot is due after at least this many bytes of entries.
    pub snapshot_bytes_min: u64,
    pub observer: Option<Arc<dyn MetadataObserver>>,
}

impl MetadataOptions {
    /// The options of a broker with this configuration, which listens on `bound`. `incarnation`
    /// identifies the process.
    #[must_use]
    pub fn of_broker(config: &BrokerConfig, bound: SocketAddr, incarnation: IncarnationId) -> Self {
        let advertised = config.listeners.kafka.advertised.as_deref();
        let shown = advertised.map_or_else(|| bound.to_string(), str::to_owned);
        let partitions_max = usize::try_from(config.limits.partitions_max).unwrap_or(usize::MAX);
        let defaults = MetadataLimits::default();
        Self {
            registration: BrokerRegistration {
                id: BrokerId(config.node.id),
                incarnation,
                rack: config.rack.clone(),
                endpoints: vec![endpoint(KAFKA_LISTENER, advertised, bound)],
                directory: DirectoryId::ZERO,
                release: Release::default(),
            },
            settings: PlanSettings {
                fixed: config.static_config(bound, &shown),
                limits: MetadataLimits { partitions_max, ..defaults },
                ..PlanSettings::default()
            },
            quorum: quorum_options(config, incarnation),
            cluster_id: config.cluster.id.clone(),
            is_alone: config.cluster.voters.is_empty(),
            fsync_duration: Arc::default(),
            snapshot_bytes_min: SNAPSHOT_ENTRY_BYTES_MIN,
            observer: None,
        }
    }
}

/// The address that a listener registers.
pub fn endpoint(listener: &str, advertised: Option<&str>, bound: SocketAddr) -> Endpoint {
    let advertised = advertised.and_then(|advertised| {
        let (host, port) = advertised.rsplit_once(':')?;
        // An IPv6 address is written in brackets before a port, and without them alone.
        Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
    });
    let (host, port) = advertised.unwrap_or_else(|| (bound.ip().to_string(), bound.port()));
    Endpoint { listener: listener.to_owned(), host, port }
}

/// Every broker that its file names votes; a file that names none is that of a cluster of one.
fn quorum_options(config: &BrokerConfig, incarnation: IncarnationId) -> QuorumOptions {
    let id = BrokerId(config.node.id);
    let mut voters: Vec<BrokerId> =
        config.cluster.voters.iter().map(|voter| BrokerId(voter.id)).collect();
    let configured_voters = voters.clone();
    if voters.is_empty() {
        voters.push(id);
    }
    voters.sort_unstable();
    QuorumOptions {
        id,
        configured_voters,
        voters,
        election_ticks: ELECTION_TICKS,
        heartbeat_ticks: HEARTBEAT_TICKS,
        seed: incarnation.0 as u64,
    }
}

impl OpenedMetadata {
    /// Opens the metadata of a data directory. Blocks for the disk.
    ///
    /// # Errors
    /// [`OpenError`]; see [`MetadataStore::open`].
    pub fn open<D: Disk>(disk: D, mut options: MetadataOptions) -> Result<Self, OpenError> {
        let owner = LogOwner {
            broker: options.quorum.id,
            directory: options.registration.directory,
            voters: options.quorum.voters.clone(),
        };
        let store_options = StoreOptions {
            is_alone: options.is_alone,
            snapshot_bytes_min: options.snapshot_bytes_min,
            newest_version: options.registration.release.newest_version,
            clock: Box::new(clock::wall),
        };
        let (log, recovered) = MetadataStore::open(disk, owner, store_options)?;
        options.registration.directory = log.owner().directory;
        options.quorum.voters.clone_from(&log.owner().voters);
        check_cluster(&recovered, &options)?;
        if options.cluster_id.is_none() {
            options.cluster_id.clone_from(&recovered.cluster_id);
        }
        let mut log: Box<dyn QuorumLog> = Box::new(log);
        if let Some(observer) = &options.observer {
            log = observer.on_opened(log, &recovered.quorum);
        }
        Ok(Self::new(log, recovered, options))
    }

    /// Where the brokers listen for each other, by entries that may not be published yet.
    #[must_use]
    pub fn addresses(&self) -> &BTreeMap<BrokerId, String> {
        &self.addresses
    }

    /// The cluster that the file or the log names.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&str> {
        self.options.cluster_id.as_deref()
    }

    /// What the broker registers with: its directory is the one that was opened.
    #[must_use]
    pub fn registration(&self) -> &BrokerRegistration {
        &self.options.registration
    }

    /// Takes a log and what it held.
    #[must_use]
    pub fn new(
        log: Box<dyn QuorumLog>,
        recovered: RecoveredMetadata,
        options: MetadataOptions,
    ) -> Self {
        let RecoveredMetadata { quorum, image, addresses, .. } = recovered;
        let quorum = Quorum::new(&options.quorum, quorum);
        Self { image, log, quorum, options, addresses }
    }

    /// Gives out the parts. A broker that is a cluster by itself has applied its whole log before
    /// that, given the cluster its id and registered; one of several does so once it is connected.
    /// Blocks for the disk.
    ///
    /// # Errors
    /// [`ChangeError`] when the log cannot be written.
    pub fn start(
        self,
        transport: Arc<dyn QuorumTransport>,
        ids: IdSource,
    ) -> Result<StartedMetadata, ChangeError> {
        let Self { image, log, quorum, options, .. } = self;
        let MetadataOptions {
            registration,
            mut settings,
            cluster_id,
            is_alone,
            fsync_duration,
            observer,
            ..
        } = options;
        let broker_id = registration.id;
        let incarnation = registration.incarnation;
        settings.newest_version = registration.release.newest_version;
        let fixed = settings.fixed.clone();
        let metrics = Arc::new(QuorumMetrics { fsync_duration, ..QuorumMetrics::default() });
        let log = Box::new(TimedLog::new(log, Arc::clone(&metrics)));
        let planner = Planner::new(broker_id, settings, cluster_id, ids);
        let mut node = Node::new(quorum, log, image, &registration, planner);
        if is_alone {
            change_at_start(&mut node, EnsureClusterId)?;
            change_at_start(&mut node, RegisterBroker(registration))?;
        }
        let controller = watch::Sender::new(node.controller());
        let status = watch::Sender::new(Arc::new(node.status()));
        let (handle, commands, shared) = MetadataHandle::new(
            Arc::clone(node.image()),
            broker_id,
            fixed,
            controller.subscribe(),
            status.subscribe(),
            metrics,
            Arc::clone(node.events()),
        );
        shared.applied.send_replace(node.status().applied);
        observer.iter().for_each(|observer| observer.on_started(&handle, incarnation));
        let (batches_in, batches) = mpsc::channel(BATCHES_MAX);
        let writer = MetadataWriter {
            commands,
            is_alone,
            batches: batches_in,
            backlog: VecDeque::new(),
            node,
            transport,
            controller,
            status,
            liveness: Liveness::default(),
            ejections: Ejections::default(),
            resigned_at: None,
            incarnation,
            is_controller: false,
            pending_heartbeats: PendingHeartbeats::default(),
            lost: BTreeMap::new(),
            ticked_at: MonotonicMs(0),
            shared: Arc::clone(&shared),
        };
        Ok(StartedMetadata { handle, writer, publisher: MetadataPublisher { batches, shared } })
    }
}

/// Checks that the configuration and the log belong to the same cluster.
fn check_cluster(
    recovered: &RecoveredMetadata,
    options: &MetadataOptions,
) -> Result<(), OpenError> {
    if let (Some(found), Some(expected)) = (&recovered.cluster_id, &options.cluster_id)
        && found != expected
    {
        let found = found.clone();
        let expected = expected.clone();
        return Err(OpenError::OtherCluster { found, expected });
    }
    Ok(())
}

/// Makes a change before the image is used. Only for a broker that is a cluster by itself.
fn change_at_start<C: Change>(node: &mut Node, change: C) -> Result<C::Outcome, ChangeError> {
    // The log's own entries come first.
    node.step(&NoTransport);
    let (change, mut responded) = queued(change, Actor::default(), varve_runtime::clock::wall());
    node.on_changes(vec![change]);
    for change in node.step(&NoTransport).into_iter().flat_map(|batch| batch.complete) {
        change.complete(&FailedLogs::new());
    }
    responded.try_recv().unwrap_or(Err(ChangeError::NotController))
}

/// The transport of a cluster with one broker, which sends no messages.
#[derive(Debug)]
pub(crate) struct NoTransport;

impl QuorumTransport for NoTransport {
    fn send(&self, _: BrokerId, _: Vec<Bytes>) {}
}
