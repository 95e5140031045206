//! A limit that owners share.
//!
//! An owner may grow while it holds at most three times what stays free. So a user who is alone gets
//! three quarters, the next one three quarters of the rest, and the largest owner is always the first
//! to be rejected. Source: Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory
//! packet switches", 1998.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_sabotage::{self as sabotage, Sabotage};

use crate::owner::Owner;

/// An owner may hold this many times what is free.
const FREE_FACTOR: u64 = 3;
/// A limit grows at most by this factor, which is enough if one of two brokers fails.
const SCALE_MAX: u64 = 2;
/// A budget is nearly full when its largest owner holds this much of what it may hold.
const NEARLY_FULL_PERCENT: u128 = 80;
/// How many owners [`BudgetUsage`] lists.
const LISTED_OWNERS_MAX: usize = 5;

/// The limit for one kind of state, in bytes or in entries. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget {
    configured_limit: u64,
    /// Held while one amount changes, or while the amounts are listed.
    accounts: Arc<Mutex<Accounts>>,
}

#[derive(Debug, Default)]
struct Accounts {
    /// The configured limit, after [`Budget::scale`].
    limit: u64,
    /// Invariant: the sum of `by_owner`.
    held: u64,
    /// Invariant: no amount is 0.
    by_owner: BTreeMap<Owner, u64>,
}

/// The owner may hold no more of a [`Budget`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverBudget;

impl Budget {
    #[must_use]
    pub fn new(limit: u64) -> Self {
        let accounts = Accounts { limit, ..Accounts::default() };
        Self { configured_limit: limit, accounts: Arc::new(Mutex::new(accounts)) }
    }

    #[must_use]
    pub fn limit(&self) -> u64 {
        self.accounts.lock().limit
    }

    /// The broker has `count` of the partitions that hold this state, and normally `usual_count`.
    /// The limit grows with them, so that a failover leaves each owner the same part of it.
    pub fn scale(&self, count: u64, usual_count: u64) {
        let usual_count = usual_count.max(1);
        let extra_count = count.saturating_sub(usual_count).min(usual_count * (SCALE_MAX - 1));
        let extra = self.configured_limit.saturating_mul(extra_count) / usual_count;
        self.accounts.lock().limit = self.configured_limit.saturating_add(extra);
    }

    /// Charges state that exists already, even above the limit.
    #[must_use]
    pub fn hold(&self, owner: &Owner, amount: u64) -> Charge {
        let mut charge = Charge { budget: self.clone(), owner: owner.clone(), amount: 0 };
        charge.set(amount);
        charge
    }

    /// Charges state that is about to be created. An amount of 0 always succeeds.
    ///
    /// # Errors
    /// If the owner would leave too little for others.
    pub fn take(&self, owner: &Owner, amount: u64) -> Result<Charge, OverBudget> {
        let mut charge = self.hold(owner, 0);
        charge.grow(amount).map(|()| charge)
    }

    /// Whether [`Self::take`] would succeed now.
    #[must_use]
    pub fn admits(&self, owner: &Owner, amount: u64) -> bool {
        self.accounts.lock().admits(owner, amount)
    }

    /// What all owners hold together.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.accounts.lock().held
    }

    #[must_use]
    pub fn held_by(&self, owner: &Owner) -> u64 {
        self.accounts.lock().held_by(owner)
    }

    /// Whether the limit allows this much more. State that can be rebuilt needs no reserve, because
    /// others take it back from [`Self::larger_owner`].
    #[must_use]
    pub fn has_room(&self, amount: u64) -> bool {
        let accounts = self.accounts.lock();
        accounts.held.saturating_add(amount) <= accounts.limit
    }

    /// The largest owner, if it holds more than `owner` would with `amount`. Visits all owners.
    #[must_use]
    pub fn larger_owner(&self, owner: &Owner, amount: u64) -> Option<Owner> {
        let accounts = self.accounts.lock();
        let own = accounts.held_by(owner).saturating_add(amount);
        let (largest, held) = accounts.by_owner.iter().max_by_key(|(_, held)| **held)?;
        (*held > own && !sabotage::is_on(Sabotage::KeepLargestOwner)).then(|| largest.clone())
    }

    /// Visits all owners.
    #[must_use]
    pub fn usage(&self) -> BudgetUsage {
        let accounts = self.accounts.lock();
        let mut owners: Vec<_> = accounts.by_owner.iter().collect();
        owners.sort_by_key(|(_, amount)| Reverse(**amount));
        let largest = owners.into_iter().take(LISTED_OWNERS_MAX);
        let largest = largest.map(|(owner, amount)| (owner.clone(), *amount)).collect();
        BudgetUsage { held: accounts.held, limit: accounts.limit, largest }
    }
}

