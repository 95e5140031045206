//! The requests to a source. Each result is matched to its partition, and missing ones are failures.

mod settings;

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::{
    AdminError, BrokerConnection, Client, ConfigError, ConnectError, IsolationLevel, OffsetSpec,
    RequestError, TopicPartition,
};
use varve_protocol::acl::{Acl, AclFilter};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_configs::DescribeConfigsResource;
use varve_protocol::messages::fetch::{FetchPartition, FetchTopic, PartitionData};
use varve_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use varve_protocol::messages::metadata::{MetadataRequestTopic, MetadataResponseTopic};
use varve_protocol::messages::offset_for_leader_epoch::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use varve_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, DescribeMirrorsRequest,
    DescribeMirrorsResponse, FetchRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse,
    OffsetForLeaderEpochRequest,
};
use varve_protocol::mirror::MirrorSource;
use varve_protocol::vocabulary::{LeaderEpoch, Offset, PartitionIndex, TopicId};

pub use self::settings::SourceSettings;
use crate::batches::{BatchFault, OFFSET_MAX};
use crate::partition::Leader;
use crate::settings::requested_keys;

/// The replica ID of a consumer.
const CONSUMER: i32 = -1;
/// The replica ID with which ListOffsets returns the log end.
const DEBUGGING_REPLICA: i32 = -2;
/// The timestamps with which ListOffsets returns the first offset and the end.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
const TOPIC_RESOURCE: i8 = 2;
/// The topics in one DescribeConfigs request.
const DESCRIBED_TOPICS_MAX: usize = 500;
/// The last version of Fetch that has the names of topics.
const FETCH_BY_NAME_VERSION_MAX: i16 = 12;
/// A source that throttles one fetch more often, or longer, counts as failing.
const THROTTLES_MAX: usize = 4;
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(15);

/// Why an attempt to read the source has failed. A later one may succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The settings, the connection or the login.
    #[error("{0}")]
    Request(String),
    /// The client must connect again, to learn the ID of that cluster.
    #[error("the addresses of the source lead to another cluster")]
    OtherCluster,
    #[error("the source has another topic with this name")]
    OtherTopic,
    #[error("the source responds with {0}{advice}", advice = advice(*.0))]
    Rejected(ErrorCode),
    #[error("a response of the source is incomplete or invalid")]
    Incomplete,
    #[error("the source has the leader epoch {0}, which is older than copied records")]
    OlderEpoch(LeaderEpoch),
    #[error("the source has sent a bad batch: {0}")]
    Batch(BatchFault),
    #[error("the mirror cannot read its last batch, to compare it with the source")]
    UnreadableLastBatch,
}

/// Another cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Source {
    client: Client,
}

/// A connection to one broker of a source.
#[derive(Debug)]
pub struct Link {
    connection: BrokerConnection,
}

/// The metadata of some topics.
#[derive(Clone, Debug)]
pub struct Located {
    pub cluster_id: String,
    pub brokers: Vec<i32>,
    topics: BTreeMap<String, Result<LocatedTopic, ErrorCode>>,
}

#[derive(Clone, Debug)]
pub struct LocatedTopic {
    pub id: TopicId,
    pub is_internal: bool,
    /// By partition number. The broker is negative if there is none.
    pub leaders: Vec<Leader>,
}

/// A partition in a request.
#[derive(Clone, Copy, Debug)]
pub struct Position<'a> {
    pub topic: &'a str,
    pub partition: PartitionIndex,
    pub leader: Leader,
    /// Only for a fetch.
    pub offset: Offset,
}

/// The first batch of a response can exceed the sizes.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    pub wait: Duration,
    pub bytes_max: usize,
    pub partition_bytes_max: usize,
    pub is_read_committed: bool,
}

/// A position in the log of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edge {
    Start,
    LastStable,
    /// The end for a consumer can hide records that were acknowledged with `acks=1`.
    LogEnd,
}

/// The effective settings of a topic, by their names.
pub type Settings = BTreeMap<String, String>;

