//! The configuration layers, and their description for DescribeConfigs.

use super::ConfigMap;
use super::broker::{
    BROKER_CONFIGS, FOLLOWER_THROTTLE, LEADER_THROTTLE, broker_config, is_cluster_setting,
};
use super::definition::{ConfigDefinition, ConfigScope};
use super::min_in_sync::{MIN_INSYNC_REPLICAS, MinInSync};
use super::static_config::StaticConfig;
use super::topic::{INTERNAL_SEGMENT_BYTES, TOPIC_CONFIGS, topic_config};

/// Default replication factors follow the number of voters up to this number.
const REPLICAS_FOR_VOTERS_MAX: usize = 3;

/// The layer of a value, the strongest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigSource {
    /// The topic's own value.
    Topic,
    /// The group's own value.
    Group,
    /// The dynamic value of this broker.
    Broker,
    /// The dynamic default of the cluster.
    Cluster,
    /// The broker's configuration file, or the first value of a setting of the whole cluster.
    Static,
    Default,
}

impl ConfigSource {
    /// Returns the code in DescribeConfigs and CreateTopics responses.
    #[must_use]
    pub fn code(self) -> i8 {
        match self {
            Self::Topic => 1,
            Self::Broker => 2,
            Self::Cluster => 3,
            Self::Static => 4,
            Self::Default => 5,
            Self::Group => 8,
        }
    }
}

/// The value of a key in one layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigSynonym {
    /// The key's name in this layer.
    pub name: &'static str,
    /// Its value in this layer.
    pub value: Option<String>,
    pub source: ConfigSource,
}

/// One key in the description of a resource.
#[derive(Debug, Clone)]
pub struct ConfigEntry {
    /// The definition of the key.
    pub definition: &'static ConfigDefinition,
    /// The effective value. `None` if the key is unset or sensitive.
    pub value: Option<String>,
    /// The layer of the effective value.
    pub source: ConfigSource,
    /// Whether the key cannot be changed by a request.
    pub is_read_only: bool,
    /// The values in all layers, the strongest first.
    pub synonyms: Vec<ConfigSynonym>,
}

/// The layers that apply below the own values of a topic or a group.
#[derive(Debug, Clone, Copy)]
pub struct ConfigLayers<'a> {
    /// The dynamic values of this broker.
    pub broker: &'a ConfigMap,
    /// The dynamic defaults of the cluster.
    pub cluster: &'a ConfigMap,
    /// The first values of the settings of the whole cluster. They replace those in `fixed`.
    pub stored: Option<&'a ConfigMap>,
    /// The values from the broker's configuration file.
    pub fixed: &'a StaticConfig,
}

