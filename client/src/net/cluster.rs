//! The connections to all brokers, one for each broker and lane, and the metadata of the cluster.

mod any_broker;
mod cluster_id;
mod connections;
mod lookup;
mod moved;
mod slot;

use super::address::Address;
use super::connection::Connection;
use super::connector::Connector;
use super::environment::Environment;
use super::erased::{ErasedRequest, ErasedResponse};
use super::metadata::{LeaderHint, MetadataCache};
use crate::clock::Instant;
use crate::config::{ClientConfig, Transport};
use crate::error::{ConnectError, ConnectHint, RequestError};
use crate::watch;
use futures_core::future::BoxFuture;
use parking_lot::Mutex;
use slot::Slot;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use varve_protocol::backoff::Jitter;
use varve_protocol::wire::Request;

pub(crate) use lookup::MISSING_TOPIC_TIMEOUT;

/// The recipient of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target<'a> {
    /// Any broker. Several may receive the request, so it must be idempotent.
    Any,
    /// The controller.
    Controller,
    /// This one.
    Broker(i32),
    /// The one that coordinates a group.
    GroupCoordinator(&'a str),
    /// The one that coordinates the transactions of a transactional ID.
    TransactionCoordinator(&'a str),
    /// The one that leads a partition.
    Leader {
        /// Its topic.
        topic: &'a str,
        /// Its number.
        partition: i32,
    },
}

impl fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Any => f.write_str("the cluster"),
            Target::Controller => f.write_str("the controller"),
            Target::Broker(broker) => write!(f, "broker {broker}"),
            Target::GroupCoordinator(group) => write!(f, "the coordinator of group {group}"),
            Target::TransactionCoordinator(id) => {
                write!(f, "the coordinator of transactional id {id}")
            }
            Target::Leader { topic, partition } => write!(f, "the leader of {topic}-{partition}"),
        }
    }
}

/// A response, the connection that it came over, and its version.
type Answer<T = ErasedResponse> = (T, Arc<Connection>, i16);

/// Brokers respond in order on each connection, so requests that may wait have a connection of
/// their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Requests that are answered at once.
    Shared,
    /// Produce requests of one producer; the second number identifies the lane of a partition.
    Produce(u32, u32),
    /// Fetches of one consumer.
    Fetch(u32),
    /// Group requests of one consumer: joining waits for others.
    Group(u32),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Peer {
    Bootstrap(Address),
    Broker(i32),
}

/// Stands for a broker that is not known yet, as in Kafka's protocol.
const NO_BROKER: i32 = -1;

/// Connections and metadata, shared by everything made from one client.
#[derive(Debug)]
pub(crate) struct Cluster {
    config: ClientConfig,
    environment: Environment,
    connector: Arc<Connector>,
    bootstrap: Vec<Address>,
    /// In order, so that they are closed in an order that does not depend on chance.
    slots: Mutex<BTreeMap<(Peer, Lane), Arc<Slot>>>,
    /// Brokers that did not respond, and until when other brokers are preferred.
    suspects: Mutex<HashMap<i32, Instant>>,
    /// Of the latest request that any broker could answer.
    response_time: Mutex<Duration>,
    metadata: watch::Sender<Arc<MetadataCache>>,
    /// Group to broker.
    coordinators: Mutex<HashMap<String, i32>>,
    /// Transactional ID to broker.
    transaction_coordinators: Mutex<HashMap<String, i32>>,
    /// Held during a metadata request, so that concurrent callers share it.
    refresh_lock: tokio::sync::Mutex<()>,
    next_lane: AtomicU32,
}

impl Cluster {
    /// Fetches the metadata from the first bootstrap broker that responds.
    pub(crate) async fn connect(
        config: ClientConfig,
        environment: Environment,
    ) -> Result<Arc<Self>, ConnectError> {
        config.validate()?;
        let (named, bootstrap) = Address::parse_list(&config.bootstrap_servers)?;
        let connector = Connector::new(named.unwrap_or(config.transport), &config, &environment)?;
        let cluster = Arc::new(Cluster {
            config,
            environment,
            connector: Arc::new(connector),
            bootstrap,
            slots: Mutex::default(),
            suspects: Mutex::default(),
            response_time: Mutex::default(),
            metadata: watch::Sender::new(Arc::default()),
            coordinators: Mutex::default(),
            transaction_coordinators: Mutex::default(),
            refresh_lock: tokio::sync::Mutex::default(),
            next_lane: AtomicU32::new(0),
        });
        cluster.refresh(Some(&BTreeSet::new()), false).await.map_err(|error| match error {
            RequestError::Connect(error) => error,
            RequestError::Disconnected { address, reason, hint }
                if cluster.connector.authenticator.is_none() =>
            {
                let reason = format!(
                    "disconnected at the first request, the listener may require a login: {reason}"
                );
                let hint = hint.or(Some(ConnectHint::MayRequireLogin));
                ConnectError::Unreachable { address, reason, hint }
            }
            error => {
                ConnectError::Setup { what: "fetching cluster metadata", source: Arc::new(error) }
            }
        })?;
        Ok(cluster)
    }

    pub(crate) fn config(&self) -> &ClientConfig {
        &self.config
    }

    /// What carries the connections.
    pub(crate) fn transport(&self) -> Transport {
        self.connector.transport()
    }

