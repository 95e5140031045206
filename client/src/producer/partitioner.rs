//! The partition of a record: by its key, or the uniform sticky choice of KIP-480 and KIP-794.
//!
//! Records that go to any partition stay with one until about a batch's worth of bytes went there, so that batches
//! fill. Then another is drawn, less often one whose queue is long. A value: randomness is drawn from a seed.

use super::key_hash::{crc32, fnv1a};
use crate::config::Partitioner;
use crate::murmur2::partition_of_key;
use crate::net::TopicMetadata;
use varve_protocol::records::HEADER_BYTES;

/// The maximum number of draws. After that, the drawn partition with the shortest queue is used.
const DRAWS_MAX: u32 = 8;

/// A small generator of random numbers (xorshift64*), so that the partitioner is a value.
#[derive(Debug, Clone)]
pub(super) struct Rng(u64);

impl Rng {
    pub(super) fn new(seed: u64) -> Self {
        Rng(seed | 1)
    }

    /// A number below `end`, which is above 0.
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        let high = self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32;
        // Widening multiplication: the bias is at most end / 2^32.
        (high * end.min(1 << 31)) >> 32
    }

    fn partition(&mut self, partition_count: i32) -> i32 {
        let drawn = self.below(partition_count.unsigned_abs().into());
        i32::try_from(drawn).expect("it is below an i32")
    }
}

/// The partition of a record by its key. `None` if it may go to any.
pub(super) fn choose_by_key(
    partitioner: Partitioner,
    key: Option<&[u8]>,
    partition_count: i32,
) -> Option<i32> {
    assert!(partition_count > 0, "a topic has at least one partition");
    let modulo = |hash: u32| {
        i32::try_from(hash % partition_count.unsigned_abs()).expect("it is below an i32")
    };
    match partitioner {
        Partitioner::Murmur2 => Some(partition_of_key(key.unwrap_or_default(), partition_count)),
        Partitioner::Murmur2Random => key.map(|key| partition_of_key(key, partition_count)),
        Partitioner::Consistent => Some(modulo(crc32(key.unwrap_or_default()))),
        Partitioner::ConsistentRandom => {
            key.filter(|key| !key.is_empty()).map(|key| modulo(crc32(key)))
        }
        Partitioner::Fnv1a => Some(modulo(fnv1a(key.unwrap_or_default()))),
        Partitioner::Fnv1aRandom => key.map(|key| modulo(fnv1a(key))),
        Partitioner::Random => None,
    }
}

/// Where the records of one topic go that may go to any partition.
#[derive(Debug, Clone, Default)]
pub(super) struct StickyPartition {
    partition: Option<i32>,
    /// Bytes of records since the partition was drawn.
    bytes: usize,
}

impl StickyPartition {
    /// The partition for the next record. `None` if another has to be drawn: after `batch_size` bytes, at the end of
    /// a batch, or when it has lost its leader. `has_room` returns whether a partition has an open batch with room
    /// for the record.
    pub(super) fn current(
        &self,
        topic: &TopicMetadata,
        record_bytes: usize,
        batch_size: usize,
        has_room: impl FnOnce(i32) -> bool,
    ) -> Option<i32> {
        let partition = self.partition.filter(|partition| has_leader(topic, *partition))?;
        let is_within_share = self.bytes + record_bytes + HEADER_BYTES <= batch_size;
        (is_within_share || has_room(partition)).then_some(partition)
    }

    pub(super) fn switch_to(&mut self, partition: i32) {
        *self = StickyPartition { partition: Some(partition), bytes: 0 };
    }

    /// Counts a record of the current partition.
    pub(super) fn on_appended(&mut self, record_bytes: usize) {
        self.bytes += record_bytes;
    }
}

/// Draws a partition with a leader that `is_reachable`, if there is one. Its chance falls with the
/// batches that are `queued` for it (KIP-794). The cost does not grow with the number of
/// partitions, unless most of them have no such leader.
pub(super) fn draw_partition(
    topic: &TopicMetadata,
    is_reachable: impl Fn(i32) -> bool,
    queued: impl Fn(i32) -> usize,
    rng: &mut Rng,
) -> i32 {
    let count = topic.partition_count();
    assert!(count > 0, "a topic has at least one partition");
    let is_available = |partition: i32| {
        topic.partition(partition).and_then(|known| known.leader).is_some_and(&is_reachable)
    };
    let mut shortest: Option<(usize, i32)> = None;
    for _ in 0..DRAWS_MAX {
        let partition = rng.partition(count);
        if !is_available(partition) {
            continue;
        }
        let queued = queued(partition);
        if rng.below(queued as u64 + 1) == 0 {
            return partition;
        }
        if shortest.is_none_or(|(least, _)| queued < least) {
            shortest = Some((queued, partition));
        }
    }
    if let Some((_, partition)) = shortest {
        return partition;
    }
    let start = rng.partition(count);
    let all = || (start..count).chain(0..start);
    let available = all().find(|partition| is_available(*partition));
    available.or_else(|| all().find(|partition| has_leader(topic, *partition))).unwrap_or(start)
}

