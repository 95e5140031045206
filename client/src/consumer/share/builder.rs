//! The configuration of a share consumer.

use super::consumer::ShareConsumer;
use super::shared::{Shared, State};
use crate::client::Client;
use crate::config::ConfigError;
use crate::error::ConnectError;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

const PREFETCH_DEFAULT: usize = 100;

/// Configures a [`ShareConsumer`]. The lock time, the delivery limit, the backoff, the start and the
/// dead-letter topic are settings of the group.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until build().await"]
pub struct ShareConsumerBuilder {
    client: Client,
    group: String,
    topics: BTreeSet<String>,
    prefetch: usize,
}

impl Client {
    /// Configures a member of the share group `group`. `build().await` starts it.
    pub fn share_consumer(&self, group: impl Into<String>) -> ShareConsumerBuilder {
        ShareConsumerBuilder {
            client: self.clone(),
            group: group.into(),
            topics: BTreeSet::new(),
            prefetch: PREFETCH_DEFAULT,
        }
    }
}

impl ShareConsumerBuilder {
    /// Reads these topics, sharing their records with the other members of the group.
    pub fn subscribe<T: AsRef<str>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.topics.extend(topics.into_iter().map(|topic| topic.as_ref().to_owned()));
        self
    }

    /// How many records the consumer acquires from each broker ahead of their use; 100 by default.
    /// Other members cannot have those, so slow work needs a small number, and fast work a large one.
    pub fn prefetch(mut self, records: usize) -> Self {
        self.prefetch = records;
        self
    }

    /// Starts the consumer. It joins its group and fetches in the background.
    ///
    /// # Errors
    /// [`ConnectError`] without a group, a topic or a prefetch above 0.
    pub async fn build(self) -> Result<ShareConsumer, ConnectError> {
        if self.group.is_empty() || self.topics.is_empty() || self.prefetch == 0 {
            let reason =
                "a share consumer needs a group, subscribe([topic]), and a prefetch above 0";
            return Err(ConfigError::invalid(reason).into());
        }
        let cluster = Arc::clone(self.client.cluster());
        Ok(ShareConsumer::start(Shared {
            member_id: cluster.new_member_id(),
            lane: cluster.new_lane(),
            cluster,
            group: self.group,
            topics: self.topics,
            state: Mutex::new(State { prefetch: self.prefetch, ..State::default() }),
            work: <_>::default(),
            arrived: <_>::default(),
        }))
    }
}
