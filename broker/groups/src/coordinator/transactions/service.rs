//! The transactions of this broker, for request handlers.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;
use varve_budget::Owner;
use varve_cluster::metadata_log::{MetadataHandle, ProducerIds};
use varve_config::BrokerConfig;
use varve_coordinator::transactions::{
    AddPartitions, End, Init, PartitionCodes, ProducerIdentity, Request, Response,
    TransactionBudgets, TransactionDescription, TransactionListing, TransactionMachine,
    TransactionSettings,
};
use varve_partition::shard::Partitions;
use varve_protocol::codec::Text;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{ProducerId, TimestampMs, TopicIdPartition};
use varve_runtime::clock;
use varve_runtime::log_rate_limit::LogRateLimit;
use varve_runtime::metrics::Metrics;
use varve_runtime::spawn::Tasks;

use super::kind::Transactions;
use super::markers::{self, MarkerSender};
use crate::budgets::StateBudgets;
use crate::coordinator::limit_warning::LimitWarning;
use crate::coordinator::runtime::CoordinatorRuntime;

/// An owner at its limit displaces a hundredth of the unused transactional IDs at once, so that the
/// coordinator rarely has to search for them.
const REMOVED_DIVISOR: usize = 100;
/// How often a request tries to get room for a new transactional ID, or for partitions.
const ATTEMPTS_MAX: u32 = 8;
const REMEDY: &str = "raise transactions.ids_max and memory.transaction_bytes_max";

/// The transactions of this broker. Clones share the same state.
///
/// Errors are the codes of the latest request versions. All methods for one transactional ID also
/// fail with NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE and COORDINATOR_LOAD_IN_PROGRESS.
#[derive(Clone, Debug)]
pub struct TransactionCoordinator {
    runtime: CoordinatorRuntime<Transactions>,
    /// The IDs of all producers that this broker initializes, also of those without transactions.
    producer_ids: Arc<ProducerIds>,
    budgets: TransactionBudgets,
    limit_warning: LimitWarning,
    removal_log_limit: Arc<LogRateLimit<ErrorCode>>,
    /// Held while unused transactional IDs are removed, so that concurrent requests do not remove
    /// more than necessary.
    removing: Arc<tokio::sync::Mutex<()>>,
    /// The tasks that write markers. Empty after [`TransactionCoordinator::close`].
    tasks: Arc<Mutex<Tasks>>,
}

impl TransactionCoordinator {
    /// Starts the coordinators of the partitions that this broker leads, and follows the metadata
    /// until [`TransactionCoordinator::close`].
    #[must_use]
    pub fn start(
        config: &BrokerConfig,
        budgets: &StateBudgets,
        metadata: MetadataHandle,
        partitions: Partitions,
        metrics: Arc<Metrics>,
        markers: MarkerSender,
    ) -> Self {
        let (sender, works) = mpsc::unbounded_channel();
        let timeout_ms_max = config.transactions.timeout_max_ms.0;
        let settings = TransactionSettings::new(i32::try_from(timeout_ms_max).unwrap_or(i32::MAX));
        let budgets = TransactionBudgets {
            bytes: budgets.transactions.clone(),
            id_count: budgets.transactional_id_count.clone(),
        };
        let transactions = Transactions::new(settings, budgets.clone(), metrics, sender);
        let runtime = CoordinatorRuntime::start(transactions, metadata, partitions);
        let limit_warning = LimitWarning::new(
            "run `varve txn delete --owner OWNER --dry-run`, or raise transactions.ids_max and memory.transaction_bytes_max",
            budgets.bytes.clone(),
            budgets.id_count.clone(),
        );
        let mut tasks = Tasks::new();
        let writing = markers::run(runtime.clone(), markers, works);
        tasks.spawn_critical("transaction markers", writing);
        Self {
            runtime,
            producer_ids: Arc::default(),
            budgets,
            limit_warning,
            removal_log_limit: Arc::new(LogRateLimit::new(1)),
            removing: Arc::default(),
            tasks: Arc::new(Mutex::new(tasks)),
        }
    }

