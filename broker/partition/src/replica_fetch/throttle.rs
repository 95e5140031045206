//! Replication quotas (KIP-73): limit the bandwidth of replicas that are being moved, so that
//! others have enough.
//!
//! A replica is throttled if it is not in the ISR, and a setting of its topic lists it:
//! `leader.replication.throttled.replicas` with the leader's id, or
//! `follower.replication.throttled.replicas` with the follower's id. The leader enforces both
//! limits when it reads records. Each leader applies the follower's rate
//! (`follower.replication.throttled.rate`) separately, so a follower of three leaders may fetch
//! three times as much.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::{FOLLOWER_THROTTLE, LEADER_THROTTLE};
use varve_protocol::vocabulary::{BrokerId, MonotonicMs, TopicIdPartition};

const LEADER_REPLICAS: &str = "leader.replication.throttled.replicas";
const FOLLOWER_REPLICAS: &str = "follower.replication.throttled.replicas";

/// The quotas that this broker has used for throttled replicas.
#[derive(Debug, Default)]
pub struct ReplicationThrottle {
    /// Guards the token buckets. Held for a lookup or a change.
    buckets: Mutex<Buckets>,
}

#[derive(Debug, Default)]
struct Buckets {
    leader: Bucket,
    /// Bounded by the registered brokers.
    followers: BTreeMap<BrokerId, Bucket>,
}

/// The bytes that may be sent now. At most the bytes of one second; negative after a large batch.
#[derive(Debug, Default, Clone, Copy)]
struct Bucket {
    bytes: i64,
    filled_at: MonotonicMs,
}

impl Bucket {
    fn fill(&mut self, rate: i64, now: MonotonicMs) -> i64 {
        let passed_ms = (now - self.filled_at).clamp(0, 60_000);
        let gained = rate.saturating_mul(passed_ms) / 1_000;
        // If less than one byte was gained, the elapsed time counts for the next call.
        if gained > 0 || passed_ms == 60_000 {
            self.filled_at = now;
            self.bytes = self.bytes.saturating_add(gained).min(rate);
        }
        self.bytes
    }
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
    /// The limits of `follower`'s fetches from `leader`. `None` if no rate is set.
    pub fn of(
        throttle: &Arc<ReplicationThrottle>,
        image: Arc<MetadataImage>,
        leader: BrokerId,
        follower: BrokerId,
    ) -> Option<Self> {
        let rate = |broker: BrokerId, name: &str| {
            let own = image.broker_configs(broker).and_then(|configs| configs.get(name));
            let text = own.or_else(|| image.cluster_configs().get(name))?;
            text.parse::<i64>().ok().filter(|rate| *rate < i64::MAX)
        };
        let leader_rate = rate(leader, LEADER_THROTTLE);
        let follower_rate = rate(follower, FOLLOWER_THROTTLE);
        if leader_rate.is_none() && follower_rate.is_none() {
            return None;
        }
        let throttle = Arc::clone(throttle);
        Some(Self { throttle, image, leader, follower, leader_rate, follower_rate })
    }

    /// The number of bytes of a partition that may be sent now. `None` if it is not throttled.
    pub(crate) fn room(&self, tp: &TopicIdPartition, now: MonotonicMs) -> Option<usize> {
        let (by_leader, by_follower) = self.rates(tp);
        let mut buckets = self.throttle.buckets.lock();
        let of_leader = by_leader.map(|rate| buckets.leader.fill(rate, now));
        let of_follower = by_follower
            .map(|rate| buckets.followers.entry(self.follower).or_default().fill(rate, now));
        let least = of_leader.into_iter().chain(of_follower).min()?;
        Some(usize::try_from(least).unwrap_or(0))
    }

