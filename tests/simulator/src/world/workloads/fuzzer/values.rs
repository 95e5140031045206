//! Chooses the fields of an arbitrary request by their names. Most values are plausible, so that
//! requests pass the first checks of a broker. A field that is not named here gets a small number,
//! or the name of a topic.

use bytes::Bytes;
use varve_metadata::MetadataImage;
use varve_protocol::ApiKey;
use varve_protocol::history::{Action, SettingsTarget};
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::{ProducerEpoch, ProducerId, TimestampMs};
use varve_protocol::wire::{FieldName, FieldValues};
use varve_test::invariants::SCRATCH_PREFIX;
use varve_test::simulation::{Random, WALL_MS};

use super::{ClientState, MAINTAINED_BROKER, MAINTENANCE};
use crate::world::workloads::administrator::{BROKER_RESOURCE, TOPIC, TOPIC_RESOURCE};

/// One of this many values is unusual or invalid.
const ODD_ONE_IN: u64 = 16;
const UNKNOWN_BROKER: i64 = 99;

/// A setting and its possible values.
type Setting = (&'static str, &'static [&'static str]);

const TOPIC_SETTINGS: &[Setting] = &[
    ("cleanup.policy", &["compact", "delete"]),
    ("compression.type", &["producer", "lz4", "uncompressed"]),
    ("deletion.protection", &["true", "false"]),
    ("follower.replication.throttled.replicas", &["*", "0:1,0:2"]),
    ("leader.replication.throttled.replicas", &["*", "0:1,0:2"]),
    ("max.message.bytes", &["100", "100000"]),
    ("message.timestamp.type", &["CreateTime", "LogAppendTime"]),
    ("min.insync.domains", &["1", "2"]),
    ("min.insync.replicas", &["1", "2"]),
    ("read.only", &["true", "false"]),
    ("retention.ms", &["-1", "100"]),
    ("unclean.leader.election.enable", &["true", "false"]),
];
/// None of these changes the guarantees for other topics.
const BROKER_SETTINGS: &[Setting] = &[
    ("auto.create.topics.enable", &["true"]),
    ("follower.replication.throttled.rate", &["100", "1000000"]),
    ("leader.replication.throttled.rate", &["100", "1000000"]),
    (MAINTENANCE, &["true", "false"]),
];

/// What decides the broker that can handle a request.
pub(super) enum Subject {
    Group(String),
    Transaction(String),
    Topic(String),
}

pub(super) struct Values<'a> {
    api: ApiKey,
    client: usize,
    state: &'a ClientState,
    image: &'a MetadataImage,
    random: Random,
    subject: Option<Subject>,
    /// Earlier choices that later fields must agree with.
    topic: String,
    is_broker_resource: bool,
    setting_values: &'static [&'static str],
    is_transactional: bool,
    last_broker: usize,
}

impl<'a> Values<'a> {
    pub(super) fn new(
        api: ApiKey,
        client: usize,
        state: &'a ClientState,
        image: &'a MetadataImage,
        mut random: Random,
    ) -> Self {
        Self {
            api,
            client,
            state,
            image,
            subject: None,
            topic: String::new(),
            is_broker_resource: false,
            setting_values: &[""],
            is_transactional: api != ApiKey::Produce || random.one_in(2),
            last_broker: random.index(7),
            random,
        }
    }

