//! Why the clients of a cluster are slow.

use varve_client::Transition;
use varve_client::activity::{ActivitySample, BrokerActivity, IncidentKind};

use crate::facts::Facts;
use crate::finding::{Finding, some_of};
use crate::units::{latency, plural, size};

/// Produce requests are slow if the mean of a sample reaches this.
const SLOW_US_MIN: u64 = 50_000;
/// They must be slow in this many of the last samples.
const SLOW_SAMPLES_MIN: usize = 2;
const REJECTION_AGE_MS_MAX: i64 = 60_000;

/// The causes that slow down clients. Empty if there is none.
#[must_use]
pub fn why_slow(facts: &Facts) -> Vec<Finding> {
    let mut findings = facts.broker_causes(|_| true);
    let has_sick_broker = !findings.is_empty();
    findings.extend(facts.corruptions(|_| true).into_values());
    findings.extend(facts.partition_faults(|_| true));
    findings.extend(facts.throttles(|_, _| true));
    for (id, incident) in facts.incidents(REJECTION_AGE_MS_MAX) {
        if incident.kind == IncidentKind::ConnectionLimit {
            let activity = &facts.activity[&id];
            let finding = Finding::new(
                "connection-limit",
                format!("broker {id} has reached its limit of connections"),
            )
            .since(incident.since_ms)
            .evidence(format!(
                "it has closed {}; {} of {} are open",
                plural(incident.count, "connection"),
                activity.connections,
                activity.connections_max
            ));
            findings.push(finding.next(
                "find the clients that leak connections, or raise the limit",
                "varve config explain limits.connections_max",
            ));
        }
    }
    for id in facts.activity.keys() {
        for incident in facts.lasting_incidents(*id) {
            let IncidentKind::MemoryLimit { key } = &incident.kind else { continue };
            let finding =
                Finding::new("memory-limit", format!("requests wait for memory on broker {id}"))
                    .since(incident.since_ms)
                    .evidence(format!("at least 90 % of {key} are in use"));
            findings.push(finding.next(
                "look for clients that send or read slowly, or raise the limit",
                format!("varve config explain {key}"),
            ));
        }
    }
    findings.extend(facts.full_budgets(|_| true));
    let bytes_left: u64 = facts.activity.values().map(|activity| activity.move_bytes_left).sum();
    if bytes_left > 0 {
        let event = facts
            .events
            .iter()
            .rev()
            .find(|event| event.transition == Transition::Replicas { begins_move: true });
        let finding =
            Finding::new("move", "partitions are moving, which uses disks and the network")
                .since(event.map(|event| event.time_ms))
                .evidence(format!("{} are left to copy", size(bytes_left)));
        findings.push(
            finding
                .next("wait for the moves, or cancel them", "varve cluster partitions move-status"),
        );
    }
    let at_limit = facts.activity.iter().filter_map(|(id, activity)| volume_limit(*id, activity));
    let at_limit: Vec<_> = at_limit.collect();
    let has_cause = has_sick_broker || !at_limit.is_empty();
    findings.extend(at_limit);
    if !has_cause {
        let slow = facts
            .activity
            .iter()
            .filter_map(|(id, activity)| Some((*id, activity, slow_requests(*id, activity)?)));
        let slow: Vec<_> = slow.collect();
        let others = (slow.len() > 1).then(|| {
            format!("requests are slow on the brokers {}", some_of(slow.iter().map(|(id, ..)| id)))
        });
        let slowest = slow.into_iter().max_by_key(|(_, activity, _)| {
            activity.samples.last().map(|sample| sample.produce_p99_us)
        });
        let slowest = slowest.map(|(id, _, finding)| facts.processor_limit(id).unwrap_or(finding));
        findings.extend(slowest.map(|finding| finding.evidence(others)));
    }
    findings
}

fn volume_limit(id: i32, activity: &BrokerActivity) -> Option<Finding> {
    let limited = activity.samples.iter().rev().take_while(|sample| sample.is_volume_at_limit);
    let limited: Vec<_> = limited.collect();
    let last = *limited.first().filter(|_| limited.len() >= SLOW_SAMPLES_MIN)?;
    let first = *limited.last()?;
    let per_second = |amount: u64| amount * 1_000 / last.duration_ms.max(1);
    let finding =
        Finding::new("volume-limit", format!("the volume of broker {id} is at its limit"))
            .since(first.time_ms - first.duration_ms.cast_signed())
            .evidence(format!(
                "it reads and writes {} a second, in {}; a sync takes {}",
                size(per_second(last.volume_bytes)),
                plural(per_second(last.volume_operations), "operation"),
                latency(last.sync_us)
            ));
    Some(finding.next(
        "raise the throughput or the IOPS of the volume, let producers compress, or add brokers",
        "varve cluster brokers",
    ))
}

/// Where the Produce requests of a broker spend their time, if they are slow.
fn slow_requests(id: i32, activity: &BrokerActivity) -> Option<Finding> {
    let is_slow = |sample: &&ActivitySample| {
        sample.produce_local_us + sample.produce_remote_us >= SLOW_US_MIN
    };
    let slow: Vec<_> = activity.samples.iter().rev().take_while(is_slow).collect();
    let last = *slow.first().filter(|_| slow.len() >= SLOW_SAMPLES_MIN)?;
    let first = *slow.last()?;
    let finding = match last.produce_local_us > last.produce_remote_us {
        true => Finding::new(
            "overload",
            format!("broker {id} is overloaded: requests wait in its queues"),
        )
        .evidence(format!(
            "it receives {} a second, with {} in a batch",
            plural(last.produce_count * 1_000 / last.duration_ms.max(1), "request"),
            plural(last.records_in / last.batches_in.max(1), "record")
        ))
        .next(
            "let producers send larger batches with linger.ms, or add processors or brokers",
            "varve cluster brokers",
        ),
        false => Finding::new(
            "slow-replication",
            format!("acknowledgements of broker {id} wait for disks and followers"),
        )
        .evidence(format!(
            "its own syncs take {}, at {} a second",
            latency(last.sync_us),
            size(last.bytes_in * 1_000 / last.duration_ms.max(1))
        ))
        .evidence(activity.followers.first().map(|follower| {
            format!(
                "broker {} is {} behind in {}/{}",
                follower.follower,
                plural(follower.records, "record"),
                follower.topic,
                follower.partition
            )
        }))
        .next(
            "check the disks, the network and the processor load of the brokers, or add brokers",
            "varve doctor",
        ),
    };
    let times = format!(
        "a Produce request spends {} on the broker and waits {}; p99 is {}",
        latency(last.produce_local_us),
        latency(last.produce_remote_us),
        latency(last.produce_p99_us)
    );
    Some(finding.since(first.time_ms - first.duration_ms.cast_signed()).evidence(times))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(limits: &[bool]) -> Option<Finding> {
        let sample = |is_volume_at_limit: &bool| ActivitySample {
            duration_ms: 5_000,
            volume_bytes: 625 << 20,
            volume_operations: 6_000,
            is_volume_at_limit: *is_volume_at_limit,
            ..ActivitySample::default()
        };
        let samples = limits.iter().map(sample).collect();
        volume_limit(2, &BrokerActivity { samples, ..BrokerActivity::default() })
    }

    #[test]
    fn a_volume_is_the_cause_while_it_stays_at_its_limit() {
        assert!(find(&[false, true]).is_none());
        assert!(find(&[true, true, false]).is_none());
        let evidence = find(&[false, true, true]).unwrap().evidence.concat();
        assert!(evidence.contains("125 MiB a second"), "{evidence}");
    }
}
