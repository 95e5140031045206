//! The configuration of a consumer.

use super::Consumer;
use crate::client::Client;
use crate::config::{
    AssignmentStrategy, CommitPolicy, ConfigError, ConsumerConfig, GroupProtocol, IsolationLevel,
    OffsetReset,
};
use crate::error::ConnectError;
use crate::record::TopicPartition;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Configures a [`Consumer`]. [`ConsumerConfig`] documents each setting.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until build().await"]
pub struct ConsumerBuilder {
    client: Client,
    group: String,
    topics: BTreeSet<Arc<str>>,
    partitions: BTreeSet<TopicPartition>,
    config: ConsumerConfig,
    /// The first invalid property. `build` returns it.
    error: Option<ConfigError>,
}

impl Client {
    /// Configures a consumer in group `group`. `build().await` starts it.
    ///
    /// With an empty name the consumer has no group: it reads the partitions that
    /// [`assign`](ConsumerBuilder::assign) names, and commits nothing.
    pub fn consumer(&self, group: impl Into<String>) -> ConsumerBuilder {
        ConsumerBuilder {
            client: self.clone(),
            group: group.into(),
            topics: BTreeSet::new(),
            partitions: BTreeSet::new(),
            config: ConsumerConfig::default(),
            error: None,
        }
    }
}

impl ConsumerBuilder {
    /// Reads these topics, sharing their partitions with the other members of the group.
    pub fn subscribe<T: AsRef<str>>(mut self, topics: impl IntoIterator<Item = T>) -> Self {
        self.topics.extend(topics.into_iter().map(|topic| Arc::<str>::from(topic.as_ref())));
        self
    }

    /// Reads exactly these partitions, without sharing them. If there is a group, offsets can still be committed.
    pub fn assign<P: Into<TopicPartition>>(
        mut self,
        partitions: impl IntoIterator<Item = P>,
    ) -> Self {
        self.partitions.extend(partitions.into_iter().map(Into::into));
        self
    }

    /// Replaces all settings so far.
    pub fn config(mut self, config: ConsumerConfig) -> Self {
        self.config = config;
        self
    }

    /// Where to start if there is no committed offset.
    pub fn auto_offset_reset(mut self, reset: OffsetReset) -> Self {
        self.config.auto_offset_reset = reset;
        self
    }

    /// Which offsets are committed, and when.
    pub fn commit(mut self, policy: CommitPolicy) -> Self {
        self.config.commit = policy;
        self
    }

    /// Strategies in order of preference; all members of a group need one in common.
    pub fn assignment_strategies(
        mut self,
        strategies: impl IntoIterator<Item = AssignmentStrategy>,
    ) -> Self {
        self.config.assignment_strategies = strategies.into_iter().collect();
        self
    }

    /// Name under which this member keeps its partitions through a restart.
    pub fn group_instance_id(mut self, id: impl Into<String>) -> Self {
        self.config.group_instance_id = Some(id.into());
        self
    }

    /// The broker removes this member if it sends no heartbeat for this long.
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        self.config.session_timeout = timeout;
        self
    }

    /// The interval between heartbeats.
    pub fn heartbeat_interval(mut self, interval: Duration) -> Self {
        self.config.heartbeat_interval = interval;
        self
    }

    /// Longest time between two calls of `recv`.
    pub fn max_poll_interval(mut self, interval: Duration) -> Self {
        self.config.max_poll_interval = interval;
        self
    }

    /// When partitions are revoked, how long to wait until their returned records are processed.
    /// [`CommitPolicy`] defines when that is.
    pub fn rebalance_grace(mut self, grace: Duration) -> Self {
        self.config.rebalance_grace = grace;
        self
    }

    /// How long [`Consumer::close`] may take to commit and to leave the group.
    pub fn close_timeout(mut self, timeout: Duration) -> Self {
        self.config.close_timeout = timeout;
        self
    }

    /// How long a broker may wait for `fetch_min_bytes`.
    pub fn fetch_max_wait(mut self, wait: Duration) -> Self {
        self.config.fetch_max_wait = wait;
        self
    }

    /// The broker waits until a response has this many bytes.
    pub fn fetch_min_bytes(mut self, bytes: i32) -> Self {
        self.config.fetch_min_bytes = bytes;
        self
    }

    /// The maximum bytes in one response.
    pub fn fetch_max_bytes(mut self, bytes: i32) -> Self {
        self.config.fetch_max_bytes = bytes;
        self
    }

    /// The maximum bytes of one partition in one response.
    pub fn max_partition_fetch_bytes(mut self, bytes: i32) -> Self {
        self.config.max_partition_fetch_bytes = bytes;
        self
    }

    /// Fetching pauses while this many bytes are buffered.
    pub fn prefetch_bytes_max(mut self, bytes: usize) -> Self {
        self.config.prefetch_bytes_max = bytes;
        self
    }

    /// How the members of the group agree on their partitions.
    pub fn group_protocol(mut self, protocol: GroupProtocol) -> Self {
        self.config.group_protocol = protocol;
        self
    }

    /// Whether records of open transactions are returned.
    pub fn isolation_level(mut self, level: IsolationLevel) -> Self {
        self.config.isolation_level = level;
        self
    }

    /// The rack of this consumer, to fetch from a replica in the same rack (KIP-392).
    pub fn client_rack(mut self, rack: impl Into<String>) -> Self {
        self.config.client_rack = Some(rack.into());
        self
    }

    /// After this time without progress although records are available, the consumer emits
    /// [`Event::Stalled`](crate::Event::Stalled).
    pub fn stall_timeout(mut self, timeout: Duration) -> Self {
        self.config.stall_timeout = timeout;
        self
    }

    /// Sets a property by Kafka's name. [`build`](Self::build) returns the first invalid property.
    pub fn property(mut self, name: &str, value: &str) -> Self {
        if let Err(error) = self.config.property(name, value) {
            self.error.get_or_insert(error);
        }
        self
    }

    /// Starts the consumer. It joins its group and fetches in the background.
    ///
    /// # Errors
    /// [`ConnectError`] if the configuration is not valid, or the metadata of the topics
    /// cannot be fetched.
    pub async fn build(self) -> Result<Consumer, ConnectError> {
        if let Some(error) = self.error {
            return Err(error.into());
        }
        self.config.validate()?;
        match (self.topics.is_empty(), self.partitions.is_empty()) {
            (true, true) => {
                return Err(ConfigError::invalid(
                    "no topics or partitions to consume; call subscribe([topic]) or \
                     assign([(topic, partition)])",
                )
                .into());
            }
            (false, false) => {
                return Err(ConfigError::invalid(
                    "subscribe and assign cannot be combined; use one of them",
                )
                .into());
            }
            (false, true) if self.group.is_empty() => {
                return Err(ConfigError::invalid(
                    "subscribe needs a consumer group; pass its id to Client::consumer, or use \
                     assign",
                )
                .into());
            }
            _ => {}
        }
        let group = Some(self.group).filter(|group| !group.is_empty());
        Consumer::start(self.client, group, self.topics, self.partitions, self.config).await
    }
}