    /// `request_timeout` as requests carry it.
    pub(crate) fn timeout_ms(&self) -> i32 {
        i32::try_from(self.config.request_timeout.as_millis()).unwrap_or(i32::MAX)
    }

    pub(crate) fn jitter(&self) -> Jitter {
        // The upper 53 bits fill a float's mantissa.
        Jitter((self.random() >> 11) as f64 / (1u64 << 53) as f64)
    }

    /// 64 random bits.
    pub(crate) fn random(&self) -> u64 {
        self.environment.draw()
    }

    /// The ID that a member of a consumer group or a share group keeps for its lifetime.
    pub(crate) fn new_member_id(&self) -> String {
        format!("{:016x}{:016x}", self.random(), self.random())
    }

    /// Milliseconds since 1970.
    pub(crate) fn wall_ms(&self) -> i64 {
        self.environment.wall_ms()
    }

    /// A number for the lanes of one producer or consumer.
    pub(crate) fn new_lane(&self) -> u32 {
        self.next_lane.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn metadata(&self) -> Arc<MetadataCache> {
        Arc::clone(&self.metadata.borrow())
    }

    /// Watches the metadata.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<MetadataCache>> {
        self.metadata.subscribe()
    }

    /// Applies leaders from the response to another request. The caller still refreshes the
    /// metadata, because a hint for a partition that the cache lacks has no effect.
    pub(crate) fn apply_hints(&self, hints: &[LeaderHint]) {
        if hints.is_empty() {
            return;
        }
        self.metadata.send_if_modified(|metadata| {
            let mut next = (**metadata).clone();
            let mut has_changed = false;
            for hint in hints {
                has_changed |= next.apply_hint(hint);
            }
            if has_changed {
                *metadata = Arc::new(next);
            }
            has_changed
        });
    }

    /// Closes and removes the connections of unused lanes.
    pub(crate) fn close_lanes(&self, is_unused: impl Fn(Lane) -> bool) {
        self.slots.lock().retain(|(_, lane), _| !is_unused(*lane));
    }

    /// Sends a request to `target` over the shared lane, and waits for the answer. Fails with
    /// [`RequestError::Moved`] if another broker takes over while the one that was asked is silent.
    pub(crate) async fn ask<R: Request>(
        &self,
        target: Target<'_>,
        build: impl Fn(i16) -> R + Sync,
        deadline: Instant,
    ) -> Result<Answer<R::Response>, RequestError> {
        let (response, connection, version) = self.ask_erased(target, &build, deadline).await?;
        Ok((response.downcast::<R>(), connection, version))
    }

    /// As [`Self::ask`]. Without the box, each crate that awaits the future would compile it again.
    pub(crate) fn ask_erased<'a>(
        &'a self,
        target: Target<'a>,
        request: &'a dyn ErasedRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Answer, RequestError>> {
        let asking = async move {
            if matches!(target, Target::Any) {
                return self.ask_any(request).await;
            }
            let located = self.locate(target).await?;
            let is_sent = AtomicBool::new(false);
            let requesting = async {
                let connection = match located {
                    Some(broker) => self.connection(broker, Lane::Shared).await?,
                    // Any broker forwards the request, or returns why it cannot be served.
                    None => self.any_connection().await?,
                };
                is_sent.store(true, Ordering::Relaxed);
                request_over(connection, request).await
            };
            let broker = located.unwrap_or(NO_BROKER);
            let mut result = self.response_unless_moved(target, broker, requesting).await;
            if let Err(RequestError::Moved { was_sent, .. }) = &mut result {
                *was_sent = is_sent.load(Ordering::Relaxed);
            }
            result
        };
        Box::pin(async move {
            tokio::time::timeout_at(deadline, asking).await.unwrap_or_else(|_| {
                Err(RequestError::TimedOut {
                    address: target.to_string(),
                    api: request.api().name().to_owned(),
                    timeout: self.config.api_timeout,
                })
            })
        })
    }

    /// Drops outdated metadata about `target`, so that the next attempt fetches it again.
    pub(crate) fn forget(&self, target: Target<'_>) {
        match target {
            Target::GroupCoordinator(group) => self.forget_coordinator(group),
            Target::TransactionCoordinator(id) => {
                self.transaction_coordinators.lock().remove(id);
            }
            Target::Leader { topic, .. } => self.mark_stale(topic),
            Target::Controller => {
                self.metadata.send_if_modified(|metadata| {
                    if metadata.controller.is_some() {
                        Arc::make_mut(metadata).controller = None;
                    }
                    false
                });
            }
            Target::Any | Target::Broker(_) => {}
        }
    }

    pub(crate) fn forget_coordinator(&self, group: &str) {
        self.coordinators.lock().remove(group);
    }

    fn mark_stale(&self, topic: &str) {
        self.metadata.send_if_modified(|metadata| {
            Arc::make_mut(metadata).mark_stale(topic);
            false
        });
    }
}

/// Sends a request in the highest version that both sides support. The deadline of a caller must not
/// shorten the timeout, because that closes a connection which other callers use.
async fn request_over(
    connection: Arc<Connection>,
    request: &dyn ErasedRequest,
) -> Result<Answer, RequestError> {
    let version = request.version(&connection)?;
    let timeout = connection.request_timeout();
    let submit = || request.submit(&connection, version);
    let bytes = connection.exchange(request.api(), &submit, timeout).await?;
    Ok((request.decode(&connection, version, bytes)?, connection, version))
}