    /// The partitions whose coordinators have failed to load their logs, and why.
    pub fn failed_loads(&self) -> Vec<(TopicIdPartition, Text)> {
        self.runtime.failed_loads()
    }

    /// Creates the topic for the state of transactions if it does not exist. Returns its number of
    /// partitions.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE when the topic cannot be created now.
    pub async fn ensure(&self) -> Result<i32, ErrorCode> {
        self.runtime.ensure().await
    }

    /// Allocates an ID for a producer of any kind.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE while the controller allocates none.
    pub async fn allocate_producer_id(&self) -> Result<ProducerId, ErrorCode> {
        self.producer_ids.next(self.runtime.metadata()).await.map_err(|error| {
            tracing::warn!(%error, "failed to allocate a producer id");
            ErrorCode::CoordinatorNotAvailable
        })
    }

    /// InitProducerId: returns the producer's identity, and fences the former producer. If the owner
    /// is at its limit, removes those of its transactional IDs and of the abandoned ones that were
    /// not used for the longest time, among those that the client `may_use`.
    ///
    /// # Errors
    /// CONCURRENT_TRANSACTIONS while the last transaction ends, which this request causes if
    /// necessary; PRODUCER_FENCED; INVALID_TRANSACTION_TIMEOUT; INVALID_REQUEST for an invalid
    /// transactional ID; POLICY_VIOLATION if too many are in use.
    pub async fn init(
        &self,
        id: &str,
        init: Init,
        may_use: impl Fn(&str) -> bool,
    ) -> Result<ProducerIdentity, ErrorCode> {
        self.wait_to_write(id, &init.owner).await;
        for _ in 0..ATTEMPTS_MAX {
            let response = self.ask(id, Request::Init(init.clone())).await?;
            if response != Response::Failed(ErrorCode::PolicyViolation)
                || !self.make_room(id, &init.owner, &may_use).await
            {
                return done(response).inspect_err(|error| self.limit_warning.on_error(id, *error));
            }
        }
        // Other requests have taken the room each time, or more must be removed. The client repeats this one.
        self.limit_warning.on_error(id, ErrorCode::PolicyViolation);
        Err(ErrorCode::ConcurrentTransactions)
    }

    /// Unless `owner` may create `new_id`, removes the transactional IDs that it may displace and
    /// that were not used for the longest time. Returns whether another attempt can succeed.
    async fn make_room(
        &self,
        new_id: &str,
        owner: &Owner,
        may_use: &impl Fn(&str) -> bool,
    ) -> bool {
        let _removing = self.removing.lock().await;
        if self.budgets.admits_id(new_id, owner) {
            return true;
        }
        let now = self.runtime.metadata().now().wall;
        // Errors come from partitions that another broker coordinates, or whose log is loading.
        let unused = self.runtime.each(|machine| machine.unused(owner, now)).into_iter().flatten();
        self.remove_oldest(unused.flatten().filter(|(_, id)| may_use(id)).collect(), owner)
    }

    /// Like [`Self::make_room`], for the partitions of a transaction. A broker can add them for the
    /// producer, so the client is unknown. Only other IDs of the same owner are removed.
    async fn make_room_for_partitions(&self, id: &str, partitions: &[(String, i32)]) -> bool {
        let owner = self.runtime.step(id, |machine, _| machine.owner(id)).await;
        let Ok(Some(owner)) = owner else { return false };
        let _removing = self.removing.lock().await;
        if self.budgets.admits_partitions(partitions, &owner) {
            return true;
        }
        let unused = self.runtime.each(|machine| machine.unused_of(&owner)).into_iter().flatten();
        self.remove_oldest(unused.flatten().filter(|(_, other)| **other != *id).collect(), &owner)
    }

