//! Access to the metadata for the rest of the broker.
//!
//! Reading loads a pointer. Changes go through one writer (see `writer`). A change returns once it
//! is durable, published, and its logs are ready.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast, mpsc, oneshot, watch};
use varve_controller::plan::{NewTopic, ProducerIdBlock, TopicError};
use varve_controller::{
    AllocateProducerIds, Change, ChangeError, CreateTopics, CreatedTopic, Heartbeat,
    HeartbeatOutcome, Loads,
};
use varve_metadata::topic_config::{ConfigLayers, StaticConfig};
use varve_metadata::{
    BrokerImage, CONSUMER_OFFSETS, Delta, FencedSince, MetadataImage, TRANSACTION_STATE, TopicImage,
};
use varve_net::peers::LogExtent;
use varve_partition::cluster_clock::ClusterClock;
use varve_partition::metadata_lease::MetadataLease;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::Actor;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, MonotonicMs, Now};
use varve_replication::quorum::QuorumStatus;
use varve_runtime::clock;

use super::event_log::EventLog;
use super::gateway::ControllerGateway;
use super::queued_change::{QueuedChange, queued};
use super::quorum_metrics::QuorumMetrics;

/// Updates that a slow subscriber may miss before it has to read the whole image.
const UPDATES_MAX: usize = 1_024;
/// Changes that may be queued for the writer. Beyond this, callers wait.
pub(super) const CHANGES_MAX: usize = 1_024;

/// Clones share the same state.
#[derive(Debug, Clone)]
pub struct MetadataHandle {
    pub(super) shared: Arc<MetadataState>,
    pub(super) commands: mpsc::Sender<Command>,
    /// The client for whom this handle submits changes.
    actor: Option<Arc<Actor>>,
}

/// What the handle, the writer and the publisher share.
#[derive(Debug)]
pub(super) struct MetadataState {
    pub(super) image: ArcSwap<MetadataImage>,
    /// Invariant: never older than `image`.
    pub(super) committed: ArcSwap<MetadataImage>,
    pub(super) updates: broadcast::Sender<Arc<MetadataUpdate>>,
    pub(super) broker_id: BrokerId,
    pub(super) fixed: StaticConfig,
    /// Forwards changes to a controller on another broker.
    pub(super) gateway: OnceLock<Weak<dyn ControllerGateway>>,
    /// The controller, as far as this broker knows.
    pub(super) controller: watch::Receiver<Option<BrokerId>>,
    pub(super) status: watch::Receiver<Arc<QuorumStatus>>,
    /// The last log entry that is part of the image.
    pub(super) applied: watch::Sender<u64>,
    pub(super) metrics: Arc<QuorumMetrics>,
    /// Guards the priority input; held briefly.
    pub(super) priority_input: Mutex<PriorityInput>,
    /// Signals that the creation of missing logs is to be tried again.
    pub(super) retry_due: Notify,
    /// Guards the list; held for a lookup.
    pub(super) fenced_since: Mutex<FencedSince>,
    pub(super) events: Arc<EventLog>,
    /// When the other members of the quorum last sent a message while this broker was the leader.
    /// Held for a lookup.
    pub(super) contacts: Mutex<BTreeMap<BrokerId, Contact>>,
    /// What heartbeats have reported to this broker as the controller. Held for a report or a copy.
    loads: Mutex<Loads>,
    /// When a client has last changed the voters through this broker. Held for a copy.
    pub(super) voters_edited_at: Mutex<Option<MonotonicMs>>,
    clock: Arc<ClusterClock>,
    pub(super) lease: Arc<MetadataLease>,
}

/// The last messages of another member of the quorum.
#[derive(Debug, Clone, Copy)]
pub struct Contact {
    pub at: MonotonicMs,
    /// The last message at a time when it had all committed entries.
    pub caught_up_at: Option<MonotonicMs>,
}

/// A new image, and its difference from the previous one.
#[derive(Debug)]
pub struct MetadataUpdate {
    pub image: Arc<MetadataImage>,
    pub delta: Delta,
}

/// A command for the metadata thread.
#[derive(Debug)]
pub(super) enum Command {
    Change(Box<dyn QueuedChange>),
    Messages(BrokerId, Vec<Bytes>),
    /// There is new input in [`PriorityInput`].
    Wake,
    Heartbeat(Heartbeat, oneshot::Sender<HeartbeatOutcome>),
    TransferLeadership(BrokerId),
    /// Transfer leadership of the quorum to the most suitable voter.
    ResignLeadership,
    Stop,
}