    pub(super) fn subject(self) -> Option<Subject> {
        self.subject
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.index(choices.len())]
    }

    fn mostly<T: Copy>(&mut self, usual: &[T], odd: &[T]) -> T {
        let is_odd = self.random.one_in(ODD_ONE_IN);
        self.pick(if is_odd { odd } else { usual })
    }

    /// Requests that only read may name the topics and groups of other workloads.
    fn reads_others(&mut self) -> bool {
        if self.api == ApiKey::ShareFetch {
            return false;
        }
        let reads = ["Describe", "List", "Fetch", "Metadata", "OffsetForLeaderEpoch"];
        reads.iter().any(|word| self.api.name().contains(word)) && self.random.one_in(2)
    }

    fn topic(&mut self) -> String {
        self.topic = match self.reads_others() {
            true => TOPIC.to_owned(),
            // Two of the odd names collide, and one is invalid.
            false => format!("{SCRATCH_PREFIX}{}", self.mostly(&["-a", "-b"], &[".c", "_c", "!"])),
        };
        self.subject.get_or_insert_with(|| Subject::Topic(self.topic.clone()));
        self.topic.clone()
    }

    /// An operation on a topic of the arbitrary requests, or none.
    fn operation(&mut self) -> u64 {
        let is_own = |action: &Action| match action {
            Action::DeleteTopic { name, .. }
            | Action::Trim { name, .. }
            | Action::ChangeSettings { target: SettingsTarget::Topic { name, .. }, .. } => {
                name.starts_with(SCRATCH_PREFIX)
            }
            _ => false,
        };
        let latest = self.image.history().iter().rev().filter(|it| is_own(&it.action)).take(4);
        let ids: Vec<_> = latest.map(|operation| operation.id.0).chain([0]).collect();
        self.pick(&ids)
    }

    fn group(&mut self) -> String {
        let kind = if self.api.name().contains("Share") && !self.random.one_in(ODD_ONE_IN) {
            "queue-"
        } else {
            ""
        };
        let own = format!("{SCRATCH_PREFIX}-{kind}{}", self.client / 2);
        let id = if self.reads_others() { "group-0" } else { self.mostly(&[&*own], &["", "?"]) };
        // The coordinator of the group handles TxnOffsetCommit.
        if self.api != ApiKey::AddOffsetsToTxn {
            self.subject = Some(Subject::Group(id.to_owned()));
        }
        id.to_owned()
    }

    fn transactional_id(&mut self) -> Option<String> {
        let own = format!("{SCRATCH_PREFIX}-{}", self.client);
        let id =
            self.mostly(&[Some(&*own)], &[Some(""), None]).filter(|_| self.is_transactional)?;
        if self.api != ApiKey::Produce {
            self.subject = Some(Subject::Transaction(id.to_owned()));
        }
        Some(id.to_owned())
    }

    fn batch(&mut self) -> Bytes {
        let compression = self.pick(&[Compression::None, Compression::Lz4, Compression::Snappy]);
        let mut builder = BatchBuilder::new(compression);
        let timestamp = TimestampMs(self.mostly(&[WALL_MS], &[-1, 0, i64::MAX]));
        let (key, value) = (self.mostly(&[Some(&b"key"[..])], &[None]), Some(&[0; 100][..]));
        let record = NewRecord { timestamp, key, value, ..NewRecord::default() };
        builder.push(record).expect("the record fits the batch");
        if let Some((id, epoch)) = self.state.producer.filter(|_| self.is_transactional) {
            builder.set_producer(ProducerId(id), ProducerEpoch(epoch), self.pick(&[0, 0, 1]));
            builder.set_transactional(self.mostly(&[true], &[false]));
        }
        let mut bytes = builder.build().expect("a batch can be built").to_vec();
        if self.random.one_in(ODD_ONE_IN) {
            let position = self.random.index(bytes.len());
            bytes[position] ^= 1 << self.random.below(8);
        }
        bytes.into()
    }
}

