//! After recovery, a consumer can read every committed record that no rule has deleted. This
//! includes all acknowledged records; see [`super::acknowledged`].

use varve_broker::simulation::SimulatedBroker;
use varve_protocol::vocabulary::{BrokerId, Offset, TopicIdPartition};

use super::{CheckResult, Invariants, stable_reads, violated};

/// Reads a partition from its leader.
pub(crate) fn check(
    tp: TopicIdPartition,
    (id, leader): (BrokerId, &SimulatedBroker),
    invariants: &Invariants,
) -> CheckResult {
    let is_compacted = invariants.compaction.is_compacted(tp);
    let committed = &invariants.committed;
    let mut position = leader.replica(&tp).map_or(0, |view| view.log.0.0);
    while position < committed.end(tp) {
        // A limit of one byte returns one batch, so that a gap is visible.
        let records = leader.fetch(&tp, Offset(position), 1).map(|(records, _)| records);
        let read = (tp, is_compacted);
        let next = stable_reads::check(read, id, records.unwrap_or_default(), committed)?;
        let known = committed.of(tp);
        let expected = known[known.partition_point(|batch| batch.next <= position)].next;
        match next {
            Some(next) if next == expected || is_compacted => position = next,
            _ => {
                let what = format!("{tp} on {id}: a read at {position} ends at {next:?}");
                return violated("acknowledged records can be read after recovery", what);
            }
        }
    }
    Ok(())
}
