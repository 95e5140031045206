//! Measures the pages of the console and the scrapes of a large cluster.

use std::time::Duration;

use varve_client::{Client, CommittedOffset, NewTopic, ProducerRecord, TopicPartition};
use varve_harness::clock::{now, wait_for};
use varve_harness::cluster::Cluster;
use varve_harness::http;
use varve_harness::process::DEFAULT_JOURNAL;
use varve_harness::runtime::block_on;

use crate::Failure;

const PAGE_MAX: Duration = Duration::from_millis(500);
const SCRAPE_MAX: Duration = Duration::from_millis(200);
const STEP_LIMIT: Duration = Duration::from_secs(300);
const REQUESTS: usize = 9;
const PATHS: [&str; 14] = [
    "/metrics",
    "/metrics/partitions",
    "/ui",
    "/ui/topics",
    "/ui/topics/topic-0",
    "/ui/topics/topic-0?search=nothing",
    "/ui/topics/topic-0/records/0/0",
    "/ui/topics/topic-0/partitions",
    "/ui/topics/topic-0/settings",
    "/ui/groups",
    "/ui/group?name=group-0",
    "/ui/group/why?name=group-0",
    "/ui/group/reset?name=group-0&topic=topic-0&to=end",
    "/ui/security",
];

/// Measures three brokers. Each partition has three replicas and a record, and each group is behind in
/// all partitions of one topic.
#[derive(clap::Args)]
pub struct Options {
    #[arg(long, default_value_t = 1_000)]
    topics: usize,
    /// Of each topic.
    #[arg(long, default_value_t = 10)]
    partitions: i32,
    #[arg(long, default_value_t = 10_000)]
    groups: usize,
}

/// # Errors
/// If a request fails, or its median time is above the limit.
pub fn run(options: &Options) -> Result<(), Failure> {
    let cluster = Cluster::temporary(3, &[DEFAULT_JOURNAL]);
    block_on(fill(&cluster, options))?;
    wait_for("the lag of all groups", STEP_LIMIT, || {
        let scrapes = cluster.brokers().iter().map(|broker| http::get(broker.http(), "/metrics").1);
        let ending = format!("}} {}", options.partitions);
        let count = |text: String| {
            text.lines()
                .filter(|it| it.starts_with("varve_group_lag{") && it.ends_with(&ending))
                .count()
        };
        (scrapes.map(count).sum::<usize>() == options.groups).then_some(())
    });
    let mut late = Vec::new();
    println!("{:<52} {:>9} {:>9} {:>10}", "path", "median", "slowest", "bytes");
    for path in PATHS {
        let (mut times, mut bytes) = (Vec::new(), 0);
        for broker in cluster.brokers().iter().cycle().take(REQUESTS) {
            let began = now();
            let (status, body) = http::get(broker.http(), path);
            times.push(began.elapsed());
            bytes = body.len();
            assert_eq!(status, 200, "{path}: {body}");
        }
        times.sort_unstable();
        let (median, slowest) = (times[REQUESTS / 2], times[REQUESTS - 1]);
        println!(
            "{path:<52} {:>6} ms {:>6} ms {bytes:>10}",
            median.as_millis(),
            slowest.as_millis()
        );
        if median > if path.starts_with("/ui") { PAGE_MAX } else { SCRAPE_MAX } {
            late.push(path);
        }
    }
    if late.is_empty() { Ok(()) } else { Err(format!("too slow: {}", late.join(", ")).into()) }
}

async fn fill(cluster: &Cluster, options: &Options) -> Result<(), Failure> {
    let client = Client::builder(&cluster.bootstrap()).api_timeout(STEP_LIMIT).build().await?;
    let (admin, name) = (client.admin(), |number| format!("topic-{number}"));
    let topics: Vec<_> = (0..options.topics)
        .map(|it| NewTopic::new(name(it)).partitions(options.partitions))
        .collect();
    for some in topics.chunks(100) {
        admin.create_topics(some, false).await?.into_iter().try_for_each(|(_, it)| it.map(drop))?;
    }
    let (producer, mut deliveries) = (client.producer().build().await?, Vec::new());
    for (topic, partition) in
        (0..options.topics).flat_map(|it| (0..options.partitions).map(move |one| (it, one)))
    {
        deliveries.push(
            producer
                .enqueue(ProducerRecord::new(name(topic), "record").partition(partition))
                .await?,
        );
    }
    for delivery in deliveries {
        delivery.await?;
    }
    for group in 0..options.groups {
        let start = |partition| {
            (TopicPartition::new(name(group % options.topics), partition), CommittedOffset::new(0))
        };
        let offsets: Vec<_> = (0..options.partitions).map(start).collect();
        admin
            .alter_group_offsets(&format!("group-{group}"), &offsets)
            .await?
            .into_iter()
            .try_for_each(|(_, it)| it)?;
    }
    Ok(())
}
