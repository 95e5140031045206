//! The memory of a response while it is built.

use super::budget::{MemoryBudget, MemoryPermit};
use super::share::Share;

/// A response reserves memory in steps of this size. Its request covers the first step.
const STEP_BYTES: u64 = 64 << 10;
/// Responses that are built may fill their budget this many times. A request starts only while the
/// budget has room, so it finds at least the size of the budget.
const RESPONSE_BUDGET_FACTOR: u64 = 2;
/// The limit if the budget is very small.
const LIMIT_BYTES_MIN: u64 = 16 << 20;

/// Counts the items of a response that can be far larger than its request, until it is dropped.
/// Further requests then wait for the budget, as they do for unread responses.
#[derive(Debug, Default)]
pub struct ResponseReservation {
    used_bytes: u64,
    held_bytes: u64,
    permits: Vec<MemoryPermit>,
}

impl ResponseReservation {
    /// Reserves memory for one more item. Returns `false` if the response must leave it out. It never
    /// waits, because responses that hold memory would wait for each other.
    ///
    /// While the budget has room, the first item fits whatever its size.
    #[must_use]
    pub fn grow(&mut self, bytes: u64, budget: &MemoryBudget, share: &Share) -> bool {
        let missing = (self.used_bytes + bytes).saturating_sub(STEP_BYTES + self.held_bytes);
        if missing > 0 {
            let step = missing.next_multiple_of(STEP_BYTES);
            let held = budget.held_bytes();
            let limit = budget.bytes_max().saturating_mul(RESPONSE_BUDGET_FACTOR);
            let fits = held + step <= limit.max(LIMIT_BYTES_MIN)
                || (self.used_bytes == 0 && held < budget.bytes_max())
                || share.has_room_for(step);
            if !fits {
                return false;
            }
            self.permits.push(budget.hold(step));
            self.permits.extend(share.hold(step));
            self.held_bytes += step;
        }
        self.used_bytes += bytes;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Shares;

    const MIB: u64 = 1 << 20;

    /// Regression: one DescribeConfigs request for 300,000 groups took gigabytes.
    #[test]
    fn a_response_ends_at_the_limit_and_other_users_keep_their_shares() {
        let budget = MemoryBudget::new(16 * MIB);
        let shares = Shares::new(16 * MIB);
        let fill = |share: &Share| {
            let mut response = ResponseReservation::default();
            let count = (0..100).take_while(|_| response.grow(MIB, &budget, share)).count();
            (count, response)
        };
        let (count, greedy) = fill(&shares.add());
        assert_eq!(count, 32);
        assert_eq!(fill(&shares.add()).0, 2);
        assert_eq!(fill(&Share::default()).0, 0);
        assert!(ResponseReservation::default().grow(STEP_BYTES, &budget, &Share::default()));
        drop(greedy);
        assert_eq!(budget.held_bytes(), 0);
        assert!(ResponseReservation::default().grow(100 * MIB, &budget, &Share::default()));
    }
}
