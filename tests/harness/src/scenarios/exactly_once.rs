//! Kills brokers and applications while the applications copy records exactly once.
//!
//! ```text
//! producer ─► input ─► copiers ─► output ─► reader (read_committed)
//! ```
//!
//! The copiers are processes in one consumer group. Each of their transactions contains the offsets of
//! the input and a record for each of them, and every 20th is aborted on purpose. Each input must be
//! part of exactly one committed transaction. The reader must receive the records of those and no
//! others, and must continue soon after each kill.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{STUCK_LIMIT, TOPIC_CONFIGS, check, drain, finish_producers};
use crate::checker::{Event, Line, PartitionName, aborted_values};
use crate::clients::{
    ClientContext, ClientKind, Clients, CopyJob, TRANSACTION_TIMEOUT, TestTopic, committed_records,
    read_uncommitted,
};
use crate::clock::{monotonic_ns, now, retry, sleep};
use crate::cluster::Cluster;
use crate::recorder::READER;

/// The number of brokers, and of replicas of each partition.
const BROKERS: usize = 3;
const COPIERS: usize = 3;
const INPUT: &str = "input";
const INPUT_PARTITIONS: i32 = 6;
const OUTPUT: &str = "output";
const OUTPUT_PARTITIONS: i32 = 3;
const COMPACTED: &str = "compacted";
/// The topics of the coordinators. Each has one partition, so that one broker coordinates all
/// transactions, and one all groups.
const TRANSACTION_STATE: &str = "__transaction_state";
const CONSUMER_OFFSETS: &str = "__consumer_offsets";
const SETTINGS: [(&str, &str); 3] = [
    ("groups.offsets_partitions", "1"),
    ("groups.session_timeout_min_ms", "1000"),
    ("transactions.state_partitions", "1"),
];
/// The time from one kill to the next.
const KILL_INTERVAL: Duration = Duration::from_secs(4);
/// The longest time until a killed process is started again.
const DOWN_TIME_MS_MAX: u64 = 1_000;
/// The reader must never receive nothing from a partition for longer than this. A killed copier
/// leaves an open transaction, which delays the reader until its timeout.
const SILENCE_MAX: Duration = TRANSACTION_TIMEOUT.saturating_add(Duration::from_secs(5));

/// Kills a broker or a process of an application that copies records exactly once, every 4 s.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[arg(long, default_value_t = 200)]
    kills: u32,
    /// The client of the application.
    #[arg(long, default_value = "crate")]
    #[arg(value_parser = PossibleValuesParser::new(["crate", "librdkafka"])
        .try_map(|name| <ClientKind as clap::ValueEnum>::from_str(&name, false)))]
    pub client: ClientKind,
    /// Records per second in the input.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
}

/// Runs the scenario. Returns whether it has passed.
///
/// # Panics
/// If the cluster or a client hangs, or ends by itself.
pub fn run(options: &Options, seed: u64, folder: &Path) -> bool {
    let (mut cluster, context) = start_cluster(seed, folder);
    let job = CopyJob {
        copies_max: usize::MAX,
        // Shorter than the time between two kills. Otherwise, the group would wait for a killed
        // member again after each failover of its coordinator.
        session_timeout_ms: 3_000,
        // Long enough for kills to interrupt some transactions.
        open_ms: 50,
        abort_interval: 20,
        compacted_topic: COMPACTED.to_owned(),
        ..CopyJob::new("copiers", &context)
    };
    let add_copier = |copiers: &mut Clients| match options.client {
        ClientKind::Librdkafka => copiers.add_librdkafka_copier("copier", &job),
        _ => copiers.add_copier_process(&job),
    };
    let mut producer = Clients::steady_producer(ClientKind::Crate, options.rate, &context);
    let (mut reader, mut copiers) = (Clients::new(&context), Clients::new(&context));
    reader.add_reader(false);
    (0..COPIERS).for_each(|_| add_copier(&mut copiers));
    let outputs = job.output.partitions();
    let firsts: Vec<_> = outputs.iter().map(|at| (at.clone(), 1)).collect();
    retry(STUCK_LIMIT, || context.recorder.has_read(READER, &firsts)).expect("copies arrive");
    let began_ns = monotonic_ns();
    let mut random = StdRng::seed_from_u64(seed);
    for kill in 0..options.kills {
        wait_for_replicas(&cluster);
        let next = now() + KILL_INTERVAL;
        let down_time = Duration::from_millis(random.random_range(0..DOWN_TIME_MS_MAX));
        if let Some(victim) = choose_broker(kill, &cluster) {
            cluster.broker(victim).kill();
            sleep(down_time);
            cluster.broker(victim).restart();
        } else {
            copiers.kill_oldest_process();
            sleep(down_time);
            add_copier(&mut copiers);
        }
        sleep(next.saturating_duration_since(now()));
        producer.check().and_then(|()| reader.check()).expect("the clients run");
        if (kill + 1) % 10 == 0 {
            println!("{} kills", kill + 1);
        }
    }
    // The input continues until the silence after the last kill would be too long.
    sleep(SILENCE_MAX);
    let during = began_ns..monotonic_ns();
    producer.finish();
    wait_for_copies(&job.group, &context);
    finish_producers(copiers);
    let ends = drain(&context, Some(READER));
    reader.finish();
    context.recorder.finish();
    let report = check(&context);
    assert_aborted_records_are_stored(&context, &ends);
    let mut is_quick = true;
    for at in &outputs {
        let silence = context.recorder.with_lines(|lines| longest_silence(lines, at, &during));
        println!("{at}: longest silence {silence:.1?}, {SILENCE_MAX:?} are allowed");
        is_quick &= silence <= SILENCE_MAX;
    }
    report.has_passed() && is_quick
}

