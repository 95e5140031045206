//! A compacted topic: older records of a key may disappear, its latest value may not.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;
use varve_client::{Client, ProducerRecord};

use super::partition::{Writer, Written, create, read_all};

const NAME: &str = "compacted";
const KEYS: u64 = 40;
/// Segments close after a second and are compacted as soon as anything can be removed.
const CONFIGS: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0.01")];
const PADDING_BYTES: usize = 300;

/// What was written for each key.
#[derive(Debug, Default)]
pub(super) struct CompactedTopic {
    writer: Writer,
    next_value: u64,
    keys: BTreeMap<u64, Values>,
}

#[derive(Debug, Default)]
struct Values {
    acknowledged: Option<u64>,
    /// Values whose outcome is unknown. Each of them may be, or become, the latest one.
    unknown: BTreeSet<u64>,
}

impl CompactedTopic {
    pub(super) async fn create(client: &Client) -> Result<(), String> {
        create(client, NAME, &CONFIGS).await
    }

    /// Writes a new value for some keys.
    pub(super) async fn write(&mut self, client: &Client, random: &mut StdRng) -> bool {
        let count = random.random_range(1..=KEYS);
        let written: Vec<(u64, u64)> = (0..count)
            .map(|_| {
                self.next_value += 1;
                (random.random_range(0..KEYS), self.next_value)
            })
            .collect();
        let record = |(key, value): &(u64, u64)| {
            let content = format!("{value} {}", "x".repeat(PADDING_BYTES));
            ProducerRecord::new(NAME, content).partition(0).key(key.to_string())
        };
        let outcomes = self.writer.write(client, written.iter().map(record).collect()).await;
        for ((key, value), outcome) in written.into_iter().zip(&outcomes) {
            let values = self.keys.entry(key).or_default();
            match outcome {
                Written::PartitionName(_) => values.acknowledged = Some(value),
                Written::Unknown => {
                    values.unknown.insert(value);
                }
                Written::No => {}
            }
        }
        outcomes.iter().all(|outcome| matches!(outcome, Written::PartitionName(_)))
    }

    /// Returns the keys whose latest value in the log is not the last one that was written.
    pub(super) async fn check(&self, client: &Client) -> Result<Vec<String>, String> {
        let mut latest: BTreeMap<u64, u64> = BTreeMap::new();
        for record in read_all(client, NAME).await? {
            let key = record.key_str().and_then(|key| key.parse().ok());
            let value = record.value_str().and_then(|value| value.split(' ').next()?.parse().ok());
            let (Some(key), Some(value)) = (key, value) else {
                return Ok(vec![format!(
                    "{NAME}: the record at offset {} is corrupt",
                    record.offset
                )]);
            };
            latest.insert(key, value);
        }
        let mut violations = Vec::new();
        for (key, values) in &self.keys {
            let found = latest.get(key).copied();
            let has_passed = found == values.acknowledged
                || found.is_some_and(|value| values.unknown.contains(&value));
            if !has_passed {
                let expected = values.acknowledged;
                violations.push(format!(
                    "{NAME}: key {key} has the value {found:?}, the last one acknowledged is {expected:?}"
                ));
            }
        }
        Ok(violations)
    }
}
