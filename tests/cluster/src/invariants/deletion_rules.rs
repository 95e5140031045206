//! A record may disappear only if a rule that is in effect allows it (KIP-107 for DeleteRecords;
//! `cleanup.policy`, `retention.ms` and `retention.bytes` as Kafka documents them).
//!
//! A rule is in effect until a second after the cluster has replaced it, whatever a broker has. Only a leader
//! applies retention. It uses its own wall clock, if a majority agrees with it. A follower deletes
//! what its leader has deleted. Any replica may delete what the bucket has, and the rules then apply to the bucket.
//!
//! While an operation can be undone, the same rules decide what is hidden. The logs and the bucket follow the
//! retention before the operation, and ignore DeleteRecords, until its drop is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use varve_metadata::{MetadataImage, TopicImage};
use varve_partition::shard::ReplicaRole;
use varve_protocol::history::RetentionLimits;
use varve_protocol::messages::commit_remote_logs::RemoteLog;
use varve_protocol::vocabulary::{BrokerId, TopicId, TopicIdPartition};

use super::replica_log::{Changed, Replicas};
use super::seen::SeenReplica;
use super::settings::values;
use super::{BatchMark, CheckResult, Committed, Compaction, Seen, violated};
use crate::coverage::{Branch, Coverage};
use crate::simulation::WALL_MS;

const NAME: &str = "only an active deletion rule removes records";

/// docs/explanation/guarantees.md: "A changed setting stops deletions within a second."
const REPLACED_RULE_MS_MAX: i64 = 1_000;

/// Delays and pauses make the cluster time late. docs/explanation/guarantees.md allows clocks to
/// differ by this much.
const CLUSTER_TIME_ERROR_MS_MAX: i64 = 30_000;

type Replica = (TopicIdPartition, BrokerId);

/// The deletions that were allowed so far.
#[derive(Debug, Default)]
pub struct DeletionRules {
    /// By topic: the rule of its logs in the newest metadata.
    rules: BTreeMap<TopicId, Retention>,
    /// The earlier rules, each with the true time of its replacement.
    replaced: Vec<(TopicId, Retention, i64)>,
    /// By topic: each rule that its settings have had. A former retention does not count.
    configured: BTreeMap<TopicId, Vec<Retention>>,
    /// By partition: the highest end of hidden records.
    hidden: BTreeMap<TopicIdPartition, i64>,
    /// By replica: the highest allowed start of its log.
    allowed: BTreeMap<Replica, i64>,
    /// By partition: the highest log start of a leader.
    led: BTreeMap<TopicIdPartition, i64>,
    /// By partition: the highest end of the records that brokers read from the bucket.
    uploaded: BTreeMap<TopicIdPartition, i64>,
    /// The latest time of a wall clock that a majority may have shared.
    trusted_ms_max: i64,
    /// By partition: the highest offset of any DeleteRecords request.
    requested: BTreeMap<TopicIdPartition, i64>,
    /// The same for requests whose topic ID is unknown, by name and index.
    requested_by_name: BTreeMap<(String, i32), i64>,
    /// By topic: each name that it has had.
    names: BTreeMap<TopicId, BTreeSet<Arc<str>>>,
    /// The partitions from which retention has deleted records.
    retained: BTreeSet<TopicIdPartition>,
    /// By replica and base offset: when a batch without timestamps was appended, according to the
    /// cluster time.
    appended_ms: BTreeMap<Replica, BTreeMap<i64, i64>>,
    /// By broker: how far its wall clock is ahead.
    skews_ms: BTreeMap<BrokerId, i64>,
    /// By skew: the brokers whose clock ever had it.
    skewed: BTreeMap<i64, BTreeSet<BrokerId>>,
    /// The processes that had a wrong clock before they received the cluster time.
    misled: BTreeSet<(BrokerId, u64)>,
}

/// The settings of a topic that control deletions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Retention {
    deletes: bool,
    time_ms: i64,
    size_bytes: i64,
}

