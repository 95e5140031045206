//! What the connections of one user have in common.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use varve_runtime::memory::{Share, Shares};
use varve_runtime::turns::TurnQueue;

/// The default is for a client without a login.
#[derive(Debug, Default)]
pub(crate) struct Tenant {
    pub(crate) share: Share,
    pub(crate) queue: TurnQueue,
}

/// The users that are connected.
#[derive(Debug)]
pub(crate) struct Tenants {
    shares: Arc<Shares>,
    by_user: Mutex<BTreeMap<String, Weak<Tenant>>>,
    turn_count: usize,
}

impl Tenants {
    pub(crate) fn new(shares_bytes_max: u64, turn_count: usize) -> Self {
        Self { shares: Shares::new(shares_bytes_max), by_user: Mutex::default(), turn_count }
    }

    pub(crate) fn of(&self, user: &str) -> Arc<Tenant> {
        let mut by_user = self.by_user.lock();
        by_user.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            by_user.retain(|_, tenant| tenant.strong_count() > 0);
            let (share, queue) = (self.shares.add(), TurnQueue::new(self.turn_count));
            let tenant = Arc::new(Tenant { share, queue });
            by_user.insert(user.to_owned(), Arc::downgrade(&tenant));
            tenant
        })
    }
}
