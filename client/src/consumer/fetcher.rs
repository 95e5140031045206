//! Fetches from one broker, with one request at a time. The application processes records during the next request.
//!
//! While some partitions are not requested because enough of their records are buffered, the broker waits only a few
//! milliseconds for new records. Otherwise a partition without new records would delay the others by `fetch_max_wait`.

use super::ConsumerInner;
use super::state::{FetchContext, FetchPlan};
use crate::clock;
use crate::error::{ErrorContext, RequestError};
use crate::net::{Connection, Lane, LeaderHint, MetadataCache};
use crate::record::TopicPartition;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::backoff::Backoff;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    FetchRequest, FetchResponse,
    fetch::{LeaderIdAndEpoch, NodeEndpoint},
};

/// How long the broker waits for new records while some partitions are not requested.
const HELD_BACK_WAIT: Duration = Duration::from_millis(10);
/// A broker is suspected to be down if its response is this late.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval of metadata requests while a broker is suspected.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The first version of Fetch with topic ids.
const TOPIC_IDS_VERSION: i16 = 13;
/// The highest version whose fields a consumer needs.
const VERSION_MAX: i16 = 17;

/// Runs until it is aborted.
pub(super) async fn run(shared: Arc<ConsumerInner>, broker: i32) {
    let config = shared.cluster.config();
    let backoff = config.backoff();
    let plan = FetchPlan::new(broker, true);
    Fetcher { shared: &shared, broker, plan, backoff }.run().await;
}

struct Fetcher<'a> {
    shared: &'a ConsumerInner,
    broker: i32,
    plan: FetchPlan,
    backoff: Backoff,
}

