//! A client writes marked records to topics of its own, and purges them during the faults. Once a
//! purge reports that it is complete, no disk and no object has the marker.

use tokio::time::{sleep, timeout};
use varve_client::{Admin, ErrorCode, Producer, ProducerRecord, PurgeTarget, TopicPartition};
use varve_test::simulation::Random;

use crate::world::link::{Run, SECOND, for_any_clock, repeat};

/// The names of all these topics begin with it.
pub(in crate::world) const PURGED_PREFIX: &str = "purged-";

pub(super) async fn run(run: &Run, mut random: Random) {
    let admin = run.client().await.admin();
    for number in (0..).take_while(|_| run.has_faults()) {
        let name = format!("{PURGED_PREFIX}{number}");
        let marker = format!("secret {number}.");
        let mut topic = for_any_clock(&name, 1)
            .config("internal.segment.bytes", "1500")
            .config("retention.ms", "-1");
        if random.one_in(2) {
            topic = topic.config("remote.storage.enable", "true").config("local.retention.ms", "0");
        }
        run.create_topic(&admin, &name, topic).await;
        let producer = run.producer(None).await;
        let batch_count = random.between(1, 20);
        let end = timeout(5 * SECOND, write(&producer, &name, &marker, batch_count)).await;
        sleep(SECOND / 100 * random.below(150) as u32).await;
        // A record without a response can still arrive at any offset.
        let target = match end.ok().flatten().filter(|_| !random.one_in(3)) {
            Some(end) => trim(&admin, name, end).await,
            None => delete(&admin, name).await,
        };
        let mut state = repeat(|| admin.purge(&target)).await;
        while !state.is_complete() {
            sleep(SECOND / 10).await;
            state = repeat(|| admin.refresh_purge(&state)).await;
        }
        run.expect_erased(marker);
    }
}

/// Returns the end of the marked records, if all are acknowledged. It is often within a batch.
async fn write(producer: &Producer, topic: &str, marker: &str, batch_count: u64) -> Option<i64> {
    let send =
        |value: &str| producer.send(ProducerRecord::new(topic.to_owned(), format!("{value:<80}")));
    let mut end = 0;
    for _ in 0..batch_count {
        let (marked, _) = tokio::join!(biased; send(marker), send("public"));
        end = marked.ok().filter(|sent| sent.offset >= 0)?.offset + 1;
    }
    Some(end)
}

async fn trim(admin: &Admin, topic: String, end: i64) -> PurgeTarget {
    let wanted = [(TopicPartition::new(topic.as_str(), 0), end)];
    repeat(|| async { admin.delete_records(&wanted).await?.remove(0).1 }).await;
    PurgeTarget::Prefix { topic, ends: vec![(0, end)] }
}

async fn delete(admin: &Admin, topic: String) -> PurgeTarget {
    repeat(|| async {
        match admin.delete_topics(&[&topic]).await?.remove(0).1 {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(()),
            deleted => deleted,
        }
    })
    .await;
    PurgeTarget::Topic(topic)
}
