//! Why a consumer group is behind.

use std::collections::BTreeMap;
use std::ops::Range;

use varve_client::acl::{Operation, Resource};
use varve_client::condition::StateKind;
use varve_client::quota::QuotaKey;
use varve_client::{
    Admin, AdminError, Client, ConfigEntry, ConfigResource, ErrorCode, GroupDescription, GroupLag,
    MemberDescription, PartitionLag, RebalanceCause, TopicPartition,
};
use varve_coordinator::partition_of;
use varve_metadata::CONSUMER_OFFSETS;

use crate::facts::Facts;
use crate::finding::{Finding, quote, some_of};
use crate::hot_key::{self, Skew};
use crate::partition::{CHECK_TIMEOUT, open_transaction, pending_offsets, replica_causes};
use crate::units::{count, plural, span};

/// A partition is stalled if its offset has not moved for twice as long as before, within these limits.
const STALL_MS: std::ops::RangeInclusive<i64> = 30_000..=600_000;
/// Younger records are no lag, because consumers commit only every few seconds.
const LAG_MS_MIN: i64 = 15_000;
/// A rebalance that takes longer waits for somebody.
const REBALANCE_MS_MAX: i64 = 10_000;
/// A loop is this many samples with a rebalance within the window.
const LOOP_SAMPLES_MIN: usize = 4;
const LOOP_WINDOW_MS: i64 = 1_800_000;
const SAMPLE_INTERVAL_MS: i64 = 5_000;
const TREND_WINDOW_MS: i64 = 120_000;
const LOSS_WARNING_MS: i64 = 3_600_000;
/// The partitions whose logs are looked at.
const EXAMINED_MAX: usize = 3;
/// The search for corrupt records covers one fetch of a consumer, and the batch after it.
const READS_MAX: usize = 2;
const READ_BYTES: i32 = 1 << 20;

/// The causes of a group's lag. Empty if it keeps up.
///
/// # Errors
/// If the group cannot be described, and nothing explains that.
pub async fn why_group(
    client: &Client,
    facts: &Facts,
    name: &str,
) -> Result<Vec<Finding>, AdminError> {
    let resource = Resource::group(name);
    let mut join_denials = facts.denials_on(resource, |operation| operation == Operation::Read);
    let other_denials = facts.denials_on(resource, |operation| operation != Operation::Read);
    let full_budgets = facts.full_budgets(|state| state == StateKind::Groups);
    let admin = client.admin();
    let (lag, group) = match tokio::try_join!(admin.describe_lag(name), admin.describe_group(name))
    {
        Ok(described) => described,
        Err(error) => {
            let mut findings = Vec::new();
            if error.is_retriable() {
                findings = facts.broker_causes(|_| true);
                findings
                    .extend(facts.corruptions(|at| stores_group(facts, at, name)).into_values());
                findings.extend(facts.partition_faults(|at| stores_group(facts, at, name)));
            }
            findings.extend(join_denials.into_iter().chain(full_budgets).chain(other_denials));
            return if findings.is_empty() { Err(error) } else { Ok(findings) };
        }
    };
    let case = Case { facts, lag: &lag, group: &group };
    let mut findings = case.lost_records();
    let losses = findings.len();
    // Consumers fail at corrupt records, and then restart or stay silent.
    let reached = case.corruptions(client).await;
    let has_reached_corruption = !reached.is_empty();
    findings.extend(reached);
    findings.extend(facts.partition_faults(|at| {
        lag.partition(&at.topic, at.partition).is_some_and(|lag| lag.unread.records != 0)
    }));
    // Nobody waits for a rebalance of a share group.
    findings.extend(case.rebalances().filter(|_| !lag.is_share()));
    findings.extend(case.silent_members());
    let blocked = case.blocked(client).await;
    // An end of the blockage would not help a group whose members have left.
    if !blocked.is_empty() && lag.members == 0 && case.had_members() && join_denials.is_empty() {
        findings.extend(case.without_members());
    }
    findings.extend(blocked);
    findings.extend(facts.throttles(|client_id, quota| {
        quota != QuotaKey::ProducerByteRate
            && group.members.iter().any(|member| member.client_id == client_id)
    }));
    findings.extend(case.missing_topics());
    findings.extend(case.unmatched_expression());
    let has_failed = lag.partitions().any(|(_, partition)| partition.failed > 0);
    let unusable = if has_failed { check_dead_letter_topic(&admin, name).await } else { None };
    findings.extend(unusable.or_else(|| case.failed_records()));
    // The next causes are also the symptoms of those above.
    let is_explained = findings.len() > losses;
    // Anybody can cause a denial. It comes before the symptoms only if it can explain them.
    if lag.members == 0 {
        findings.append(&mut join_denials);
        findings.extend(full_budgets);
    }
    let unread = lag.topics.iter().filter(|topic| topic.records > 0);
    let read_denials = unread.flat_map(|topic| {
        facts.denials_on(Resource::topic(&topic.topic), |operation| operation == Operation::Read)
    });
    if !is_explained {
        let stopped = if lag.members == 0 {
            Vec::from_iter(case.without_members())
        } else {
            case.stuck_members()
        };
        if !stopped.is_empty() {
            findings.extend(read_denials.chain(stopped));
        } else if let Some(wait_ms) = case.long_wait_ms() {
            findings.push(
                case.hot_key(client)
                    .await
                    .unwrap_or_else(|| case.too_slow())
                    .since(facts.now_ms - wait_ms),
            );
        }
    } else {
        findings.extend(read_denials);
    }
    if findings.is_empty()
        && let Some(undecided) = case.undecided()
    {
        findings.extend(facts.instabilities(|_| true).chain([undecided]));
    }
    findings.extend(case.delayed_mirrors());
    findings.extend(case.near_loss(!findings.is_empty()));
    findings.extend(join_denials);
    if !findings.is_empty() {
        // The consumers may have read much further than they have committed.
        let is_unread = |at: &TopicPartition| {
            lag.partition(&at.topic, at.partition).is_some_and(|lag| lag.unread.records != 0)
        };
        findings
            .extend(facts.corruptions(|at| !has_reached_corruption && is_unread(at)).into_values());
        findings.extend(other_denials);
    }
    Ok(findings.into_iter().map(|finding| case.qualify_since(finding)).collect())
}