/// What a replica may delete beyond the rules.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    /// Anything, because it is damaged and out of sync.
    pub(super) is_excused: bool,
    /// The records of DeleteRecords requests, because they cannot be kept for an undo.
    pub(super) follows_requests: bool,
}

/// Why the metadata moves the start of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartCause {
    /// An operation hides records, or destroys them because it is not kept.
    Operation,
    /// The retention of the bucket, which must spare the records that an undo needs.
    Retention,
}

impl Retention {
    /// The rule of the logs.
    fn of(image: &MetadataImage, topic: &TopicImage) -> Self {
        let own = Self::configured(image, topic);
        let limits = RetentionLimits { ms: own.time_ms, bytes: own.size_bytes };
        let formers = topic.former_retentions.iter();
        let longest = formers.fold(limits, |longest, former| longest.union(former.limits));
        Self { time_ms: longest.ms, size_bytes: longest.bytes, ..own }
    }

    fn configured(image: &MetadataImage, topic: &TopicImage) -> Self {
        let values = values(image, topic);
        Self {
            deletes: values.has_policy("delete"),
            time_ms: values.integer("retention.ms"),
            size_bytes: values.integer("retention.bytes"),
        }
    }
}

impl DeletionRules {
    /// A client requests the deletion of all records before an offset.
    pub fn on_requested(&mut self, tp: TopicIdPartition, before: i64) {
        let known = self.requested.entry(tp).or_default();
        *known = before.max(*known);
    }

    /// The same for a request that may reach any topic with this name, because it can be late.
    pub(super) fn on_requested_by_name(&mut self, topic: &str, partition: i32, before: i64) {
        let known = self.requested_by_name.entry((topic.to_owned(), partition)).or_default();
        *known = before.max(*known);
    }

    /// The wall clock of a broker is `skew_ms` ahead from now on.
    pub fn on_clock_set(&mut self, id: BrokerId, skew_ms: i64) {
        self.skews_ms.insert(id, skew_ms);
        self.skewed.entry(skew_ms).or_default().insert(id);
    }

    /// A broker has newer metadata than any other had.
    pub(super) fn on_newest(&mut self, seen: &Seen) {
        let topics = seen.metadata.image.stored_topics();
        for topic in topics.filter(|topic| !topic.name.starts_with(super::SCRATCH_PREFIX)) {
            self.names.entry(topic.id).or_default().insert(Arc::clone(&topic.name));
            let own = Retention::configured(&seen.metadata.image, topic);
            let known = self.configured.entry(topic.id).or_default();
            known.extend(Some(own).filter(|own| !known.contains(own)));
            let rule = Retention::of(&seen.metadata.image, topic);
            if let Some(old) = self.rules.insert(topic.id, rule).filter(|old| *old != rule) {
                self.replaced.push((topic.id, old, self.true_ms(seen)));
            }
        }
    }

    pub(super) fn on_uploaded(&mut self, tp: TopicIdPartition, remote: &RemoteLog) {
        let end = self.uploaded.entry(tp).or_default();
        *end = remote.served().end.0.max(*end);
    }

    pub(super) fn on_hidden(&mut self, tp: TopicIdPartition, end: i64) {
        let known = self.hidden.entry(tp).or_default();
        *known = end.max(*known);
    }

    /// The start of a pointer is checked. Any replica may follow it.
    pub(super) fn on_remote_start(&mut self, tp: TopicIdPartition, start: i64) {
        let led = self.led.entry(tp).or_default();
        *led = start.max(*led);
    }

    /// The latest time that the controller may have used.
    pub(super) fn latest_ms(&self) -> i64 {
        let error_ms = if self.skewed.keys().any(|skew_ms| *skew_ms != 0) {
            CLUSTER_TIME_ERROR_MS_MAX
        } else {
            0
        };
        self.trusted_ms_max + error_ms
    }

