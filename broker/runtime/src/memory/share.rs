//! Memory that a user may take while others have used up the budgets.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::budget::{MemoryBudget, MemoryPermit};

/// How many users can borrow at the same time.
const LOAN_COUNT: usize = 4;
/// How often a waiting request looks at its share.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Divides half of its bytes equally between the shares that exist. Many idle users make these parts
/// small, so it lends the other half to a few users that need more. No share is larger than a loan.
#[derive(Debug)]
pub struct Shares {
    half_bytes: u64,
    count: AtomicU64,
    added: Notify,
    /// A loan can go to another user as soon as its borrower holds nothing.
    borrowers: Mutex<[Weak<Account>; LOAN_COUNT]>,
}

impl Shares {
    #[must_use]
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self {
            half_bytes: bytes_max / 2,
            count: AtomicU64::new(0),
            added: Notify::new(),
            borrowers: Mutex::default(),
        })
    }

    /// Adds a share, until its last clone is dropped.
    #[must_use]
    pub fn add(self: &Arc<Self>) -> Share {
        self.add_account(false)
    }

    /// Like [`Self::add`], but the share has no room while it is the only one. A broker whose clients
    /// all have one address then stays within its budgets.
    #[must_use]
    pub fn add_for_address(self: &Arc<Self>) -> Share {
        self.add_account(true)
    }

    fn add_account(self: &Arc<Self>, is_for_address: bool) -> Share {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.added.notify_waiters();
        let used = MemoryBudget::unlimited();
        Share(Some(Arc::new(Account { all: Arc::clone(self), used, is_for_address })))
    }

    /// Whether `account` may hold `bytes` more. It borrows if it needs to.
    fn admits(&self, account: &Arc<Account>, bytes: u64) -> bool {
        let wanted = account.used.held_bytes() + bytes;
        !account.is_lone_address()
            && wanted <= self.half_bytes / LOAN_COUNT as u64
            && (wanted <= self.half_bytes / self.count.load(Ordering::Relaxed)
                || self.lend(account))
    }

    fn lend(&self, account: &Arc<Account>) -> bool {
        let mut borrowers = self.borrowers.lock();
        let account = Arc::downgrade(account);
        if borrowers.iter().any(|borrower| borrower.ptr_eq(&account)) {
            return true;
        }
        let is_idle = |borrower: &&mut Weak<Account>| {
            borrower.upgrade().is_none_or(|account| account.used.held_bytes() == 0)
        };
        borrowers.iter_mut().find(is_idle).map(|borrower| *borrower = account).is_some()
    }
}

#[derive(Debug)]
struct Account {
    all: Arc<Shares>,
    used: MemoryBudget,
    is_for_address: bool,
}

impl Account {
    fn is_lone_address(&self) -> bool {
        self.is_for_address && self.all.count.load(Ordering::Relaxed) == 1
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.all.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The memory of one user. While the user holds less than its share, it waits for no budget. The
/// default has no room: it is for clients without a login, on a broker that has logins.
#[derive(Clone, Debug, Default)]
pub struct Share(Option<Arc<Account>>);

impl Share {
    /// Counts memory that is in use already, even above the share.
    #[must_use]
    pub fn hold(&self, bytes: u64) -> Option<MemoryPermit> {
        self.0.as_ref().map(|account| account.used.hold(bytes))
    }

    /// Whether `bytes` more fit into the share.
    #[must_use]
    pub fn has_room_for(&self, bytes: u64) -> bool {
        self.0.as_ref().is_some_and(|account| account.all.admits(account, bytes))
    }

    /// Waits until `bytes` fit into the share, and takes them. Cancel-safe.
    pub async fn take(&self, bytes: u64) -> MemoryPermit {
        self.room_for(bytes).await.used.hold(bytes)
    }

    /// Waits until `budget` or the share has room.
    pub async fn room_or(&self, budget: &MemoryBudget) {
        tokio::select! {
            biased;
            () = budget.room() => {}
            _ = self.room_for(0) => {}
        }
    }

    async fn room_for(&self, bytes: u64) -> &Account {
        let Some(account) = &self.0 else { return std::future::pending().await };
        let added = account.all.added.notified();
        if account.is_lone_address() {
            added.await;
        }
        while !account.all.admits(account, bytes) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        account
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn is_ready(future: impl Future) -> bool {
        tokio::time::timeout(Duration::ZERO, future).await.is_ok()
    }

    #[tokio::test]
    async fn only_a_user_within_its_share_passes_a_full_budget() {
        let shares = Shares::new(1_600);
        let budget = MemoryBudget::new(1);
        let modest = shares.add();
        let greedy = shares.add();
        let _full = budget.hold(1);
        let _held = (modest.take(200).await, greedy.hold(201));
        assert!(is_ready(modest.room_or(&budget)).await);
        assert!(!is_ready(modest.take(1)).await);
        assert!(!is_ready(greedy.room_or(&budget)).await);
        assert!(!is_ready(Share::default().room_or(&budget)).await);
    }

    #[tokio::test]
    async fn an_address_has_a_share_beside_another_one() {
        let shares = Shares::new(1_600);
        let first = shares.add_for_address();
        assert!(!is_ready(first.take(1)).await);
        let _second = shares.add_for_address();
        assert!(is_ready(first.take(1)).await);
    }

    /// Regression: with 160 idle users, a request of 1 MB waited for the slow uploads of another user.
    #[tokio::test]
    async fn a_few_of_many_users_borrow_and_the_others_keep_an_equal_part() {
        let shares = Shares::new(1_600);
        let users: Vec<_> = (0..80).map(|_| shares.add()).collect();
        let mut loans = Vec::new();
        for user in &users[..LOAN_COUNT] {
            assert!(is_ready(user.take(200)).await && !is_ready(user.take(201)).await);
            loans.push(user.take(100).await);
        }
        let late = &users[LOAN_COUNT];
        assert!(is_ready(late.take(10)).await && !is_ready(late.take(11)).await);
        assert!(is_ready(users[0].take(100)).await);
        loans.pop();
        assert!(is_ready(late.take(200)).await);
    }
}