fn start_cluster(seed: u64, folder: &Path) -> (Cluster, ClientContext) {
    let cluster = Cluster::start(folder, BROKERS, &SETTINGS);
    let mut admin = cluster.connect_except(None);
    let mut create = |name, partitions, configs: &[(&str, &str)]| {
        admin.create_replicated_topic(name, partitions, 3, configs).expect("the topic is created");
        TestTopic::new(name, partitions)
    };
    create(COMPACTED, 1, &[("cleanup.policy", "compact")]);
    let input = create(INPUT, INPUT_PARTITIONS, &TOPIC_CONFIGS);
    let about = format!("exactly-once-rounds --seed {seed}");
    let mut context = ClientContext::new(cluster.bootstrap(), input, folder, &about);
    context.transactional_topic = Some(create(OUTPUT, OUTPUT_PARTITIONS, &TOPIC_CONFIGS));
    (cluster, context)
}

/// Waits until all replicas are in sync, so that the next kill leaves enough of them.
fn wait_for_replicas(cluster: &Cluster) {
    let topics = [
        (INPUT, INPUT_PARTITIONS),
        (OUTPUT, OUTPUT_PARTITIONS),
        (CONSUMER_OFFSETS, 1),
        (TRANSACTION_STATE, 1),
    ];
    for (topic, partitions) in topics {
        for partition in 0..partitions {
            cluster.wait_for_isr(topic, partition, BROKERS);
        }
    }
}

/// The victims take turns: the leader of a partition of the output, the coordinator of transactions,
/// the coordinator of groups, and a copier (`None`).
fn choose_broker(kill: u32, cluster: &Cluster) -> Option<i32> {
    match kill % 4 {
        0 => Some(cluster.leader(OUTPUT, (kill / 4).cast_signed() % OUTPUT_PARTITIONS)),
        1 => Some(cluster.leader(TRANSACTION_STATE, 0)),
        2 => Some(cluster.leader(CONSUMER_OFFSETS, 0)),
        _ => None,
    }
}

/// Waits until the group has committed all inputs, or makes no more progress. The checker reports the
/// inputs that are missing then.
fn wait_for_copies(group: &str, context: &ClientContext) {
    let acks = context.recorder.acks_from(0);
    let inputs = acks.iter().filter(|ack| ack.at.topic == INPUT).count() as i64;
    let (mut copied, mut last_progress) = (0, now());
    while copied < inputs && now() - last_progress < STUCK_LIMIT {
        sleep(Duration::from_millis(100));
        if let Some(found) = committed_records(group, context).filter(|found| *found > copied) {
            (copied, last_progress) = (found, now());
        }
    }
}

/// The reader must have skipped aborted records, so the logs must contain them.
fn assert_aborted_records_are_stored(context: &ClientContext, ends: &[(PartitionName, i64)]) {
    let aborted = context.recorder.with_lines(aborted_values);
    assert!(!aborted.is_empty(), "the copiers have aborted nothing, so the reader skipped nothing");
    let stored = read_uncommitted(context, ends, STUCK_LIMIT).expect("the logs can be read");
    let missing: Vec<_> = aborted.iter().filter(|value| !stored.contains(value)).collect();
    assert!(missing.is_empty(), "read_uncommitted did not return the aborted values {missing:x?}");
}

/// The longest time within `during_ns` in which no poll returned a record of a partition.
fn longest_silence(lines: &[Line], at: &PartitionName, during_ns: &Range<u64>) -> Duration {
    let polls = lines.iter().filter(|line| match &line.event {
        Event::Poll { found, .. } => found.iter().any(|found| found.at == *at),
        _ => false,
    });
    let mut times = vec![during_ns.start, during_ns.end];
    times.extend(polls.map(|line| line.ns).filter(|ns| during_ns.contains(ns)));
    times.sort_unstable();
    Duration::from_nanos(times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Found;

    #[test]
    fn the_longest_silence_may_still_last() {
        let lines = [(3, 0), (10, 0), (11, 1), (12, 0)].map(|(ns, partition)| {
            let found =
                vec![Found { at: PartitionName::new("t", partition), records: vec![(0, None)] }];
            Line { n: 0, ns, process: 1, event: Event::Poll { since_ns: ns, found } }
        });
        let silence = |partition, during| {
            longest_silence(&lines, &PartitionName::new("t", partition), &during)
        };
        assert_eq!(silence(0, 5..13).as_nanos(), 5);
        assert_eq!(silence(1, 5..13).as_nanos(), 6);
        assert_eq!(silence(0, 5..20).as_nanos(), 8);
    }
}
