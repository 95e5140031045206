//! Elects partition leaders from the in-sync replicas. Pure functions for the controller.
//!
//! An in-sync replica has all committed records, because a broker that restarts leaves the ISR. A
//! replica that leaves an ISR that is too small to commit without it becomes an eligible leader
//! replica (KIP-966). It can lead only after it has reported its log (`evidence.rs`).

use varve_protocol::vocabulary::BrokerId;

/// The first of `replicas` that is alive and among `candidates`.
pub fn choose_leader(
    replicas: &[BrokerId],
    candidates: &[BrokerId],
    is_alive: impl Fn(BrokerId) -> bool,
) -> Option<BrokerId> {
    replicas.iter().copied().find(|replica| candidates.contains(replica) && is_alive(*replica))
}

/// The eligible leader replicas after the ISR has changed from `old_isr` to `new_isr`. None if the
/// new ISR can commit by itself, which takes `effective_min_isr` members; otherwise the previous ones
/// and those that left.
#[must_use]
pub fn eligible_after(
    old_isr: &[BrokerId],
    old_elr: &[BrokerId],
    new_isr: &[BrokerId],
    effective_min_isr: usize,
) -> Vec<BrokerId> {
    if new_isr.len() >= effective_min_isr {
        return Vec::new();
    }
    let left = old_isr.iter().filter(|replica| !old_elr.contains(replica));
    let could = old_elr.iter().chain(left).copied();
    could.filter(|replica| !new_isr.contains(replica)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[i32]) -> Vec<BrokerId> {
        ids.iter().copied().map(BrokerId).collect()
    }

    #[test]
    fn the_first_live_in_sync_replica_leads() {
        let leader = |isr: &[i32], alive: &[i32]| {
            choose_leader(&ids(&[3, 1, 2]), &ids(isr), |id| alive.contains(&id.0)).map(|id| id.0)
        };
        assert_eq!(leader(&[1, 2, 3], &[1, 2, 3]), Some(3));
        assert_eq!(leader(&[1, 2, 3], &[1, 2]), Some(1));
        assert_eq!(leader(&[2], &[1, 2, 3]), Some(2));
        assert_eq!(leader(&[2], &[1, 3]), None);
    }

    #[test]
    fn replicas_that_leave_an_isr_below_the_minimum_stay_eligible() {
        let after = |old: &[i32], elr: &[i32], new: &[i32], least| {
            eligible_after(&ids(old), &ids(elr), &ids(new), least)
        };
        assert_eq!(after(&[1, 2, 3], &[], &[1, 2], 2), ids(&[]));
        assert_eq!(after(&[1, 2], &[], &[1], 2), ids(&[2]));
        assert_eq!(after(&[1, 2], &[], &[1], 1), ids(&[]));
        assert_eq!(after(&[1], &[2], &[1, 2], 2), ids(&[]));
        assert_eq!(after(&[1], &[2], &[1, 3], 3), ids(&[2]));
        assert_eq!(after(&[1], &[2], &[2], 2), ids(&[1]));
        assert_eq!(after(&[1, 2, 3], &[], &[], 1), ids(&[1, 2, 3]));
    }
}
