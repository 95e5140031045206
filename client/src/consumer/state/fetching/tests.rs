//! Which partitions a fetch request contains after changes.

use super::*;
use crate::clock;
use crate::config::ConsumerConfig;
use crate::consumer::partition::Partition;
use std::time::Duration;
use varve_protocol::messages::metadata::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use varve_protocol::messages::{FetchRequest, MetadataResponse};

/// A consumer of `t-0`, `t-1` and `t-2`, all at offset 5, and its fetch plan for broker 1.
struct TestConsumer {
    state: State,
    plan: FetchPlan,
    metadata: Arc<MetadataCache>,
    now: Instant,
}

impl TestConsumer {
    fn new() -> Self {
        let now = clock::now();
        let mut state = State::new(&ConsumerConfig::default(), false, now);
        let partitions = [0, 1, 2].map(|partition| TopicPartition::new("t", partition));
        state.add(&partitions, now);
        for (_, partition) in &mut state.partitions {
            partition.set_position(5, -1, now);
        }
        TestConsumer { state, plan: FetchPlan::new(1, false), metadata: led_by([1, 1, 1]), now }
    }

    fn partition(&mut self, partition: i32) -> &mut Partition {
        self.state.partitions.get_mut(&TopicPartition::new("t", partition)).unwrap()
    }

    /// Sends the next request if there is one: `+partition@offset -partition`.
    #[track_caller]
    fn check(&mut self, expected: Option<&str>) {
        let can_fetch = self.state.plan_fetch(&mut self.plan, &self.metadata, self.now);
        let found = can_fetch.then(|| {
            let mut request = FetchRequest::default();
            self.plan.session.request().fill(&mut request);
            self.plan.session.on_response(7);
            let added = request.topics.iter().flat_map(|topic| &topic.partitions);
            let added = added.map(|one| format!("+{}@{}", one.partition, one.fetch_offset));
            let forgotten = request.forgotten_topics_data.iter();
            let forgotten = forgotten.flat_map(|topic| &topic.partitions);
            let forgotten = forgotten.map(|partition| format!("-{partition}"));
            added.chain(forgotten).collect::<Vec<_>>().join(" ")
        });
        assert_eq!(found.as_deref(), expected);
    }
}

fn led_by(leaders: [i32; 3]) -> Arc<MetadataCache> {
    let broker = |node_id| MetadataResponseBroker {
        node_id,
        host: "h".to_owned(),
        port: 1,
        ..Default::default()
    };
    let partition = |(partition_index, leader_id)| MetadataResponsePartition {
        partition_index,
        leader_id,
        leader_epoch: 0,
        ..Default::default()
    };
    let topic = MetadataResponseTopic {
        name: Some("t".to_owned()),
        partitions: (0..).zip(leaders).map(partition).collect(),
        ..Default::default()
    };
    let response = MetadataResponse {
        brokers: vec![broker(1), broker(2)],
        topics: vec![topic],
        ..Default::default()
    };
    let mut metadata = MetadataCache::default();
    metadata.apply(response, true, clock::now());
    Arc::new(metadata)
}

#[test]
fn requests_follow_the_changes_of_partitions() {
    let mut consumer = TestConsumer::new();
    let now = consumer.now;
    let at = |partition| TopicPartition::new("t", partition);
    consumer.check(Some("+0@5 +1@5 +2@5"));
    consumer.check(Some(""));
    consumer.state.set_paused(&at(1), true, now);
    consumer.check(Some("-1"));
    consumer.state.set_paused(&at(1), false, now);
    consumer.state.seek(&at(0), Ok(9), now);
    consumer.check(Some("+0@9 +1@5"));
    consumer.metadata = led_by([1, 2, 1]);
    consumer.check(Some("-1"));
    consumer.metadata = led_by([1, 1, 1]);
    consumer.state.remove(&[at(2)]);
    consumer.check(Some("+1@5 -2"));
    consumer.state.remove(&[at(0), at(1)]);
    consumer.check(None);
}

#[test]
fn a_plan_without_changes_looks_at_no_partition() {
    let mut consumer = TestConsumer::new();
    // The second plan sees that the first one accepted the leader epochs.
    consumer.check(Some("+0@5 +1@5 +2@5"));
    consumer.check(Some(""));
    let mut seen = consumer.plan.seen;
    assert!(consumer.state.partitions.changed_since(&mut seen).is_empty());
    consumer.partition(1);
    let mut seen = consumer.plan.seen;
    assert_eq!(consumer.state.partitions.changed_since(&mut seen).len(), 1);
}

#[test]
fn a_response_does_not_match_another_partition_with_the_same_index() {
    let mut consumer = TestConsumer::new();
    consumer.check(Some("+0@5 +1@5 +2@5"));
    let swapped = [0, 1].map(|partition| TopicPartition::new("t", partition));
    consumer.state.remove(&swapped);
    consumer.state.add(&swapped, consumer.now);
    assert!(consumer.state.requested(&consumer.plan, "t", 0).is_none());
    assert!(consumer.state.requested(&consumer.plan, "t", 2).is_some());
}

#[test]
fn a_failed_partition_is_asked_for_again_in_time() {
    let mut consumer = TestConsumer::new();
    consumer.check(Some("+0@5 +1@5 +2@5"));
    let retry_at = consumer.now + Duration::from_millis(10);
    consumer.partition(0).retry_at = Some(retry_at);
    consumer.check(Some("-0"));
    assert_eq!(consumer.plan.next_at(), Some(retry_at));
    consumer.now = retry_at;
    consumer.check(Some("+0@5"));
    assert_eq!(consumer.plan.next_at(), None);
}

#[test]
fn a_closer_replica_is_preferred_for_a_time() {
    let mut consumer = TestConsumer::new();
    consumer.check(Some("+0@5 +1@5 +2@5"));
    let until = consumer.now + Duration::from_secs(300);
    consumer.partition(0).preferred_replica = Some((2, until));
    consumer.check(Some("-0"));
    assert_eq!(consumer.plan.next_at(), Some(until));
    consumer.now = until;
    consumer.check(Some("+0@5"));
}

#[test]
fn fetching_waits_for_room() {
    let mut consumer = TestConsumer::new();
    consumer.partition(0).chunk_bytes = 1 << 20;
    consumer.check(Some("+1@5 +2@5"));
    assert!(consumer.plan.is_held_back());
    consumer.partition(0).chunk_bytes = 0;
    consumer.state.ready.push_back((PartitionIndex(0), 0));
    consumer.state.buffered_bytes = usize::MAX;
    consumer.check(None);
    assert!(consumer.state.is_room_awaited);
    consumer.state.buffered_bytes = 0;
    consumer.check(Some("+0@5"));
    assert!(!consumer.plan.is_held_back());
}

/// Records of paused partitions filled the buffer, so that no partition was fetched until they were resumed.
#[test]
fn records_of_paused_partitions_do_not_stop_the_others() {
    let mut consumer = TestConsumer::new();
    let token = consumer.partition(0).token;
    consumer.state.ready.push_back((PartitionIndex(0), token));
    consumer.state.buffered_bytes = usize::MAX;
    consumer.check(None);
    consumer.state.set_paused(&TopicPartition::new("t", 0), true, consumer.now);
    assert!(consumer.state.take_reading(true).is_none());
    assert!(consumer.state.must_notify, "the fetcher waits for room");
    consumer.check(Some("+1@5 +2@5"));
}
