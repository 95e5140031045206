//! This broker's membership in its cluster, from its start to its controlled shutdown.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use varve_cluster::forward::Forwarder;
use varve_cluster::metadata_log::MetadataHandle;
use varve_controller::BrokerRegistration;
use varve_metadata::{Endpoint, MetadataImage};
use varve_net::listener::ServeOptions;
use varve_net::listener::{self};
use varve_net::peers::{PeerHost, Peers, PeersOptions};
use varve_partition::replica_fetch::{
    PendingProposals, ReplicaFetcherManager, ReplicationThrottle, propose,
};
use varve_partition::shard::Partitions;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_runtime::memory::Memory;
use varve_runtime::metrics::Metrics;
use varve_runtime::spawn;
use varve_storage::AnyDisk;

use super::controller::Controller;
use super::heartbeats::{send_heartbeat, send_heartbeats};
use super::host::{Host, PeersTransport};
use super::incoming::StartedParts;
use super::registration::registration_request;
use super::sampling::take_samples;
use super::service::InternalService;
use crate::broker::Broker;
use crate::ports::InternalPort;
use crate::start_error::StartError;

/// How long the start waits until the broker is unfenced.
const UNFENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a shutdown waits for leaderships to move.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a shutdown asks whether its leaderships have moved.
const TRANSFER_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long a shutdown waits for another controller.
const CONTROLLER_CHANGE_TIMEOUT: Duration = Duration::from_millis(800);

/// This broker's membership in its cluster.
#[derive(Debug)]
pub(crate) struct Membership {
    pub(super) peers: Peers,
    pub(super) metadata: MetadataHandle,
    pub(crate) forwarder: Arc<Forwarder>,
    pub(crate) throttle: Arc<ReplicationThrottle>,
    /// Whether `cluster.voters` lists other brokers.
    pub(super) expects_voters: bool,
    partitions: watch::Sender<Option<Partitions>>,
    broker: watch::Sender<Option<Arc<Broker>>>,
    fetcher_manager: OnceLock<Arc<ReplicaFetcherManager>>,
    stop: watch::Sender<bool>,
}

impl Membership {
    /// Starts to communicate with other brokers. Must be called on the runtime.
    pub(crate) fn start(
        port: InternalPort,
        options: PeersOptions,
        metadata: &MetadataHandle,
        transport: &PeersTransport,
        disk: AnyDisk,
        memory: &Memory,
        metrics: &Arc<Metrics>,
    ) -> Result<Membership, StartError> {
        let peer_host = Arc::new(Host { metadata: metadata.clone(), disk, peers: OnceLock::new() });
        let host: Arc<dyn PeerHost> = Arc::clone(&peer_host) as _;
        let identity = options.identity.clone();
        let names = port.transport().trust().map(|trust| trust.names.clone());
        let expects_voters = options.voters.len() > 1;
        let peers = Peers::start(options, Arc::clone(&host));
        let shared = Arc::new(peers.clone());
        let first =
            peer_host.peers.set(Arc::downgrade(&shared)).is_ok() && transport.0.set(shared).is_ok();
        assert!(first, "a broker is started once");
        let (partitions, started_partitions) = watch::channel(None);
        let (broker, started_broker) = watch::channel(None);
        let parts = StartedParts { partitions: started_partitions, broker: started_broker };
        let service = InternalService::new(identity, host, parts)
            .with_peer_names(names)
            .with_controller(metadata.clone());
        let throttle = Arc::clone(&service.throttle);
        let (stop, stopped) = watch::channel(false);
        let Endpoint { host, port: number, .. } = port.endpoint();
        let transport = port.transport().name();
        tracing::info!(host, port = number, transport, "internal listener started");
        let logins_max = port.logins_max;
        let listener = port.listen()?;
        let shutdown = until_true(stopped);
        let options = ServeOptions::between_brokers(memory, metrics, logins_max);
        let served = listener::serve(listener, service, options, shutdown);
        // A broker that others cannot reach must not keep sending heartbeats.
        spawn::critical("internal port", async move {
            served.await.expect("other brokers can connect until the broker ends");
        });
        spawn::critical("addresses", follow_addresses(metadata.clone(), peers.clone()));
        let forwarder = Arc::new(Forwarder::new(peers.clone(), metadata.clone()));
        metadata.set_gateway(Arc::downgrade(&forwarder) as _);
        let metadata = metadata.clone();
        let fetcher_manager = OnceLock::new();
        Ok(Membership {
            peers,
            metadata,
            forwarder,
            throttle,
            expects_voters,
            partitions,
            broker,
            fetcher_manager,
            stop,
        })
    }