/// Input for the metadata thread that bypasses the command queue: it is never dropped and does not
/// wait for queued commands. Bounded by the number of brokers.
#[derive(Debug, Default)]
pub(super) struct PriorityInput {
    /// Brokers whose processes have died, with the epoch of their registration if it is known.
    pub(super) lost: BTreeMap<BrokerId, Option<BrokerEpoch>>,
    /// Brokers that have connected, and how far their logs go.
    pub(super) logs: BTreeMap<BrokerId, LogExtent>,
}

/// A topic that the broker itself uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InternalTopic {
    /// `__consumer_offsets`.
    ConsumerOffsets,
    /// `__transaction_state`.
    TransactionState,
}

impl InternalTopic {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ConsumerOffsets => CONSUMER_OFFSETS,
            Self::TransactionState => TRANSACTION_STATE,
        }
    }

    /// The request that creates it, with Kafka's settings. The controller chooses the number of
    /// replicas.
    #[must_use]
    pub fn new_topic(self, layers: &ConfigLayers<'_>) -> NewTopic {
        let prefix = match self {
            Self::ConsumerOffsets => "offsets.topic",
            Self::TransactionState => "transaction.state.log",
        };
        let setting = |name: &str| layers.broker_integer(&format!("{prefix}.{name}"));
        let config = |name: &str, value: String| (name.to_owned(), Some(value));
        let configs = vec![
            config("compression.type", "producer".to_owned()),
            config("segment.bytes", setting("segment.bytes").to_string()),
        ];
        NewTopic {
            partition_count: i32::try_from(setting("num.partitions")).ok(),
            configs,
            ..NewTopic::named(self.name())
        }
    }
}

/// Why a required topic is not available.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EnsureTopicError {
    /// It cannot be created.
    #[error(transparent)]
    Topic(#[from] TopicError),
    /// The controller accepts no change.
    #[error(transparent)]
    Change(#[from] ChangeError),
}

impl EnsureTopicError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Topic(error) => error.code(),
            Self::Change(error) => error.code(),
        }
    }
}

impl MetadataHandle {
    pub(super) fn new(
        image: Arc<MetadataImage>,
        broker_id: BrokerId,
        fixed: StaticConfig,
        controller: watch::Receiver<Option<BrokerId>>,
        status: watch::Receiver<Arc<QuorumStatus>>,
        metrics: Arc<QuorumMetrics>,
        events: Arc<EventLog>,
    ) -> (Self, mpsc::Receiver<Command>, Arc<MetadataState>) {
        let (commands, receiver) = mpsc::channel(CHANGES_MAX);
        let (updates, _) = broadcast::channel(UPDATES_MAX);
        let committed = ArcSwap::new(Arc::clone(&image));
        let image = ArcSwap::new(image);
        let gateway = OnceLock::new();
        let applied = watch::Sender::new(0);
        let shared = MetadataState {
            image,
            committed,
            updates,
            broker_id,
            fixed,
            gateway,
            controller,
            status,
            applied,
            metrics,
            priority_input: Mutex::default(),
            retry_due: Notify::new(),
            fenced_since: Mutex::default(),
            events,
            contacts: Mutex::default(),
            loads: Mutex::default(),
            voters_edited_at: Mutex::default(),
            clock: Arc::default(),
            lease: Arc::default(),
        };
        let shared = Arc::new(shared);
        (Self { shared: shared.clone(), commands, actor: None }, receiver, shared)
    }

    /// A handle whose changes are listed in the history as those of this client.
    pub fn acting_for(&self, actor: Actor) -> Self {
        Self { actor: Some(Arc::new(actor)), ..self.clone() }
    }

    /// Triggers another attempt to create missing logs and delete removed ones, without waiting for it.
    pub fn retry_logs(&self) {
        self.shared.retry_due.notify_one();
    }

    /// The current image, to keep.
    #[must_use]
    pub fn image(&self) -> Arc<MetadataImage> {
        self.shared.image.load_full()
    }

    /// The current image for a short read. Cheaper than [`Self::image`]; do not hold it across an
    /// await.
    #[must_use]
    pub fn load(&self) -> Guard<Arc<MetadataImage>> {
        self.shared.image.load()
    }

    /// The newest image that this broker has received. It can be seconds ahead of [`Self::image`]
    /// while logs are created, so use it only for decisions that need no log.
    #[must_use]
    pub fn committed(&self) -> Arc<MetadataImage> {
        self.shared.committed.load_full()
    }

    /// Whether clients see this broker in the metadata: it is alive, or was until recently.
    pub fn is_listed(&self, broker: &BrokerImage) -> bool {
        self.shared.fenced_since.lock().is_listed(broker, clock::monotonic())
    }

    pub fn fenced_since(&self) -> FencedSince {
        self.shared.fenced_since.lock().clone()
    }

    pub fn loads(&self) -> &Mutex<Loads> {
        &self.shared.loads
    }

    pub fn events(&self) -> &EventLog {
        &self.shared.events
    }