    /// Checks a new start in the metadata. Its commit can be late, so each rule that the topic ever had counts.
    ///
    /// docs/explanation/guarantees.md: "A deletion or a part of a compaction that has begun is
    /// completed."
    pub(super) fn check_start(
        &self,
        tp: TopicIdPartition,
        start: i64,
        cause: StartCause,
        committed: &Committed,
        replicas: &Replicas,
    ) -> CheckResult {
        let known = committed.of(tp);
        let gone = &known[..known.partition_point(|batch| batch.base < start)];
        let replaced = self.replaced.iter().filter(|(topic, ..)| *topic == tp.topic_id);
        let rules = replaced.map(|(_, rule, _)| rule).chain(self.rules.get(&tp.topic_id));
        let (from, mut rules): (_, Vec<_>) = match cause {
            StartCause::Operation => (
                self.deleted(tp).max(self.requested(tp)),
                self.configured.get(&tp.topic_id).into_iter().flatten().collect(),
            ),
            StartCause::Retention => (self.led.get(&tp).copied().unwrap_or(0), rules.collect()),
        };
        rules.retain(|rule| rule.deletes);
        // As in Kafka, the size of a log includes its uncommitted records.
        let kept = replicas.written(tp).filter(|batch| batch.base >= start);
        let mut behind_bytes: i64 = kept.map(|batch| batch.bytes as i64).sum();
        for batch in gone.iter().rev().take_while(|batch| batch.next.min(start) > from) {
            let age_ms = self.trusted_ms_max.saturating_sub(batch.max_timestamp);
            let allows = |rule: &&Retention| {
                (0..=behind_bytes).contains(&rule.size_bytes)
                    || (0..=age_ms).contains(&rule.time_ms)
            };
            if !rules.iter().any(allows) {
                return violated(
                    NAME,
                    format!(
                        "{tp}: the start {start} of {cause:?} removes {batch:?}; the rules are {rules:?}"
                    ),
                );
            }
            behind_bytes += batch.bytes as i64;
        }
        Ok(())
    }

    fn true_ms(&self, seen: &Seen) -> i64 {
        seen.wall_ms - self.skews_ms.get(&seen.id).unwrap_or(&0)
    }

    /// The earliest time that a broker may store now.
    fn cluster_ms(&self, seen: &Seen) -> i64 {
        if !seen.has_cluster_time {
            // docs/explanation/guarantees.md: "It uses its own clock until a majority has agreed on
            // a time since its start."
            return seen.wall_ms;
        }
        let minority = seen.metadata.status.membership.voters.len() / 2;
        let agreed = self.skewed.iter().filter(|(_, brokers)| brokers.len() > minority);
        let skew_ms = agreed.map(|(skew_ms, _)| *skew_ms).fold(0, i64::min);
        let true_ms = self.true_ms(seen);
        let is_exact = skew_ms == 0 && seen.wall_ms == true_ms;
        true_ms + skew_ms - if is_exact { 0 } else { CLUSTER_TIME_ERROR_MS_MAX }
    }

    pub(super) fn on_time(&mut self, seen: &Seen) {
        if self.may_trust_clock(seen) {
            self.trusted_ms_max = self.trusted_ms_max.max(seen.wall_ms);
        }
        if !seen.has_cluster_time && seen.wall_ms != self.true_ms(seen) {
            self.misled.insert((seen.id, seen.run));
        }
    }

    /// The timestamps of coordinators decide when offsets and transactional IDs expire.
    pub(super) fn check_timestamp(
        &self,
        SeenReplica { seen, tp, view }: SeenReplica<'_>,
        last: Option<&BatchMark>,
    ) -> CheckResult {
        let is_coordinator = view.role.name == ReplicaRole::Leader
            && seen.metadata.image.stored_topic(tp.topic_id).is_some_and(|topic| topic.is_internal);
        let own = last.filter(|batch| is_coordinator && batch.epoch == view.role.leader_epoch.0);
        let Some(batch) = own.filter(|_| !self.misled.contains(&(seen.id, seen.run))) else {
            return Ok(());
        };
        // Clocks are wrong by hours, and the batch is at most as old as the run.
        let run_ms = self.true_ms(seen) - WALL_MS;
        if batch.max_timestamp < self.cluster_ms(seen) - run_ms - CLUSTER_TIME_ERROR_MS_MAX {
            return violated(
                "timestamps are made with the cluster time",
                format!("{tp} on {}: {batch:?}", seen.id),
            );
        }
        Ok(())
    }