impl Fetcher<'_> {
    async fn run(mut self) {
        let mut changes = self.shared.changes.subscribe();
        loop {
            changes.mark_seen();
            let Some(connection) = self.connect().await else { continue };
            let metadata = self.shared.check_topic_ids();
            let version = match self.choose_version(&connection, &metadata) {
                Ok(version) => version,
                Err(error) => {
                    self.report(error);
                    self.wait().await;
                    continue;
                }
            };
            if !self.plan_fetch(&metadata) {
                let changed = changes.changed();
                match self.plan.next_at() {
                    Some(at) => {
                        let _ = tokio::time::timeout_at(at, changed).await;
                    }
                    None => {
                        let _ = changed.await;
                    }
                }
                continue;
            }
            match self.fetch(&connection, version).await {
                Ok(response) => self.on_response(response, &metadata).await,
                Err(error) => {
                    self.on_failure();
                    self.report(error);
                    self.wait().await;
                }
            }
        }
    }

    /// Connects to the broker. After a failure, waits and returns `None`.
    async fn connect(&mut self) -> Option<Arc<Connection>> {
        let connecting = self.shared.cluster.connection(self.broker, Lane::Fetch(self.shared.lane));
        let connected = tokio::select! {
            biased;
            connected = connecting => connected,
            never = self.suspect(RESPONSE_TIMEOUT) => match never {},
        };
        match connected {
            Ok(connection) => Some(connection),
            Err(error) => {
                tracing::debug!(broker = self.broker, %error, "failed to connect to broker");
                if error.is_refused() {
                    self.shared.report_transport_error(error.into(), <_>::default());
                }
                self.on_failure();
                self.wait().await;
                None
            }
        }
    }

    /// Chooses the version of the next request. Starts a new plan if it changes between topic names and topic ids.
    fn choose_version(
        &mut self,
        connection: &Connection,
        metadata: &Arc<MetadataCache>,
    ) -> Result<i16, RequestError> {
        let has_ids = self.shared.state.lock().has_topic_ids(metadata);
        let highest = if has_ids { VERSION_MAX } else { TOPIC_IDS_VERSION - 1 };
        let version = connection.version_up_to::<FetchRequest>(highest)?;
        let uses_ids = version >= TOPIC_IDS_VERSION;
        if uses_ids != self.plan.uses_ids() {
            self.plan = FetchPlan::new(self.broker, uses_ids);
        }
        Ok(version)
    }

    /// Returns false if there is nothing to fetch at present.
    fn plan_fetch(&mut self, metadata: &Arc<MetadataCache>) -> bool {
        let mut state = self.shared.state.lock();
        let can_fetch = state.plan_fetch(&mut self.plan, metadata, clock::now());
        let must_notify = std::mem::take(&mut state.must_notify);
        drop(state);
        if must_notify {
            self.shared.bump();
        }
        can_fetch
    }

    async fn fetch(
        &mut self,
        connection: &Connection,
        version: i16,
    ) -> Result<FetchResponse, RequestError> {
        let config = &self.shared.config;
        let wait = if self.plan.is_held_back() {
            HELD_BACK_WAIT.min(config.fetch_max_wait)
        } else {
            config.fetch_max_wait
        };
        let mut request = FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: config.fetch_min_bytes,
            max_bytes: config.fetch_max_bytes,
            isolation_level: config.isolation_level.wire(),
            rack_id: config.client_rack.clone().unwrap_or_default(),
            ..Default::default()
        };
        self.plan.session.request().fill(&mut request);
        let responding = connection.request(version, &request, connection.request_timeout() + wait);
        tokio::select! {
            biased;
            response = responding => response,
            never = self.suspect(wait + RESPONSE_TIMEOUT) => match never {},
        }
    }

    async fn on_response(&mut self, response: FetchResponse, metadata: &MetadataCache) {
        let code = ErrorCode::from_code(response.error_code);
        if code == ErrorCode::None {
            self.backoff.reset();
            self.plan.session.on_response(response.session_id);
            self.take_records(response, metadata);
            return;
        }
        tracing::debug!(broker = self.broker, error = %code, "fetch session reset");
        self.plan.session.reset();
        let is_about_session = matches!(
            code,
            ErrorCode::FetchSessionIdNotFound
                | ErrorCode::InvalidFetchSessionEpoch
                | ErrorCode::FetchSessionTopicIdError
        );
        if !is_about_session {
            self.shared.state.lock().must_refresh = true;
            self.shared.bump();
            self.wait().await;
        }
    }

    /// Processes the response, one partition at a time.
    fn take_records(&self, response: FetchResponse, metadata: &MetadataCache) {
        let shared = self.shared;
        let config = shared.cluster.config();
        let now = clock::now();
        let mut hints = Vec::new();
        for topic in response.responses {
            let Some(name) = self.plan.topic_name(topic.topic_id, &topic.topic) else { continue };
            for data in topic.partitions {
                let mut state = shared.state.lock();
                let Some(asked) = state.requested(&self.plan, name, data.partition_index) else {
                    continue;
                };
                let endpoints = &response.node_endpoints;
                hints.extend(leader_hint(&asked.at, &data.current_leader, endpoints));
                let context = FetchContext {
                    broker: self.broker,
                    is_leader: metadata.leader(name, data.partition_index) == Some(self.broker),
                    is_read_committed: shared.config.isolation_level.wire() == 1,
                    preference: config.metadata_max_age,
                    backoff: config.backoff(),
                };
                state.on_fetch_response(&asked, data, context, now);
            }
        }
        shared.cluster.apply_hints(&hints);
        let mut state = shared.state.lock();
        let must_notify = std::mem::take(&mut state.must_notify);
        let is_recv_ready = state.is_recv_ready();
        drop(state);
        if must_notify {
            shared.bump();
        }
        if is_recv_ready {
            shared.wake();
        }
    }

    /// Refreshes metadata from other brokers if a broker has not responded within `after`. Once there
    /// is a new leader, the driver ends this fetcher.
    async fn suspect(&self, after: Duration) -> Infallible {
        tokio::time::sleep(after).await;
        loop {
            self.shared.cluster.suspect(self.broker);
            self.shared.state.lock().on_broker_failure(self.broker);
            self.shared.bump();
            tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
        }
    }

    /// The broker may have missed the last request, and may not lead its partitions any more.
    fn on_failure(&mut self) {
        self.plan.session.reset();
        self.shared.state.lock().on_broker_failure(self.broker);
        self.shared.bump();
    }

    fn report(&self, error: RequestError) {
        let context = ErrorContext { broker: Some(self.broker), ..Default::default() };
        self.shared.report_transport_error(error, context);
    }

    async fn wait(&mut self) {
        tokio::time::sleep(self.backoff.next(self.shared.cluster.jitter())).await;
    }
}

/// The leader of a partition, if the response names one.
fn leader_hint(
    at: &TopicPartition,
    leader: &LeaderIdAndEpoch,
    endpoints: &[NodeEndpoint],
) -> Option<LeaderHint> {
    if leader.leader_id < 0 || leader.leader_epoch < 0 {
        return None;
    }
    let endpoint = endpoints.iter().find(|node| node.node_id == leader.leader_id);
    Some(LeaderHint {
        topic: Arc::clone(&at.topic),
        partition: at.partition,
        leader: leader.leader_id,
        leader_epoch: leader.leader_epoch,
        endpoint: endpoint.map(|node| (node.host.clone(), node.port, node.rack.clone())),
    })
}
