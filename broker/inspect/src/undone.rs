//! Checks that an undo has brought the records of a topic back.

use std::collections::BTreeMap;
use std::time::Duration;

use varve_client::{Admin, AdminError, ClusterEvent, Subject};

use crate::finding::some_of;

/// An election or a repair from another replica takes about this many checks.
const CHECKS_MAX: u32 = 40;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The topic whose records the undo of this event brings back, unless it gets another name.
#[must_use]
pub fn returning_topic(event: &ClusterEvent) -> Option<&str> {
    match &event.subject {
        Subject::Topic { name } if event.operation.as_ref()?.keeps_records => Some(name),
        _ => None,
    }
}

/// Asks the leaders what they know to be missing or corrupt. It reads no records.
///
/// # Errors
/// What clients cannot read, or why that is unknown.
pub async fn check_records(admin: &Admin, topic: &str) -> Result<(), String> {
    let mut check_count = 0;
    loop {
        let problem = match find_gaps(admin, topic).await {
            Ok(gaps) if gaps.is_empty() => return Ok(()),
            Ok(gaps) => format!("not all records of {topic} are back: {}", some_of(gaps)),
            Err(error) => format!("the records of {topic} could not be checked: {error}"),
        };
        check_count += 1;
        if check_count == CHECKS_MAX {
            return Err(format!("the operation is undone, but {problem}"));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn find_gaps(admin: &Admin, topic: &str) -> Result<Vec<String>, AdminError> {
    let mut gaps = Vec::new();
    let mut by_leader = BTreeMap::<_, Vec<_>>::new();
    for partition in admin.describe_topic(topic).await?.partitions {
        match partition.leader {
            Some(leader) => by_leader.entry(leader).or_default().push(partition.partition),
            None => gaps.push(format!("partition {} has no leader", partition.partition)),
        }
    }
    for (leader, led) in by_leader {
        let unreadable = admin.describe_tiering(Some(leader), Some(topic), false).await?.unreadable;
        gaps.extend(unreadable.iter().filter(|log| led.contains(&log.partition)).map(|log| {
            format!("partition {} cannot be read from offset {} on", log.partition, log.offset)
        }));
    }
    Ok(gaps)
}
