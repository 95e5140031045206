//! The offsets and sizes of the partitions that an operation concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::future::join_all;
use varve_client::{Admin, IsolationLevel, OffsetSpec, TopicPartition};
use varve_metadata::topic_config::REMOTE_ENABLE;

use super::retention::Retention;
use super::{Amount, Gap, Offsets, Preview, in_time, is_unknown_topic, survey};
use crate::ask_each;

/// Records count as removed if retention reaches them within this time. Nobody notices a mistake sooner.
const SOON_MS: i64 = 60_000;

/// The partitions whose leaders have responded.
#[derive(Debug, Default)]
pub(super) struct Logs(BTreeMap<TopicPartition, Log>);

#[derive(Debug)]
pub(super) struct Log {
    leader: i32,
    pub(super) offsets: Range<i64>,
    /// On the leader or in the bucket, whichever has more.
    size_bytes: Option<u64>,
}

impl Logs {
    /// Leaves out topics that do not exist, because the operation itself reports them.
    pub(super) async fn measure(
        preview: &Preview<'_>,
        topics: &[&str],
        gaps: &mut BTreeSet<Gap>,
    ) -> Self {
        let mut logs = Self::default();
        if topics.is_empty() {
            return logs;
        }
        let admin = preview.admin;
        let leaders = leaders(admin, topics, gaps).await;
        let ask = |spec| Vec::from_iter(leaders.iter().map(|(at, id)| (*id, at.clone(), spec)));
        let (starts, ends) = tokio::join!(
            list_offsets(admin, ask(OffsetSpec::Earliest)),
            list_offsets(admin, ask(OffsetSpec::Latest))
        );
        for (at, leader) in leaders {
            if let Some((start, end)) = starts.get(&at).zip(ends.get(&at)) {
                logs.0.insert(at, Log { leader, offsets: *start..*end, size_bytes: None });
            } else {
                gaps.insert(Gap::Offsets);
            }
        }
        if preview.may_describe_cluster {
            logs.add_local_sizes(admin).await;
            logs.add_remote_sizes(admin, topics).await;
        }
        if logs.0.values().any(|log| log.size_bytes.is_none() && !log.offsets.is_empty()) {
            gaps.insert(Gap::Sizes);
        }
        logs
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&TopicPartition, &Log)> {
        self.0.iter()
    }

    /// What a partition has of these offsets. All its records count as equally large.
    pub(super) fn amount(&self, at: &TopicPartition, offsets: Range<i64>) -> Amount {
        let Some(log) = self.0.get(at) else { return Amount::default() };
        let records = offsets.end.min(log.offsets.end) - offsets.start.max(log.offsets.start);
        if records <= 0 {
            return Amount::default();
        }
        let share = |bytes| scaled(bytes, records.unsigned_abs(), log.offset_count());
        Amount { records, bytes: log.size_bytes.map(share) }
    }

    /// Where the partitions would start with these limits for their topics.
    pub(super) async fn starts_with(
        &self,
        preview: &Preview<'_>,
        limits: &BTreeMap<String, Retention>,
        gaps: &mut BTreeSet<Gap>,
    ) -> Offsets {
        let mut candidates = Vec::new();
        let mut by_age = Vec::new();
        let mut by_tier = Vec::new();
        for (at, log) in self.0.iter().filter(|(_, log)| !log.offsets.is_empty()) {
            let retention = &limits[&*at.topic];
            if let Some(age_ms) = retention.age_ms_max {
                let oldest_ms = (preview.now_ms + SOON_MS).saturating_sub_unsigned(age_ms).max(0);
                by_age.push((log.leader, at.clone(), OffsetSpec::Timestamp(oldest_ms)));
            }
            if retention.is_local_only {
                by_tier.push((log.leader, at.clone(), OffsetSpec::EarliestLocal));
            }
            if let Some(bytes_max) = retention.bytes_max {
                candidates.extend(log.start_within(bytes_max).map(|start| (at.clone(), start)));
                gaps.extend(log.size_bytes.is_none().then_some(Gap::SizeLimit));
            }
        }
        for asked in [by_age, by_tier] {
            let count = asked.len();
            let found = list_offsets(preview.admin, asked).await;
            if found.len() < count {
                gaps.insert(Gap::Offsets);
            }
            // A negative offset means that no record is new enough.
            let start = |(at, offset)| (at, if offset < 0 { i64::MAX } else { offset });
            candidates.extend(found.into_iter().map(start));
        }
        // The highest offset of each partition comes last, and replaces the others.
        candidates.sort();
        let mut starts = Offsets::new();
        starts.extend(candidates);
        starts
    }

