//! Repeatedly requests the end offsets of partitions and the committed offsets of groups, with the
//! admin client of the client crate.

use std::time::Duration;

use varve_client::{IsolationLevel, OffsetSpec};

use super::context::{CRATE, ClientContext, ClientControl, connect};
use super::process_history::ProcessHistory;
use super::reader::partition;
use crate::checker::{Event, PartitionName};
use crate::clock::monotonic_ns;
use crate::runtime::block_on;

/// The time between two requests.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a request may take.
const LIMIT: Duration = Duration::from_secs(5);

/// Sends requests until the run ends.
pub(super) async fn work(groups: &[&str], context: &ClientContext, control: &ClientControl) {
    let Some(client) = connect(context, control).await else { return };
    let admin = client.admin();
    let history = ProcessHistory::open(&context.recorder, CRATE);
    let partitions: Vec<_> = context.partitions().iter().map(partition).collect();
    let ends: Vec<_> = partitions.iter().map(|at| (at.clone(), OffsetSpec::Latest)).collect();
    while !control.is_over() {
        tokio::time::sleep(PAUSE).await;
        let since_ns = monotonic_ns();
        let reported = admin.list_offsets(&ends, IsolationLevel::ReadUncommitted);
        // A failed request is not recorded.
        if let Ok(Ok(reported)) = tokio::time::timeout(LIMIT, reported).await {
            for (at, result) in reported {
                let Ok(found) = result else { continue };
                let at = PartitionName::new(&*at.topic, at.partition);
                history.note(Event::EndFetched { at, end: found.offset, since_ns });
            }
        }
        for group in groups {
            let since_ns = monotonic_ns();
            let reported = admin.list_group_offsets(group, Some(&partitions));
            let Ok(Ok(reported)) = tokio::time::timeout(LIMIT, reported).await else { continue };
            for (at, result) in reported {
                let Ok(found) = result else { continue };
                let (group, at) =
                    ((*group).to_owned(), PartitionName::new(&*at.topic, at.partition));
                let offset = found.map_or(-1, |found| found.offset);
                history.note(Event::CommitFetched { group, at, offset, since_ns });
            }
        }
    }
}

/// The sum of the offsets that a group has committed for the topic without transactions. `None` if
/// the request fails.
pub fn committed_records(group: &str, context: &ClientContext) -> Option<i64> {
    block_on(async {
        let admin = context.connect().await.ok()?.admin();
        let partitions: Vec<_> = context.topic.partitions().iter().map(partition).collect();
        let offsets = admin.list_group_offsets(group, Some(&partitions)).await.ok()?;
        offsets.into_iter().map(|(_, result)| Some(result.ok()??.offset)).sum()
    })
}
