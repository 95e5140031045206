//! Risks that have not caused a problem yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use varve_client::Admin;
use varve_client::activity::{BrokerActivity, IncidentKind};
use varve_client::condition::Condition;
use varve_controller::overview::{PartitionOverview, Warning};

use crate::bucket::test_bucket;
use crate::facts::{Facts, ask_each};
use crate::finding::{Finding, some_of};
use crate::group::{check_dead_letter_topic, time_to_loss};
use crate::units::{count, latency, size, span};

const HOUR_MS: i64 = 3_600_000;
const FORECAST_HOURS: u64 = 7 * 24;
/// The mean of a healthy SSD or cloud disk is far below this.
const SLOW_SYNC_US_MIN: u64 = 20_000;
const SYNC_SAMPLES: usize = 12;
const OPEN_FILES_MIN: u64 = 16_384;
const LIMIT_PERCENT_MAX: u64 = 80;
const LOSS_WARNING_MS: i64 = 24 * HOUR_MS;
/// The share groups whose settings are checked.
const QUEUES_MAX: usize = 100;
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(5);

/// The present faults of brokers, and then the risks. The rates in `facts` should cover an hour.
pub async fn doctor(admin: &Admin, facts: &Facts) -> Vec<Finding> {
    let mut findings = facts.broker_causes(|_| true);
    let ids: Vec<i32> = facts.activity.keys().copied().collect();
    let (bucket, retentions, lags) = tokio::join!(
        test_bucket(admin, facts),
        tokio::time::timeout(SETTINGS_TIMEOUT, retentions(admin, facts)),
        ask_each(&ids, |id| admin.list_lags(id)),
    );
    findings.extend(bucket);
    let retentions = retentions.unwrap_or_default();
    for (id, activity) in &facts.activity {
        findings.extend(filling_disk(facts, *id, &retentions));
        findings.extend(slow_syncs(*id, activity));
        findings.extend(low_limits(*id, activity));
    }
    findings.extend(facts.full_budgets(|_| true));
    findings.extend(fragile_topics(facts));
    for group in lags.values().flatten() {
        let near = group.topics.iter().filter(|topic| {
            (0..LOSS_WARNING_MS.min(topic.age_ms)).contains(&topic.time_to_loss_ms)
        });
        findings.extend(near.map(|topic| time_to_loss(facts, group, topic)));
    }
    let queues = lags.values().flatten().filter(|group| group.is_share()).take(QUEUES_MAX);
    for queue in queues {
        let risk =
            tokio::time::timeout(SETTINGS_TIMEOUT, check_dead_letter_topic(admin, &queue.group));
        let Ok(risk) = risk.await else { break };
        findings.extend(risk);
    }
    // Findings above cover these.
    let warnings = facts.overview.health().warnings.into_iter();
    let warnings = warnings.filter(|warning| {
        !matches!(
            warning,
            Warning::Broker {
                condition: Condition::OnlyReplica { .. }
                    | Condition::CertificateExpired { .. }
                    | Condition::BudgetNearlyFull { .. },
                ..
            }
        )
    });
    findings.extend(warnings.map(|warning| {
        Finding::new("warning", warning.to_string())
            .next("this shows all warnings", "varve cluster health")
    }));
    findings
}

/// How much a replica keeps on its disk. `None` is unlimited.
#[derive(Clone, Copy, Debug, Default)]
struct Retention {
    ms: Option<u64>,
    bytes: Option<u64>,
    is_tiered: bool,
}

/// Of the topics that receive records. Compacted topics are missing, because their size depends on
/// their keys.
async fn retentions(admin: &Admin, facts: &Facts) -> BTreeMap<String, Retention> {
    let busy = facts
        .activity
        .values()
        .flat_map(|activity| &activity.topics)
        .filter(|topic| topic.bytes_in_per_second > 0);
    let names = Vec::from_iter(busy.map(|topic| topic.topic.as_str()).collect::<BTreeSet<_>>());
    let values = async |key| -> BTreeMap<String, String> {
        let values = admin.describe_topic_setting(&names, key).await.unwrap_or_default();
        values.into_iter().filter_map(|(name, value)| Some((name, value.ok()??))).collect()
    };
    let (policies, ms, bytes) =
        tokio::join!(values("cleanup.policy"), values("retention.ms"), values("retention.bytes"));
    let (tiered, stopped, local_ms, local_bytes) = tokio::join!(
        values("remote.storage.enable"),
        values("remote.log.copy.disable"),
        values("local.retention.ms"),
        values("local.retention.bytes")
    );
    let deleting = policies.into_iter().filter(|(_, policy)| policy == "delete");
    let retention = |(name, _): (String, _)| {
        let limit = |values: &BTreeMap<String, String>| values.get(&name)?.parse().ok();
        let is_on = |values: &BTreeMap<String, String>| {
            values.get(&name).is_some_and(|value| value == "true")
        };
        let is_tiered = is_on(&tiered) && !is_on(&stopped);
        let least =
            |all, local| limit(all).into_iter().chain(limit(local).filter(|_| is_tiered)).min();
        let retention =
            Retention { ms: least(&ms, &local_ms), bytes: least(&bytes, &local_bytes), is_tiered };
        (name, retention)
    };
    deleting.map(retention).collect()
}