    async fn add_local_sizes(&mut self, admin: &Admin) {
        let leaders: BTreeSet<i32> = self.0.values().map(|log| log.leader).collect();
        let leaders = Vec::from_iter(leaders);
        let described =
            ask_each(&leaders, |id| async move { admin.describe_log_dirs(&[id]).await });
        for (broker, directories) in described.await.into_values().flatten() {
            let replicas = directories.into_iter().flatten().flat_map(|one| one.partitions);
            for replica in replicas {
                let at = TopicPartition::new(replica.topic, replica.partition);
                if let Some(log) = self.0.get_mut(&at).filter(|log| log.leader == broker) {
                    log.size_bytes = u64::try_from(replica.size_bytes).ok();
                }
            }
        }
    }

    async fn add_remote_sizes(&mut self, admin: &Admin, topics: &[&str]) {
        // The user who gets no local sizes would be denied again.
        if self.0.values().all(|log| log.size_bytes.is_none()) {
            return;
        }
        let settings = in_time(admin.describe_topic_setting(topics, REMOTE_ENABLE)).await;
        let mut requests = Vec::new();
        for (topic, value) in settings.unwrap_or_default() {
            if value.ok().flatten().as_deref() == Some("true") {
                requests.push(async move {
                    let tiering = admin.describe_tiering(None, Some(&topic), false).await.ok()?;
                    Some((topic, tiering.partitions))
                });
            }
        }
        for (topic, partitions) in survey(requests).await {
            for (partition, remote) in (0..).zip(partitions) {
                if let Some(log) = self.0.get_mut(&TopicPartition::new(topic.as_str(), partition)) {
                    log.size_bytes = log.size_bytes.map(|local| local.max(remote.size_bytes));
                }
            }
        }
    }
}

impl Log {
    fn offset_count(&self) -> u64 {
        self.offsets.end.abs_diff(self.offsets.start)
    }

    /// The first offset that stays with this limit. `None` unless the log is known to exceed it.
    fn start_within(&self, bytes_max: u64) -> Option<i64> {
        let bytes = self.size_bytes.filter(|bytes| *bytes > bytes_max)?;
        let kept = scaled(self.offset_count(), bytes_max, bytes);
        Some(self.offsets.end.saturating_sub_unsigned(kept))
    }
}

/// `value * part / whole`, for a `whole` above 0.
fn scaled(value: u64, part: u64, whole: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(part) / u128::from(whole)).unwrap_or(u64::MAX)
}

async fn leaders(
    admin: &Admin,
    topics: &[&str],
    gaps: &mut BTreeSet<Gap>,
) -> BTreeMap<TopicPartition, i32> {
    let mut leaders = BTreeMap::new();
    let described = in_time(admin.describe_topics(topics)).await;
    let mut is_complete = described.is_some();
    for (name, topic) in described.unwrap_or_default() {
        is_complete &= topic.as_ref().err().is_none_or(is_unknown_topic);
        for partition in topic.into_iter().flat_map(|topic| topic.partitions) {
            is_complete &= partition.leader.is_some();
            let at = TopicPartition::new(name.as_str(), partition.partition);
            leaders.extend(partition.leader.map(|leader| (at, leader)));
        }
    }
    if !is_complete {
        gaps.insert(Gap::Offsets);
    }
    leaders
}

/// Asks each leader by itself, so that one that does not respond hides only its own partitions.
async fn list_offsets(admin: &Admin, asked: Vec<(i32, TopicPartition, OffsetSpec)>) -> Offsets {
    let mut by_leader: BTreeMap<i32, Vec<_>> = BTreeMap::new();
    for (leader, at, spec) in asked {
        by_leader.entry(leader).or_default().push((at, spec));
    }
    let mut requests = Vec::new();
    for asked in by_leader.values() {
        requests.push(in_time(admin.list_offsets(asked, IsolationLevel::ReadUncommitted)));
    }
    let listed = join_all(requests).await.into_iter().flatten().flatten();
    listed.filter_map(|(at, listed)| Some((at, listed.ok()?.offset))).collect()
}