    /// Removes the oldest of these transactional IDs for `owner`. Returns false if there are none.
    fn remove_oldest(&self, mut unused: Vec<(TimestampMs, Arc<str>)>, owner: &Owner) -> bool {
        let removed_max = (unused.len() / REMOVED_DIVISOR).max(1);
        if unused.len() > removed_max {
            unused.select_nth_unstable(removed_max);
            unused.truncate(removed_max);
        }
        if unused.is_empty() {
            return false;
        }
        if let Some(suppressed) =
            self.removal_log_limit.check(&ErrorCode::PolicyViolation, clock::monotonic())
        {
            tracing::info!(
                %owner,
                count = unused.len(),
                suppressed,
                "removed unused transactional ids because a limit is reached; to keep them, {REMEDY}"
            );
        }
        self.runtime.step_by_partition(
            unused,
            |(_, id)| id,
            |machine, unused| {
                for (unused_since, id) in unused {
                    machine.remove_unused(&id, unused_since);
                }
            },
        );
        true
    }

    /// Adds partitions to the producer's transaction. Starts a transaction if there is none. The
    /// offsets of a group are a partition of `__consumer_offsets`. If the owner of the ID is at its
    /// limit, removes its unused IDs as [`TransactionCoordinator::init`] does.
    ///
    /// # Errors
    /// CONCURRENT_TRANSACTIONS while the last transaction ends; INVALID_PRODUCER_ID_MAPPING;
    /// PRODUCER_FENCED; POLICY_VIOLATION if the owner of the ID may hold no more memory;
    /// NETWORK_EXCEPTION as for [`TransactionCoordinator::end`].
    pub async fn add_partitions(&self, id: &str, add: AddPartitions) -> Result<(), ErrorCode> {
        self.wait_to_write(id, &add.owner).await;
        self.add_partitions_now(id, add).await
    }

    /// Like [`Self::add_partitions`], for the leader of a partition. It never waits for the owner's
    /// write rate, because the requests of all users share the connection between two brokers.
    ///
    /// # Errors
    /// Also CONCURRENT_TRANSACTIONS while the owner is above that rate.
    pub async fn try_add_partitions(&self, id: &str, add: AddPartitions) -> Result<(), ErrorCode> {
        if self.must_wait_to_write(id).await {
            return Err(ErrorCode::ConcurrentTransactions);
        }
        self.add_partitions_now(id, add).await
    }

    async fn add_partitions_now(&self, id: &str, add: AddPartitions) -> Result<(), ErrorCode> {
        for _ in 0..ATTEMPTS_MAX {
            let response = self.ask(id, Request::AddPartitions(add.clone())).await?;
            if response != Response::Failed(ErrorCode::PolicyViolation)
                || !self.make_room_for_partitions(id, &add.partitions).await
            {
                let added = done(response).map(|_| ());
                return added.inspect_err(|error| self.limit_warning.on_error(id, *error));
            }
        }
        self.limit_warning.on_error(id, ErrorCode::PolicyViolation);
        Err(ErrorCode::ConcurrentTransactions)
    }

    /// Returns for each partition whether it belongs to the ongoing transaction: no error, or
    /// TRANSACTION_ABORTABLE. Adds nothing.
    ///
    /// # Errors
    /// As [`TransactionCoordinator::add_partitions`].
    pub async fn verify_partitions(
        &self,
        id: &str,
        producer: ProducerIdentity,
        partitions: Vec<(String, i32)>,
    ) -> Result<PartitionCodes, ErrorCode> {
        self.runtime.step(id, |machine, _| machine.verify(id, producer, partitions)).await?
    }

    /// EndTxn: commits or aborts the transaction. Returns when the outcome is durable; the markers
    /// follow. The producer has to use the returned identity for its next transaction. With
    /// `bumps_epoch` (`transaction.version` 2), it is a new one.
    ///
    /// # Errors
    /// CONCURRENT_TRANSACTIONS if the transaction has ended and its markers are being written;
    /// INVALID_TXN_STATE if there is no transaction, or it has ended otherwise;
    /// INVALID_PRODUCER_ID_MAPPING; PRODUCER_FENCED; NETWORK_EXCEPTION if the request may belong to an earlier
    /// transaction, and must be repeated on a new connection.
    pub async fn end(&self, id: &str, end: End) -> Result<ProducerIdentity, ErrorCode> {
        // An ongoing transaction ends at once. That costs only a few times what it has written.
        if self.must_wait_to_write(id).await
            && !self.runtime.step(id, |machine, _| machine.is_ongoing(id)).await?
        {
            self.wait_to_write(id, &Owner::Unknown).await;
        }
        let response = self.ask(id, Request::End(end.clone())).await?;
        if response != Response::NeedsProducerId {
            return done(response);
        }
        let fresh = self.allocate_producer_id().await?;
        done(self.ask(id, Request::End(End { fresh: Some(fresh), ..end })).await?)
    }

