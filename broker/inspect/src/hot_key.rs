//! Finds out whether the keys of records overload one partition.

use std::collections::BTreeMap;

use varve_client::{Client, TopicPartition};

use crate::finding::Finding;

/// Fewer records say nothing about the distribution of keys.
pub(crate) const RECORDS_MIN: i64 = 200;
/// A partition is hot if it has this many times the mean of the others.
pub(crate) const FACTOR_MIN: i64 = 4;
const SAMPLE_RECORDS_MAX: i64 = 2_000;
const SAMPLE_BYTES_MAX: i32 = 1 << 20;
/// A key is hot if it has this share of its partition.
const PERCENT_MIN: usize = 30;
const KEY_CHARACTERS_MAX: usize = 80;

/// What overloads a partition.
pub(crate) enum Skew {
    Key(Finding),
    Partitioner(Finding),
}

/// Looks at the keys of a hot partition from `offset` on. `None` if the records have no keys, because
/// producers then fill one partition after the other.
pub(crate) async fn explain(client: &Client, at: &TopicPartition, offset: i64) -> Option<Skew> {
    let mut page = client.read_records(at, offset, SAMPLE_BYTES_MAX).await.ok()?;
    let mut counts = BTreeMap::<_, usize>::new();
    let mut total = 0;
    for record in std::iter::from_fn(|| page.next_record().ok()?).take(SAMPLE_RECORDS_MAX as usize)
    {
        *counts.entry(record.key).or_default() += 1;
        total += 1;
    }
    let (key, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    let key: String = String::from_utf8_lossy(&key?).chars().take(KEY_CHARACTERS_MAX).collect();
    let name = format!("{}/{}", at.topic, at.partition);
    let percent = 100 * count / total;
    let command = format!("varve consume {} -p {} -o -20 -n 20 -f '%k\\n'", at.topic, at.partition);
    let is_one_key = percent >= PERCENT_MIN;
    let finding = match is_one_key {
        true => Finding::new("hot-key", format!("the hot key {key:?} overloads {name}")).next(
            "split this key in its producers; more partitions or consumers do not help",
            command,
        ),
        false => {
            Finding::new("hot-partition", format!("the producers send most records to {name}"))
                .next("check the partitioner of the producers", command)
        }
    };
    let finding = finding
        .evidence(format!("the most frequent key has {percent} % of {total} sampled records"));
    Some(if is_one_key { Skew::Key(finding) } else { Skew::Partitioner(finding) })
}
