//! Measures complete plans of the balancer for 100 brokers and 100,000 partitions with three
//! replicas. A plan should take less than a second, and the process less than 200 MB.

use criterion::{Criterion, criterion_group, criterion_main};
use varve_controller::balancer::{Situation, plan_moves};
use varve_controller::plan::{PlanSettings, plan_create_topic, plan_fence};
use varve_controller::{Loads, NewTopic};
use varve_metadata::{BrokerImage, FencedSince, MetadataImage};
use varve_protocol::messages::broker_heartbeat::{HealthReport, LogSize};
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId, MonotonicMs, TopicId};

const BROKERS: i32 = 100;
const TOPICS: u128 = 1_000;
const PARTITIONS: i32 = 100;
/// Long after a broker was fenced.
const NOW: MonotonicMs = MonotonicMs(3_600_000);

fn register(image: &mut MetadataImage, ids: impl Iterator<Item = i32>, rack_count: i32) {
    let broker = |id: i32| BrokerImage {
        id: BrokerId(id),
        epoch: BrokerEpoch(id.into()),
        rack: Some((id % rack_count).to_string()),
        ..BrokerImage::default()
    };
    image.apply_all(&Vec::from_iter(ids.map(|id| broker(id).into()))).expect("they are new");
}

/// The topics are on the first `old_count` brokers. Sizes and traffic vary by a factor of 1,000.
fn cluster(old_count: i32, rack_count: i32) -> (MetadataImage, Loads) {
    let (mut image, mut loads) = (MetadataImage::default(), Loads::default());
    register(&mut image, 0..old_count, rack_count);
    for topic_id in (1..=TOPICS).map(TopicId) {
        let request = NewTopic {
            partition_count: Some(PARTITIONS),
            replication_factor: Some(3),
            ..NewTopic::named(topic_id.0.to_string())
        };
        let planned = plan_create_topic(&image, &PlanSettings::default(), &request, topic_id);
        image.apply_all(&planned.expect("it is within the limits").records).expect("it is new");
        for seconds in 0..2 {
            let log = |partition: i32| {
                let scale = (topic_id.0 as u64 * 7_919 + partition as u64 * 31) % 1_000 + 1;
                let log_end = 100_000 + seconds * (scale as i64 % 10);
                LogSize { topic_id, partition, bytes: scale << 21, log_start: 0, log_end }
            };
            let logs: Vec<_> = (0..PARTITIONS).map(log).collect();
            loads.on_heartbeat(
                BrokerId(0),
                &HealthReport::default(),
                &logs,
                MonotonicMs(seconds * 1_000),
            );
        }
    }
    register(&mut image, old_count..BROKERS, rack_count);
    (image, loads)
}

fn plans(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("plan for 100 brokers and 100,000 partitions");
    group.sample_size(10);
    let cases = [
        ("no new broker", 100, 5, false),
        ("10 new brokers", 90, 3, false),
        ("50 new brokers", 50, 5, false),
        ("a lost rack", 100, 5, true),
    ];
    for (name, old_count, rack_count, loses_rack) in cases {
        let ((mut image, loads), fixed) = (cluster(old_count, rack_count), Default::default());
        let lost = image.brokers().filter(|it| loses_rack && it.id.0 % rack_count == 0);
        let records = plan_fence(&image, &fixed, &Vec::from_iter(lost.map(|it| (it.id, it.epoch))));
        image.apply_all(&records).expect("they are planned on it");
        drop(records);
        let mut fenced_since = FencedSince::default();
        fenced_since.on_image(&image, MonotonicMs(0));
        let situation = Situation {
            image: &image,
            fixed: &fixed,
            loads: &loads,
            fenced_since: &fenced_since,
            voters: &[1, 2, 3].map(BrokerId),
            voters_edited_at: None,
            controller: BrokerId(1),
            now: NOW,
        };
        println!("{name}: {} moves", plan_moves(&situation, true).moves.len());
        group.bench_function(name, |bencher| bencher.iter(|| plan_moves(&situation, true)));
    }
    group.finish();
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    println!("peak memory, including the metadata: {}", peak.unwrap_or("unknown").trim());
}

criterion_group!(benches, plans);
criterion_main!(benches);
