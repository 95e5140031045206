//! The epoch cache matches the epochs of the batches. It may also have epochs without records.
//! Epochs and offsets both increase (KIP-101, KIP-279).

use super::replica_log::{BatchMark, Changed};
use super::{CheckResult, Compaction, violated};
use crate::process::ReplicaView;

pub(super) fn check(
    changed: &Changed,
    batches: &[BatchMark],
    view: &ReplicaView,
    compaction: &Compaction,
) -> CheckResult {
    let rises = |pair: &[(_, _)]| pair[0] < pair[1] && pair[0].1 < pair[1].1;
    if !view.epochs.windows(2).all(rises) {
        let what = format!("{} on {}: {:?}", changed.tp, changed.id, view.epochs);
        return violated("leader epochs increase", what);
    }
    let log_start = view.log.0.0;
    // A replica that copies a compacted log does not know the epochs of removed batches.
    let is_held = |batch: &&BatchMark| compaction.is_held(changed.tp, changed.id, batch.base);
    let held = batches[changed.known..].iter().filter(is_held);
    for batch in held.filter(|batch| batch.next > log_start) {
        let base = batch.base.max(log_start);
        let after = view.epochs.partition_point(|(_, start)| start.0 <= base);
        let epoch = after.checked_sub(1).map(|index| view.epochs[index].0.0);
        if epoch != Some(batch.epoch) {
            let what = format!(
                "{} on {}: {batch:?}, the cache has {epoch:?}: {:?}",
                changed.tp, changed.id, view.epochs
            );
            return violated("the epoch cache matches the batches", what);
        }
    }
    Ok(())
}
