//! The settings that apply to the whole cluster: they decide what is created, kept and deleted.
//!
//! The file of the first controller supplies their first values, and the metadata stores them.
//! After that, no file has an effect on them. Dynamic defaults of the cluster change them.

use super::ConfigMap;
use super::broker::{BROKER_CONFIGS, broker_config, is_cluster_setting};
use super::describe::{ConfigLayers, ConfigSource};
use super::static_config::StaticConfig;

/// A setting for which a broker's file has another value than the cluster. A value is `None` if it
/// is unset and has no fixed default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IgnoredSetting {
    /// The name of the broker configuration.
    pub name: &'static str,
    /// The value of the file, which has no effect.
    pub file: Option<String>,
    /// The value that applies.
    pub cluster: Option<String>,
}

impl StaticConfig {
    /// The values that a new cluster stores.
    #[must_use]
    pub fn cluster_settings(&self) -> ConfigMap {
        let value = |name: &str| Some((name.to_owned(), self.get(name)?.to_owned()));
        names().filter_map(value).collect()
    }
}

impl ConfigLayers<'_> {
    /// The settings for which this broker's file disagrees with the cluster. A file that leaves a
    /// setting at its default does not disagree with a later change by a command.
    #[must_use]
    pub fn ignored_settings(&self) -> Vec<IgnoredSetting> {
        let ignored = |name: &'static str| {
            let (cluster, source) = self.broker_value(name).unzip();
            let is_dynamic = matches!(source, Some(ConfigSource::Broker | ConfigSource::Cluster));
            let file = match self.fixed.get(name) {
                None if is_dynamic => return None,
                set => set.or(broker_config(name)?.default),
            };
            let file = file.map(str::to_owned);
            let cluster = cluster.map(str::to_owned);
            (file != cluster).then_some(IgnoredSetting { name, file, cluster })
        };
        names().filter_map(ignored).collect()
    }

    /// An ignored setting with which Kafka would keep records or offsets that the cluster deletes.
    /// Kafka applies a changed file at the next start, unless a command has set the value.
    #[must_use]
    pub fn ignored_retention(&self) -> Option<IgnoredSetting> {
        let limit = |value: &Option<String>| {
            value.as_deref().and_then(|value| value.parse().ok()).unwrap_or(u64::MAX)
        };
        self.ignored_settings().into_iter().find(|IgnoredSetting { name, file, cluster }| {
            let source = self.broker_value(name).map(|(_, source)| source);
            let keeps_more = match *name {
                "log.retention.ms"
                | "log.retention.bytes"
                | "offsets.retention.ms"
                | "log.cleaner.delete.retention.ms"
                | "log.cleaner.min.compaction.lag.ms" => limit(file) > limit(cluster),
                "log.cleanup.policy" => true,
                _ => false,
            };
            keeps_more && !matches!(source, Some(ConfigSource::Broker | ConfigSource::Cluster))
        })
    }
}

fn names() -> impl Iterator<Item = &'static str> {
    BROKER_CONFIGS.iter().map(|definition| definition.name).filter(|name| is_cluster_setting(name))
}