    /// DescribeTransactions, for one transactional ID.
    ///
    /// # Errors
    /// TRANSACTIONAL_ID_NOT_FOUND.
    pub async fn describe(&self, id: &str) -> Result<TransactionDescription, ErrorCode> {
        self.runtime.step(id, |machine, _| machine.describe(id)).await?
    }

    /// Returns the transactional IDs of all coordinators on this broker.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS if a coordinator is loading its log.
    pub fn list(&self) -> Result<Vec<TransactionListing>, ErrorCode> {
        let mut all = Vec::new();
        for listed in self.runtime.each(|machine| machine.list()) {
            match listed {
                Ok(listed) => all.extend(listed),
                Err(ErrorCode::CoordinatorLoadInProgress) => {
                    return Err(ErrorCode::CoordinatorLoadInProgress);
                }
                // Another broker leads the partition.
                Err(_) => {}
            }
        }
        Ok(all)
    }

    /// The transactional IDs of `owner` that nobody has used for `idle_ms`, from each coordinator.
    pub fn idle(&self, owner: &Owner, idle_ms: i64) -> Vec<Result<Vec<String>, ErrorCode>> {
        let until = self.time_before(idle_ms);
        self.runtime.each(|machine| {
            let idle = machine.unused_of(owner).into_iter().filter(|(since, _)| *since <= until);
            idle.map(|(_, id)| id.to_string()).collect()
        })
    }

    /// Evicts a transactional ID, if [`Self::idle`] still lists it. Does not wait until that is durable.
    ///
    /// # Errors
    /// TRANSACTIONAL_ID_NOT_FOUND, and INVALID_TXN_STATE if it is in use.
    pub async fn delete_idle(
        &self,
        id: &str,
        owner: &Owner,
        idle_ms: i64,
    ) -> Result<(), ErrorCode> {
        let until = self.time_before(idle_ms);
        self.runtime.step(id, |machine, _| machine.remove_idle(id, owner, until)).await?
    }

    fn time_before(&self, ms: i64) -> TimestampMs {
        TimestampMs(self.runtime.metadata().now().wall.0.saturating_sub(ms))
    }

    /// Stops all coordinators. Pending requests receive NOT_COORDINATOR. The next coordinators
    /// write the missing markers.
    pub fn close(&self) {
        self.runtime.close();
        *self.tasks.lock() = Tasks::new();
    }

    /// Waits while too much has been written for the owner of an ID. A new ID belongs to `sender`.
    async fn wait_to_write(&self, id: &str, sender: &Owner) {
        self.runtime.wait_to_write(id, |machine| owner_of(machine, id, sender)).await;
    }

    async fn must_wait_to_write(&self, id: &str) -> bool {
        self.runtime.write_wait_ms(id, |machine| owner_of(machine, id, &Owner::Unknown)).await > 0
    }

    async fn ask(&self, id: &str, request: Request) -> Result<Response, ErrorCode> {
        self.runtime
            .ask(id, |machine, now, token| machine.on_request(now, id, request, token))
            .await
    }
}

fn owner_of(machine: &TransactionMachine, id: &str, sender: &Owner) -> Owner {
    machine.owner(id).unwrap_or_else(|| sender.clone())
}

fn done(response: Response) -> Result<ProducerIdentity, ErrorCode> {
    match response {
        Response::Done(producer) => Ok(producer),
        Response::Failed(error) => Err(error),
        Response::NeedsProducerId => Err(ErrorCode::CoordinatorNotAvailable),
    }
}