/// A result for each partition of a request, in its order.
type Results<T> = Result<Vec<Result<T, Failure>>, Failure>;

impl Source {
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Asks any broker. Never creates a topic.
    ///
    /// # Errors
    /// No broker responds.
    pub async fn locate(&self, topics: &[&str]) -> Result<Located, Failure> {
        self.client.request_any(&metadata_request(topics)).await?.try_into()
    }

    /// # Errors
    /// The connection or the login fails.
    pub async fn link(&self, broker: i32) -> Result<Link, Failure> {
        Ok(Link { connection: self.client.connect_to_broker(broker).await? })
    }

    /// # Errors
    /// The request fails.
    pub async fn settings(&self, topic: &str) -> Result<Settings, Failure> {
        self.settings_of(&[topic]).await?.remove(0)
    }

    /// The settings of topics that concern mirrors, including the defaults of their cluster.
    ///
    /// # Errors
    /// A request fails.
    pub async fn settings_of(&self, topics: &[&str]) -> Results<Settings> {
        let mut found = Vec::with_capacity(topics.len());
        for part in topics.chunks(DESCRIBED_TOPICS_MAX) {
            found
                .extend(settings_in(self.client.request_any(&settings_request(part)).await?, part));
        }
        Ok(found)
    }

    /// The names of the topics that are not internal.
    ///
    /// # Errors
    /// The request fails.
    pub async fn topics(&self) -> Result<Vec<String>, Failure> {
        let listed = self.client.admin().list_topics().await?.into_iter();
        Ok(listed.filter(|topic| !topic.is_internal).map(|topic| topic.name).collect())
    }

    /// # Errors
    /// The request fails, also if the cluster has no authorizer.
    pub async fn acls(&self) -> Result<Vec<Acl>, Failure> {
        Ok(self.client.admin().describe_acls(&AclFilter::default()).await?)
    }

    /// The ACLs of groups and transactional IDs that the source has not copied itself. `None` for Kafka.
    ///
    /// # Errors
    /// The request fails.
    pub async fn own_acls(&self) -> Result<Option<Vec<Acl>>, Failure> {
        match self.client.request_any(&DescribeMirrorsRequest { includes_own_acls: true }).await {
            Err(RequestError::Unsupported { .. }) => Ok(None),
            Err(error) => Err(error.into()),
            Ok(response) => checked(response.error_code, Some(response.own_acls)),
        }
    }

    /// Empty for Kafka, which has no mirrors.
    ///
    /// # Errors
    /// The request fails.
    pub async fn mirrors(&self) -> Result<DescribeMirrorsResponse, Failure> {
        match self.client.admin().describe_mirrors().await {
            Err(AdminError::Transport { source, .. })
                if matches!(*source, RequestError::Unsupported { .. }) =>
            {
                Ok(DescribeMirrorsResponse::default())
            }
            described => Ok(described?),
        }
    }

    /// The bytes of each topic, with one replica of each partition.
    ///
    /// # Errors
    /// A request fails.
    pub async fn sizes(&self, brokers: &[i32]) -> Result<BTreeMap<String, u64>, Failure> {
        let mut largest = BTreeMap::new();
        for (_, folders) in self.client.admin().describe_log_dirs(brokers).await? {
            for log in folders?.into_iter().flat_map(|folder| folder.partitions) {
                let bytes = largest.entry((log.topic, log.partition)).or_default();
                *bytes = u64::try_from(log.size_bytes).unwrap_or(0).max(*bytes);
            }
        }
        let mut sizes = BTreeMap::new();
        for ((topic, _), bytes) in largest {
            let sum = sizes.entry(topic).or_insert(0_u64);
            *sum = sum.saturating_add(bytes);
        }
        Ok(sizes)
    }

