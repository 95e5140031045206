//! Members of a consumer group that use the client crate. Each commits what it has read after every
//! poll.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::{
    CommitPolicy, Consumer, Event as ConsumerEvent, Events, IsolationLevel, OffsetReset,
    TopicPartition,
};

use crate::bed::clients::context::{CRATE, ClientContext, ClientControl, RETRY_PAUSE, connect};
use crate::bed::clients::reader::{partition, poll};
use crate::checker::{At, Event};

/// How long a commit may take before the member continues to read.
const COMMIT_LIMIT: Duration = Duration::from_secs(5);

/// Reads as a member of the group until the run ends. After a fatal error, a new member replaces
/// the failed one.
pub(super) async fn work(group: &str, context: &ClientContext, control: &ClientControl) {
    let Some(client) = connect(context, control).await else { return };
    while !control.is_over() {
        let built = client
            .consumer(group)
            .subscribe(context.topics())
            .auto_offset_reset(OffsetReset::Earliest)
            .isolation_level(IsolationLevel::ReadCommitted)
            .commit(CommitPolicy::Manual)
            .session_timeout(Duration::from_secs(10))
            .fetch_max_wait(Duration::from_millis(100))
            .build()
            .await;
        let Ok(mut consumer) = built else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let process = context.recorder.open(CRATE);
        let mut events = consumer.events();
        context.recorder.note(process, Event::Subscribe { group: group.to_owned() });
        let mut is_able = true;
        while is_able && !control.is_over() {
            // Assignments and revocations are recorded before the records that were read after
            // them.
            let group_says = || record_rebalance(process, &mut events, context);
            is_able = match poll(process, &mut consumer, context, group_says).await {
                Ok(reached) => {
                    commit(process, group, &consumer, reached, context).await;
                    true
                }
                Err(error) => !error.is_fatal(),
            };
        }
        context.recorder.note(process, Event::Retired);
        // Leaving the group needs a broker. If the member cannot leave, its session times out.
        let _ = tokio::time::timeout(Duration::from_secs(2), consumer.close()).await;
    }
}

/// Records which partitions were assigned and revoked.
fn record_rebalance(process: u32, events: &mut Events, context: &ClientContext) {
    let places = |partitions: Vec<TopicPartition>| {
        partitions.iter().map(|at| At::new(&*at.topic, at.partition)).collect()
    };
    while let Some(event) = events.try_next() {
        let event = match event {
            ConsumerEvent::Assigned(partitions) => {
                Event::Assigned { partitions: places(partitions) }
            }
            ConsumerEvent::Revoked(partitions) | ConsumerEvent::Lost(partitions) => {
                Event::Revoked { partitions: places(partitions) }
            }
            _ => continue,
        };
        context.recorder.note(process, event);
    }
}

async fn commit(
    process: u32,
    group: &str,
    consumer: &Consumer,
    reached: BTreeMap<At, i64>,
    context: &ClientContext,
) {
    if reached.is_empty() {
        return;
    }
    let group = group.to_owned();
    for (at, &offset) in &reached {
        context
            .recorder
            .note(process, Event::CommitSent { group: group.clone(), at: at.clone(), offset });
    }
    let offsets: Vec<_> = reached.iter().map(|(at, offset)| (partition(at), *offset)).collect();
    let report = tokio::time::timeout(COMMIT_LIMIT, consumer.commit_offsets(&offsets)).await;
    // After an error, the commit may or may not have been applied. The checker accepts both.
    let Ok(Ok(report)) = report else { return };
    for (at, result) in report.partitions {
        if let Ok(offset) = result {
            let at = At::new(&*at.topic, at.partition);
            context.recorder.note(process, Event::CommitAcked { group: group.clone(), at, offset });
        }
    }
}
