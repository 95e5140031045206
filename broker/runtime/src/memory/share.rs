//! Memory that a user may take while others have used up the budgets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::budget::{MemoryBudget, MemoryPermit};

/// A share is never larger than this fraction of all shares.
const SHARE_COUNT_MIN: u64 = 8;
/// How often a waiting request looks at its share.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Divides a number of bytes equally between the shares that exist.
#[derive(Debug)]
pub struct Shares {
    bytes_max: u64,
    count: AtomicU64,
}

impl Shares {
    #[must_use]
    pub fn new(bytes_max: u64) -> Arc<Self> {
        Arc::new(Self { bytes_max, count: AtomicU64::new(0) })
    }

    /// Adds a share, until its last clone is dropped.
    #[must_use]
    pub fn add(self: &Arc<Self>) -> Share {
        self.count.fetch_add(1, Ordering::Relaxed);
        Share(Some(Arc::new(Account { all: Arc::clone(self), used: MemoryBudget::unlimited() })))
    }
}

#[derive(Debug)]
struct Account {
    all: Arc<Shares>,
    used: MemoryBudget,
}

impl Drop for Account {
    fn drop(&mut self) {
        self.all.count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The memory of one user. While the user holds less than its share, it waits for no budget. The
/// default has no room: it is for clients without a login.
#[derive(Clone, Debug, Default)]
pub struct Share(Option<Arc<Account>>);

impl Share {
    /// Counts memory that is in use already, even above the share.
    #[must_use]
    pub fn hold(&self, bytes: u64) -> Option<MemoryPermit> {
        self.0.as_ref().map(|account| account.used.hold(bytes))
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
        let Shares { bytes_max, count } = &*account.all;
        while account.used.held_bytes() + bytes
            > bytes_max / count.load(Ordering::Relaxed).max(SHARE_COUNT_MIN)
        {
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
        let (shares, budget) = (Shares::new(1_600), MemoryBudget::new(1));
        let (modest, greedy, _full) = (shares.add(), shares.add(), budget.hold(1));
        let _held = (modest.take(200).await, greedy.hold(201));
        assert!(is_ready(modest.room_or(&budget)).await);
        assert!(!is_ready(modest.take(1)).await);
        assert!(!is_ready(greedy.room_or(&budget)).await);
        assert!(!is_ready(Share::default().room_or(&budget)).await);
    }

    #[tokio::test]
    async fn many_users_have_smaller_shares() {
        let shares = Shares::new(1_600);
        let mut users: Vec<_> = (0..16).map(|_| shares.add()).collect();
        assert!(is_ready(users[0].take(100)).await && !is_ready(users[0].take(101)).await);
        users.truncate(1);
        assert!(is_ready(users[0].take(200)).await);
    }
}