    /// The high watermarks or the first offsets of partitions. It leaves out those without a result.
    ///
    /// # Errors
    /// No broker responds.
    pub async fn offsets(
        &self,
        partitions: impl Iterator<Item = TopicPartition>,
        spec: OffsetSpec,
    ) -> Result<BTreeMap<TopicPartition, Offset>, Failure> {
        let wanted: Vec<_> = partitions.map(|partition| (partition, spec)).collect();
        if wanted.is_empty() {
            return Ok(BTreeMap::new());
        }
        let listed =
            self.client.admin().list_offsets(&wanted, IsolationLevel::ReadUncommitted).await?;
        let found =
            listed.into_iter().filter_map(|(at, found)| Some((at, Offset(found.ok()?.offset))));
        Ok(found.filter(|(_, offset)| (Offset(0)..OFFSET_MAX).contains(offset)).collect())
    }
}

/// After an error of a whole request, the link must not be used again.
impl Link {
    /// Like [`Source::locate`].
    ///
    /// # Errors
    /// The request fails.
    pub async fn locate(&self, topics: &[&str]) -> Result<Located, Failure> {
        self.connection.request(&metadata_request(topics), i16::MAX).await?.try_into()
    }

    /// The largest epoch up to the given one, and its end (KIP-279).
    ///
    /// # Errors
    /// The request fails.
    pub async fn epoch_ends(
        &self,
        wanted: &[(Position<'_>, LeaderEpoch)],
    ) -> Results<(LeaderEpoch, Offset)> {
        let partitions = wanted.iter().map(|(at, epoch)| {
            let partition = OffsetForLeaderPartition {
                partition: at.partition.0,
                current_leader_epoch: at.leader.epoch.0,
                leader_epoch: epoch.0,
            };
            (at.topic, partition)
        });
        let topic = |(name, partitions): (&str, _)| OffsetForLeaderTopic {
            topic: name.to_owned(),
            partitions,
        };
        let topics = by_topic(partitions).map(topic).collect();
        let request = OffsetForLeaderEpochRequest { replica_id: CONSUMER, topics };
        let response = self.connection.request(&request, i16::MAX).await?;
        let found = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|end| {
                let value = (LeaderEpoch(end.leader_epoch), Offset(end.end_offset));
                ((&*topic.topic, end.partition), checked(end.error_code, value))
            })
        });
        Ok(in_order(wanted.iter().map(|(at, _)| (at.topic, at.partition.0)), found))
    }

    /// Like [`Source::settings_of`].
    ///
    /// # Errors
    /// A request fails.
    pub async fn settings_of(&self, topics: &[&str]) -> Results<Settings> {
        let mut found = Vec::with_capacity(topics.len());
        for part in topics.chunks(DESCRIBED_TOPICS_MAX) {
            let response = self.connection.request(&settings_request(part), i16::MAX).await?;
            found.extend(settings_in(response, part));
        }
        Ok(found)
    }

    pub(crate) fn connection(&self) -> &BrokerConnection {
        &self.connection
    }

    /// # Errors
    /// The request fails.
    pub async fn offsets(&self, wanted: &[Position<'_>], edge: Edge) -> Results<Offset> {
        let partitions = wanted.iter().map(|at| {
            let partition = ListOffsetsPartition {
                partition_index: at.partition.0,
                current_leader_epoch: at.leader.epoch.0,
                timestamp: if edge == Edge::Start { EARLIEST } else { LATEST },
            };
            (at.topic, partition)
        });
        let topic =
            |(name, partitions): (&str, _)| ListOffsetsTopic { name: name.to_owned(), partitions };
        let topics = by_topic(partitions).map(topic).collect();
        let request = ListOffsetsRequest {
            replica_id: if edge == Edge::LogEnd { DEBUGGING_REPLICA } else { CONSUMER },
            isolation_level: (edge == Edge::LastStable).into(),
            topics,
            ..Default::default()
        };
        let response = self.connection.request(&request, i16::MAX).await?;
        let found = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|start| {
                (
                    (&*topic.name, start.partition_index),
                    checked(start.error_code, Offset(start.offset)),
                )
            })
        });
        Ok(in_order(wanted.iter().map(|at| (at.topic, at.partition.0)), found))
    }

    /// The source fills the response in the order of the partitions. A result can have an error code.
    ///
    /// # Errors
    /// The request fails.
    pub async fn fetch(
        &self,
        wanted: &[Position<'_>],
        limits: FetchLimits,
    ) -> Results<PartitionData> {
        let as_i32 = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
        let partitions = wanted.iter().map(|at| {
            let partition = FetchPartition {
                partition: at.partition.0,
                current_leader_epoch: at.leader.epoch.0,
                fetch_offset: at.offset.0,
                partition_max_bytes: as_i32(limits.partition_bytes_max),
                ..Default::default()
            };
            ((at.topic, at.leader.topic_id), partition)
        });
        let topic = |((name, topic_id), partitions): ((&str, _), _)| FetchTopic {
            topic: name.to_owned(),
            topic_id,
            partitions,
        };
        let request = FetchRequest {
            max_wait_ms: i32::try_from(limits.wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: as_i32(limits.bytes_max),
            isolation_level: limits.is_read_committed.into(),
            topics: by_topic(partitions).map(topic).collect(),
            ..Default::default()
        };
        let names: BTreeMap<_, _> =
            wanted.iter().map(|at| (at.leader.topic_id, at.topic)).collect();
        let version_max = match names.contains_key(&TopicId::ZERO) {
            true => FETCH_BY_NAME_VERSION_MAX,
            false => i16::MAX,
        };
        let mut response = self.connection.request(&request, version_max).await?;
        // Above a quota, Kafka responds without partitions.
        for _ in 0..THROTTLES_MAX {
            if response.throttle_time_ms <= 0 || !response.responses.is_empty() {
                break;
            }
            let throttle = Duration::from_millis(response.throttle_time_ms.unsigned_abs().into());
            tokio::time::sleep(throttle.min(THROTTLE_TIME_MAX)).await;
            response = self.connection.request(&request, version_max).await?;
        }
        checked(response.error_code, ())?;
        let found = response.responses.iter_mut().flat_map(|topic| {
            let by_id = names.get(&topic.topic_id).filter(|_| topic.topic.is_empty());
            let name = by_id.copied().unwrap_or(&topic.topic);
            topic.partitions.drain(..).map(move |data| ((name, data.partition_index), Ok(data)))
        });
        Ok(in_order(wanted.iter().map(|at| (at.topic, at.partition.0)), found))
    }
}

impl Located {
    /// # Errors
    /// The topic does not exist, or the user may not describe it.
    pub fn topic(&self, name: &str) -> Result<&LocatedTopic, Failure> {
        let found = self.topics.get(name).ok_or(Failure::Incomplete)?;
        found.as_ref().map_err(|code| Failure::Rejected(*code))
    }

    /// The topic that a mirror follows.
    ///
    /// # Errors
    /// Also if this is another cluster, or another topic with the same name.
    pub fn followed(&self, source: &MirrorSource) -> Result<&LocatedTopic, Failure> {
        if self.cluster_id != source.cluster_id {
            return Err(Failure::OtherCluster);
        }
        let topic = self.topic(&source.topic)?;
        source.may_be_topic(topic.id).then_some(topic).ok_or(Failure::OtherTopic)
    }
}

impl TryFrom<MetadataResponse> for Located {
    type Error = Failure;

    fn try_from(response: MetadataResponse) -> Result<Self, Failure> {
        checked(response.error_code, ())?;
        let topic = |mut topic: MetadataResponseTopic| {
            topic.partitions.sort_by_key(|partition| partition.partition_index);
            let numbered = (0..).zip(&topic.partitions);
            let leaders = numbered.map_while(|(number, partition)| {
                (partition.partition_index == number).then_some(Leader {
                    broker: partition.leader_id,
                    epoch: LeaderEpoch(partition.leader_epoch),
                    topic_id: topic.topic_id,
                })
            });
            let found = match ErrorCode::from_code(topic.error_code) {
                ErrorCode::None => Ok(LocatedTopic {
                    id: topic.topic_id,
                    is_internal: topic.is_internal,
                    leaders: leaders.collect(),
                }),
                code => Err(code),
            };
            Some((topic.name?, found))
        };
        Ok(Self {
            cluster_id: response
                .cluster_id
                .filter(|id| !id.is_empty())
                .ok_or(Failure::Incomplete)?,
            brokers: response.brokers.iter().map(|broker| broker.node_id).collect(),
            topics: response.topics.into_iter().filter_map(topic).collect(),
        })
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        match error {
            // The name can be a password on the wrong line.
            ConnectError::Config(ConfigError::UnknownProperty { nearest, .. }) => Self::Request(
                format!("its file has an unknown property; the most similar one is {nearest}"),
            ),
            error => RequestError::Connect(error).into(),
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Connect(ConnectError::OtherCluster { .. }) => Self::OtherCluster,
            error => Self::Request(error.to_string()),
        }
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Rejected { code, .. } => Self::Rejected(code),
            error => Self::Request(error.to_string()),
        }
    }
}