impl<'a> ConfigLayers<'a> {
    /// Returns the effective value of a key of a topic or a group, and its layer. `None` only if the
    /// key has no default.
    #[must_use]
    pub fn resource_value<'v>(
        &self,
        definition: &ConfigDefinition,
        overrides: &'v ConfigMap,
    ) -> Option<(&'v str, ConfigSource)>
    where
        'a: 'v,
    {
        if let Some(value) = overrides.get(definition.name) {
            return Some((value, own_source(definition)));
        }
        if let Some(synonym) = definition.synonym
            && let Some(found) = self.dynamic_or_fixed(synonym)
        {
            return Some(found);
        }
        definition.default.map(|value| (value, ConfigSource::Default))
    }

    /// Returns the effective value of a broker configuration, and its layer.
    #[must_use]
    pub fn broker_value(&self, name: &str) -> Option<(&'a str, ConfigSource)> {
        self.dynamic_or_fixed(name).or_else(|| {
            let default = broker_config(name)?.default?;
            Some((default, ConfigSource::Default))
        })
    }

    /// Returns the effective value of an integer broker configuration.
    ///
    /// # Panics
    /// If the table has no such key with an integer default. That is a bug.
    #[must_use]
    pub fn broker_integer(&self, name: &str) -> i64 {
        let value = self.broker_value(name).and_then(|(text, _)| text.parse().ok());
        value.expect("values in force were checked, and the key has a default")
    }

    /// Returns the effective value of a boolean broker configuration.
    #[must_use]
    pub fn broker_boolean(&self, name: &str) -> bool {
        self.broker_value(name).is_some_and(|(text, _)| text == "true")
    }

    /// The number of replicas of a topic that is created without one, in a cluster with
    /// `voter_count` voters.
    #[must_use]
    pub fn default_replication_factor(&self, voter_count: usize) -> usize {
        let set = self.broker_value("default.replication.factor");
        let set = set.and_then(|(text, _)| text.parse().ok());
        set.unwrap_or(voter_count.clamp(1, REPLICAS_FOR_VOTERS_MAX))
    }

    /// The number of replicas of the internal topics. All groups and transactions depend on them, so
    /// a low default for other topics does not lower it.
    #[must_use]
    pub fn internal_replication_factor(&self, voter_count: usize) -> usize {
        self.default_replication_factor(voter_count).max(voter_count).min(REPLICAS_FOR_VOTERS_MAX)
    }

    /// Describes all keys of a topic with these overrides, sorted by name. The hidden key for small
    /// segments is included only if it is set.
    #[must_use]
    pub fn describe_topic(
        &self,
        overrides: &ConfigMap,
        replication_factor: usize,
    ) -> Vec<ConfigEntry> {
        let hidden = overrides.contains_key(INTERNAL_SEGMENT_BYTES);
        let hidden = hidden.then(|| topic_config(INTERNAL_SEGMENT_BYTES)).flatten();
        let entry = |definition: &'static ConfigDefinition| {
            self.resource_entry(definition, overrides, default_of(definition, replication_factor))
        };
        TOPIC_CONFIGS.iter().chain(hidden).map(entry).collect()
    }

    /// Describes all keys of this broker, sorted by name. The cluster has `voter_count` voters.
    ///
    /// As in Kafka, a throttle is listed only if it is set.
    #[must_use]
    pub fn describe_broker(&self, voter_count: usize) -> Vec<ConfigEntry> {
        let is_listed = |definition: &&ConfigDefinition| {
            ![LEADER_THROTTLE, FOLLOWER_THROTTLE].contains(&definition.name)
                || self.dynamic_or_fixed(definition.name).is_some()
        };
        let listed = BROKER_CONFIGS.iter().filter(is_listed);
        listed.map(|definition| self.broker_entry(definition, voter_count)).collect()
    }

    /// Describes the dynamic defaults of the cluster. Includes only keys that are set.
    #[must_use]
    pub fn describe_cluster_defaults(&self, voter_count: usize) -> Vec<ConfigEntry> {
        let is_set = |entry: &ConfigEntry| self.cluster.contains_key(entry.definition.name);
        let only_cluster = ConfigLayers { broker: &ConfigMap::new(), ..*self };
        let entries = only_cluster.describe_broker(voter_count).into_iter().filter(is_set);
        entries.map(|entry| ConfigEntry { is_read_only: false, ..entry }).collect()
    }

    pub(super) fn resource_entry(
        &self,
        definition: &'static ConfigDefinition,
        overrides: &ConfigMap,
        default: Option<String>,
    ) -> ConfigEntry {
        let mut synonyms = Vec::new();
        if let Some(value) = overrides.get(definition.name) {
            synonyms.push(ConfigSynonym {
                name: definition.name,
                value: Some(value.clone()),
                source: own_source(definition),
            });
        }
        if let Some(synonym) = definition.synonym {
            self.push_broker_synonyms(synonym, default.as_deref(), &mut synonyms);
        }
        let (value, source) = match self.resource_value(definition, overrides) {
            Some((value, source)) => (Some(value.to_owned()), source),
            None => (default, ConfigSource::Default),
        };
        ConfigEntry { definition, value, source, is_read_only: false, synonyms }
    }

    fn broker_entry(
        &self,
        definition: &'static ConfigDefinition,
        voter_count: usize,
    ) -> ConfigEntry {
        let mut synonyms = Vec::new();
        let default = self.broker_default(definition, voter_count);
        self.push_broker_synonyms(definition.name, default.as_deref(), &mut synonyms);
        let (value, source) = match self.dynamic_or_fixed(definition.name) {
            Some((value, source)) => (Some(value.to_owned()), source),
            None => (default, ConfigSource::Default),
        };
        let value = value.filter(|_| !definition.is_sensitive);
        ConfigEntry {
            definition,
            value,
            source,
            is_read_only: definition.scope != ConfigScope::Dynamic,
            synonyms,
        }
    }

    /// The value of a broker configuration that no layer sets. Some follow from other values.
    fn broker_default(&self, definition: &ConfigDefinition, voter_count: usize) -> Option<String> {
        let factor = self.default_replication_factor(voter_count);
        let internal_factor = self.internal_replication_factor(voter_count);
        Some(match definition.name {
            "default.replication.factor" => {
                voter_count.clamp(1, REPLICAS_FOR_VOTERS_MAX).to_string()
            }
            "offsets.topic.replication.factor" | "transaction.state.log.replication.factor" => {
                internal_factor.to_string()
            }
            "transaction.state.log.min.isr" => match self.broker_value(MIN_INSYNC_REPLICAS) {
                Some((value, _)) => value.to_owned(),
                None => MinInSync::default_replicas(internal_factor).to_string(),
            },
            "offsets.retention.minutes" => (self.broker_integer("offsets.retention.ms") / 60_000)
                .min(i32::MAX.into())
                .to_string(),
            _ => return default_of(definition, factor),
        })
    }

    fn push_broker_synonyms(
        &self,
        name: &'static str,
        default: Option<&str>,
        into: &mut Vec<ConfigSynonym>,
    ) {
        let layers = [
            (self.broker.get(name).map(String::as_str), ConfigSource::Broker),
            (self.cluster.get(name).map(String::as_str), ConfigSource::Cluster),
            (self.static_value(name), ConfigSource::Static),
            (default, ConfigSource::Default),
        ];
        let found = layers.into_iter().filter_map(|(value, source)| {
            value.map(|value| ConfigSynonym { name, value: Some(value.to_owned()), source })
        });
        into.extend(found);
    }

    fn dynamic_or_fixed(&self, name: &str) -> Option<(&'a str, ConfigSource)> {
        let broker = self.broker.get(name).map(|value| (value.as_str(), ConfigSource::Broker));
        let cluster =
            || self.cluster.get(name).map(|value| (value.as_str(), ConfigSource::Cluster));
        let fixed = || self.static_value(name).map(|value| (value, ConfigSource::Static));
        broker.or_else(cluster).or_else(fixed)
    }

    fn static_value(&self, name: &str) -> Option<&'a str> {
        let of_file = self.fixed.get(name);
        let Some(stored) = self.stored else { return of_file };
        stored
            .get(name)
            .map(String::as_str)
            .or_else(|| of_file.filter(|_| !is_cluster_setting(name)))
    }
}

fn own_source(definition: &ConfigDefinition) -> ConfigSource {
    match definition.scope {
        ConfigScope::Group => ConfigSource::Group,
        _ => ConfigSource::Topic,
    }
}

/// The value of a key that no layer sets, for topics with this replication factor.
fn default_of(definition: &ConfigDefinition, replication_factor: usize) -> Option<String> {
    match definition.name {
        MIN_INSYNC_REPLICAS => Some(MinInSync::default_replicas(replication_factor).to_string()),
        _ => definition.default.map(str::to_owned),
    }
}