/// The replicas of a topic on one broker grow at a rate, until retention holds their size.
#[derive(Clone, Copy, Debug)]
struct Growth<'a> {
    topic: &'a str,
    bytes_per_second: u64,
    bytes_max: u64,
}

fn filling_disk(
    facts: &Facts,
    id: i32,
    retentions: &BTreeMap<String, Retention>,
) -> Option<Finding> {
    let mut rates: BTreeMap<&str, u64> = BTreeMap::new();
    for topic in facts.activity.values().flat_map(|activity| &activity.topics) {
        *rates.entry(&topic.topic).or_default() += topic.bytes_in_per_second;
    }
    let activity = &facts.activity[&id];
    let stored: BTreeMap<_, _> =
        activity.topics.iter().map(|topic| (topic.topic.as_str(), topic.stored_bytes)).collect();
    let topics = facts.overview.partitions.chunk_by(|left, right| left.topic == right.topic);
    let growths = topics.filter_map(|partitions| {
        let topic = partitions[0].topic.as_str();
        let retention = retentions.get(topic)?;
        let own =
            partitions.iter().filter(|partition| partition.replicas.contains(&id)).count() as u64;
        let bytes_per_second = rates.get(topic)? * own / partitions.len() as u64;
        let by_time = retention.ms.map(|ms| bytes_per_second.saturating_mul(ms / 1_000));
        let kept =
            by_time.into_iter().chain(retention.bytes.map(|bytes| bytes.saturating_mul(own))).min();
        let bytes_max = kept.unwrap_or(u64::MAX).saturating_sub(*stored.get(topic)?);
        Some(Growth { topic, bytes_per_second, bytes_max })
    });
    let is_full = facts
        .lasting_incidents(id)
        .any(|incident| matches!(incident.kind, IncidentKind::DiskFault { .. }));
    let growths: Vec<_> = growths.filter(|_| !is_full).collect();
    let hours = hours_until(activity.disk_free_bytes, &growths)?;
    let most = growths.iter().max_by_key(|growth| grown(growth, hours))?;
    let finding = Finding::new(
        "disk-fills",
        format!("the disk of broker {id} fills within {}", span(hours.cast_signed() * HOUR_MS)),
    )
    .evidence(format!(
        "{} of {} are free",
        size(activity.disk_free_bytes),
        size(activity.disk_total_bytes)
    ))
    .evidence(format!(
        "{} grows most, with {} a second in the last {}",
        most.topic,
        size(most.bytes_per_second),
        span(activity.window_ms)
    ))
    .evidence(facts.mirror_note(most.topic));
    let setting = match retentions[most.topic].is_tiered {
        true => "local.retention.ms",
        false => "the retention",
    };
    Some(finding.next(
        format!("lower {setting} of this topic, enlarge the disk, or add brokers"),
        format!("varve topic describe {}", most.topic),
    ))
}

fn grown(growth: &Growth<'_>, hours: u64) -> u64 {
    growth.bytes_per_second.saturating_mul(hours * 3_600).min(growth.bytes_max)
}

