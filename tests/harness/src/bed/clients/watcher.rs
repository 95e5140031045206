//! Repeatedly requests the end offsets of partitions and the committed offsets of groups, with the
//! admin client of the client crate.

use std::time::Duration;

use varve_client::{IsolationLevel, OffsetSpec};

use crate::bed::clients::context::{CRATE, ClientContext, ClientControl, connect};
use crate::bed::clients::reader::partition;
use crate::checker::{At, Event};
use crate::clock::monotonic_ns;

/// The pause between two requests.
const PAUSE: Duration = Duration::from_millis(100);
/// How long a request may take.
const LIMIT: Duration = Duration::from_secs(5);

/// Sends requests until the run ends.
pub(super) async fn work(groups: &[&str], context: &ClientContext, control: &ClientControl) {
    let Some(client) = connect(context, control).await else { return };
    let admin = client.admin();
    let process = context.recorder.open(CRATE);
    let places: Vec<_> = context.places().iter().map(partition).collect();
    let ends: Vec<_> = places.iter().map(|at| (at.clone(), OffsetSpec::Latest)).collect();
    while !control.is_over() {
        tokio::time::sleep(PAUSE).await;
        let since_ns = monotonic_ns();
        let reported = admin.list_offsets(&ends, IsolationLevel::ReadUncommitted);
        // A failed request is not recorded.
        if let Ok(Ok(reported)) = tokio::time::timeout(LIMIT, reported).await {
            for (at, result) in reported {
                let Ok(found) = result else { continue };
                let at = At::new(&*at.topic, at.partition);
                context
                    .recorder
                    .note(process, Event::EndFetched { at, end: found.offset, since_ns });
            }
        }
        for group in groups {
            let since_ns = monotonic_ns();
            let reported = admin.list_group_offsets(group, Some(&places));
            let Ok(Ok(reported)) = tokio::time::timeout(LIMIT, reported).await else { continue };
            for (at, result) in reported {
                let Ok(found) = result else { continue };
                let (group, at) = ((*group).to_owned(), At::new(&*at.topic, at.partition));
                let offset = found.map_or(-1, |found| found.offset);
                context
                    .recorder
                    .note(process, Event::CommitFetched { group, at, offset, since_ns });
            }
        }
    }
    context.recorder.note(process, Event::Retired);
}
