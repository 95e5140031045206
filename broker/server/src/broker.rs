//! The state that the request handlers of a broker share.

pub(crate) mod connections;
pub(crate) mod health_samples;
pub(crate) mod history;
pub(crate) mod relay_links;
pub(crate) mod response_cache;
mod volume_load;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use varve_cluster::controller_client::ControllerClient;
use varve_cluster::forward::Forwarder;
use varve_cluster::lease::Lease;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::BrokerConfig;
use varve_controller::disk_fault;
use varve_coordinator::transactions::partition_of;
use varve_groups::budgets::StateBudgets;
use varve_groups::coordinator::groups::GroupCoordinator;
use varve_groups::coordinator::transactions::TransactionCoordinator;
use varve_groups::coordinator::transactions::marker_writer::MarkerWriter;
use varve_groups::coordinator::transactions::verified_partitions::VerifiedPartitions;
use varve_groups::lag::LagMeter;
use varve_groups::share::ShareLeader;
use varve_jobs::Jobs;
use varve_jobs::remote::RemoteStorage;
use varve_metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use varve_net::listener::{Admission, DescriptorPlan};
use varve_partition::consumer_fetch::session::SessionCache;
use varve_partition::replica_fetch::ReplicationThrottle;
use varve_partition::shard::{FollowerLag, PartitionHandle, Partitions, ReplicaRole};
use varve_protocol::condition::BrokerFault;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::broker_heartbeat::HealthReport;
use varve_protocol::messages::describe_activity::IncidentKind;
use varve_protocol::vocabulary::{PartitionIndex, TopicIdPartition};
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::log_rate_limit::LogRateLimit;
use varve_runtime::memory::Memory;
use varve_runtime::metrics::Metrics;
use varve_runtime::turns::Turns;
use varve_runtime::vitals::Vitals;
use varve_runtime::{Executor, clock};
use varve_security::Security;
use varve_storage::{AnyDisk, AppendOrigin, Disk};

use self::connections::{ClosedConnection, Connections};
use self::health_samples::HealthSamples;
use self::history::History;
use self::relay_links::Relays;
use self::response_cache::ResponseCache;

/// A broker without a lease for this long has lost its controller. An election takes less time.
const LEASE_LAPSE_MS_MAX: i64 = 2_500;
const FOLLOWER_LAG_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that all request handlers of a broker share.
#[derive(Debug)]
pub struct Broker {
    /// The configuration at the start.
    pub config: Arc<BrokerConfig>,
    /// Whether retention and compaction are off, because the metadata was restored from a backup.
    pub is_cleanup_paused: bool,
    /// Topics, brokers and configurations of the cluster.
    pub metadata: MetadataHandle,
    /// The partitions that this broker hosts.
    pub partitions: Partitions,
    /// The consumer groups that this broker coordinates.
    pub groups: GroupCoordinator,
    /// The transactions that this broker coordinates.
    pub transactions: TransactionCoordinator,
    pub metrics: Arc<Metrics>,
    pub(crate) vitals: Arc<Vitals>,
    /// The memory budgets for requests and responses.
    pub memory: Memory,
    pub budgets: StateBudgets,
    pub(crate) disk: AnyDisk,
    pub(crate) fetch_sessions: SessionCache,
    pub(crate) shares: ShareLeader,
    pub(crate) remote: Arc<RemoteStorage>,
    pub(crate) jobs: Jobs,
    pub(crate) connections: Connections,
    pub(crate) metadata_responses: ResponseCache,
    pub(crate) marker_writer: MarkerWriter,
    pub(crate) verified_partitions: Arc<VerifiedPartitions>,
    /// Limits the warnings about rejected batches.
    pub(crate) produce_log_limit: LogRateLimit<ErrorCode>,
    /// Forwards requests to the controller. `None` in a cluster of one broker.
    pub(crate) forwarder: Option<Arc<Forwarder>>,
    pub(crate) controller: ControllerClient,
    /// `None` in a cluster of one broker.
    pub(crate) relays: Option<Relays>,
    /// Limits what this broker sends to replicas that are not in sync.
    pub(crate) throttle: Arc<ReplicationThrottle>,
    pub(crate) lease: Arc<Lease>,
    /// Guards the samples; held briefly, and never while the disk is used.
    pub(crate) health_samples: Mutex<HealthSamples>,
    pub(crate) lag: LagMeter,
    /// Guards the history; held to add a sample, or to copy some.
    pub(crate) history: Mutex<History>,
    /// Runs tasks on the network workers.
    pub(crate) workers: Arc<dyn Executor>,
    /// What the limit of open files allows.
    pub(crate) descriptors: DescriptorPlan,
    /// Whether clients are disconnected, because the disk hangs or has failed.
    pub(crate) is_suspended: watch::Sender<bool>,
    pub(crate) security: Arc<Security>,
    /// The connections of all listeners for clients.
    pub(crate) admission: Admission,
    /// For requests that may list the whole cluster, or have many items.
    pub(crate) costly_requests: Turns,
    /// For regular expressions, so that complex ones delay only each other. An owner queues again
    /// only after its turn, so it never runs twice while another one waits.
    pub(crate) patterns: FairSemaphore,
    /// Limits the threads that decompress large requests in addition to the network workers, because
    /// each of them needs memory.
    pub(crate) long_validations: FairSemaphore,
    /// Limits the memory of those that expand unusually.
    pub(crate) large_expansions: FairSemaphore,
}

