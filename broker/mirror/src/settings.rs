//! The settings that a new mirror takes from its source. Replicas, durability and tiering stay local.

use std::collections::BTreeMap;

const CLEANUP_POLICY: &str = "cleanup.policy";
const TIMESTAMP_LIMITS: [&str; 2] =
    ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];
/// Kafka before 3.6 has this instead of [`TIMESTAMP_LIMITS`].
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const COPIED: [&str; 12] = [
    CLEANUP_POLICY,
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.ms",
];

/// Chooses from the effective settings of a topic, which include the defaults of its cluster.
pub(crate) fn choose_settings(effective: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let copied = COPIED.map(|name| (name, effective.get(name)));
    let limits = TIMESTAMP_LIMITS
        .map(|name| (name, effective.get(name).or(effective.get(TIMESTAMP_DIFFERENCE))));
    let found = copied.into_iter().chain(limits);
    found.filter_map(|(name, value)| Some((name.to_owned(), value?.clone()))).collect()
}

pub(crate) fn is_compacted(effective: &BTreeMap<String, String>) -> bool {
    let policies = effective.get(CLEANUP_POLICY).into_iter().flat_map(|list| list.split(','));
    policies.map(str::trim).any(|policy| policy == "compact")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_kafka_2_are_translated_or_dropped() {
        let effective = [
            ("message.format.version", "2.1-IV2"),
            (TIMESTAMP_DIFFERENCE, "5"),
            ("min.insync.replicas", "3"),
            ("retention.ms", "7"),
        ];
        let effective = effective.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let chosen = choose_settings(&effective);
        let chosen: Vec<_> = chosen.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(
            chosen,
            [(TIMESTAMP_LIMITS[1], "5"), (TIMESTAMP_LIMITS[0], "5"), ("retention.ms", "7")]
        );
    }
}
