//! Typed access to the effective configuration of a topic.

use super::ConfigMap;
use super::describe::ConfigLayers;
use super::min_in_sync::{MIN_INSYNC_REPLICAS, MinInSync};
use super::topic::topic_config;
use super::value::ConfigValue;

/// The effective values of a topic. All values were validated when they were set. Every key that is
/// read here must be in the table, with a default; otherwise the methods panic.
#[derive(Debug, Clone, Copy)]
pub struct TopicValues<'a> {
    layers: ConfigLayers<'a>,
    overrides: &'a ConfigMap,
}

impl<'a> ConfigLayers<'a> {
    /// Returns the effective values of a topic with these overrides.
    #[must_use]
    pub fn topic_values<'v>(&self, overrides: &'v ConfigMap) -> TopicValues<'v>
    where
        'a: 'v,
    {
        TopicValues { layers: *self, overrides }
    }
}

impl TopicValues<'_> {
    /// What a write with `acks=all` demands of the in-sync replicas.
    #[must_use]
    pub fn min_in_sync(&self) -> MinInSync {
        let definition = topic_config(MIN_INSYNC_REPLICAS).expect("the table has the key");
        let replicas = self.layers.resource_value(definition, self.overrides);
        MinInSync {
            replicas: replicas.and_then(|(text, _)| text.parse().ok()),
            domains: self.unsigned("min.insync.domains") as usize,
        }
    }

    /// How long a single restarted candidate waits before it leads, in milliseconds. `None`: for
    /// ever.
    #[must_use]
    pub fn leader_election_wait_ms(&self) -> Option<i64> {
        Some(self.integer("leader.election.wait.ms")).filter(|wait_ms| *wait_ms >= 0)
    }

    /// Whether `cleanup.policy` contains this word.
    #[must_use]
    pub fn has_policy(&self, name: &str) -> bool {
        self.list("cleanup.policy").iter().any(|policy| policy == name)
    }

    /// The value of a boolean key.
    ///
    /// # Panics
    /// If the table has no such key with a default. That is a bug.
    #[must_use]
    pub fn boolean(&self, name: &str) -> bool {
        self.value(name) == ConfigValue::Boolean(true)
    }

    /// # Panics
    /// If the key is not a number.
    #[must_use]
    pub fn integer(&self, name: &str) -> i64 {
        match self.value(name) {
            ConfigValue::Integer(value) => value,
            _ => unreachable!("{name} is an integer"),
        }
    }

    pub(super) fn unsigned(&self, name: &str) -> u32 {
        u32::try_from(self.integer(name)).unwrap_or(0)
    }

    pub(super) fn double(&self, name: &str) -> f64 {
        match self.value(name) {
            ConfigValue::Double(value) => value,
            _ => unreachable!("{name} is a double"),
        }
    }

    pub(super) fn text(&self, name: &str) -> String {
        match self.value(name) {
            ConfigValue::Text(value) => value,
            _ => unreachable!("{name} is text"),
        }
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            ConfigValue::List(items) => items,
            _ => unreachable!("{name} is a list"),
        }
    }

    fn value(&self, name: &str) -> ConfigValue {
        let definition = topic_config(name).expect("the table has the key");
        let (text, _) =
            self.layers.resource_value(definition, self.overrides).expect("the key has a default");
        definition.parse_kind(text).unwrap_or_else(|_| {
            // The value may come from another version that accepted it. Use the default instead.
            let default = definition.default.expect("see above");
            definition.parse_kind(default).expect("defaults fit their kind")
        })
    }
}
