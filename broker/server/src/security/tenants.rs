//! What the connections of one user have in common.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use varve_runtime::memory::{Share, Shares};
use varve_runtime::metrics::{UserMetrics, UserRegistry};
use varve_runtime::turns::CallQueue;

/// The places of a [`CallQueue`] for each processor. Ordinary load must not use them up.
const CALLS_PER_PROCESSOR: usize = 4;

#[derive(Debug)]
pub(crate) struct Tenant {
    pub(crate) share: Share,
    pub(crate) calls: Arc<CallQueue>,
    pub(crate) metrics: Arc<UserMetrics>,
}

/// The users that are connected.
#[derive(Debug)]
pub(crate) struct Tenants {
    shares: Arc<Shares>,
    by_user: Mutex<BTreeMap<String, Weak<Tenant>>>,
    processors: usize,
    pub(crate) users: UserRegistry,
    /// For all clients without a login. It has no share.
    pub(crate) anonymous: Arc<Tenant>,
}

impl Tenants {
    pub(crate) fn new(shares_bytes_max: u64, processors: usize) -> Self {
        let calls = CallQueue::new(CALLS_PER_PROCESSOR * processors);
        let users = UserRegistry::default();
        let metrics = users.user("ANONYMOUS");
        let anonymous = Arc::new(Tenant { share: Share::default(), calls, metrics });
        Self {
            shares: Shares::new(shares_bytes_max),
            by_user: Mutex::default(),
            processors,
            users,
            anonymous,
        }
    }

    pub(crate) fn of(&self, user: &str) -> Arc<Tenant> {
        let mut by_user = self.by_user.lock();
        by_user.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            by_user.retain(|_, tenant| tenant.strong_count() > 0);
            let share = self.shares.add();
            let calls = CallQueue::new(CALLS_PER_PROCESSOR * self.processors);
            let tenant = Arc::new(Tenant { share, calls, metrics: self.users.user(user) });
            by_user.insert(user.to_owned(), Arc::downgrade(&tenant));
            tenant
        })
    }
}