    pub fn contact(&self, member: BrokerId) -> Option<Contact> {
        self.shared.contacts.lock().get(&member).copied()
    }

    /// The comparison of this broker's wall clock with those of the other brokers.
    #[must_use]
    pub fn clock(&self) -> &Arc<ClusterClock> {
        &self.shared.clock
    }

    /// The time for everything that is stored; see [`ClusterClock::correct`].
    pub fn now(&self) -> Now {
        self.clock().correct(clock::both())
    }

    pub fn lease(&self) -> &Arc<MetadataLease> {
        &self.shared.lease
    }

    /// Whether data may expire now: the wall clock is right, and the settings are current.
    pub fn allows_expiry(&self) -> bool {
        let now = clock::both();
        self.clock().is_trusted(now) && self.lease().holds(now.monotonic)
    }

    #[must_use]
    pub fn broker_id(&self) -> BrokerId {
        self.shared.broker_id
    }

    /// The settings of this broker's configuration file, under Kafka's names.
    #[must_use]
    pub fn fixed(&self) -> &StaticConfig {
        &self.shared.fixed
    }

    /// The configuration layers below a topic's own values, for this broker.
    #[must_use]
    pub fn layers<'a>(&'a self, image: &'a MetadataImage) -> ConfigLayers<'a> {
        image.config_layers(Some(self.shared.broker_id), &self.shared.fixed)
    }

    /// Subscribes to all later updates. A receiver that falls too far behind gets an error and has
    /// to read [`Self::image`] again.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<MetadataUpdate>> {
        self.shared.updates.subscribe()
    }

    /// Submits a change and waits until it is decided, durable and applied. Dropping the future
    /// does not cancel the change.
    ///
    /// # Errors
    /// [`ChangeError`] when the whole request failed; what is wrong with its items is in the
    /// outcome. After [`ChangeError::StoreFailed`] it may show up after a restart.
    pub async fn submit<C: Change>(&self, change: C) -> Result<C::Outcome, ChangeError> {
        let (change, responded) =
            queued(change, self.actor.as_deref().cloned().unwrap_or_default(), self.now().wall);
        let sent = self.commands.send(Command::Change(change)).await;
        sent.map_err(|_| ChangeError::ShuttingDown)?;
        responded.await.map_err(|_| ChangeError::ShuttingDown)?
    }

    /// Creates topics, also if another broker is the controller.
    ///
    /// # Errors
    /// As [`Self::submit`]; each topic has its own result.
    pub async fn create_topics(
        &self,
        topics: Vec<NewTopic>,
        validate_only: bool,
    ) -> Result<Vec<Result<CreatedTopic, TopicError>>, ChangeError> {
        if let Some(gateway) = self.gateway().filter(|_| !validate_only) {
            return gateway
                .create_topics(topics, self.actor.as_deref().cloned().unwrap_or_default())
                .await;
        }
        self.submit(CreateTopics { topics, validate_only }).await
    }

    /// A block of producer ids that is never handed out twice, even after a crash.
    ///
    /// # Errors
    /// As [`Self::submit`].
    pub(crate) async fn allocate_producer_ids(&self) -> Result<ProducerIdBlock, ChangeError> {
        if let Some(gateway) = self.gateway() {
            return gateway.allocate_producer_ids().await;
        }
        self.submit(AllocateProducerIds(self.shared.broker_id)).await
    }

    /// Returns the internal topic, and creates it if it does not exist.
    ///
    /// # Errors
    /// [`EnsureTopicError`] when it does not exist and cannot be created.
    pub async fn ensure_internal_topic(
        &self,
        topic: InternalTopic,
    ) -> Result<Arc<TopicImage>, EnsureTopicError> {
        let request = topic.new_topic(&self.layers(&self.load()));
        self.ensure_topic(request).await
    }

    /// Returns the topic with the name in the request, and creates it if it does not exist.
    ///
    /// # Errors
    /// [`EnsureTopicError`] when it does not exist and cannot be created.
    pub async fn ensure_topic(
        &self,
        request: NewTopic,
    ) -> Result<Arc<TopicImage>, EnsureTopicError> {
        if let Some(topic) = self.load().topic(&request.name) {
            return Ok(topic.clone());
        }
        let name = request.name.clone();
        let mut results = self.create_topics(vec![request], false).await?;
        match results.pop().unwrap_or(Err(TopicError::UnknownTopic)) {
            // Another request created it first.
            Ok(_) | Err(TopicError::Exists(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let image = self.load();
        Ok(image.topic(&name).cloned().ok_or(TopicError::UnknownTopic)?)
    }

    /// Stops the writer and the publisher once all submitted changes are done. Later changes are
    /// rejected.
    pub async fn shutdown(&self) {
        // An error means that the writer has already ended.
        let _ = self.commands.send(Command::Stop).await;
    }
}