fn advice(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::TopicAuthorizationFailed => {
            "; allow Read and DescribeConfigs on the topic there"
        }
        ErrorCode::GroupAuthorizationFailed => "; allow Describe on the group there",
        ErrorCode::ClusterAuthorizationFailed => {
            "; allow Describe on the cluster there, and ClusterAction if it is Kafka before 2.3"
        }
        ErrorCode::SecurityDisabled => "; it has no ACLs",
        _ => "",
    }
}

fn settings_request(topics: &[&str]) -> DescribeConfigsRequest {
    let resource = |name: &&str| DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: (*name).to_owned(),
        configuration_keys: Some(requested_keys()),
    };
    DescribeConfigsRequest {
        resources: topics.iter().map(resource).collect(),
        ..Default::default()
    }
}

fn settings_in(
    response: DescribeConfigsResponse,
    topics: &[&str],
) -> Vec<Result<Settings, Failure>> {
    let keys = requested_keys();
    let found = response.results.into_iter().map(|result| {
        let entries =
            result.configs.into_value().into_iter().filter(|entry| keys.contains(&entry.name));
        let settings = entries.filter_map(|entry| Some((entry.name, entry.value?))).collect();
        (result.resource_name, checked(result.error_code, settings))
    });
    let found: BTreeMap<_, _> = found.collect();
    topics
        .iter()
        .map(|name| found.get(*name).cloned().unwrap_or(Err(Failure::Incomplete)))
        .collect()
}

