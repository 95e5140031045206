//! Requests for leaders and coordinators.

use super::super::address::Address;
use super::super::connection::Connection;
use super::super::metadata::{Broker, MetadataCache, TopicMetadata};
use super::{Cluster, cluster_id};
use crate::clock;
use crate::error::{ConnectError, RequestError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    FindCoordinatorRequest, MetadataRequest, metadata::MetadataRequestTopic,
};

/// How long a topic or partition that a broker does not know may only be new to it. Metadata
/// reaches all brokers within a second, unless a broker is restarting or a controller is being
/// elected.
pub(crate) const MISSING_TOPIC_TIMEOUT: Duration = Duration::from_secs(3);

/// What a coordinator is for, as FindCoordinator numbers it.
#[derive(Debug, Clone, Copy)]
enum CoordinatorKind {
    Group = 0,
    Transaction = 1,
}

impl Cluster {
    /// The broker that coordinates a group.
    pub(crate) async fn coordinator(&self, group: &str) -> Result<i32, RequestError> {
        self.find_coordinator(CoordinatorKind::Group, group).await
    }

    /// The broker that coordinates the transactions of a transactional ID.
    pub(super) async fn transaction_coordinator(&self, id: &str) -> Result<i32, RequestError> {
        self.find_coordinator(CoordinatorKind::Transaction, id).await
    }

    async fn find_coordinator(
        &self,
        kind: CoordinatorKind,
        key: &str,
    ) -> Result<i32, RequestError> {
        let coordinators = match kind {
            CoordinatorKind::Group => &self.coordinators,
            CoordinatorKind::Transaction => &self.transaction_coordinators,
        };
        if let Some(coordinator) = coordinators.lock().get(key) {
            return Ok(*coordinator);
        }
        let deadline = clock::now() + self.config.api_timeout;
        let mut backoff = self.config.backoff();
        loop {
            let build = |version: i16| {
                let key_type = kind as i8;
                if version >= 4 {
                    let coordinator_keys = vec![key.to_owned()];
                    FindCoordinatorRequest { key_type, coordinator_keys, ..Default::default() }
                } else {
                    FindCoordinatorRequest { key_type, key: key.to_owned(), ..Default::default() }
                }
            };
            let (response, connection, version) = self.ask_any(&build).await?;
            let response = response.downcast::<FindCoordinatorRequest>();
            let (code, node, host, port) = if version >= 4 {
                match response.coordinators.into_iter().next() {
                    Some(found) => (found.error_code, found.node_id, found.host, found.port),
                    None => (ErrorCode::CoordinatorNotAvailable.code(), -1, String::new(), -1),
                }
            } else {
                (response.error_code, response.node_id, response.host, response.port)
            };
            match ErrorCode::from_code(code) {
                ErrorCode::None => {
                    self.add_broker(node, host, port);
                    coordinators.lock().insert(key.to_owned(), node);
                    return Ok(node);
                }
                code if code.is_retriable() => {
                    // This broker may be partitioned from the others.
                    connection.broker().into_iter().for_each(|broker| self.suspect(broker));
                    let wait = backoff.next(self.jitter());
                    if clock::now() + wait >= deadline {
                        return Err(refused(kind, &connection, code));
                    }
                    tokio::time::sleep(wait).await;
                }
                code => return Err(refused(kind, &connection, code)),
            }
        }
    }

    /// Adds a coordinator that the metadata does not contain yet.
    fn add_broker(&self, node: i32, host: String, port: i32) {
        let Ok(port) = u16::try_from(port) else { return };
        let address = Address { host, port };
        self.metadata.send_if_modified(|metadata| {
            let is_known =
                metadata.brokers.get(&node).is_some_and(|known| known.address == address);
            if !is_known {
                let rack = None;
                Arc::make_mut(metadata).brokers.insert(node, Broker { address, rack });
            }
            false
        });
    }

    /// Fetches missing or stale metadata of topics.
    pub(crate) async fn ensure_topic_metadata(
        &self,
        topics: BTreeSet<&str>,
    ) -> Result<Arc<MetadataCache>, RequestError> {
        let metadata = self.metadata();
        let oldest = clock::now().checked_sub(self.config.metadata_max_age);
        let is_fresh = |topic: &Arc<TopicMetadata>| {
            topic.is_ready()
                && !topic.is_stale
                && oldest.is_none_or(|oldest| topic.fetched_at >= oldest)
        };
        if topics.iter().all(|name| metadata.topic(name).is_some_and(is_fresh)) {
            return Ok(metadata);
        }
        self.refresh(Some(&topics), false).await
    }

    /// Fetches the metadata of topics (`None`: of all). Concurrent callers share a request that
    /// started after their call.
    pub(crate) async fn refresh(
        &self,
        topics: Option<&BTreeSet<&str>>,
        allow_auto_create: bool,
    ) -> Result<Arc<MetadataCache>, RequestError> {
        let generation = self.metadata().generation;
        let _refreshing = self.refresh_lock.lock().await;
        let metadata = self.metadata();
        let is_answered = topics.is_some_and(|topics| {
            topics
                .iter()
                .all(|name| metadata.topic(name).is_some_and(|topic| topic.generation > generation))
        });
        // Without topics, any answer is one about the brokers.
        if is_answered && metadata.generation > generation {
            return Ok(metadata);
        }
        let build = |_version| MetadataRequest {
            topics: topics.map(|topics| {
                topics
                    .iter()
                    .map(|name| MetadataRequestTopic {
                        name: Some((*name).to_owned()),
                        ..Default::default()
                    })
                    .collect()
            }),
            allow_auto_topic_creation: allow_auto_create,
            ..Default::default()
        };
        let (response, connection, _) = self.ask_any(&build).await?;
        let response = response.downcast::<MetadataRequest>();
        if let Some(expected) = &metadata.cluster_id {
            // The connection may be older than the first cluster ID.
            let compared = cluster_id::compare(&connection, expected, &response);
            compared.map_err(cluster_id::as_unreachable)?;
        }
        self.metadata.send_modify(|metadata| {
            Arc::make_mut(metadata).apply(response, topics.is_none(), clock::now());
        });
        Ok(self.metadata())
    }
}

/// The error if a broker returns no coordinator.
fn refused(kind: CoordinatorKind, connection: &Connection, code: ErrorCode) -> RequestError {
    RequestError::Connect(ConnectError::Rejected {
        what: match kind {
            CoordinatorKind::Group => "finding the group coordinator",
            CoordinatorKind::Transaction => "finding the transaction coordinator",
        },
        code,
        message: Some(format!("from {}", connection.address())),
    })
}
