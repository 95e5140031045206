//! Replication quotas (KIP-73): limit the bandwidth of replicas that are being moved, so that
//! others have enough.
//!
//! A replica is throttled if it is not in the ISR, and a setting of its topic lists it:
//! `leader.replication.throttled.replicas` with the leader's id, or
//! `follower.replication.throttled.replicas` with the follower's id. The leader enforces both
//! limits when it reads records. Each leader applies the follower's rate
//! (`follower.replication.throttled.rate`) separately, so a follower of three leaders may fetch
//! three times as much.
//!
//! A replica that a reassignment adds is also limited by the leader's [`Pace`], without any setting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::{FOLLOWER_THROTTLE, LEADER_THROTTLE, MOVE_THROTTLE_ENABLE};
use varve_protocol::vocabulary::{BrokerId, MonotonicMs, TopicIdPartition};
use varve_runtime::token_bucket::TokenBucket;

use super::pace::{AckTimes, Pace};

/// A move sends at most the bytes of this many milliseconds at once. Commits wait while the leader
/// reads them, and while the follower syncs them.
const MOVE_BURST_MS: i64 = 5;
const LEADER_REPLICAS: &str = "leader.replication.throttled.replicas";
const FOLLOWER_REPLICAS: &str = "follower.replication.throttled.replicas";

/// The quotas that this broker has used for throttled replicas.
#[derive(Debug, Default)]
pub struct ReplicationThrottle {
    /// Guards the token buckets. Held for a lookup or a change.
    buckets: Mutex<Buckets>,
    ack_times: AckTimes,
}

impl ReplicationThrottle {
    /// This broker has responded to a Produce request in this time.
    pub fn on_acknowledged(&self, time: Duration) {
        self.ack_times.observe(time);
    }

    /// Adapts the rate of moves. Call it at least once a second.
    pub fn on_tick(&self, now: MonotonicMs) {
        let moves = &mut self.buckets.lock().moves;
        if now - moves.paced_at >= 1_000 {
            moves.pace.on_second(self.ack_times.take_us(), std::mem::take(&mut moves.sent_bytes));
            moves.sizes.retain(|_, (_, seen_at)| *seen_at >= moves.paced_at);
            moves.free_bytes = 0;
            moves.paced_at = now;
        }
    }
}

/// What all replicas share that are being moved from this leader.
#[derive(Debug, Default)]
struct Moves {
    bucket: TokenBucket,
    /// The room for new records. It may exceed a burst, and stays until the next tick.
    free_bytes: i64,
    pace: Pace,
    paced_at: MonotonicMs,
    /// Since `paced_at`.
    sent_bytes: i64,
    /// The size of the leader's log at the last fetch of each replica, and the time of that fetch.
    sizes: BTreeMap<(TopicIdPartition, BrokerId), (u64, MonotonicMs)>,
}

impl Moves {
    /// New records are free, so that a replica catches up however fast its log grows.
    fn room(&mut self, replica: (TopicIdPartition, BrokerId), size: u64, now: MonotonicMs) -> i64 {
        let before = self.sizes.insert(replica, (size, now)).map_or(size, |(size, _)| size);
        let rest = self.bucket.put_back(size.saturating_sub(before) as f64);
        self.free_bytes = self.free_bytes.saturating_add(rest as i64);
        room_in(&mut self.bucket, self.pace.rate, MOVE_BURST_MS, now)
            .saturating_add(self.free_bytes)
    }

    fn spend(&mut self, bytes: i64) {
        let free_bytes = bytes.min(self.free_bytes);
        self.free_bytes -= free_bytes;
        self.bucket.take_more((bytes - free_bytes) as f64);
        self.sent_bytes += bytes;
    }
}

/// The limits that apply to one replica.
#[derive(Debug, Default, PartialEq, Eq)]
struct Rates {
    leader: Option<i64>,
    follower: Option<i64>,
    is_paced: bool,
}

#[derive(Debug, Default)]
struct Buckets {
    leader: TokenBucket,
    /// Bounded by the registered brokers.
    followers: BTreeMap<BrokerId, TokenBucket>,
    moves: Moves,
}

/// The bytes that may be sent now, if a burst has those of `burst_ms`. Negative after a large batch.
fn room_in(bucket: &mut TokenBucket, rate: i64, burst_ms: i64, now: MonotonicMs) -> i64 {
    let lost_rate = (bucket.rate_per_second() - rate as f64).max(0.0);
    bucket.take(0.0, rate as f64, now);
    // What was sent within the former burst is no debt at a lower rate.
    bucket.put_back(lost_rate * burst_ms as f64 / 1_000.0);
    bucket.room((rate.saturating_mul(burst_ms) / 1_000) as f64, now) as i64
}

#[derive(Debug)]
pub struct FetchLimits {
    throttle: Arc<ReplicationThrottle>,
    image: Arc<MetadataImage>,
    leader: BrokerId,
    follower: BrokerId,
    leader_rate: Option<i64>,
    follower_rate: Option<i64>,
}

