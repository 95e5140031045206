//! What the connections of one user, or of one address without a login, have in common.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use varve_budget::Owner;
use varve_protocol::acl::USER_PREFIX;
use varve_runtime::memory::{Share, Shares};
use varve_runtime::metrics::{UserMetrics, UserRegistry};
use varve_runtime::turns::CallQueue;

/// The places of a [`CallQueue`] for each processor. Ordinary load must not use them up.
const CALLS_PER_PROCESSOR: usize = 4;

#[derive(Debug)]
pub struct Tenant {
    pub share: Share,
    pub calls: Arc<CallQueue>,
    pub metrics: Arc<UserMetrics>,
}

/// The users and the addresses that are connected.
#[derive(Debug)]
pub struct Tenants {
    shares: Arc<Shares>,
    /// Locked for a lookup.
    connected: Mutex<Connected>,
    processors: usize,
    pub users: UserRegistry,
    /// For clients before their login, and those without one on a broker that has logins. It has no
    /// share, so that a stranger with many addresses cannot take those of the users.
    pub anonymous: Arc<Tenant>,
}

#[derive(Debug, Default)]
struct Connected {
    by_owner: BTreeMap<Owner, Weak<Tenant>>,
    /// At this size, the tenants that have left are removed.
    sweep_at: usize,
}

impl Tenants {
    pub fn new(shares_bytes_max: u64, processors: usize) -> Self {
        let calls = CallQueue::new(CALLS_PER_PROCESSOR * processors);
        let users = UserRegistry::default();
        let metrics = users.user("ANONYMOUS");
        Self {
            shares: Shares::new(shares_bytes_max),
            connected: Mutex::default(),
            processors,
            users,
            anonymous: Arc::new(Tenant { share: Share::default(), calls, metrics }),
        }
    }

    pub fn of(&self, user: &str) -> Arc<Tenant> {
        self.find_or_add(Owner::Principal(format!("{USER_PREFIX}{user}").into()), || Tenant {
            share: self.shares.add(),
            calls: CallQueue::new(CALLS_PER_PROCESSOR * self.processors),
            metrics: self.users.user(user),
        })
    }

    /// All addresses take turns in one [`CallQueue`], so many of them delay heartbeats no longer than
    /// one.
    pub fn of_address(&self, address: IpAddr) -> Arc<Tenant> {
        self.find_or_add(Owner::of_address(address), || Tenant {
            share: self.shares.add_for_address(),
            calls: Arc::clone(&self.anonymous.calls),
            metrics: Arc::clone(&self.anonymous.metrics),
        })
    }

    fn find_or_add(&self, owner: Owner, new: impl FnOnce() -> Tenant) -> Arc<Tenant> {
        let mut connected = self.connected.lock();
        if let Some(tenant) = connected.by_owner.get(&owner).and_then(Weak::upgrade) {
            return tenant;
        }
        if connected.by_owner.len() >= connected.sweep_at {
            connected.by_owner.retain(|_, tenant| tenant.strong_count() > 0);
            connected.sweep_at = 2 * connected.by_owner.len();
        }
        let tenant = Arc::new(new());
        connected.by_owner.insert(owner, Arc::downgrade(&tenant));
        tenant
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_have_left_are_forgotten() {
        let tenants = Tenants::new(1 << 20, 1);
        let kept = tenants.of_address([10, 0, 0, 0].into());
        for host in 1..200 {
            drop(tenants.of_address([10, 0, 0, host].into()));
        }
        assert!(Arc::ptr_eq(&kept, &tenants.of_address([10, 0, 0, 0].into())));
        assert!(tenants.connected.lock().by_owner.len() <= 2);
    }
}
