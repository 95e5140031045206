//! Exposed records are never truncated. Records that contradict them may be. So may those of a
//! replica that is not in sync and follows a deposed leader, because the records that the new
//! leader commits do not need to exist there.

use super::committed::Committed;
use super::membership::Newest;
use super::replica_log::Changed;
use super::{CheckResult, violated};
use crate::coverage::{Branch, Coverage};
use crate::process::ReplicaView;

pub(super) fn check(
    changed: &Changed,
    view: &ReplicaView,
    committed: &Committed,
    newest: &Newest,
    coverage: &mut Coverage,
) -> CheckResult {
    if changed.cut.is_empty() {
        return Ok(());
    }
    coverage.hit(Branch::Truncated);
    if newest.follows_deposed_leader(changed.tp, changed.id, view) {
        return Ok(());
    }
    let known = committed.of(changed.tp);
    for batch in &changed.cut {
        if known
            .binary_search_by_key(&batch.base, |known| known.base)
            .is_ok_and(|at| known[at] == *batch)
        {
            let what = format!("{} on {}: {batch:?}", changed.tp, changed.id);
            return violated("committed records are never truncated", what);
        }
    }
    Ok(())
}