    /// Subtracts the sent bytes of a partition from its quotas.
    pub(crate) fn spend(&self, tp: &TopicIdPartition, bytes: usize) {
        let (by_leader, by_follower) = self.rates(tp);
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        let mut buckets = self.throttle.buckets.lock();
        if by_leader.is_some() {
            buckets.leader.bytes = buckets.leader.bytes.saturating_sub(bytes);
        }
        if by_follower.is_some() {
            let bucket = buckets.followers.entry(self.follower).or_default();
            bucket.bytes = bucket.bytes.saturating_sub(bytes);
        }
    }

    /// The leader's rate and the follower's rate that apply to a partition.
    fn rates(&self, tp: &TopicIdPartition) -> (Option<i64>, Option<i64>) {
        let Some(topic) = self.image.topic_by_id(tp.topic_id) else { return (None, None) };
        let partition = topic.partition(tp.partition);
        if partition.is_none_or(|partition| partition.isr.contains(&self.follower)) {
            return (None, None);
        }
        let names = |list: &str, broker: BrokerId| {
            let item = format!("{}:{}", tp.partition.0, broker.0);
            let text = topic.configs.get(list).map_or("", String::as_str);
            text.split(',').any(|named| named == "*" || named == item)
        };
        let by_leader = self.leader_rate.filter(|_| names(LEADER_REPLICAS, self.leader));
        let by_follower = self.follower_rate.filter(|_| names(FOLLOWER_REPLICAS, self.follower));
        (by_leader, by_follower)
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
        let (name, value) = (name.to_owned(), Some(value.to_owned()));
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

    fn limits(image: &MetadataImage) -> Option<FetchLimits> {
        let throttle = Arc::new(ReplicationThrottle::default());
        FetchLimits::of(&throttle, Arc::new(image.clone()), BrokerId(1), BrokerId(2))
    }

    #[test]
    fn without_a_rate_or_a_name_nothing_is_throttled() {
        let topic = ConfigTarget::Topic(TIP.topic_id);
        assert!(limits(&image(&[config(topic, LEADER_REPLICAS, "*")])).is_none());
        let rated = image(&[config(ConfigTarget::Broker(BrokerId(1)), LEADER_THROTTLE, "1000")]);
        assert_eq!(limits(&rated).unwrap().room(&TIP, MonotonicMs(100_000)), None);
        // The list that has no rate, and a list with another partition and another broker.
        for (list, named) in [(FOLLOWER_REPLICAS, "*"), (LEADER_REPLICAS, "1:1,0:2")] {
            let mut named_too = rated.clone();
            named_too.apply_all(&[config(topic, list, named)]).unwrap();
            assert_eq!(
                limits(&named_too).unwrap().room(&TIP, MonotonicMs(100_000)),
                None,
                "{named}"
            );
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
            let limits = limits(&image(&configs)).unwrap();
            assert_eq!(limits.room(&TIP, MonotonicMs(100_000)), Some(1_000));
            limits.spend(&TIP, 1_600);
            assert_eq!(limits.room(&TIP, MonotonicMs(100_000)), Some(0));
            assert_eq!(limits.room(&TIP, MonotonicMs(100_500)), Some(0));
            assert_eq!(limits.room(&TIP, MonotonicMs(101_000)), Some(400));
            assert_eq!(limits.room(&TIP, MonotonicMs(190_000)), Some(1_000));
        }
    }

    #[test]
    fn in_sync_replicas_are_never_throttled() {
        let topic = ConfigTarget::Topic(TIP.topic_id);
        let mut image = image(&[
            config(ConfigTarget::Cluster, LEADER_THROTTLE, "10"),
            config(topic, LEADER_REPLICAS, "*"),
        ]);
        assert_eq!(limits(&image).unwrap().room(&TIP, MonotonicMs(100_000)), Some(10));
        let mut record = PartitionChangeRecord::new(TIP.topic_id, TIP.partition);
        record.isr = Some(vec![BrokerId(1), BrokerId(2)]);
        image.apply_all(&[MetadataRecord::PartitionChange(record)]).unwrap();
        assert_eq!(limits(&image).unwrap().room(&TIP, MonotonicMs(100_000)), None);
    }
}
