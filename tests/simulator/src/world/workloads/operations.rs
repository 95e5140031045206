//! What operators do besides reassignments: they change settings, and create and delete hundreds of
//! topics, even while some brokers are down.

use bytes::Bytes;
use varve_metadata::topic_config::UNDO_RETENTION;
use varve_protocol::messages::create_topics::CreatableTopic;
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::TimestampMs;
use varve_test::coverage::Branch;
use varve_test::invariants::{SCRATCH_PREFIX, undo_retention_ms};

use crate::world::tiering::FRAGILE_TOPICS;
use crate::world::workloads::administrator::requests::new_topic;
use crate::world::workloads::administrator::{KEYED_TOPIC, TOPIC};
use crate::world::{World, mirrors};

/// The topic whose `write.caching` changes.
pub(crate) const CACHED_TOPIC: &str = "cached";

/// The number of topics that are created at once.
const FLOOD: usize = 200;
const FLOOD_PREFIX: &str = "flood-";
const FLOOD_KEPT_MS_MAX: u64 = 1_000;
/// The controller drops an operation within this time after its end.
const EXPIRY_DELAY_MS_MAX: i64 = 2_000;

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
    /// Returns whether an operator has requested a change.
    pub(crate) fn operate(&mut self) -> bool {
        let profile = &self.profile;
        let choices = [
            (profile.retains, TOPIC, SETTINGS),
            (profile.compacts, KEYED_TOPIC, KEYED_SETTINGS),
            (profile.caches, CACHED_TOPIC, CACHED_SETTINGS),
        ];
        for (is_there, topic, settings) in choices {
            if is_there && self.random.one_in(4) {
                let (name, values) = settings[self.random.index(settings.len())];
                let value = values[self.random.index(values.len())];
                self.set_topic_config(topic, name, value);
                return true;
            }
        }
        let floods = self.profile.floods && self.random.one_in(4);
        if floods && !self.delete_flood() {
            self.coverage.hit(Branch::TopicsCreated);
            // Thousands of deleted topics would only make the run slow.
            let kept_ms = self.profile.undo_retention_ms.min(FLOOD_KEPT_MS_MAX).to_string();
            let new = |number: usize| CreatableTopic {
                replication_factor: 2,
                ..new_topic(&format!("{FLOOD_PREFIX}{number}"), 1, &[(UNDO_RETENTION, &kept_ms)])
            };
            self.create_topics((0..FLOOD).map(new).collect());
        }
        floods
    }

    pub(crate) fn lift_retention(&mut self) {
        for name in ["retention.ms", "retention.bytes"] {
            self.set_topic_config(TOPIC, name, "-1");
        }
    }

    /// Deletes all temporary topics. Returns whether there are any.
    pub(crate) fn delete_flood(&mut self) -> bool {
        let names = self.invariants.newest.image.topics().map(|topic| topic.name.to_string());
        let flood: Vec<_> = names.filter(|name| self.is_temporary(name)).collect();
        if flood.is_empty() {
            return false;
        }
        self.coverage.hit(Branch::TopicsDeleted);
        self.delete_topics(flood);
        true
    }

    /// Whether a topic is deleted before the end of the run.
    fn is_temporary(&self, topic: &str) -> bool {
        topic.starts_with(FLOOD_PREFIX)
            || topic.starts_with(SCRATCH_PREFIX)
            || (self.features.have_ended() && FRAGILE_TOPICS.contains(&topic))
            // The other site has ended.
            || (self.features.have_ended() && topic.starts_with(mirrors::PREFIX))
    }

    /// Returns an operation that is kept for too long. Nothing expires by a wrong clock.
    pub(crate) fn overdue_operation(&self) -> Option<String> {
        let image = &self.invariants.newest.image;
        let due_ms = self.cluster.wall_ms() - EXPIRY_DELAY_MS_MAX;
        let mut kept =
            image.history().kept().filter(|_| self.coverage.count(Branch::ClockJump) == 0);
        let overdue = kept.find(|operation| {
            operation.last_time.0 + undo_retention_ms(image, &operation.action) < due_ms
        })?;
        Some(format!("{overdue:?} has not expired"))
    }

    /// Returns logs of dropped topics that a broker still has.
    pub(crate) fn stray_logs(&self) -> Option<String> {
        if !self.profile.floods
            && !self.profile.has_feature_clients()
            && !self.profile.has_arbitrary_requests()
        {
            return None;
        }
        let image = &self.invariants.newest.image;
        if image.topics().any(|topic| self.is_temporary(&topic.name)) {
            return Some("topics still wait for deletion".to_owned());
        }
        for machine in &self.machines {
            let id = machine.id;
            let logs =
                machine.broker.as_ref().map(|broker| broker.partitions()).unwrap_or_default();
            if let Some((tp, _)) = logs.iter().find(|(tp, _)| image.partition(tp).is_none()) {
                return Some(format!("{id} still has {tp}"));
            }
            let logs = logs.len();
            let directories = machine.directories();
            if directories.len() > logs {
                return Some(format!("{id} has {logs} logs in {directories:?}"));
            }
        }
        None
    }
}

/// A batch with one record and without a producer id, so that brokers do not remember it.
pub(crate) fn anonymous_batch(value_bytes: usize, timestamp: TimestampMs) -> Bytes {
    let value = "x".repeat(value_bytes);
    let mut builder = BatchBuilder::new(Compression::None);
    let record = NewRecord { timestamp, value: Some(value.as_bytes()), ..NewRecord::default() };
    builder.push(record).expect("the record fits the batch");
    builder.build().expect("a batch can be built")
}
