//! The settings that a mirror takes from its source.

use varve_protocol::mirror::mirrored_settings;

use crate::fence::{FENCE_BYTES, MESSAGE_BYTES, READ_ONLY};
use crate::source::Settings;

const CLEANUP_POLICY: &str = "cleanup.policy";
const TIMESTAMP_LIMITS: [&str; 2] =
    ["message.timestamp.before.max.ms", "message.timestamp.after.max.ms"];
/// Kafka before 3.6 has this instead of [`TIMESTAMP_LIMITS`].
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
pub(crate) const UNCLEAN_ELECTIONS: &str = "unclean.leader.election.enable";

/// All that this crate reads of a topic.
pub(crate) fn requested_keys() -> Vec<String> {
    let others = [TIMESTAMP_DIFFERENCE, UNCLEAN_ELECTIONS, READ_ONLY];
    mirrored_settings().chain(others).map(str::to_owned).collect()
}

/// Chooses from the effective settings of a topic, which include the defaults of its cluster. It
/// leaves out the fence.
#[must_use]
pub fn choose_settings(effective: &Settings) -> Settings {
    let choose = |name: &str| {
        let former =
            effective.get(TIMESTAMP_DIFFERENCE).filter(|_| TIMESTAMP_LIMITS.contains(&name));
        let value = effective.get(name).or(former)?;
        (name != MESSAGE_BYTES || value != FENCE_BYTES).then(|| (name.to_owned(), value.clone()))
    };
    mirrored_settings().filter_map(choose).collect()
}

#[must_use]
pub fn is_compacted(effective: &Settings) -> bool {
    let policies = effective.get(CLEANUP_POLICY).into_iter().flat_map(|list| list.split(','));
    policies.map(str::trim).any(|policy| policy == "compact")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_kafka_2_are_translated_and_the_fence_is_dropped() {
        let effective = [
            ("message.format.version", "2.1-IV2"),
            (TIMESTAMP_DIFFERENCE, "5"),
            ("min.insync.replicas", "3"),
            ("retention.ms", "7"),
            (MESSAGE_BYTES, FENCE_BYTES),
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