impl FieldValues for Values<'_> {
    fn number(&mut self, (_, field): FieldName) -> Option<i128> {
        let state = self.state;
        let (producer_id, producer_epoch) = state.producer.unwrap_or((-1, -1));
        let (generation, producer_epoch) = (state.generation.into(), producer_epoch.into());
        let starts_producer = self.api == ApiKey::InitProducerId && self.client.is_multiple_of(2);
        let (usual, odd): (&[i64], &[i64]) = match field.trim_start_matches("v3_and_below_") {
            "topic_id" => {
                let id = self.image.topic_id(&self.topic).map_or(1, |id| id.0.cast_signed());
                let is_optional = matches!(self.api, ApiKey::Metadata | ApiKey::DeleteTopics);
                return Some(self.mostly(&[if is_optional { 0 } else { id }], &[0, 1, id]));
            }
            "id" if self.api == ApiKey::UndoOperation => return Some(self.operation().into()),
            "resource_type" | "resource_types" => {
                let usual = [TOPIC_RESOURCE, TOPIC_RESOURCE, BROKER_RESOURCE];
                let kind = self.mostly(&usual, &[0, 8, 16, 32]);
                self.is_broker_resource = kind == BROKER_RESOURCE;
                return Some(kind.into());
            }
            "broker_ids" | "replicas" => {
                self.last_broker = (self.last_broker + 1) % self.image.broker_count();
                (&[self.last_broker as i64 + 1], &[-1, 1, UNKNOWN_BROKER])
            }
            "node_id" => (&[-1], &[1]),
            "broker_id" | "voter_id" => (&[UNKNOWN_BROKER], &[-1]),
            // A request with `acks=0` has no response.
            "acks" => (&[-1, 1], &[2]),
            "producer_id" | "producer_epoch" if starts_producer => (&[-1], &[0]),
            "producer_id" | "producer_id_filters" => (&[producer_id], &[-1, i64::MAX]),
            "producer_epoch" => (&[producer_epoch], &[-1, producer_epoch - 1, producer_epoch + 1]),
            "member_epoch" => (&[0, generation, generation], &[-1, -2, -3, generation + 1]),
            "share_session_epoch" => (&[0, 1, 2], &[-1, -2]),
            "acknowledge_types" => (&[0, 1, 2, 3], &[4, 5]),
            "max_records" => (&[1, 100], &[-1, 0]),
            "generation_id" => (&[generation], &[-1, generation - 1]),
            "generation_id_or_member_epoch" => (&[generation, -1], &[generation + 1]),
            "session_id" => (&[0, state.session_id.into(), state.session_id.into()], &[1]),
            "session_epoch" => {
                (&[0, state.session_epoch.into(), state.session_epoch.into()], &[-1])
            }
            "replica_id" | "current_leader_epoch" | "last_fetched_epoch" => (&[-1], &[0, 1, 1_000]),
            "num_partitions" | "count" | "replication_factor" => (&[-1, 1, 2, 3], &[0, 8]),
            "timestamp" => (&[-1, -2, -3, -4, -5, 0, WALL_MS], &[-6, i64::MAX, i64::MIN]),
            "offset" | "fetch_offset" | "committed_offset" => (&[0, 1, 5], &[-1, -2, i64::MAX]),
            "action" => (&[0, 1, 2, 3, 4, 5], &[-1, 6]),
            "endpoint_type" => (&[1], &[0, 2]),
            "config_operation" => (&[0, 0, 0, 1, 2, 3], &[4]),
            "validate_only" => (&[0, 0, 0, 1], &[1]),
            "min_bytes" | "response_partition_limit" => (&[0, 1, 1_000], &[-1]),
            field if field.ends_with("max_bytes") => (&[100, 10_000], &[-1, 0, i32::MAX as i64]),
            // Timeouts are short, because a run must not wait for them.
            field if field.ends_with("_ms") => (&[200, 1_000], &[-1, 0, 1]),
            field if field.starts_with("partition") || field == "index" => {
                (&[0], &[-1, 1, 2, 1_000])
            }
            _ => (&[0, 1], &[-1, 2, 3]),
        };
        Some(self.mostly(usual, odd).into())
    }

    fn string(&mut self, (message, field): FieldName) -> Option<String> {
        let (state, instance) = (self.state, format!("instance-{}", self.client % 3));
        let (usual, odd): (&[&str], &[&str]) = match field.trim_start_matches("v3_and_below_") {
            "transactional_id" | "transactional_ids" => return self.transactional_id(),
            "group_id" | "group_ids" | "groups" | "groups_names" => return Some(self.group()),
            "name" | "configuration_keys" if message.ends_with("Config") || field != "name" => {
                let settings =
                    if self.is_broker_resource { BROKER_SETTINGS } else { TOPIC_SETTINGS };
                let name;
                (name, self.setting_values) = self.pick(settings);
                (&[name], &["unknown"])
            }
            "value" => (self.setting_values, &["", "invalid"]),
            "resource_name" if self.is_broker_resource => (&["", MAINTAINED_BROKER], &["99", "x"]),
            "member_id"
                if self.api.name().contains("Share")
                    || self.api == ApiKey::ConsumerGroupHeartbeat =>
            {
                (&[&instance], &[""])
            }
            "server_assignor" => (&["uniform", "range"], &["unknown"]),
            "subscribed_topic_regex" => (&["", "scratch.*"], &["("]),
            "member_id" => (&[&state.member_id, &state.member_id, ""], &["unknown"]),
            // Half of the clients are static members, and two of them have the same ID.
            "group_instance_id" | "instance_id" if self.client.is_multiple_of(3) => {
                (&[&instance], &[""])
            }
            "group_instance_id" | "instance_id" | "cluster_id" => {
                return self.mostly(&[None], &[Some("unknown")]).map(str::to_owned);
            }
            "protocol_type" => (&["consumer"], &["", "connect"]),
            "protocol_name" => (&["range"], &["sticky"]),
            "name" if message == "JoinGroupRequestProtocol" => (&["range"], &["sticky"]),
            "states_filter" | "state_filters" => (&["Stable", "Empty", "Ongoing"], &["unknown"]),
            "transactional_id_pattern" => (&["", "scratch.*", "scratch-1"], &["("]),
            "types_filter" => (&["classic"], &["share"]),
            "entity_type" => (&["user", "client-id", "ip"], &["unknown"]),
            "feature" => (&["transaction.version", "metadata.version"], &[""]),
            "topic_name" if self.api == ApiKey::DescribeQuorum => (&["__cluster_metadata"], &[""]),
            _ if self.random.one_in(4 * ODD_ONE_IN) => return None,
            _ => return Some(self.topic()),
        };
        Some(self.mostly(usual, odd).to_owned())
    }

    fn bytes(&mut self, (_, field): FieldName) -> Option<Bytes> {
        /// A consumer's subscription of one topic.
        const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x09scratch-a";
        let usual = if field == "records" { self.batch() } else { SUBSCRIPTION.into() };
        self.mostly(&[Some(&usual)], &[Some(&Bytes::new()), None]).cloned()
    }

    fn length(&mut self, (_, field): FieldName) -> Option<usize> {
        match field {
            "topic_partitions" if self.api == ApiKey::ConsumerGroupHeartbeat => {
                self.mostly(&[Some(0)], &[None, Some(1)])
            }
            // An unclean election of all partitions would lose the records of other workloads.
            "topic_partitions" => Some(self.mostly(&[1], &[0, 2])),
            "broker_ids" | "replicas" => {
                self.mostly(&[Some(2), Some(3)], &[None, Some(0), Some(1)])
            }
            "assignments" if self.api != ApiKey::SyncGroup => self.pick(&[None, None, Some(1)]),
            _ => self.mostly(&[Some(1)], &[None, None, Some(0), Some(2), Some(3)]),
        }
    }
}