impl FetchLimits {
    /// The limits of `follower`'s fetches from `leader`.
    pub fn of(
        throttle: &Arc<ReplicationThrottle>,
        image: Arc<MetadataImage>,
        leader: BrokerId,
        follower: BrokerId,
    ) -> Self {
        let rate = |broker: BrokerId, name: &str| {
            let own = image.broker_configs(broker).and_then(|configs| configs.get(name));
            let text = own.or_else(|| image.cluster_configs().get(name))?;
            text.parse::<i64>().ok().filter(|rate| *rate < i64::MAX)
        };
        let leader_rate = rate(leader, LEADER_THROTTLE);
        let follower_rate = rate(follower, FOLLOWER_THROTTLE);
        let throttle = Arc::clone(throttle);
        Self { throttle, image, leader, follower, leader_rate, follower_rate }
    }

    /// The number of bytes of a partition that may be sent now. `None` if it is not throttled.
    pub(crate) fn room(
        &self,
        tp: &TopicIdPartition,
        log_bytes: impl FnOnce() -> u64,
        now: impl FnOnce() -> MonotonicMs,
    ) -> Option<usize> {
        let rates = Some(self.rates(tp)).filter(|rates| *rates != Rates::default())?;
        let mut buckets = self.throttle.buckets.lock();
        let now = now();
        let of_leader = rates.leader.map(|rate| room_in(&mut buckets.leader, rate, 1_000, now));
        let of_follower = rates.follower.map(|rate| {
            room_in(buckets.followers.entry(self.follower).or_default(), rate, 1_000, now)
        });
        let of_moves =
            rates.is_paced.then(|| buckets.moves.room((*tp, self.follower), log_bytes(), now));
        let least = [of_leader, of_follower, of_moves].into_iter().flatten().min()?;
        Some(usize::try_from(least).unwrap_or(0))
    }

    /// Subtracts the sent bytes of a partition from its quotas.
    pub(crate) fn spend(&self, tp: &TopicIdPartition, bytes: usize) {
        let rates = self.rates(tp);
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let Buckets { leader, followers, moves } = &mut *self.throttle.buckets.lock();
        if rates.leader.is_some() {
            leader.take_more(bytes as f64);
        }
        if rates.follower.is_some() {
            followers.entry(self.follower).or_default().take_more(bytes as f64);
        }
        if rates.is_paced {
            moves.spend(bytes);
        }
    }

    fn rates(&self, tp: &TopicIdPartition) -> Rates {
        let topic = self.image.stored_topic(tp.topic_id);
        let partition = topic.and_then(|topic| topic.partition(tp.partition));
        let behind = partition.filter(|partition| !partition.isr.contains(&self.follower));
        let Some((topic, partition)) = topic.zip(behind) else { return Rates::default() };
        // A partition that has lost all copies but one needs the new one at once.
        let is_paced = partition.adding.contains(&self.follower)
            && (partition.isr.len() > 1 || partition.replication_factor() == 1)
            && self
                .image
                .cluster_configs()
                .get(MOVE_THROTTLE_ENABLE)
                .is_none_or(|value| value == "true");
        let names = |list: &str, broker: BrokerId| {
            let item = format!("{}:{}", tp.partition.0, broker.0);
            let text = topic.configs.get(list).map_or("", String::as_str);
            text.split(',').any(|named| named == "*" || named == item)
        };
        let leader = self.leader_rate.filter(|_| names(LEADER_REPLICAS, self.leader));
        let follower = self.follower_rate.filter(|_| names(FOLLOWER_REPLICAS, self.follower));
        Rates { leader, follower, is_paced }
    }
}

#[cfg(test)]
mod tests {
    use varve_metadata::record::{
        ConfigRecord, ConfigTarget, MetadataRecord, PartitionChangeRecord, PartitionRecord,
        TopicRecord,
    };
    use varve_protocol::vocabulary::{PartitionIndex, TopicId};

    use super::*;

    const TIP: TopicIdPartition =
        TopicIdPartition { topic_id: TopicId(1), partition: PartitionIndex(0) };

    fn config(target: ConfigTarget, name: &str, value: &str) -> MetadataRecord {
        let name = name.to_owned();
        let value = Some(value.to_owned());
        MetadataRecord::Config(ConfigRecord { target, name, value })
    }

    /// Broker 1 leads the partition. Broker 2 has a replica that is not in the ISR.
    fn image(configs: &[MetadataRecord]) -> MetadataImage {
        let topic = TopicRecord { id: TIP.topic_id, name: "t".to_owned(), is_internal: false };
        let partition = PartitionRecord {
            topic_id: TIP.topic_id,
            replicas: vec![BrokerId(1), BrokerId(2)],
            isr: vec![BrokerId(1)],
            leader: Some(BrokerId(1)),
            ..PartitionRecord::default()
        };
        let mut image = MetadataImage::default();
        image.apply_all(&[topic.into(), partition.into()]).unwrap();
        image.apply_all(configs).unwrap();
        image
    }