/// Checks that the dead-letter topic of a group exists and accepts letters.
pub async fn check_dead_letter_topic(admin: &Admin, group: &str) -> Option<Finding> {
    const ENABLE: &str = "errors.deadletterqueue.group.enable";
    let value = |entries: &[ConfigEntry], key: &str| {
        entries.iter().find(|entry| entry.name == key)?.value.clone()
    };
    let settings = admin.describe_config(&ConfigResource::Group(group.to_owned())).await.ok()?;
    let topic =
        value(&settings, "errors.deadletterqueue.topic.name").filter(|topic| !topic.is_empty())?;
    let set = |setting: &str| format!("varve topic alter-config {topic} --set {setting}");
    let (fault, command) = match admin.describe_config(&ConfigResource::Topic(topic.clone())).await
    {
        Ok(entries) if value(&entries, ENABLE)? == "false" => {
            (format!("lacks {ENABLE}=true"), set(&format!("{ENABLE}=true")))
        }
        Ok(entries) if value(&entries, "read.only").as_deref() == Some("true") => {
            ("is read-only".to_owned(), set("read.only=false"))
        }
        Ok(entries) if value(&entries, "cleanup.policy")?.contains("compact") => {
            ("is compacted, but letters may have no key".to_owned(), set("cleanup.policy=delete"))
        }
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
            ("does not exist".to_owned(), format!("varve topic create {topic} -c {ENABLE}=true"))
        }
        _ => return None,
    };
    let finding =
        Finding::new("dead-letters-blocked", format!("the dead-letter topic {topic} {fault}"));
    Some(
        finding
            .evidence("failed records stay unfinished until their letters are written".to_owned())
            .next("make the topic accept letters", command),
    )
}

fn stores_group(facts: &Facts, at: &TopicPartition, group: &str) -> bool {
    let partitions = facts.overview.partitions.iter();
    let count = partitions.filter(|partition| *partition.topic == *CONSUMER_OFFSETS).count();
    *at.topic == *CONSUMER_OFFSETS
        && i32::try_from(count).is_ok_and(|count| at.partition == partition_of(group, count))
}

/// The first corrupt offset near the start of `range`.
async fn find_corrupt(client: &Client, at: &TopicPartition, mut range: Range<i64>) -> Option<i64> {
    for _ in 0..READS_MAX {
        if range.is_empty() {
            break;
        }
        match client.verify_records(at, range.start, READ_BYTES).await {
            Ok(next) => range.start = next,
            Err(error) => {
                return (error.code() == Some(ErrorCode::CorruptMessage)).then_some(range.start);
            }
        }
    }
    None
}

