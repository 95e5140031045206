//! Follows one source.
//!
//! Each partition is in one group: that of its leader at the source, or that without a leader. A group
//! has one [`SourceFetcher`]. Between its exchanges, partitions change groups, come and go.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Interval, MissedTickBehavior};

use super::fetcher::SourceFetcher;
use super::leader_partition::{ACTIVITY, LeaderPartition};
use super::scope::{Following, LedTopic, SCAN_INTERVAL};
use crate::failures::Failure;
use crate::runner::{EachBroker, Job, Progress};

/// The maps are by the broker of the source.
pub(crate) struct Follow {
    following: Arc<Following>,
    /// The partitions that join a group after its current exchange.
    waiting: BTreeMap<Option<i32>, Vec<LeaderPartition>>,
    /// `None` during an exchange.
    idle: BTreeMap<Option<i32>, Option<SourceFetcher>>,
    exchanges: FuturesUnordered<BoxFuture<'static, SourceFetcher>>,
    scans: Interval,
}

impl Job for Follow {
    type Scope = Following;
    type Place = EachBroker;
    const ACTIVITY: &'static str = ACTIVITY;
    const INTERVAL: Duration = SCAN_INTERVAL;

    fn start(following: Arc<Following>, _: EachBroker) -> Self {
        let mut scans = tokio::time::interval(Self::INTERVAL);
        scans.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (waiting, idle, exchanges) = Default::default();
        Self { following, waiting, idle, exchanges, scans }
    }

    async fn step(&mut self) -> Result<Progress, Failure> {
        let arrived = self.following.scan();
        self.dispatch(arrived);
        Ok(Progress::Idle)
    }

    /// Runs the exchanges meanwhile.
    async fn until_due(&mut self) {
        loop {
            tokio::select! {
                biased;
                _ = self.scans.tick() => return,
                Some(mut fetcher) = self.exchanges.next() => {
                    let leaving = fetcher.take_leaving();
                    self.idle.insert(fetcher.leader(), Some(fetcher));
                    self.dispatch(leaving);
                }
            }
        }
    }
}

impl Follow {
    /// Adds partitions to their groups, and starts the next exchange of each idle one.
    fn dispatch(&mut self, arrived: Vec<LeaderPartition>) {
        let Self { following, waiting, idle, exchanges, .. } = self;
        for led in arrived {
            let leader = led.mirror().phase().leader().map(|leader| leader.broker);
            idle.entry(leader)
                .or_insert_with(|| Some(SourceFetcher::new(Arc::clone(following), leader)));
            waiting.entry(leader).or_default().push(led);
        }
        let group_count = idle.len();
        idle.retain(|leader, fetcher| {
            let Some(mut fetcher) = fetcher.take() else { return true };
            fetcher.add(waiting.remove(leader).unwrap_or_default());
            if fetcher.is_empty() {
                return false;
            }
            exchanges.push(Box::pin(fetcher.run(group_count)));
            true
        });
    }
}

impl Following {
    /// Returns the partitions that are new to this job, and divides the rate limits.
    fn scan(&self) -> Vec<LeaderPartition> {
        let image = self.mirroring.metadata.image();
        let own = Some(self.mirroring.metadata.broker_id());
        let mut topics = self.topics.lock();
        let mut known = std::mem::take(&mut *topics);
        let mut added = Vec::new();
        for (topic, source) in image.mirrors_of(&self.name).filter(|(topic, _)| topic.is_mirror()) {
            let partitions = topic.topic_id_partitions().zip(&topic.partitions);
            let mut led_count = 0;
            for (name, _) in partitions.filter(|(_, partition)| partition.leader == own) {
                led_count += 1;
                added.extend(LeaderPartition::new(&self.mirroring, topic, name));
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
