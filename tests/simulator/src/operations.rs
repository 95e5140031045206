//! What operators do besides reassignments: they change settings, and create and delete hundreds of
//! topics, even while some brokers are down. Meanwhile, a client writes to a topic whose
//! `write.caching` changes.

use varve_broker::controller::{
    AlterConfigs, ConfigChange, ConfigEdits, ConfigResource, CreateTopics, DeleteTopics, NewTopic,
    TopicSelector,
};
use varve_broker::simulation::ClusterChange;
use varve_broker::topic_config::ConfigEdit;
use varve_protocol::records::{
    BatchBuilder, Compression, NewRecord, ValidatedBatch, ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::TimestampMs;

use super::administrator::{KEYED_TOPIC, TOPIC};
use super::clients::ClientEvent;
use super::coverage::Branch;
use super::invariants::CheckResult;
use super::machine::WALL_MS;
use super::world::{Event, World};

/// The topic whose `write.caching` changes.
pub(super) const CACHED_TOPIC: &str = "cached";
/// The first number for requests to that topic.
pub(super) const CACHED_FROM: u64 = 1 << 50;
/// The number of topics that are created at once.
const FLOOD: usize = 200;
const FLOOD_PREFIX: &str = "flood-";

/// A setting and its possible values.
type Setting = (&'static str, &'static [&'static str]);

const SETTINGS: &[Setting] = &[
    ("retention.ms", &["-1", "0", "1000", "4000", "86400000"]),
    ("retention.bytes", &["-1", "0", "20000", "100000"]),
    ("segment.ms", &["200", "1000", "604800000"]),
    ("segment.index.bytes", &["100", "10485760"]),
    ("internal.segment.bytes", &["16384", "32768", "65536"]),
    ("cleanup.policy", &["delete", ""]),
];
const KEYED_SETTINGS: &[Setting] = &[
    ("cleanup.policy", &["compact", "compact", "compact,delete", "delete"]),
    ("retention.ms", &["-1", "4000"]),
    ("delete.retention.ms", &["0", "1000", "86400000"]),
    ("min.compaction.lag.ms", &["0", "1000"]),
    ("max.compaction.lag.ms", &["1000", "9223372036854775807"]),
    ("min.cleanable.dirty.ratio", &["0", "0.5"]),
    ("segment.ms", &["200", "1000", "604800000"]),
];
const CACHED_SETTINGS: &[Setting] = &[("write.caching", &["true", "false"])];

impl World {
    /// The next change by an operator, if there is one.
    pub(super) fn next_operation(&mut self) -> Option<ClusterChange> {
        let profile = &self.profile;
        let choices = [
            (profile.retains, TOPIC, SETTINGS),
            (profile.compacts, KEYED_TOPIC, KEYED_SETTINGS),
            (profile.caches, CACHED_TOPIC, CACHED_SETTINGS),
        ];
        for (is_there, topic, settings) in choices {
            if is_there && self.random.one_in(4) {
                return Some(self.change_settings(topic, settings));
            }
        }
        if self.profile.floods && self.random.one_in(4) {
            return Some(self.delete_flood().unwrap_or_else(|| self.create_flood()));
        }
        None
    }

    /// Changes one setting of a topic.
    fn change_settings(&mut self, topic: &str, settings: &[Setting]) -> ClusterChange {
        let (name, values) = settings[self.random.index(settings.len())];
        let edits = vec![ConfigEdit::set(name, values[self.random.index(values.len())])];
        let resource = ConfigResource::Topic(topic.to_owned());
        let changes = vec![ConfigChange { resource, edits: ConfigEdits::Incremental(edits) }];
        AlterConfigs { changes, validate_only: false }.into()
    }

    fn create_flood(&mut self) -> ClusterChange {
        self.coverage.hit(Branch::TopicsCreated);
        let new = |number: usize| NewTopic {
            partition_count: Some(1),
            replication_factor: Some(2),
            ..NewTopic::named(format!("{FLOOD_PREFIX}{number}"))
        };
        let topics = (0..FLOOD).map(new).collect();
        CreateTopics { topics, validate_only: false }.into()
    }

    /// Deletes all topics that were created at once, if there are any.
    pub(super) fn delete_flood(&mut self) -> Option<ClusterChange> {
        let topics = self.invariants.newest.image.topics();
        let flood = topics.filter(|topic| topic.name.starts_with(FLOOD_PREFIX));
        let flood: Vec<_> = flood.map(|topic| TopicSelector::Id(topic.id)).collect();
        if flood.is_empty() {
            return None;
        }
        self.coverage.hit(Branch::TopicsDeleted);
        Some(DeleteTopics(flood).into())
    }

    pub(super) fn begin_operations(&mut self) {
        if self.profile.caches {
            self.after(1_000_000, Event::Client(ClientEvent::WriteCached));
        }
    }

    /// Writes to the topic whose `write.caching` changes, and ignores the result.
    pub(super) fn write_cached(&mut self) -> CheckResult {
        let delay_us = self.random.skewed(self.profile.produce_every_us);
        self.after(delay_us, Event::Client(ClientEvent::WriteCached));
        let image = &self.invariants.newest.image;
        let topic = image.topic(CACHED_TOPIC).filter(|_| !self.clients.is_stopped());
        let Some(tp) = topic.and_then(|topic| topic.topic_id_partitions().next()) else {
            return Ok(());
        };
        let index = self.look_up(tp);
        if self.machines[index].paused_until_us > self.now_us {
            return Ok(());
        }
        let value_bytes = usize::try_from(self.random.between(1, 600)).expect("it is small");
        let batch = anonymous_batch(value_bytes, TimestampMs(WALL_MS));
        let run = self.machines[index].run;
        self.step(index, run, "produce", |broker| broker.produce(CACHED_FROM, tp, batch, 1_000))
    }

    /// Returns logs of deleted topics that a broker still has.
    pub(super) fn stray_logs(&self) -> Option<String> {
        if !self.profile.floods {
            return None;
        }
        let image = &self.invariants.newest.image;
        if image.topics().any(|topic| topic.name.starts_with(FLOOD_PREFIX)) {
            return Some("topics still wait for deletion".to_owned());
        }
        for machine in &self.machines {
            let id = machine.id;
            let logs = machine.broker.as_ref().map_or(0, |broker| broker.partitions().len());
            let directories = machine.directories();
            if directories.len() > logs {
                return Some(format!("{id} has {logs} logs in {directories:?}"));
            }
        }
        None
    }
}

/// A batch with one record and without a producer id, so that brokers do not remember it.
pub(super) fn anonymous_batch(value_bytes: usize, timestamp: TimestampMs) -> ValidatedBatch {
    let value = "x".repeat(value_bytes);
    let mut builder = BatchBuilder::new(Compression::None);
    let record = NewRecord { timestamp, value: Some(value.as_bytes()), ..NewRecord::default() };
    builder.push(record).expect("the record fits the batch");
    let bytes = builder.build().expect("a batch can be built");
    validate_batch(bytes, &ValidationLimits::default()).expect("the batch is valid")
}
