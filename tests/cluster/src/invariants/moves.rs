//! A move never takes an in-sync set below `min.insync.replicas` (KIP-455).

use varve_metadata::MetadataImage;

use super::settings::values;
use super::{CheckResult, violated};
use crate::coverage::{Branch, Coverage};

/// Counts the partitions with other replicas. Only if the images are one entry apart can a
/// smaller in-sync set be blamed on that.
pub(super) fn check_moves(
    old: &MetadataImage,
    new: &MetadataImage,
    entry_count: u64,
    coverage: &mut Coverage,
    move_count: &mut u64,
) -> CheckResult {
    for topic in new.topics() {
        for (tp, now) in topic.topic_id_partitions().zip(&topic.partitions) {
            let Some(before) = old.partition(&tp).filter(|it| it.replicas != now.replicas) else {
                continue;
            };
            *move_count += 1;
            let mut removed = before.replicas.iter().filter(|id| !now.replicas.contains(id));
            if removed.any(|id| new.broker(*id).is_some_and(|it| it.is_fenced)) && !now.is_pinned {
                coverage.hit(Branch::DeadReplicaReplaced);
            }
            let min = values(new, topic).min_in_sync();
            let least = min.replicas(now.replication_factor()).min(now.replicas.len());
            if entry_count == 1 && now.isr.len() < before.isr.len().min(least) {
                let what = format!("{tp}: {before:?}, {now:?}");
                return violated("a move keeps the minimum of in-sync replicas", what);
            }
        }
    }
    Ok(())
}
