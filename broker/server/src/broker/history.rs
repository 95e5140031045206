//! The traffic and the lag of the last hour, within a limit of memory.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use varve_protocol::messages::describe_activity::ActivitySample;
use varve_protocol::messages::describe_lag::LagSample;

const AGE_MS_MAX: i64 = 3_600_000;
/// Samples are at least five seconds apart. This limit matters only after a jump of the clock.
const SAMPLES_MAX: usize = 1_024;
/// The memory for the samples without their rows.
const SAMPLE_BYTES: usize = 1 << 20;

/// Stands for the name of a topic or a group, which can be long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NameHash(u64);

impl NameHash {
    pub(crate) fn of(name: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self(hasher.finish())
    }
}

/// The bytes that a topic has received and sent during one sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traffic {
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
}

/// See [`LagSample`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LagRow {
    pub(crate) records: i64,
    pub(crate) age_seconds: i32,
    pub(crate) rebalances: u32,
}

/// The values of topics and groups, sorted by name. Those with only zeros are left out.
#[derive(Debug)]
struct Rows {
    topics: Box<[(NameHash, Traffic)]>,
    groups: Box<[(NameHash, LagRow)]>,
}

#[derive(Debug)]
pub(crate) struct History {
    /// For the rows of topics and groups.
    row_bytes_max: usize,
    /// Oldest first. At the limit of memory, the oldest samples lose their rows.
    samples: VecDeque<(ActivitySample, Option<Rows>)>,
}

impl History {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { row_bytes_max: bytes_max.saturating_sub(SAMPLE_BYTES), samples: VecDeque::new() }
    }

    pub(crate) fn push(
        &mut self,
        sample: ActivitySample,
        topics: Vec<(NameHash, Traffic)>,
        groups: Vec<(NameHash, LagRow)>,
    ) {
        let times = sample.time_ms - AGE_MS_MAX..sample.time_ms;
        self.samples.retain(|(earlier, _)| times.contains(&earlier.time_ms));
        self.samples.drain(..(self.samples.len() + 1).saturating_sub(SAMPLES_MAX));
        self.samples
            .push_back((sample, Some(Rows { topics: sorted(topics), groups: sorted(groups) })));
        let mut bytes = 0;
        for (_, rows) in self.samples.iter_mut().rev() {
            bytes += rows
                .as_ref()
                .map_or(0, |rows| size_of_val(&*rows.topics) + size_of_val(&*rows.groups));
            rows.take_if(|_| bytes > self.row_bytes_max);
        }
    }

    pub(crate) fn samples(&self) -> Vec<ActivitySample> {
        self.samples.iter().map(|(sample, _)| *sample).collect()
    }

    /// The traffic of all topics in about the last `window_ms`, and the time that it covers.
    pub(crate) fn traffic(&self, window_ms: u64) -> (BTreeMap<NameHash, Traffic>, u64) {
        let mut sums = BTreeMap::<NameHash, Traffic>::new();
        let mut covered_ms = 0;
        for (sample, rows) in self.with_rows().rev() {
            if covered_ms >= window_ms {
                break;
            }
            covered_ms += sample.duration_ms;
            for (name, traffic) in &rows.topics {
                let sum = sums.entry(*name).or_default();
                sum.bytes_in += traffic.bytes_in;
                sum.bytes_out += traffic.bytes_out;
            }
        }
        (sums, covered_ms)
    }

    /// The lag of a group from `since_ms` on.
    pub(crate) fn lag(&self, group: &str, since_ms: i64) -> Vec<LagSample> {
        let name = NameHash::of(group);
        let known = self.with_rows().filter(|(sample, _)| sample.time_ms >= since_ms);
        let samples = known.map(|(sample, rows)| {
            let found = rows.groups.binary_search_by_key(&name, |(name, _)| *name);
            let row = found.map_or_else(|_| LagRow::default(), |index| rows.groups[index].1);
            LagSample {
                time_ms: sample.time_ms,
                records: row.records,
                age_ms: (i64::from(row.age_seconds) * 1_000).max(-1),
                rebalances: row.rebalances.into(),
            }
        });
        samples.collect()
    }

    fn with_rows(&self) -> impl DoubleEndedIterator<Item = (&ActivitySample, &Rows)> {
        self.samples.iter().filter_map(|(sample, rows)| Some((sample, rows.as_ref()?)))
    }
}

fn sorted<T: Default + PartialEq>(mut rows: Vec<(NameHash, T)>) -> Box<[(NameHash, T)]> {
    rows.retain(|(_, row)| *row != T::default());
    rows.sort_unstable_by_key(|(name, _)| *name);
    rows.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_groups_shorten_their_own_history_but_not_that_of_the_broker() {
        let row = LagRow { records: 7, ..LagRow::default() };
        let groups: Vec<_> = (0..10_000).map(|number| (NameHash(number), row)).collect();
        let mut history = History::new(16 << 20);
        for time_ms in (0..=2 * AGE_MS_MAX).step_by(30_000) {
            let groups = [&groups[1..], &[(NameHash::of("g"), row)]].concat();
            history.push(ActivitySample { time_ms, ..<_>::default() }, Vec::new(), groups);
        }
        let lag = history.lag("g", 0);
        assert_eq!((history.samples().len(), lag.len(), lag[0].records), (121, 65, 7));
        assert!(lag.len() * size_of_val(&*groups) + SAMPLES_MAX * 256 <= 16 << 20);
    }
}