impl Broker {
    /// Frees the audit events that wait to be written. A simulated broker has no thread that writes them.
    pub fn discard_audit_events(&self) {
        self.security.audit.discard_pending();
    }

    /// The state of this broker's disk and links. Does not use the disk.
    pub(crate) fn health_report(&self) -> HealthReport {
        let unfinished = self.vitals.syncs.unfinished();
        let disk = self.vitals.disk();
        let mut sampled = self.health_samples.lock().summary();
        sampled.slow_peers.extend(self.partitions.stalled_followers());
        HealthReport {
            has_failed: self.has_failed_disk(),
            is_full: self.disk.space_guard().refuses(AppendOrigin::Client),
            free_bytes: disk.free_bytes,
            total_bytes: disk.total_bytes,
            kept_bytes: disk.kept_bytes,
            unfinished_sync_ms: i64::try_from(unfinished.as_millis()).unwrap_or(i64::MAX),
            is_volume_at_limit: self.is_volume_at_limit(),
            ..sampled
        }
    }

    pub(crate) fn is_volume_at_limit(&self) -> bool {
        self.health_samples.lock().volume.is_at_limit(varve_runtime::clock::monotonic())
    }

    /// Whether a write or a sync has failed. Only a restart ends this.
    pub(crate) fn has_failed_disk(&self) -> bool {
        self.disk.latch().is_closed()
    }

    /// Whether the data directory has failed, and other brokers must take over. The metadata of this
    /// broker no longer changes.
    pub(crate) fn must_hand_over(&self) -> bool {
        self.has_failed_disk() && self.metadata.load().brokers().count() > 1
    }

    /// Why this broker disconnects its clients, if it does.
    pub(crate) fn suspension(&self) -> Option<BrokerFault> {
        let is_suspended = *self.is_suspended.borrow();
        // Between its syncs, a very slow disk shows no fault.
        is_suspended.then(|| disk_fault(&self.health_report()).unwrap_or(BrokerFault::SlowDisk))
    }

    /// Whether no controller responds to this broker's heartbeats.
    pub(crate) fn has_lost_controller(&self) -> bool {
        let lapsed_ms = self.lease.lapsed_ms(clock::monotonic());
        self.forwarder.is_some() && lapsed_ms.is_none_or(|ms| ms > LEASE_LAPSE_MS_MAX)
    }

    pub(crate) fn on_connection_closed(&self, closed: ClosedConnection) {
        if closed.has_share_session {
            self.shares.on_disconnected(closed.disconnect);
        }
        // Clients also leave a broker that is sick or cut off.
        let is_healthy = self.is_up_to_date() && !self.is_ejected() && !*self.is_suspended.borrow();
        if is_healthy && self.config.groups.remove_disconnected_members {
            self.groups.on_disconnected(closed.members, closed.disconnect);
        }
    }