    fn is_in_effect(&self, topic: TopicId, rule: Retention, seen: &Seen) -> bool {
        let since_ms = self.true_ms(seen) - REPLACED_RULE_MS_MAX;
        let mut recent = self.replaced.iter().rev().take_while(|(.., at_ms)| *at_ms >= since_ms);
        self.rules.get(&topic) == Some(&rule)
            || recent.any(|(id, old, _)| (*id, *old) == (topic, rule))
    }

    /// Whether a majority may have agreed with the wall clock of a broker. It has at least as many
    /// brokers as a majority of the voters.
    fn may_trust_clock(&self, seen: &Seen) -> bool {
        let skew_ms = self.skews_ms.get(&seen.id).copied().unwrap_or(0);
        skew_ms == 0
            || self.skewed[&skew_ms].len() > seen.metadata.status.membership.voters.len() / 2
    }

    /// The highest offset of any DeleteRecords request.
    #[must_use]
    pub fn requested(&self, tp: TopicIdPartition) -> i64 {
        let names = self.names.get(&tp.topic_id).into_iter().flatten();
        let by_name = names
            .filter_map(|name| self.requested_by_name.get(&(name.to_string(), tp.partition.0)));
        by_name.chain(self.requested.get(&tp)).max().copied().unwrap_or(0)
    }

    /// The highest start that any leader has shown to clients.
    #[must_use]
    pub fn deleted(&self, tp: TopicIdPartition) -> i64 {
        self.led.get(&tp).max(self.hidden.get(&tp)).copied().unwrap_or(0)
    }

    /// Whether retention has deleted records of a partition.
    pub(super) fn has_retained(&self, tp: TopicIdPartition) -> bool {
        self.retained.contains(&tp)
    }

    /// Removes the replicas of a broker, except those in `keep`.
    pub(super) fn retain(&mut self, id: BrokerId, keep: &[TopicIdPartition]) {
        let stays = |(tp, owner): &Replica| *owner != id || keep.contains(tp);
        self.allowed.retain(|replica, _| stays(replica));
        self.appended_ms.retain(|replica, _| stays(replica));
    }

    /// A replica has these batches, some of which are new.
    pub(super) fn on_batches(&mut self, seen: &Seen, changed: &Changed, batches: &[BatchMark]) {
        if let Some(cut) = changed.cut.first()
            && let Some(known) = self.appended_ms.get_mut(&(changed.tp, seen.id))
        {
            known.split_off(&cut.base);
        }
        // A batch that was not seen before a crash may be as old as the log.
        let appended_ms = if changed.reopened.is_some() { i64::MIN } else { self.cluster_ms(seen) };
        for batch in batches[changed.known..].iter().filter(|batch| batch.max_timestamp < 0) {
            let known = self.appended_ms.entry((changed.tp, seen.id)).or_default();
            known.entry(batch.base).or_insert(appended_ms);
        }
    }

    pub(super) fn check(
        &mut self,
        replica @ SeenReplica { seen, tp, view }: SeenReplica<'_>,
        committed: &Committed,
        compaction: &Compaction,
        Allowance { is_excused, follows_requests }: Allowance,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let start = view.log.0.0;
        let allowed = self.allowed.get(&(tp, seen.id)).copied().unwrap_or(0);
        if start > allowed {
            let led = self.led.get(&tp).copied().unwrap_or(0);
            let is_leader = view.role.name == ReplicaRole::Leader;
            let has_role_view = seen.role_views.iter().any(|(other, _)| *other == tp);
            let followed = if is_leader && !has_role_view { 0 } else { led };
            let uploaded = self.uploaded.get(&tp).copied().unwrap_or(0);
            if uploaded > allowed {
                self.retained.insert(tp);
            }
            let requested = if follows_requests { self.requested(tp) } else { 0 };
            let from = allowed.max(followed).max(requested).max(uploaded);
            if start > from {
                let checked = if view.role.name == ReplicaRole::Follower && !has_role_view {
                    let what =
                        format!("{tp} on {}: starts at {start}, no leader after {from}", seen.id);
                    violated("a follower takes its log start from the leader", what)
                } else {
                    self.check_retention(replica, allowed..from, committed, compaction, coverage)
                };
                if checked.is_err() {
                    // A damaged log must get its first records back before it is in sync.
                    return if is_excused { Ok(()) } else { checked };
                }
                self.retained.insert(tp);
            }
            self.allowed.insert((tp, seen.id), start);
        }
        if view.role.name == ReplicaRole::Leader {
            let led = self.led.entry(tp).or_default();
            *led = view.first_stored().max(*led);
        }
        Ok(())
    }