    /// Starts replication once there are logs. Must be called before the shards receive their
    /// roles.
    pub(crate) fn replicate(&self, partitions: &Partitions) {
        let proposals = Arc::new(PendingProposals::default());

        let peers = self.peers.clone();
        let pending_proposals = Arc::clone(&proposals);
        let fetcher_manager =
            ReplicaFetcherManager::new(peers, partitions.clone(), pending_proposals);
        let fetcher_manager = self.fetcher_manager.get_or_init(|| Arc::new(fetcher_manager));
        partitions.set_events(Arc::downgrade(fetcher_manager) as _);
        self.partitions.send_replace(Some(partitions.clone()));
        let controller = Controller {
            metadata: self.metadata.clone(),
            peers: self.peers.clone(),
            forwarder: Arc::clone(&self.forwarder),
        };
        spawn::critical("in-sync sets", propose(proposals, partitions.clone(), controller));
    }

    /// The cluster's id, from this broker's own metadata or from another broker.
    pub(super) fn cluster_id(&self) -> Option<String> {
        let known = self.metadata.load().cluster_id().to_owned();
        let seen = || self.peers.reported_cluster_id().map(str::to_owned);
        Some(known).filter(|id| !id.is_empty()).or_else(seen)
    }

    /// Starts the heartbeats once the broker is ready to serve.
    pub(crate) fn serve(&self, broker: &Arc<Broker>, registration: &BrokerRegistration) {
        self.broker.send_replace(Some(Arc::clone(broker)));
        let cluster_id = self.cluster_id().unwrap_or_default();
        let registration = registration_request(registration, &cluster_id);
        let heartbeats = send_heartbeats(
            Arc::clone(broker),
            self.peers.clone(),
            registration,
            self.stop.subscribe(),
        );
        spawn::critical("heartbeat", heartbeats);
        let sampling = take_samples(Arc::clone(broker), self.peers.clone(), self.stop.subscribe());
        spawn::critical("health samples", sampling);
    }

    /// Returns once this broker is unfenced and has received a lease. From then on partitions are
    /// assigned to it.
    pub(crate) async fn wait_until_unfenced(&self) {
        let is_alive = |image: &MetadataImage| {
            let own = image.broker(self.metadata.broker_id());
            own.is_some_and(|broker| !broker.is_fenced)
        };
        let alive = async {
            loop {
                // Read first, so that an entry that is applied after the check is waited for.
                let seen = self.metadata.applied_index();
                if is_alive(&self.metadata.image()) {
                    break;
                }
                self.metadata.wait_applied(seen + 1).await;
            }
            // The lease lets this broker serve the first clients with current data.
            let broker = self.broker.borrow().clone();
            if let Some(broker) = broker {
                broker.lease.wait_for_renewal().await;
            }
        };
        if tokio::time::timeout(UNFENCE_TIMEOUT, alive).await.is_err() {
            tracing::warn!(
                timeout_ms = UNFENCE_TIMEOUT.as_millis(),
                "broker still fenced, starting to serve clients anyway"
            );
        }
    }