fn metadata_request(topics: &[&str]) -> MetadataRequest {
    let topic =
        |name: &&str| MetadataRequestTopic { name: Some((*name).to_owned()), ..Default::default() };
    MetadataRequest {
        topics: Some(topics.iter().map(topic).collect()),
        allow_auto_topic_creation: false,
        ..Default::default()
    }
}

pub(crate) fn checked<T>(code: i16, value: T) -> Result<T, Failure> {
    if code == 0 { Ok(value) } else { Err(Failure::Rejected(ErrorCode::from_code(code))) }
}

/// Groups partitions. The topics keep the order of their first partitions.
fn by_topic<K: Copy + Ord, T>(
    partitions: impl Iterator<Item = (K, T)>,
) -> impl Iterator<Item = (K, Vec<T>)> {
    let mut indexes = BTreeMap::new();
    let mut topics: Vec<(K, Vec<T>)> = Vec::new();
    for (topic, partition) in partitions {
        let index = *indexes.entry(topic).or_insert_with(|| {
            topics.push((topic, Vec::new()));
            topics.len() - 1
        });
        topics[index].1.push(partition);
    }
    topics.into_iter()
}

fn in_order<'a, T>(
    wanted: impl Iterator<Item = (&'a str, i32)>,
    found: impl Iterator<Item = ((&'a str, i32), Result<T, Failure>)>,
) -> Vec<Result<T, Failure>> {
    let mut found: BTreeMap<_, _> = found.collect();
    wanted.map(|name| found.remove(&name).unwrap_or(Err(Failure::Incomplete))).collect()
}
