//! What a recovery reads from the data directories.

use bytes::Bytes;
use varve_metadata::topic_config::{
    ConfigMap, ConfigSource, READ_ONLY, StaticConfig, TOPIC_CONFIGS,
};
use varve_metadata::{BrokerImage, MetadataImage, TopicImage};
use varve_protocol::codec::{NEVER, message};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, DirectoryId, Offset, PartitionIndex, TopicId};
use varve_replication::LogEnd;

/// Lost voters may have allocated producer IDs that no survivor knows of, but not so many.
pub(super) const PRODUCER_ID_STEP: i64 = 1 << 32;

message! {
    /// What the data directory of a surviving broker contains.
    pub struct Survivor, versions 0..=0, flexible NEVER {
        broker: BrokerId = BrokerId(-1), 0..;
        directory: DirectoryId = DirectoryId::ZERO, 0..;
        /// Empty if neither its metadata log nor a label has it.
        cluster_id: String = String::new(), 0..;
        /// The newest term that it knows.
        term: u64 = 0, 0..;
        /// The last entry of its metadata log.
        last_term: u64 = 0, 0..;
        last_index: u64 = 0, 0..;
        /// Whether its metadata log is neither damaged nor in doubt.
        is_intact: bool = false, 0..;
        /// That log as one snapshot of the quorum. Empty if it is lost.
        metadata: Bytes = Bytes::new(), 0..;
        logs: Vec<SurvivingLog> = Vec::new(), 0..;
        /// The newest label of each topic.
        labels: Vec<Label> = Vec::new(), 0..;
    }

    /// What each log stores about itself, for the case that all metadata is lost.
    pub struct Label, versions 0..=0, flexible NEVER {
        /// The last entry that the broker had applied when it wrote the label.
        metadata_index: u64 = 0, 0..;
        cluster_id: String = String::new(), 0..;
        cluster_version: ClusterVersion = ClusterVersion::FIRST, 0..;
        broker: BrokerId = BrokerId(-1), 0..;
        directory: DirectoryId = DirectoryId::ZERO, 0..;
        /// The next producer ID, divided by 2^32.
        producer_id_steps: i64 = 0, 0..;
        topic_id: TopicId = TopicId::ZERO, 0..;
        /// Empty if the topic is deleted, and only kept for an undo.
        name: String = String::new(), 0..;
        partition_count: i32 = 0, 0..;
        /// The replicas of the first partition, sorted.
        replicas: Vec<BrokerId> = Vec::new(), 0..;
        /// The settings of the topic, and the defaults of the cluster that it uses.
        configs: ConfigMap = ConfigMap::new(), 0..;
    }

    /// Part of [`Survivor`].
    #[derive(Copy)]
    pub struct SurvivingLog, versions 0..=0, flexible NEVER {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: PartitionIndex = PartitionIndex(0), 0..;
        start: Offset = Offset(0), 0..;
        end: LogEnd = LogEnd::default(), 0..;
        is_intact: bool = false, 0..;
    }
}

impl Label {
    /// The label of a broker's logs of one topic, without its `metadata_index`.
    #[must_use]
    pub fn of(image: &MetadataImage, broker: &BrokerImage, topic: &TopicImage) -> Self {
        let fixed = StaticConfig::default();
        let layers = image.config_layers(None, &fixed);
        let defaults = TOPIC_CONFIGS.iter().filter_map(|key| {
            let (value, source) = layers.broker_value(key.synonym?)?;
            let is_changed = source != ConfigSource::Default && Some(value) != key.default;
            is_changed.then(|| (key.name.to_owned(), value.to_owned()))
        });
        // A label has no source, so a recovered mirror must not gain or lose records by itself.
        let frozen = [(READ_ONLY, "true"), ("retention.bytes", "-1"), ("retention.ms", "-1")];
        let frozen = (frozen.into_iter().filter(|_| topic.is_mirror()))
            .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut replicas = Vec::from_iter(
            topic.partitions.iter().take(1).flat_map(|partition| partition.target_replicas()),
        );
        replicas.sort_unstable();
        Self {
            metadata_index: 0,
            cluster_id: image.cluster_id().to_owned(),
            cluster_version: image.cluster_version(),
            broker: broker.id,
            directory: broker.directory,
            producer_id_steps: image.next_producer_id() / PRODUCER_ID_STEP,
            topic_id: topic.id,
            name: if topic.deleted_by.is_some() { String::new() } else { topic.name.to_string() },
            partition_count: topic.partition_count(),
            replicas,
            configs: defaults.chain(topic.configs.clone()).chain(frozen).collect(),
        }
    }
}