    pub(crate) fn on_incident(&self, kind: IncidentKind, count: u64) {
        self.security.incidents.record(kind, count, clock::wall());
    }

    /// What the partitions that this broker leads have still to copy to their new replicas. It assumes
    /// that all records of a partition have the same size.
    pub(crate) fn move_bytes_left(&self, lags: &[FollowerLag]) -> u64 {
        let image = self.metadata.load();
        let bytes_left = |lag: &FollowerLag| {
            image
                .partition(&lag.partition)
                .filter(|partition| partition.adding.contains(&lag.follower))?;
            let log = self.partitions.get(&lag.partition)?;
            let offsets = (log.log_end() - log.log_start()).unsigned_abs().max(lag.records).max(1);
            let bytes = u128::from(log.reader().size_bytes()) * u128::from(lag.records);
            u64::try_from(bytes / u128::from(offsets)).ok()
        };
        lags.iter().filter_map(bytes_left).sum()
    }

    /// The lag of this broker's followers. Empty if a shard is busy for too long.
    pub(crate) async fn follower_lags(&self) -> Vec<FollowerLag> {
        let lags = tokio::time::timeout(FOLLOWER_LAG_TIMEOUT, self.partitions.follower_lags());
        lags.await.unwrap_or_default()
    }

    pub(crate) fn is_ejected(&self) -> bool {
        let image = self.metadata.load();
        image.broker(self.metadata.broker_id()).is_some_and(|own| own.ejected_for.is_some())
    }

    /// Whether data that was just read from partitions led by this broker was the latest. That is
    /// the case while no other broker can be their leader.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.lease.is_up_to_date()
    }

    /// Like [`Self::is_up_to_date`], for one partition. A planned handover does not end the lease.
    pub(crate) fn has_latest(&self, partition: &PartitionHandle) -> bool {
        let role = partition.role();
        role.name == ReplicaRole::Leader && !role.may_be_replaced && self.is_up_to_date()
    }

    /// Like [`Self::has_latest`], for the partition that stores a group.
    pub(crate) fn has_latest_of_group(&self, group_id: &str) -> bool {
        match self.coordinator_partition(CONSUMER_OFFSETS, group_id) {
            Some(name) => self.partitions.get(&name).is_some_and(|handle| self.has_latest(&handle)),
            None => self.is_up_to_date(),
        }
    }

    /// The partition of an internal topic that stores a group or a transactional ID.
    fn coordinator_partition(&self, topic: &str, key: &str) -> Option<TopicIdPartition> {
        let image = self.metadata.load();
        let topic = image.topic(topic)?;
        let partition = PartitionIndex(partition_of(key, topic.partition_count()));
        Some(TopicIdPartition { topic_id: topic.id, partition })
    }

    /// Waits until this broker can serve the latest data, for a limited time. Check
    /// [`Self::is_up_to_date`] after reading.
    pub(crate) async fn until_up_to_date(&self) {
        if !self.is_up_to_date() {
            self.lease.wait_for_renewal_or_timeout().await;
        }
    }

    /// Replaces an error of a coordinator with NOT_COORDINATOR if this broker has no lease, or has handed over. A
    /// replaced coordinator decides on an old state, and its errors would stop a producer.
    pub(crate) fn redirect_without_lease(
        &self,
        transactional_id: &str,
        code: ErrorCode,
    ) -> ErrorCode {
        let has_handed_over = || {
            let name = self.coordinator_partition(TRANSACTION_STATE, transactional_id);
            name.and_then(|name| self.partitions.get(&name))
                .is_some_and(|handle| handle.role().may_be_replaced)
        };
        let is_valid = code == ErrorCode::None || (self.is_up_to_date() && !has_handed_over());
        if is_valid { code } else { ErrorCode::NotCoordinator }
    }
}