fn has_leader(topic: &TopicMetadata, partition: i32) -> bool {
    topic.partition(partition).is_some_and(|partition| partition.leader.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::test_topic;

    #[test]
    fn a_partition_is_kept_for_a_batch_worth_of_bytes() {
        let topic = test_topic("t", &[Some(1), None]);
        let batch_size = HEADER_BYTES + 100;
        let mut sticky = StickyPartition::default();
        let next = |sticky: &StickyPartition, has_room| {
            sticky.current(&topic, 10, batch_size, |_| has_room)
        };
        assert_eq!(next(&sticky, true), None);
        sticky.switch_to(0);
        for _ in 0..10 {
            assert_eq!(next(&sticky, false), Some(0), "a batch may be sent before it is full");
            sticky.on_appended(10);
        }
        assert_eq!(next(&sticky, true), Some(0), "the last batch is filled");
        assert_eq!(next(&sticky, false), None);
        sticky.switch_to(1);
        assert_eq!(next(&sticky, true), None, "it has no leader");
    }

    #[track_caller]
    fn check_draws(leaders: &[Option<i32>], queued: &[usize], expected: &[std::ops::Range<u32>]) {
        let topic = test_topic("t", leaders);
        let mut rng = Rng::new(42);
        let mut counts = vec![0u32; leaders.len()];
        let queued = |partition: i32| queued[partition as usize];
        for _ in 0..30_000 {
            let partition = draw_partition(&topic, |_| true, queued, &mut rng);
            counts[partition as usize] += 1;
        }
        let are_expected = counts.iter().zip(expected).all(|(count, range)| range.contains(count));
        assert!(are_expected, "{counts:?}");
    }

    #[test]
    fn draws_are_even_and_avoid_partitions_without_a_leader() {
        let third = 9_500..10_500;
        let expected = [third.clone(), 0..1, third.clone(), third];
        check_draws(&[Some(1), None, Some(2), Some(1)], &[0; 4], &expected);
        check_draws(&[None; 3], &[0; 3], &[9_500..10_500, 9_500..10_500, 9_500..10_500]);
        let mut leaders = [None; 1_000];
        leaders[700] = Some(1);
        let topic = test_topic("t", &leaders);
        assert_eq!(draw_partition(&topic, |_| true, |_| 0, &mut Rng::new(7)), 700);
    }

    #[test]
    fn unreachable_leaders_are_drawn_only_if_there_are_no_others() {
        let topic = test_topic("t", &[Some(1), None, Some(2)]);
        let mut rng = Rng::new(42);
        for _ in 0..100 {
            assert_eq!(draw_partition(&topic, |broker| broker == 2, |_| 0, &mut rng), 2);
            assert_ne!(draw_partition(&topic, |_| false, |_| 0, &mut rng), 1);
        }
    }

    #[test]
    fn long_queues_are_drawn_less_often() {
        // A chance of a quarter to one.
        check_draws(&[Some(1), Some(2)], &[3, 0], &[5_500..6_500, 23_500..24_500]);
        check_draws(&[Some(1), Some(2)], &[1_000, 0], &[0..150, 29_850..30_001]);
    }

    #[test]
    fn partitions_of_keys_equal_those_of_other_clients() {
        #[track_caller]
        fn check(partitioner: Partitioner, expected: [Option<i32>; 3]) {
            let keys = [None, Some(&b""[..]), Some(&b"kafka"[..])];
            let chosen = keys.map(|key| choose_by_key(partitioner, key, 1 << 16));
            assert_eq!(chosen, expected, "{partitioner:?}");
        }
        let fnv1a = [0x623b, 0x623b, 0xc4e1];
        check(Partitioner::Fnv1a, fnv1a.map(Some));
        check(Partitioner::Fnv1aRandom, [None, Some(fnv1a[1]), Some(fnv1a[2])]);
        let crc32 = 0x7517;
        check(Partitioner::Consistent, [Some(0), Some(0), Some(crc32)]);
        check(Partitioner::ConsistentRandom, [None, None, Some(crc32)]);
        let murmur2 = [0x8d9, 0xcf64];
        check(Partitioner::Murmur2, [murmur2[0], murmur2[0], murmur2[1]].map(Some));
        check(Partitioner::Murmur2Random, [None, Some(murmur2[0]), Some(murmur2[1])]);
        check(Partitioner::Random, [None; 3]);
    }
}
