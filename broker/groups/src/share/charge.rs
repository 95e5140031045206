//! What a share partition holds of `memory.share_session_bytes_max`.

use varve_budget::{Budget, Charge, OverBudget, Owner};

/// The estimated memory of a running partition with its task, without its window and the group's name.
const PARTITION_BYTES: u64 = 4_096;
/// Is charged in advance, so that an owner at its limit still receives records.
const WINDOW_BYTES_MIN: u64 = 1_024;

#[derive(Debug)]
pub(super) struct PartitionCharge {
    charge: Charge,
    /// The part of `charge` that does not depend on the window.
    fixed_bytes: u64,
}

impl PartitionCharge {
    /// The charge of a partition with a small window.
    pub(super) fn bytes_min(group: &str) -> u64 {
        PARTITION_BYTES + group.len() as u64 + WINDOW_BYTES_MIN
    }

    /// Charges [`Self::bytes_min`], even above the limit.
    pub(super) fn new(budget: &Budget, owner: &Owner, group: &str) -> Self {
        let bytes = Self::bytes_min(group);
        Self { charge: budget.hold(owner, bytes), fixed_bytes: bytes - WINDOW_BYTES_MIN }
    }

    pub(super) fn owner(&self) -> &Owner {
        self.charge.owner()
    }

    /// The window has this size now.
    ///
    /// # Errors
    /// If it has grown, and the owner would leave too little for others.
    pub(super) fn resize(&mut self, window_bytes: u64) -> Result<(), OverBudget> {
        let bytes = self.fixed_bytes + window_bytes.max(WINDOW_BYTES_MIN);
        self.charge.grow(bytes.saturating_sub(self.charge.amount()))?;
        self.charge.set(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: windows were not charged, and took a broker to four times its limit.
    #[test]
    fn a_window_grows_only_within_the_part_of_its_owner() {
        let budget = Budget::new(100_000);
        let open = |user| PartitionCharge::new(&budget, &Owner::parse(user), "group");
        let mut large = open("User:bob");
        assert_eq!(large.resize(70_000), Ok(()));
        assert_eq!(large.resize(72_000), Err(OverBudget));

        let mut small = open("User:bob");
        assert_eq!(small.resize(WINDOW_BYTES_MIN), Ok(()));
        assert_eq!(small.resize(WINDOW_BYTES_MIN + 1), Err(OverBudget));
        assert_eq!(open("User:ann").resize(10_000), Ok(()));

        assert_eq!(large.resize(0), Ok(()));
        assert_eq!(budget.held(), 2 * PartitionCharge::bytes_min("group"));
    }
}
