//! The task that follows one source.
//!
//! Each partition is in one group: that of its leader at the source, or that without a leader. A
//! group has one [`Round`] at a time. Between rounds, partitions change groups, come and go.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use varve_mirror::{Failure, Source};
use varve_protocol::vocabulary::{MonotonicMs, TopicId};
use varve_runtime::clock;
use varve_runtime::token_bucket::TokenBucket;

use super::SCAN_INTERVAL;
use super::cuts::finish_promotions;
use super::led::Led;
use super::local_side::verify_all;
use super::round::Round;
use super::sync::run_while_controller;
use crate::broker::Broker;

/// How often the file of the source is read.
const FILE_CHECK_INTERVAL_MS: i64 = 5_000;
/// A topic with a rate limit can make up for a pause of this length, such as a round trip.
const BURST_SECONDS: f64 = 0.5;

/// What the rounds of one source share.
pub(super) struct Following {
    pub(super) broker: Arc<Broker>,
    pub(super) name: String,
    /// Held while the task connects.
    client: tokio::sync::Mutex<SourceClient>,
    /// The topics that this broker leads partitions of. Held for one entry, or for a scan.
    pub(super) topics: Mutex<BTreeMap<TopicId, LedTopic>>,
}

#[derive(Default)]
struct SourceClient {
    connected: Option<(String, Source)>,
    /// Counts the connected clients.
    generation: u64,
    checked_at: Option<MonotonicMs>,
}

#[derive(Clone, Copy, Default)]
pub(super) struct LedTopic {
    /// The part of the topic's limit for the partitions that this broker leads. 0 is no limit.
    pub(super) bytes_per_second: u64,
    /// The size of a response is known only afterwards, so the next fetch pays for it.
    pub(super) fetched: TokenBucket,
}

impl LedTopic {
    /// How long the rate limit delays the next fetch.
    pub(super) fn wait_ms(&self, now: MonotonicMs) -> i64 {
        if self.fetched.is_full(now) {
            return 0;
        }
        self.fetched.wait_ms(self.bytes_per_second as f64 * BURST_SECONDS, now) as i64
    }
}

/// Runs until it is dropped.
pub(super) async fn run(broker: Arc<Broker>, name: String) {
    let following =
        Following { broker, name, client: tokio::sync::Mutex::default(), topics: Mutex::default() };
    tokio::join!(
        following.run_rounds(),
        verify_all(&following),
        finish_promotions(&following),
        run_while_controller(&following)
    );
}

impl Following {
    /// The source, and a number that changes with its settings.
    pub(super) async fn source(&self) -> Result<(Source, u64), Failure> {
        let client = &mut *self.client.lock().await;
        let now = clock::monotonic();
        if client.connected.is_none()
            || client.checked_at.is_none_or(|at| now - at >= FILE_CHECK_INTERVAL_MS)
        {
            let known = client.connected.take();
            let file = self.broker.mirrors.sources.read(&self.name).await?;
            client.checked_at = Some(now);
            client.connected = known.filter(|(text, _)| *text == file.text);
            if client.connected.is_none() {
                client.connected = Some((file.text, file.settings.connect().await?));
                client.generation += 1;
            }
        }
        let (_, source) = client.connected.as_ref().expect("it has just connected");
        Ok((source.clone(), client.generation))
    }

    /// A client stays with its first cluster, so only a new one can learn the ID of another.
    pub(super) async fn disconnect(&self) {
        self.client.lock().await.connected = None;
    }

    async fn run_rounds(&self) {
        // By the broker of the source. A group is in `idle` unless its round runs.
        let mut waiting: BTreeMap<Option<i32>, Vec<Led>> = BTreeMap::new();
        let mut idle: BTreeMap<Option<i32>, Option<Round<'_>>> = BTreeMap::new();
        let mut rounds = FuturesUnordered::new();
        let mut scans = tokio::time::interval(SCAN_INTERVAL);
        scans.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let mut arrived = Vec::new();
            tokio::select! {
                biased;
                _ = scans.tick() => arrived = self.scan(),
                Some(round) = rounds.next() => {
                    let mut round: Round<'_> = round;
                    arrived.extend(round.take_leaving());
                    idle.insert(round.leader(), Some(round));
                }
            }
            for led in arrived {
                let leader = led.mirror().phase().leader().map(|leader| leader.broker);
                idle.entry(leader).or_insert_with(|| Some(Round::new(self, leader)));
                waiting.entry(leader).or_default().push(led);
            }
            let group_count = idle.len();
            idle.retain(|leader, round| {
                let Some(mut round) = round.take() else { return true };
                round.add(waiting.remove(leader).unwrap_or_default());
                let has_work = !round.is_empty();
                rounds.extend(has_work.then(|| round.run(group_count)));
                has_work
            });
        }
    }

    /// Returns the partitions that are new to this task, and divides the rate limits.
    fn scan(&self) -> Vec<Led> {
        let image = self.broker.metadata.image();
        let own = Some(self.broker.metadata.broker_id());
        let mut topics = self.topics.lock();
        let mut known = std::mem::take(&mut *topics);
        let mut added = Vec::new();
        for (topic, source) in image.mirrors_of(&self.name).filter(|(topic, _)| topic.is_mirror()) {
            let partitions = topic.topic_id_partitions().zip(&topic.partitions);
            let mut led_count = 0;
            for (name, _) in partitions.filter(|(_, partition)| partition.leader == own) {
                led_count += 1;
                added.extend(Led::new(&self.broker, topic, name));
            }
            if led_count > 0 {
                let total = source.options.bytes_per_second_max.saturating_mul(led_count);
                let bytes_per_second = total.div_ceil(topic.partitions.len() as u64);
                let former =
                    known.remove(&topic.id).filter(|led| led.bytes_per_second == bytes_per_second);
                topics.insert(
                    topic.id,
                    former.unwrap_or(LedTopic { bytes_per_second, ..Default::default() }),
                );
            }
        }
        added
    }
}