fn hours_until(free_bytes: u64, growths: &[Growth<'_>]) -> Option<u64> {
    let total =
        |hours| growths.iter().fold(0_u64, |sum, growth| sum.saturating_add(grown(growth, hours)));
    (1..=FORECAST_HOURS).find(|hours| total(*hours) > free_bytes)
}

fn slow_syncs(id: i32, activity: &BrokerActivity) -> Option<Finding> {
    let mut times: Vec<_> =
        activity.samples.iter().rev().take(SYNC_SAMPLES).map(|sample| sample.sync_us).collect();
    times.sort_unstable();
    let median_us =
        *times.get(times.len().checked_sub(1)? / 2).filter(|us| **us >= SLOW_SYNC_US_MIN)?;
    let finding =
        Finding::new("slow-syncs", format!("syncs on broker {id} are slow")).evidence(format!(
            "they usually take {}, and every acknowledgement waits for one",
            latency(median_us)
        ));
    Some(finding.next(
        "use a faster disk, or one that no other program uses",
        "varve bench produce --rate 100",
    ))
}

fn low_limits(id: i32, activity: &BrokerActivity) -> Vec<Finding> {
    let mut findings = Vec::new();
    if activity.open_files_max < OPEN_FILES_MIN {
        let finding = Finding::new(
            "low-limit",
            format!("broker {id} may open only {} files", count(activity.open_files_max)),
        )
        .evidence(format!("that allows {} connections", count(activity.connections_max)));
        findings.push(finding.next(
            "raise the limit with ulimit -n or LimitNOFILE=, as this unit does",
            "varve generate systemd-unit",
        ));
    }
    let limits = [
        ("connections", activity.connections, activity.connections_max),
        ("partitions", activity.partitions, activity.partitions_max),
    ];
    for (what, used, limit) in
        limits.into_iter().filter(|(_, used, limit)| used * 100 >= limit * LIMIT_PERCENT_MAX)
    {
        let finding =
            Finding::new("low-limit", format!("broker {id} is close to its limit of {what}"))
                .evidence(format!("it has {} of {}", count(used), count(limit)));
        findings.push(finding.next(
            "raise the limit, or add brokers",
            format!("varve config explain limits.{what}_max"),
        ));
    }
    findings
}

/// Topics that one failure would stop or lose.
fn fragile_topics(facts: &Facts) -> Vec<Finding> {
    let overview = &facts.overview;
    let topics = |is_fragile: &dyn Fn(&PartitionOverview) -> bool| -> BTreeSet<&str> {
        overview
            .partitions
            .iter()
            .filter(|partition| is_fragile(partition))
            .map(|partition| partition.topic.as_str())
            .collect()
    };
    let rack_count = |is_wanted: &dyn Fn(i32) -> bool| {
        overview
            .brokers
            .iter()
            .filter(|broker| is_wanted(broker.id))
            .map(|broker| &broker.rack)
            .collect::<BTreeSet<_>>()
            .len()
    };
    let has_racks = rack_count(&|_| true) > 1;
    let add = match overview.brokers.len() {
        3.. => "add replicas",
        _ => "run three brokers, and then add replicas",
    };
    let risks = [
        (
            Finding::new(
                "one-replica",
                "topics have only one replica, so the loss of one disk loses their records",
            ),
            topics(&|partition| partition.replicas.len() == 1),
            (add, "varve topic alter TOPIC --replication-factor 3"),
        ),
        (
            Finding::new(
                "no-spare-replica",
                "topics have no spare replica for acks=all, so their producers stop at each restart, or already do",
            ),
            topics(&|partition| partition.min_insync_replicas >= partition.replicas.len().max(2)),
            ("add a replica, or lower min.insync.replicas", "varve topic describe TOPIC"),
        ),
        (
            Finding::new("one-rack", "topics have all replicas of a partition in one rack"),
            topics(&|partition| {
                has_racks
                    && partition.replicas.len() > 1
                    && rack_count(&|id| partition.replicas.contains(&id)) == 1
            }),
            ("let the balancer move them", "varve cluster partitions release TOPIC"),
        ),
    ];
    let found = risks.into_iter().filter_map(|(finding, names, (advice, command))| {
        let command = command
            .replace("TOPIC", names.iter().find(|name| !name.starts_with("__")).or(names.first())?);
        Some(finding.evidence(some_of(&names)).next(advice, command))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_stops_the_growth_of_a_topic() {
        let growth = |bytes_max| Growth { topic: "t", bytes_per_second: 1, bytes_max };
        assert_eq!(hours_until(36_000, &[growth(u64::MAX)]), Some(11));
        assert_eq!(hours_until(36_000, &[growth(30_000)]), None);
        assert_eq!(hours_until(36_000, &[growth(30_000), growth(7_000)]), Some(9));
        assert_eq!(hours_until(1 << 20, &[growth(u64::MAX)]), None);
    }
}
