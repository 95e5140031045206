//! Samples the traffic, the lag and the problems of this broker for its history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use varve_controller::disk_fault;
use varve_groups::lag::Measurement;
use varve_protocol::ApiKey;
use varve_protocol::messages::describe_activity::{ActivitySample, IncidentKind};
use varve_protocol::messages::describe_lag::GroupLag;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::metrics::{Durations, Phase, RejectReason};
use varve_runtime::vitals::FinishedSyncs;
use varve_runtime::{clock, spawn};
use varve_security::incidents::INCIDENTS_MAX;
use varve_storage::{Disk, VolumeTraffic};

use crate::broker::Broker;
use crate::broker::history::{LagRow, NameHash, Traffic};

const INTERVAL: Duration = Duration::from_secs(5);
/// Each further such number of committed offsets adds an interval, which limits the processor time.
const OFFSETS_PER_INTERVAL: usize = 20_000;
const INTERVALS_MAX: usize = 6;
/// Syncs that usually take this long are an incident.
const SLOW_SYNC_MS_MIN: i64 = 50;

/// Runs until it is aborted.
pub(super) async fn record_activity(broker: Arc<Broker>) {
    let mut totals = Totals { at: clock::monotonic(), ..Totals::default() };
    loop {
        let before = broker.lag.latest();
        let topics = before.groups.iter().flat_map(|group| &group.topics);
        let offsets: usize = topics.map(|topic| topic.partitions.len()).sum();
        let intervals = (1 + offsets / OFFSETS_PER_INTERVAL).min(INTERVALS_MAX);
        tokio::time::sleep(INTERVAL * intervals as u32).await;
        match broker.has_lost_controller() {
            true => broker.lag.forget(),
            false => broker.lag.measure_all().await,
        }
        broker.shares.resume_dead_letters(&broker.lag.latest().groups).await;
        let broker = Arc::clone(&broker);
        totals = spawn::blocking(move || {
            record_lasting_incidents(&broker);
            totals.sample(&broker, &before);
            totals
        })
        .await;
    }
}

/// The counters at the last sample.
#[derive(Debug, Default)]
struct Totals {
    at: MonotonicMs,
    /// Bytes in and out, records, batches and rejections.
    topics: BTreeMap<String, [u64; 5]>,
    rejected_connections: u64,
    /// Of whole Produce requests, and of their wait for others.
    produce: [Durations; 2],
    syncs: FinishedSyncs,
    volume: Option<VolumeTraffic>,
}

#[expect(clippy::disallowed_methods, reason = "exports metrics through DescribeActivity")]
impl Totals {
    fn sample(&mut self, broker: &Broker, lag_before: &Measurement) {
        let metrics = &broker.metrics;
        let now = clock::both();
        let produce = [None, Some(Phase::Remote)];
        let produce = produce.map(|phase| metrics.requests.durations(ApiKey::Produce, phase));
        let [whole, remote] = [0, 1].map(|index| produce[index].since(&self.produce[index]));
        let syncs = broker.vitals.syncs.finished();
        let sync_us = (syncs.duration - self.syncs.duration).as_micros() as u64;
        let traffic = broker.disk.traffic();
        let before = std::mem::replace(&mut self.volume, traffic);
        let volume = traffic.zip(before).map(|(now, before)| now - before).unwrap_or_default();
        let mut sample = ActivitySample {
            volume_bytes: volume.bytes,
            volume_operations: volume.operations,
            is_volume_at_limit: broker.is_volume_at_limit(),
            time_ms: now.wall.0,
            duration_ms: (now.monotonic - self.at).unsigned_abs(),
            produce_count: whole.count(),
            produce_p50_us: whole.percentile_us(50),
            produce_p99_us: whole.percentile_us(99),
            produce_local_us: whole.mean_us().saturating_sub(remote.mean_us()),
            produce_remote_us: remote.mean_us(),
            sync_us: sync_us.checked_div(syncs.count - self.syncs.count).unwrap_or(0),
            ..ActivitySample::default()
        };
        self.at = now.monotonic;
        self.produce = produce;
        self.syncs = syncs;
        let topics = self.sample_topics(broker, &mut sample);
        let total = metrics.connections.rejections(RejectReason::ConnectionsMax);
        let count = total - std::mem::replace(&mut self.rejected_connections, total);
        if count > 0 {
            broker.on_incident(IncidentKind::ConnectionLimit, count);
        }
        let lag = broker.lag.latest();
        let groups = lag.groups.iter().map(|group| lag_row(group, lag_before)).collect();
        broker.history.lock().push(sample, topics, groups);
    }

