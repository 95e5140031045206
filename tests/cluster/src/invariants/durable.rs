//! After a crash, a log has everything that the replica ever reported as durable, without
//! gaps.

use super::replica_log::{BatchMark, Changed};
use super::{CheckResult, violated};
use crate::coverage::{Branch, Coverage};

pub(super) const NAME: &str = "durable records survive a crash";

pub(super) fn check(
    changed: &Changed,
    batches: &[BatchMark],
    coverage: &mut Coverage,
) -> CheckResult {
    let Some(before) = &changed.reopened else { return Ok(()) };
    let Changed { tp, id, .. } = changed;
    for (index, batch) in before.batches.iter().enumerate() {
        let found = batches.get(index);
        if before.is_interrupted && index >= before.agreeing {
            break;
        }
        if batch.next <= before.durable && found != Some(batch) {
            let what = format!(
                "{tp} on {id}: durable end {}, {batch:?} is {found:?} after the crash",
                before.durable
            );
            return violated(NAME, what);
        }
    }
    let end = batches.last().map_or(0, |batch| batch.next);
    if end < before.end() {
        coverage.hit(Branch::TornTail);
    }
    if end > before.durable {
        coverage.hit(Branch::UnsyncedKept);
    }
    Ok(())
}
