//! Members of a consumer group that use the client crate. Each commits what it has read after every
//! poll.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::{
    CommitPolicy, Consumer, Event as ConsumerEvent, Events, OffsetReset, TopicPartition,
};

use super::context::{CRATE, ClientContext, ClientControl, RETRY_BACKOFF, connect};
use super::process_history::ProcessHistory;
use super::reader::{isolation_level, partition, poll};
use crate::checker::{Event, PartitionName};

/// How long a commit may take before the member continues to read.
const COMMIT_LIMIT: Duration = Duration::from_secs(5);

/// How a member stays in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberStyle {
    /// Has the default settings. A fatal error is a panic.
    Steady,
    /// Has a short session timeout. After a fatal error, a new member renames it.
    Impatient,
    /// Is replaced after a fatal error, and also at random. It is a static member, so that its
    /// successor does not wait for a session timeout.
    Restarting,
}

/// Reads as a member of the group until the run ends.
pub(super) async fn work(
    style: MemberStyle,
    group: &str,
    context: &ClientContext,
    control: &ClientControl,
) {
    let Some(client) = connect(context, control).await else { return };
    while !control.is_over() {
        let builder = client
            .consumer(group)
            .subscribe(context.topics().map(|topic| topic.name.as_str()))
            .auto_offset_reset(OffsetReset::Earliest)
            .isolation_level(isolation_level(context))
            .commit(CommitPolicy::Manual)
            .fetch_max_wait(Duration::from_millis(100));
        let builder = match style {
            MemberStyle::Steady => builder,
            MemberStyle::Impatient => builder.session_timeout(Duration::from_secs(10)),
            MemberStyle::Restarting => builder.group_instance_id("reader"),
        };
        let Ok(mut consumer) = builder.build().await else {
            tokio::time::sleep(RETRY_BACKOFF).await;
            continue;
        };
        let history = ProcessHistory::open(&context.recorder, CRATE);
        let mut events = consumer.events();
        history.note(Event::Subscribe { group: group.to_owned() });
        while !control.is_over() {
            // Assignments and revocations are recorded before the records that were read after
            // them.
            match poll(&history, &mut consumer, || record_rebalance(&history, &mut events)).await {
                Ok(reached) => commit(&history, group, &consumer, reached).await,
                Err(error) if error.is_fatal() => {
                    assert!(style != MemberStyle::Steady, "a member of {group} failed: {error}");
                    break;
                }
                Err(_) => {}
            }
            if style == MemberStyle::Restarting && rand::random_bool(0.01) {
                break;
            }
        }
        // Leaving the group needs a broker. If the member cannot leave, its session times out.
        let _ = tokio::time::timeout(Duration::from_secs(2), consumer.close()).await;
    }
}

/// Records which partitions were assigned and revoked.
fn record_rebalance(history: &ProcessHistory, events: &mut Events) {
    let names = |partitions: Vec<TopicPartition>| {
        partitions.iter().map(|at| PartitionName::new(&*at.topic, at.partition)).collect()
    };
    while let Some(event) = events.try_next() {
        let event = match event {
            ConsumerEvent::Assigned(partitions) => {
                Event::Assigned { partitions: names(partitions) }
            }
            ConsumerEvent::Revoked(partitions) | ConsumerEvent::Lost(partitions) => {
                Event::Revoked { partitions: names(partitions) }
            }
            _ => continue,
        };
        history.note(event);
    }
}

async fn commit(
    history: &ProcessHistory,
    group: &str,
    consumer: &Consumer,
    reached: BTreeMap<PartitionName, i64>,
) {
    if reached.is_empty() {
        return;
    }
    let group = group.to_owned();
    for (at, &offset) in &reached {
        history.note(Event::CommitSent { group: group.clone(), at: at.clone(), offset });
    }
    let offsets: Vec<_> = reached.iter().map(|(at, offset)| (partition(at), *offset)).collect();
    let report = tokio::time::timeout(COMMIT_LIMIT, consumer.commit_offsets(&offsets)).await;
    // After an error, the commit may or may not have been applied. The checker accepts both.
    let Ok(Ok(report)) = report else { return };
    for (at, result) in report.partitions {
        if let Ok(offset) = result {
            let at = PartitionName::new(&*at.topic, at.partition);
            history.note(Event::CommitAcked { group: group.clone(), at, offset });
        }
    }
}