    /// Transfers the leadership of this broker's partitions, as far as other replicas can take
    /// over. It also waits for absent replicas that lack records, unless they have shut down too.
    pub(crate) async fn transfer_leadership(&self) {
        let broker = self.broker.borrow().clone().expect("a broker serves before it shuts down");
        broker.lease.give_up();
        let transferred = async {
            let mut may_end = false;
            loop {
                let response = send_heartbeat(&broker, &self.peers, true, Vec::new()).await;
                let accepted = response.filter(|response| response.error_code == 0);
                may_end = accepted.map_or(may_end, |response| response.should_shut_down);
                if may_end && !awaits_replica(&broker) {
                    return;
                }
                tokio::time::sleep(TRANSFER_CHECK_INTERVAL).await;
            }
        };
        if tokio::time::timeout(LEADERSHIP_TRANSFER_TIMEOUT, transferred).await.is_err() {
            tracing::warn!(
                timeout_ms = LEADERSHIP_TRANSFER_TIMEOUT.as_millis(),
                "controlled shutdown timed out, this broker still leads some partitions"
            );
        }
        let uncommitted = uncommitted_partitions(&broker);
        if let Some(first) = uncommitted.first() {
            tracing::warn!(
                partitions = uncommitted.len(),
                %first,
                "shutting down with records that other replicas may lack. Records that were \
                 acknowledged with acks=1 can be lost if another replica leads next"
            );
        }
        if self.metadata.is_controller() {
            let status = self.metadata.quorum_status();
            let own = self.metadata.broker_id();
            let mut voters = status.membership.voters.iter().copied();
            let successor = voters.find(|id| *id != own && self.peers.is_connected(*id));
            if let Some(successor) = successor {
                self.metadata.transfer_leadership(successor);
                let mut controllers = self.metadata.watch_controller();
                let gone = controllers.wait_for(|now| now.is_some_and(|now| now != own));
                // On a timeout the broker shuts down anyway, and the others elect a controller.
                let _ = tokio::time::timeout(CONTROLLER_CHANGE_TIMEOUT, gone).await;
            }
        }
    }

    /// Closes the connections to other brokers.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
        self.peers.stop();
    }
}

/// The replicated partitions that this broker leads, and whose next leader may lack records.
fn uncommitted_partitions(broker: &Broker) -> Vec<TopicIdPartition> {
    let image = broker.metadata.committed();
    let own = broker.metadata.broker_id();
    let logs =
        broker.partitions.all().into_iter().filter(|log| log.high_watermark() < log.log_end());
    let is_led = |name: &TopicIdPartition| {
        image
            .partition(name)
            .is_some_and(|known| known.leader == Some(own) && known.replicas.len() > 1)
    };
    logs.map(|log| log.partition()).filter(is_led).collect()
}

/// Whether a replica that has not shut down could still copy uncommitted records from this broker.
fn awaits_replica(broker: &Broker) -> bool {
    let image = broker.metadata.committed();
    let names = uncommitted_partitions(broker);
    let partitions = names.iter().filter_map(|name| image.partition(name));
    let replicas = partitions.flat_map(|partition| &partition.replicas);
    replicas
        .filter(|id| **id != broker.metadata.broker_id())
        .any(|id| image.broker(*id).is_some_and(|other| !other.in_controlled_shutdown))
}

/// Returns when the broker stops.
pub(crate) async fn until_true(mut stopped: watch::Receiver<bool>) {
    // An error means that the owner was dropped, which also stops the broker.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

async fn follow_addresses(metadata: MetadataHandle, peers: Peers) {
    use tokio::sync::broadcast::error::RecvError;
    let mut updates = metadata.subscribe();
    // Changes from before the subscription.
    peers.on_image(&metadata.image());
    loop {
        match updates.recv().await {
            Ok(update) if update.delta.brokers.is_empty() => {}
            Ok(update) => peers.on_image(&update.image),
            Err(RecvError::Lagged(_)) => peers.on_image(&metadata.image()),
            Err(RecvError::Closed) => return,
        }
    }
}