struct Case<'a> {
    facts: &'a Facts,
    lag: &'a GroupLag,
    group: &'a GroupDescription,
}

impl Case<'_> {
    fn command(&self, verb: &str) -> String {
        format!("varve group {verb} {}", quote(&self.lag.group))
    }

    fn summary(&self) -> String {
        let Some(records) = self.lag.known_records() else {
            return "the lag of the group is unknown".to_owned();
        };
        let records = plural(records, "record");
        match self.lag.age_ms() {
            Some(age_ms) => format!("the group is {records} and {} behind", span(age_ms)),
            None => format!("the group is {records} behind"),
        }
    }

    fn had_members(&self) -> bool {
        !self.group.protocol_type.is_empty()
    }

    /// A coordinator's history of a group begins when it takes the group over.
    fn watched_since_ms(&self) -> i64 {
        self.lag.history.first().map_or(self.facts.now_ms, |sample| sample.time_ms)
    }

    fn qualify_since(&self, finding: Finding) -> Finding {
        let is_first_sample = |ms: i64| (ms - self.watched_since_ms()).abs() <= SAMPLE_INTERVAL_MS;
        let note =
            "the coordinator has watched the group only since then, so the cause may be older";
        let note = finding.since_ms.is_some_and(is_first_sample).then(|| note.to_owned());
        finding.evidence(note)
    }

    /// Old records wait, but the coordinator has not watched the group long enough to say why.
    fn undecided(&self) -> Option<Finding> {
        let watched_ms = self.facts.now_ms - self.watched_since_ms();
        let waits = |(_, partition): (&str, &PartitionLag)| {
            partition.committed >= 0
                && partition.previous_stall_ms == 0
                && partition.unread.age_ms >= *STALL_MS.start()
        };
        // Other members have joined at an earlier coordinator.
        let joined = self
            .lag
            .rebalances
            .iter()
            .filter(|rebalance| rebalance.cause == RebalanceCause::Joined)
            .map(|rebalance| rebalance.count);
        let has_moved = joined.sum::<i64>() < self.lag.members.into();
        let stalled_since_ms = self.stalled_across_rebalances_since();
        let reason = match stalled_since_ms {
            Some(_) => {
                format!(
                    "its last rebalance was {} ago",
                    span((self.facts.now_ms - self.lag.state_since_ms).max(0))
                )
            }
            None if has_moved
                && watched_ms < 2 * STALL_MS.start()
                && self.lag.partitions().any(waits) =>
            {
                format!("its coordinator has watched it for only {}", span(watched_ms.max(0)))
            }
            None => return None,
        };
        let finding = Finding::new(
            "no-commits-yet",
            "the group is behind, and its offsets have not moved yet",
        )
        .since(stalled_since_ms)
        .evidence(self.summary())
        .evidence(format!("{reason}, which is too short to name the cause"));
        let advice =
            "ask again in 30 s; if this stays, see whether its members or its coordinator restart";
        Some(finding.next(advice, format!("varve why group {}", quote(&self.lag.group))))
    }

    /// How long records have waited in partitions whose offsets move, if that is unusually long.
    fn long_wait_ms(&self) -> Option<i64> {
        self.lag.partitions().filter_map(|(_, partition)| self.long_wait_in(partition)).max()
    }

    fn long_wait_in(&self, partition: &PartitionLag) -> Option<i64> {
        let now_ms = self.facts.now_ms;
        let interval_ms = partition.previous_stall_ms.min(*STALL_MS.end());
        let moves = interval_ms > 0
            && now_ms - partition.stalled_since_ms <= LAG_MS_MIN.max(2 * interval_ms);
        let wait_ms = (now_ms - partition.goal_since_ms).max(partition.previous_goal_ms);
        let wait_ms = wait_ms.min(partition.unread.age_ms);
        (moves && partition.goal_since_ms > 0 && wait_ms >= LAG_MS_MIN.max(3 * interval_ms))
            .then_some(wait_ms)
    }

    /// Whether a member works through a backlog. Clients do so one partition after the other, so
    /// its other partitions wait.
    fn is_busy(&self, member: &MemberDescription) -> bool {
        let mut owned =
            member.assignment.iter().filter_map(|at| self.lag.partition(&at.topic, at.partition));
        owned.any(|partition| {
            self.stalled_since(partition).is_none() && self.long_wait_in(partition).is_some()
        })
    }

    /// Since when the offset of a partition has not moved, if that is unusually long.
    fn stalled_since(&self, lag: &PartitionLag) -> Option<i64> {
        self.is_long_stall(lag, lag.stalled_since_ms.max(self.lag.state_since_ms))
            .then_some(lag.stalled_since_ms)
    }

    fn is_long_stall(&self, lag: &PartitionLag, since_ms: i64) -> bool {
        let limit_ms = (2 * lag.previous_stall_ms).clamp(*STALL_MS.start(), *STALL_MS.end());
        lag.stalled_since_ms > 0 && self.facts.now_ms - since_ms >= limit_ms
    }

    /// Like [`Self::stalled_since`] for any partition, but a rebalance does not restart the wait.
    fn stalled_across_rebalances_since(&self) -> Option<i64> {
        let partitions = self.lag.partitions().map(|(_, partition)| partition);
        partitions
            .filter(|partition| self.is_long_stall(partition, partition.stalled_since_ms))
            .map(|partition| partition.stalled_since_ms)
            .min()
    }

    /// Committed offsets outside their logs.
    fn lost_records(&self) -> Vec<Finding> {
        let known = || {
            self.lag.partitions().filter(|(_, partition)| {
                partition.committed >= 0 && partition.unread.high_watermark >= 0
            })
        };
        let mut findings = Vec::new();
        // A follower that has responded for the leader can be a little behind.
        let is_led = |topic: &str, lag: &PartitionLag| {
            self.facts
                .partition(&TopicPartition::new(topic, lag.partition))
                .is_none_or(|partition| partition.leader.is_some())
        };
        // A consumer waits beyond the end of a mirror.
        if let Some((topic, partition)) = known().find(|(topic, partition)| {
            partition.committed > partition.unread.high_watermark
                && is_led(topic, partition)
                && self.facts.source_of(topic).is_none()
        }) {
            let finding = Finding::new("offset-beyond-end", format!("the committed offset of {topic}/{} is beyond the end of its log, so the group skips records", partition.partition))
                .evidence(format!("it has committed {}, and the log ends at {}", partition.committed, partition.unread.high_watermark));
            findings.push(finding.next(
                "stop the members, and move the offsets; if the topic was created again, --to end would skip its new records",
                self.command(&format!("seek --topics {topic} --to start --dry-run")),
            ));
        }
        let deleted: Vec<_> = known()
            .filter(|(_, partition)| partition.committed < partition.unread.log_start)
            .collect();
        if let Some((topic, _)) = deleted.first() {
            let records = plural(
                deleted
                    .iter()
                    .map(|(_, partition)| partition.unread.log_start - partition.committed)
                    .sum::<i64>(),
                "record",
            );
            let places = deleted.iter().map(|(topic, partition)| {
                format!(
                    "{topic}/{} from {} to {}",
                    partition.partition, partition.committed, partition.unread.log_start
                )
            });
            let finding = Finding::new(
                "records-deleted",
                format!("{records} of {topic} were deleted before the group committed them"),
            )
            .evidence(format!("the offsets of {} are gone", some_of(places)))
            .evidence(self.facts.mirror_note(topic));
            let advice = match self.lag.is_share() {
                true => {
                    "some of them may have been finished; unless varve history shows a trim, raise the retention"
                }
                false => {
                    "members continue as auto.offset.reset says; unless varve history shows a trim, raise the retention"
                }
            };
            findings.push(finding.next(advice, format!("varve topic describe {topic}")));
        }
        findings
    }

    fn rebalances(&self) -> Option<Finding> {
        let lag = self.lag;
        let now_ms = self.facts.now_ms;
        let times = lag
            .history
            .iter()
            .filter(|sample| sample.rebalances > 0 && now_ms - sample.time_ms <= LOOP_WINDOW_MS);
        let times: Vec<_> = times.map(|sample| sample.time_ms).collect();
        let is_frequent =
            times.last_chunk::<LOOP_SAMPLES_MIN>().is_some_and(|[first, .., last]| {
                now_ms - last <= (last - first) / 2 + REBALANCE_MS_MAX
            });
        // One restart is two rebalances. Crashed members also stay until their sessions end.
        let is_fruitless = self.stalled_across_rebalances_since().is_some_and(|since_ms| {
            let during: Vec<_> = times.iter().filter(|time| **time >= since_ms).collect();
            matches!(during[..], [_, _, .., last] if now_ms - last <= TREND_WINDOW_MS)
        });
        if is_frequent || (is_fruitless && lag.members > 0) {
            let recent = lag
                .history
                .iter()
                .filter(|sample| sample.time_ms >= times[0])
                .map(|sample| sample.rebalances)
                .sum::<i64>();
            let causes = lag
                .rebalances
                .iter()
                .map(|rebalance| format!("{} {}", rebalance.count, rebalance.cause));
            let advice = match lag
                .rebalances
                .iter()
                .any(|rebalance| rebalance.cause == RebalanceCause::Expired)
            {
                true => "members crash or miss heartbeats: see their logs, and session.timeout.ms",
                false => {
                    "members restart, or take longer than max.poll.interval.ms for their records: see their logs"
                }
            };
            let finding = Finding::new("rebalance-loop", "the group is in a rebalance loop")
                .since(times[0])
                .evidence(format!(
                    "{} in {}; reasons so far: {}",
                    plural(recent, "rebalance"),
                    span(now_ms - times[0]),
                    some_of(causes)
                ));
            return Some(finding.evidence(self.summary()).next(advice, self.command("describe")));
        }
        let id =
            lag.waiting_for.first().filter(|_| now_ms - lag.state_since_ms > REBALANCE_MS_MAX)?;
        let member = self
            .group
            .members
            .iter()
            .find(|member| member.member_id == *id)
            .map_or_else(|| id.clone(), describe);
        let finding =
            Finding::new("rebalance-waits", format!("a rebalance waits for member {member}"))
                .since(lag.state_since_ms)
                .evidence(format!(
                    "the group is in the state {}, and waits for {}",
                    lag.state,
                    some_of(&lag.waiting_for)
                ));
        let advice = match lag.silent_members.iter().any(|member| member.member_id == *id) {
            true => {
                "it sends no heartbeats, so see its log; the group continues without it after its session.timeout.ms"
            }
            false => "restart this member; otherwise the group waits for its max.poll.interval.ms",
        };
        Some(finding.next(advice, self.command("describe")))
    }

    /// Members that have stopped without leaving. Their partitions wait for their session timeout.
    fn silent_members(&self) -> Vec<Finding> {
        let finding = self.lag.silent_members.iter().filter_map(|silent| {
            let member = self.group.members.iter().find(|member| member.member_id == silent.member_id)?;
            let owned = member.assignment.iter().filter_map(|at| self.lag.partition(&at.topic, at.partition));
            let records: i64 = owned.map(|partition| partition.unread.records.max(0)).sum();
            let finding = Finding::new("silent-member", format!("member {} sends no heartbeats", describe(member)))
                .since(silent.since_ms)
                .evidence(format!("its partitions have {}", plural(records, "unread record")));
            let advice = "see whether its process runs; the others get its partitions after its session.timeout.ms";
            (records > 0).then(|| finding.next(advice, self.command("describe")))
        });
        finding.collect()
    }

    /// Partitions that the group cannot read.
    async fn blocked(&self, client: &Client) -> Vec<Finding> {
        let mut findings = Vec::<Finding>::new();
        let admin = client.admin();
        let name = |(topic, partition): (&str, &PartitionLag)| {
            TopicPartition::new(topic, partition.partition)
        };
        let offline =
            self.facts.overview.partitions.iter().filter(|partition| partition.leader.is_none());
        if let Some(partition) = offline
            .into_iter()
            .find(|partition| self.lag.partition(&partition.topic, partition.partition).is_some())
        {
            findings.extend(replica_causes(
                self.facts,
                &TopicPartition::new(&partition.topic, partition.partition),
            ));
        }
        // A group that has committed beyond an open transaction does not wait for it.
        let waiting = self.lag.partitions().filter(|(_, partition)| {
            partition.unread.records > 0
                && (partition.committed..=partition.unread.first_offset)
                    .contains(&partition.unread.last_stable)
        });
        let mut transactions = Vec::new();
        for at in waiting.take(EXAMINED_MAX).map(name).collect::<Vec<_>>() {
            transactions.extend(open_transaction(&admin, self.facts, &at).await);
        }
        for producer_id in self.lag.pending_producers.iter().take(EXAMINED_MAX) {
            transactions.extend(pending_offsets(&admin, *producer_id, self.facts.now_ms).await);
        }
        for found in transactions {
            if findings.iter().all(|known| known.command != found.command) {
                findings.push(found);
            }
        }
        findings
    }

    /// For each topic, a mirror that lacks records of its source and at whose end the group waits.
    fn delayed_mirrors(&self) -> Vec<Finding> {
        let delays = self.lag.topics.iter().filter_map(|topic| {
            let mut waiting = topic.partitions.iter().filter(|lag| lag.unread.records == 0);
            waiting.find_map(|lag| {
                self.facts.mirror_delay(&TopicPartition::new(&topic.topic, lag.partition))
            })
        });
        let effect = "the group has read all that it has, and waits at its end";
        delays.take(EXAMINED_MAX).map(|finding| finding.evidence(effect.to_owned())).collect()
    }

    /// Corrupt records that the group has reached. It may have committed a little less than it has read.
    async fn corruptions(&self, client: &Client) -> Vec<Finding> {
        let reported = self.facts.corruptions(|_| true);
        let suspects = self.lag.partitions().filter_map(|(topic, lag)| {
            let at = TopicPartition::new(topic, lag.partition);
            // No broker reports an object in the bucket as an unreadable log.
            let is_suspect = reported.contains_key(&at) || self.stalled_since(lag).is_some();
            (is_suspect && lag.unread.records != 0).then_some((at, *lag))
        });
        let mut suspects: Vec<_> = suspects.collect();
        suspects.sort_by_key(|(at, _)| !reported.contains_key(at));
        let mut findings = Vec::new();
        for (at, lag) in suspects.into_iter().take(EXAMINED_MAX) {
            let start = lag.committed.max(lag.unread.first_offset).max(lag.unread.log_start);
            let search = find_corrupt(client, &at, start..lag.unread.high_watermark);
            let Ok(Some(offset)) = tokio::time::timeout(CHECK_TIMEOUT, search).await else {
                continue;
            };
            let finding = Finding::new(
                "corrupt-records",
                format!("{}/{} has corrupt records at offset {offset}", at.topic, at.partition),
            );
            findings.push(
                finding
                    .since(self.stalled_since(&lag))
                    .evidence(self.summary())
                    .next("see docs/tasks/recovery/corrupt-data.md", "varve cluster health"),
            );
        }
        findings
    }

    /// Records of a share group that wait for the dead-letter topic, or for their next delivery.
    fn failed_records(&self) -> Option<Finding> {
        let waits = |partition: &PartitionLag| {
            self.stalled_since(partition).is_some()
                || (partition.unread.age_ms >= *STALL_MS.start()
                    && 2 * i64::from(partition.retried + partition.failed)
                        >= partition.unread.records)
        };
        let waiting = || self.lag.partitions().filter(|(_, partition)| waits(partition));
        if let Some((topic, partition)) = self.lag.partitions().find(|(_, partition)| {
            partition.failed > 0 && (self.lag.members == 0 || waits(partition))
        }) {
            let finding = Finding::new(
                "dead-letters-blocked",
                "the group cannot write to its dead-letter topic",
            )
            .evidence(format!(
                "it keeps {} of {topic}/{} until it can",
                plural(partition.failed, "failed record"),
                partition.partition
            ));
            let advice = "the topic must not be a mirror, and needs enough in-sync replicas, and a max.message.bytes above the size of a letter without its record; the log of the partition's leader has the error";
            return Some(finding.next(advice, self.command("config")));
        }
        let (topic, partition) =
            waiting().find(|(_, partition)| partition.retried > 0 && self.lag.members > 0)?;
        let finding = Finding::new(
            "records-retried",
            format!("members fail to process records of {topic}/{}", partition.partition),
        )
        .evidence(format!(
            "it retries {}, until share.delivery.count.limit",
            plural(partition.retried, "record")
        ))
        .evidence(self.summary());
        let command = format!(
            "varve consume {topic} -p {} -o {} -n 1",
            partition.partition,
            partition.committed.max(partition.unread.log_start)
        );
        Some(finding.next("see the logs of the members, and the oldest unfinished record", command))
    }

    fn missing_topics(&self) -> Option<Finding> {
        let topic = self.lag.missing_topics.first()?;
        let finding = Finding::new(
            "missing-topic",
            format!("the group subscribes to {topic}, which does not exist"),
        )
        .evidence(format!("missing topics: {}", some_of(&self.lag.missing_topics)));
        Some(
            finding
                .next("correct the name in the consumers, or create the topic", "varve topic list"),
        )
    }

    fn unmatched_expression(&self) -> Option<Finding> {
        let text = self.lag.unmatched_expressions.first()?;
        let cause =
            format!("the group subscribes to the expression {text}, which matches no topic");
        let rule =
            "an expression must match the whole name of a topic that the members may describe";
        let finding = Finding::new("missing-topic", cause).evidence(rule.to_owned());
        Some(
            finding
                .next("correct the expression, or the rights of the members", "varve topic list"),
        )
    }

    fn without_members(&self) -> Option<Finding> {
        // Consumers that assign partitions themselves commit without being members.
        let may_commit = |partition: &PartitionLag| {
            partition.committed >= 0
                && (partition.previous_stall_ms > 0 || !self.had_members())
                && self.stalled_since(partition).is_none()
        };
        let mut waiting =
            self.lag.partitions().filter(|(_, partition)| partition.unread.records != 0);
        let is_used = |partition| self.lag.rebalances.is_empty() && may_commit(partition);
        let (topic, _) = waiting.find(|(_, partition)| !is_used(partition))?;
        let advice = match self.facts.source_of(topic) {
            Some(source) => format!(
                "{topic} is a mirror, so its consumers may still run at the source {source}; otherwise start them"
            ),
            None => "start its consumers, or delete the group if nobody needs it".to_owned(),
        };
        let finding = Finding::new("no-members", "the group has no members")
            .since(self.lag.state_since_ms)
            .evidence(self.summary());
        Some(finding.next(advice, self.command("describe")))
    }

    fn stuck_members(&self) -> Vec<Finding> {
        let owners: BTreeMap<_, _> = self
            .group
            .members
            .iter()
            .flat_map(|member| {
                let owner = (member, self.is_busy(member));
                member.assignment.iter().map(move |at| ((&*at.topic, at.partition), owner))
            })
            .collect();
        let mut stalled: BTreeMap<Option<String>, Vec<(&str, &PartitionLag, i64)>> =
            BTreeMap::new();
        for (topic, lag) in self.lag.partitions() {
            let owner = owners.get(&(topic, lag.partition)).copied();
            let is_busy = owner.is_some_and(|(_, is_busy)| is_busy);
            if let Some(since_ms) = self.stalled_since(lag).filter(|_| !is_busy) {
                let owner = owner.map(|(member, _)| describe(member));
                stalled.entry(owner).or_default().push((topic, lag, since_ms));
            }
        }
        let finding = |(owner, partitions): (Option<String>, Vec<(&str, &PartitionLag, i64)>)| {
            let (topic, first, _) = partitions[0];
            let places = partitions.iter().map(|(topic, partition, _)| {
                format!(
                    "{topic}/{} with {}",
                    partition.partition,
                    plural(partition.unread.records, "unread record")
                )
            });
            let finding = match owner {
                Some(member) => Finding::new(
                    "stuck-member",
                    format!(
                        "member {member} is stuck in {topic}/{}: it sends heartbeats, but commits no progress there",
                        first.partition
                    ),
                )
                .next(
                    "see its log, and the record at which it has stopped",
                    format!(
                        "varve consume {topic} -p {} -o {} -n 1",
                        first.partition,
                        first.unread.first_offset.max(first.committed)
                    ),
                ),
                None => Finding::new(
                    "unassigned",
                    format!("no member reads {topic}/{}", first.partition),
                )
                .next(
                    "subscribe to the topic again, or delete its offsets",
                    "varve group offset-delete --help",
                ),
            };
            finding
                .since(partitions.iter().map(|(.., since_ms)| *since_ms).min())
                .evidence(format!("the offset has not moved in {}", some_of(places)))
                .evidence((first.previous_stall_ms == 0).then(|| {
                    "no earlier commit was seen, so the consumers may also just commit rarely"
                        .to_owned()
                }))
        };
        stalled.into_iter().rev().map(finding).collect()
    }

    async fn hot_key(&self, client: &Client) -> Option<Finding> {
        let (topic, lag) = self
            .lag
            .partitions()
            .max_by_key(|(_, partition)| partition.unread.records)
            .filter(|_| !self.lag.is_share())?;
        let all = self.lag.topics.iter().find(|topic_lag| topic_lag.topic == topic)?;
        let own = lag.unread.records;
        let mean = (all.records - own).checked_div(all.partitions.len() as i64 - 1)?;
        if own < hot_key::RECORDS_MIN.max(hot_key::FACTOR_MIN * mean) {
            return None;
        }
        let at = TopicPartition::new(topic, lag.partition);
        let found = tokio::time::timeout(
            CHECK_TIMEOUT,
            hot_key::explain(client, &at, lag.unread.first_offset),
        );
        let Skew::Key(finding) = found.await.ok()?? else { return None };
        let share = format!(
            "this partition has {} of the topic's {} unread records",
            count(own),
            count(all.records)
        );
        Some(finding.evidence(share))
    }

    fn too_slow(&self) -> Finding {
        let lag = self.lag;
        let now_ms = self.facts.now_ms;
        // The trend begins at the last peak, because the backlog may have arrived at once.
        let recent = || {
            lag.history
                .iter()
                .filter(|sample| sample.records >= 0 && now_ms - sample.time_ms <= TREND_WINDOW_MS)
        };
        let peak = recent().max_by_key(|sample| sample.records).filter(|sample| {
            sample.records > lag.records() && now_ms - sample.time_ms >= LAG_MS_MIN / 3
        });
        let finding = match peak {
            Some(peak) => {
                let left_ms = i128::from(lag.records()) * i128::from(now_ms - peak.time_ms)
                    / i128::from(peak.records - lag.records());
                Finding::new(
                    "catching-up",
                    format!(
                        "the group is catching up, and needs about {}",
                        span(left_ms.try_into().unwrap_or(i64::MAX))
                    ),
                )
                .evidence(format!(
                    "it was {} behind {} ago",
                    plural(peak.records, "record"),
                    span(now_ms - peak.time_ms)
                ))
            }
            None => Finding::new("slow-consumers", "the consumers are slower than the producers")
                .evidence(recent().next().filter(|sample| sample.time_ms < now_ms).map(|sample| {
                    format!(
                        "it was {} behind {} ago",
                        plural(sample.records, "record"),
                        span(now_ms - sample.time_ms)
                    )
                })),
        };
        let partitions = lag.partitions().count();
        let advice = match self.group.members.len() < partitions {
            _ if lag.members == 0 => "its consumers choose their partitions themselves, so make them faster or divide the partitions among more".to_owned(),
            _ if lag.is_share() => "add members, or let each process more records at once; share.partition.max.record.locks limits those of a partition".to_owned(),
            true => format!(
                "add members: it has {} for {}",
                plural(lag.members, "member"),
                plural(partitions, "partition")
            ),
            false => "each partition has its own member, so make them faster or add partitions"
                .to_owned(),
        };
        let note = lag.topics.iter().find_map(|topic| self.facts.mirror_note(&topic.topic));
        finding.evidence(self.summary()).evidence(note).next(advice, self.command("describe"))
    }

    /// A group that keeps up loses nothing, also if the retention is short.
    fn near_loss(&self, has_cause: bool) -> Option<Finding> {
        let is_near = |topic: &&varve_client::TopicLag| {
            (0..LOSS_WARNING_MS).contains(&topic.time_to_loss_ms)
                && (has_cause || topic.time_to_loss_ms < topic.age_ms)
        };
        Some(time_to_loss(
            self.facts,
            self.lag,
            self.lag.topics.iter().filter(is_near).min_by_key(|topic| topic.time_to_loss_ms)?,
        ))
    }
}

pub(crate) fn time_to_loss(
    facts: &Facts,
    group: &GroupLag,
    topic: &varve_client::TopicLag,
) -> Finding {
    let cause = format!(
        "retention may delete records of {} in {}, which group {} has not read",
        topic.topic,
        span(topic.time_to_loss_ms),
        group.group
    );
    Finding::new("time-to-loss", cause)
        .evidence(format!(
            "the group is {} and {} behind in this topic",
            plural(topic.records, "record"),
            if topic.age_ms < 0 { "an unknown time".to_owned() } else { span(topic.age_ms) }
        ))
        .evidence(facts.mirror_note(&topic.topic))
        .next(
            "raise retention.ms or retention.bytes until the group has caught up",
            format!("varve topic describe {}", topic.topic),
        )
}

fn describe(member: &MemberDescription) -> String {
    format!("{} on {}", member.client_id, member.client_host.trim_start_matches('/'))
}
