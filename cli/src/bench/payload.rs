//! The records of a benchmark, and the check that none is lost, repeated or changed.

use std::collections::BTreeMap;

use varve_client::ConsumerRecord;

/// A CRC-32C of the rest, and the three fields of [`Stamp`], all big-endian.
pub(super) const HEADER_BYTES: usize = 28;
/// Larger than the windows in which gzip, Snappy and LZ4 find repetitions.
const FILL_BYTES: usize = 4 << 20;

/// What identifies a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) run: u64,
    /// Counts the records of the run in one partition, from 0.
    pub(super) index: u64,
    /// When the schedule wanted to send it, in microseconds since the start of the run.
    pub(super) due_us: u64,
}

impl Stamp {
    /// `None` if the value is not an intact record of a benchmark.
    pub(super) fn read(value: &[u8]) -> Option<Self> {
        let (crc, rest) = value.split_first_chunk()?;
        let &[run, index, due_us, ..] = rest.as_chunks().0 else { return None };
        let [run, index, due_us] = [run, index, due_us].map(u64::from_be_bytes);
        (crc32c::crc32c(rest) == u32::from_be_bytes(*crc)).then_some(Self { run, index, due_us })
    }
}

/// Makes values that do not compress.
pub(super) struct Values {
    size: usize,
    fill: Vec<u8>,
    position: usize,
}

impl Values {
    pub(super) fn new(size: usize) -> Self {
        assert!(size >= HEADER_BYTES);
        let mut fill = vec![0; FILL_BYTES + size];
        rand::fill(&mut fill[..]);
        Self { size, fill, position: 0 }
    }

    pub(super) fn make(&mut self, stamp: Stamp) -> Vec<u8> {
        self.position = (self.position + self.size) % FILL_BYTES;
        let mut value = self.fill[self.position..][..self.size].to_vec();
        let fields = [stamp.run, stamp.index, stamp.due_us].map(u64::to_be_bytes);
        value[4..HEADER_BYTES].copy_from_slice(fields.as_flattened());
        let crc = crc32c::crc32c(&value[4..]);
        value[..4].copy_from_slice(&crc.to_be_bytes());
        value
    }
}

/// Checks that the records of each run and partition arrive once and in order.
#[derive(Debug, Default)]
pub(super) struct Verifier {
    /// The next index, by run and partition.
    expected: BTreeMap<(u64, i32), u64>,
    pub(super) missing: u64,
    /// Also those that arrive late.
    pub(super) repeated: u64,
    pub(super) corrupt: u64,
}

impl Verifier {
    /// Expects all records of a run. Of other runs, retention may have deleted the first ones.
    pub(super) fn of_run(run: u64, partitions: i32) -> Self {
        Self {
            expected: (0..partitions).map(|partition| ((run, partition), 0)).collect(),
            ..Self::default()
        }
    }

    pub(super) fn on_record(&mut self, record: &ConsumerRecord) -> Option<Stamp> {
        self.on_value(record.partition, record.value.as_deref().unwrap_or_default())
    }

    fn on_value(&mut self, partition: i32, value: &[u8]) -> Option<Stamp> {
        let stamp = Stamp::read(value);
        self.corrupt += u64::from(stamp.is_none());
        let Stamp { run, index, .. } = stamp?;
        let expected = self.expected.entry((run, partition)).or_insert(index);
        self.missing += index.saturating_sub(*expected);
        self.repeated += u64::from(index < *expected);
        *expected = index.saturating_add(1).max(*expected);
        stamp
    }

    /// How many records of a run have not arrived yet, of `sent` in each partition.
    pub(super) fn outstanding(&self, run: u64, sent: &[u64]) -> u64 {
        let left =
            |(partition, sent): (i32, &u64)| sent.saturating_sub(self.expected[&(run, partition)]);
        (0..).zip(sent).map(left).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verifier_finds_each_kind_of_fault() {
        let mut values = Values::new(100);
        let mut verifier = Verifier::of_run(7, 2);
        let mut value = |index| values.make(Stamp { run: 7, index, due_us: 0 });
        let mut changed = value(5);
        changed[99] ^= 1;
        for value in [value(1), value(2), value(2), value(4), changed] {
            verifier.on_value(0, &value);
        }
        assert_eq!((verifier.missing, verifier.repeated, verifier.corrupt), (2, 1, 1));
        assert_eq!(verifier.outstanding(7, &[6, 3]), 4);
    }
}