    /// Checks that retention allowed the deletion of the records between `from` and the start of
    /// the log. The log started at `before` previously.
    fn check_retention(
        &self,
        SeenReplica { seen, tp, view }: SeenReplica<'_>,
        Range { start: before, end: from }: Range<i64>,
        committed: &Committed,
        compaction: &Compaction,
        coverage: &mut Coverage,
    ) -> CheckResult {
        let start = view.log.0.0;
        let known = committed.of(tp);
        let known = &known[..known.partition_point(|batch| batch.base < start)];
        let all = &known[known.partition_point(|batch| batch.next <= before)..];
        let gone = &known[known.partition_point(|batch| batch.next <= from)..];
        let rules = seen
            .in_effect
            .iter()
            .filter_map(|image| Some(Retention::of(image, image.stored_topic(tp.topic_id)?)));
        // After a crash, the log may show what retention deleted much earlier.
        let is_earlier = matches!(view.role.name, ReplicaRole::Leaderless | ReplicaRole::Loading);
        let rules = rules.filter(|rule| rule.deletes);
        let rules: Vec<_> = rules
            .filter(|rule| is_earlier || self.is_in_effect(tp.topic_id, *rule, seen))
            .collect();
        let is_beyond = |behind_bytes: u64| {
            let sizes = rules.iter().filter_map(|rule| u64::try_from(rule.size_bytes).ok());
            sizes.min().is_some_and(|size_bytes| behind_bytes >= size_bytes)
        };
        // After a crash, the log may show what retention deleted before the clock jumped.
        let has_clock = self.may_trust_clock(seen) || view.role.name != ReplicaRole::Leader;
        let is_older = |time_ms: i64| {
            let age_ms = seen.wall_ms.saturating_sub(time_ms);
            has_clock && rules.iter().any(|rule| rule.time_ms >= 0 && age_ms > rule.time_ms)
        };
        // Compaction may have removed batches earlier. Retention does not depend on their
        // timestamps.
        let is_held = |batch: &&BatchMark| compaction.is_held(tp, seen.id, batch.base);
        // Retention deletes whole segments, based on the latest timestamp in them.
        let has_time = all.iter().filter(is_held).any(|batch| batch.max_timestamp >= 0);
        let mut behind_bytes = view.size_bytes;
        for batch in gone.iter().rev().filter(is_held) {
            if is_beyond(behind_bytes) {
                coverage.hit(Branch::RetainedBySize);
                return Ok(());
            }
            behind_bytes += batch.bytes as u64;
            let appended_ms =
                || self.appended_ms.get(&(tp, seen.id)).and_then(|known| known.get(&batch.base));
            let time_ms = match batch.max_timestamp {
                ..0 if has_time => continue,
                ..0 => appended_ms().copied().unwrap_or(i64::MAX),
                timestamp => timestamp,
            };
            if !is_older(time_ms) {
                let what = format!(
                    "{tp} on {}: starts at {start}, which removes {batch:?} at {}; the rules are \
                     {rules:?}, {} bytes are left",
                    seen.id, seen.wall_ms, view.size_bytes
                );
                return violated(NAME, what);
            }
        }
        let branch = if has_time { Branch::RetainedByTime } else { Branch::RetainedWithoutTime };
        coverage.hit(branch);
        Ok(())
    }
}