    fn sample_topics(
        &mut self,
        broker: &Broker,
        sample: &mut ActivitySample,
    ) -> Vec<(NameHash, Traffic)> {
        let earlier = std::mem::take(&mut self.topics);
        let mut rows = Vec::new();
        for (name, topic) in broker.metrics.topics.all() {
            let totals = [
                &topic.bytes_in,
                &topic.bytes_out,
                &topic.records_in,
                &topic.batches_in,
                &topic.rejections,
            ]
            .map(|counter| counter.value());
            let before = earlier.get(&name).copied().unwrap_or_default();
            // The counters of a topic that was created again start at zero.
            let [bytes_in, bytes_out, records, batches, count] =
                std::array::from_fn(|at| totals[at].checked_sub(before[at]).unwrap_or(totals[at]));
            sample.bytes_in += bytes_in;
            sample.bytes_out += bytes_out;
            sample.records_in += records;
            sample.batches_in += batches;
            if count > 0 {
                let kind =
                    IncidentKind::RejectedBatch { topic: name.clone(), error: topic.last_error() };
                broker.on_incident(kind, count);
            }
            rows.push((NameHash::of(&name), Traffic { bytes_in, bytes_out }));
            self.topics.insert(name, totals);
        }
        rows
    }
}

fn lag_row(group: &GroupLag, before: &Measurement) -> (NameHash, LagRow) {
    let rebalances =
        |group: &GroupLag| group.rebalances.iter().map(|rebalance| rebalance.count).sum::<i64>();
    let earlier = before.group(&group.group).map_or(0, |(group, _)| rebalances(group));
    let row = LagRow {
        records: group.known_records().unwrap_or(-1),
        age_seconds: group
            .age_ms()
            .map_or(-1, |age_ms| i32::try_from(age_ms / 1_000).unwrap_or(i32::MAX)),
        rebalances: u32::try_from(rebalances(group) - earlier).unwrap_or(0),
    };
    (NameHash::of(&group.group), row)
}

/// Records the problems that last, so that they get a start time.
fn record_lasting_incidents(broker: &Broker) {
    let record = |kind| broker.on_incident(kind, 1);
    let report = broker.health_report();
    if let Some(fault) = disk_fault(&report) {
        record(IncidentKind::DiskFault { fault });
    }
    if report.sync_ms >= SLOW_SYNC_MS_MIN && !report.is_volume_at_limit {
        record(IncidentKind::SlowSyncs);
    }
    if report.is_throttled {
        record(IncidentKind::ProcessorLimit);
    }
    report.slow_peers.iter().for_each(|peer| record(IncidentKind::SlowLink { peer: peer.0 }));
    let image = broker.metadata.image();
    let unreadable = broker.vitals.unreadable_logs().into_iter().filter_map(|log| {
        let topic = image.topic_by_id(log.topic_id)?.name.to_string();
        Some(IncidentKind::Unreadable { topic, partition: log.partition.0 })
    });
    unreadable.take(INCIDENTS_MAX).for_each(record);
    let budgets = [
        ("memory.request_bytes_max", &broker.memory.requests),
        ("memory.response_bytes_max", &broker.memory.responses),
    ];
    for (key, budget) in budgets {
        if budget.held_bytes() >= budget.bytes_max() / 10 * 9 {
            record(IncidentKind::MemoryLimit { key: key.to_owned() });
        }
    }
}