    fn limits(image: &MetadataImage) -> FetchLimits {
        let throttle = Arc::new(ReplicationThrottle::default());
        FetchLimits::of(&throttle, Arc::new(image.clone()), BrokerId(1), BrokerId(2))
    }

    fn room(limits: &FetchLimits, now_ms: i64) -> Option<usize> {
        limits.room(&TIP, || 0, || MonotonicMs(now_ms))
    }

    #[test]
    fn a_moved_replica_is_paced_but_gets_new_records_for_free() {
        let adding = Some(vec![BrokerId(2)]);
        let begin = PartitionChangeRecord {
            adding,
            ..PartitionChangeRecord::new(TIP.topic_id, TIP.partition)
        };
        let paced = limits(&image(&[begin.clone().into()]));
        let burst = room(&paced, 100_000).unwrap();
        paced.spend(&TIP, burst);
        assert_eq!(room(&paced, 100_000), Some(0));
        assert_eq!(paced.room(&TIP, || 7_000, || MonotonicMs(100_000)), Some(7_000));
        let off = config(ConfigTarget::Cluster, MOVE_THROTTLE_ENABLE, "false");
        assert_eq!(room(&limits(&image(&[begin.into(), off])), 100_000), None);
    }

    #[test]
    fn a_lower_rate_applies_without_a_pause() {
        let mut bucket = TokenBucket::default();
        let burst = room_in(&mut bucket, 100_000, 1_000, MonotonicMs(0));
        bucket.take_more(burst as f64);
        assert_eq!(room_in(&mut bucket, 1_000, 1_000, MonotonicMs(0)), 0);
        assert_eq!(room_in(&mut bucket, 1_000, 1_000, MonotonicMs(500)), 500);
    }

    /// Regression: the second check before a read cut the room down to one burst.
    #[test]
    fn the_room_for_new_records_lasts_until_the_next_tick() {
        let throttle = ReplicationThrottle::default();
        let room = |size, now_ms| {
            throttle.buckets.lock().moves.room((TIP, BrokerId(2)), size, MonotonicMs(now_ms))
        };
        let burst = room(0, 100_000);
        assert_eq!(room(1 << 20, 100_001), burst + (1 << 20));
        assert_eq!(room(1 << 20, 100_002), burst + (1 << 20));
        throttle.on_tick(MonotonicMs(101_000));
        assert_eq!(room(1 << 20, 101_000), burst);
    }

    #[test]
    fn without_a_rate_or_a_name_nothing_is_throttled() {
        let topic = ConfigTarget::Topic(TIP.topic_id);
        assert_eq!(room(&limits(&image(&[config(topic, LEADER_REPLICAS, "*")])), 100_000), None);
        let rated = image(&[config(ConfigTarget::Broker(BrokerId(1)), LEADER_THROTTLE, "1000")]);
        assert_eq!(room(&limits(&rated), 100_000), None);
        // The list that has no rate, and a list with another partition and another broker.
        for (list, named) in [(FOLLOWER_REPLICAS, "*"), (LEADER_REPLICAS, "1:1,0:2")] {
            let mut named_too = rated.clone();
            named_too.apply_all(&[config(topic, list, named)]).unwrap();
            assert_eq!(room(&limits(&named_too), 100_000), None, "{named}");
        }
    }

    #[test]
    fn a_throttled_replica_gets_so_many_bytes_a_second() {
        let topic = ConfigTarget::Topic(TIP.topic_id);
        for (rate, list, item) in [
            (LEADER_THROTTLE, LEADER_REPLICAS, "0:1"),
            (FOLLOWER_THROTTLE, FOLLOWER_REPLICAS, "0:2"),
        ] {
            let configs = [config(ConfigTarget::Cluster, rate, "1000"), config(topic, list, item)];
            let limits = limits(&image(&configs));
            assert_eq!(room(&limits, 100_000), Some(1_000));
            limits.spend(&TIP, 1_600);
            assert_eq!(room(&limits, 100_000), Some(0));
            assert_eq!(room(&limits, 100_500), Some(0));
            assert_eq!(room(&limits, 101_000), Some(400));
            assert_eq!(room(&limits, 190_000), Some(1_000));
        }
    }

    #[test]
    fn in_sync_replicas_are_never_throttled() {
        let topic = ConfigTarget::Topic(TIP.topic_id);
        let mut image = image(&[
            config(ConfigTarget::Cluster, LEADER_THROTTLE, "10"),
            config(topic, LEADER_REPLICAS, "*"),
        ]);
        assert_eq!(room(&limits(&image), 100_000), Some(10));
        let mut record = PartitionChangeRecord::new(TIP.topic_id, TIP.partition);
        record.isr = Some(vec![BrokerId(1), BrokerId(2)]);
        image.apply_all(&[MetadataRecord::PartitionChange(record)]).unwrap();
        assert_eq!(room(&limits(&image), 100_000), None);
    }
}