impl Accounts {
    fn held_by(&self, owner: &Owner) -> u64 {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    fn admits(&self, owner: &Owner, amount: u64) -> bool {
        if sabotage::is_on(Sabotage::LeaveNoReserve) {
            return amount <= self.limit.saturating_sub(self.held);
        }
        let own = self.held_by(owner).saturating_add(amount);
        let held = self.held.saturating_add(amount);
        let fits = |limit: u64| leaves_reserve(own, held, limit);
        amount == 0 || fits(self.limit) || fits(self.limit_of_largest())
    }

    /// The limit at which the largest owner would have exactly its share. It is higher than the real
    /// one if that was lowered, for example. The others then keep the reserve that they had.
    fn limit_of_largest(&self) -> u64 {
        let largest = self.by_owner.values().copied().max().unwrap_or(0);
        largest.saturating_add(largest / FREE_FACTOR)
    }

    fn replace(&mut self, owner: &Owner, old: u64, new: u64) {
        self.held = self.held - old + new;
        match self.held_by(owner) - old + new {
            0 => self.by_owner.remove(owner),
            own => self.by_owner.insert(owner.clone(), own),
        };
    }
}

/// Whether an owner may grow to `own`, if all owners together then hold `held`. For state whose
/// amounts are stored, and not counted by a [`Budget`].
#[must_use]
pub fn leaves_reserve(own: u64, held: u64, limit: u64) -> bool {
    own <= limit.saturating_sub(held).saturating_mul(FREE_FACTOR)
}

/// What one piece of state holds of a [`Budget`], until it is dropped.
#[derive(Debug)]
pub struct Charge {
    budget: Budget,
    owner: Owner,
    amount: u64,
}

impl Charge {
    #[must_use]
    pub fn owner(&self) -> &Owner {
        &self.owner
    }

    #[must_use]
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// The state is about to grow. An amount of 0 always succeeds.
    ///
    /// # Errors
    /// If the owner would leave too little for others. The charge stays as it is.
    pub fn grow(&mut self, amount: u64) -> Result<(), OverBudget> {
        if amount == 0 {
            return Ok(());
        }
        let mut accounts = self.budget.accounts.lock();
        if !accounts.admits(&self.owner, amount) {
            return Err(OverBudget);
        }
        accounts.replace(&self.owner, 0, amount);
        self.amount += amount;
        Ok(())
    }

    /// The state has this size now, even above the limit.
    pub fn set(&mut self, amount: u64) {
        let old = std::mem::replace(&mut self.amount, amount);
        if old != amount {
            self.budget.accounts.lock().replace(&self.owner, old, amount);
        }
    }

    /// Charges the same amount to another owner, even above the limit.
    pub fn transfer(&mut self, owner: &Owner) {
        *self = self.budget.hold(owner, self.amount);
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if !sabotage::is_on(Sabotage::KeepCharges) {
            self.set(0);
        }
    }
}

/// How much of a [`Budget`] is in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BudgetUsage {
    pub held: u64,
    pub limit: u64,
    /// The first few owners with their amounts, the largest first.
    pub largest: Vec<(Owner, u64)>,
}

impl BudgetUsage {
    /// Whether the largest owner will soon be rejected, or is already.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.is_nearly_full_after_growth(1)
    }

    /// The same, if an owner needs room for `factor` times what it holds.
    #[must_use]
    pub fn is_nearly_full_after_growth(&self, factor: u32) -> bool {
        let Some((_, own)) = self.largest.first() else { return false };
        let available = u128::from(self.limit.saturating_sub(self.held - own));
        let own_max = available * u128::from(FREE_FACTOR) / u128::from(FREE_FACTOR + 1);
        100 * u128::from(factor) * u128::from(*own) >= NEARLY_FULL_PERCENT * own_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> Owner {
        Owner::Principal(format!("User:{name}").into())
    }

    #[test]
    fn each_owner_leaves_a_reserve_for_others() {
        let budget = Budget::new(1_600);
        let mut first = budget.take(&user("first"), 1_200).unwrap();
        assert_eq!(first.grow(1), Err(OverBudget));
        assert!(!budget.admits(&user("second"), 301));
        let _second = budget.take(&user("second"), 300).unwrap();
        assert!(budget.admits(&user("third"), 75));
        assert_eq!(first.grow(0), Ok(()));
    }

    #[test]
    fn an_owner_above_the_limit_leaves_the_same_reserve() {
        let budget = Budget::new(1_600);
        let _loaded = budget.hold(&user("first"), 2_400);
        assert!(!budget.admits(&user("first"), 1));
        assert!(budget.admits(&user("second"), 600));
        assert!(!budget.admits(&user("second"), 601));
    }

    /// Regression: after one of three brokers had failed, the others rejected both owners.
    #[test]
    fn a_failover_leaves_each_owner_its_part() {
        let budget = Budget::new(1_000);
        budget.scale(6, 4);
        let _large = budget.hold(&user("large"), 900);
        let _small = budget.hold(&user("small"), 300);
        assert!(!budget.admits(&user("large"), 1));
        assert!(budget.admits(&user("small"), 150));
        for (count, limit) in [(0, 1_000), (4, 1_000), (5, 1_250), (12, 2_000)] {
            budget.scale(count, 4);
            assert_eq!(budget.limit(), limit);
        }
    }

    #[test]
    fn a_dropped_charge_leaves_nothing() {
        let budget = Budget::new(100);
        let mut charge = budget.hold(&Owner::Unknown, 500);
        charge.transfer(&user("ann"));
        charge.set(200);
        assert_eq!(budget.usage().largest, [(user("ann"), 200)]);
        drop(charge);
        assert_eq!(budget.usage(), BudgetUsage { held: 0, limit: 100, largest: Vec::new() });
    }

    #[test]
    fn a_budget_is_nearly_full_before_it_rejects() {
        let budget = Budget::new(1_000);
        let mut charge = budget.hold(&user("ann"), 599);
        assert!(!budget.usage().is_nearly_full());
        charge.set(600);
        assert!(budget.usage().is_nearly_full());
        assert!(budget.admits(&user("ann"), 150));
    }
}
