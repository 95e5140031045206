//! Shares a limited number of connections between addresses and users.
//!
//! ```text
//! accepted ─► a slot for logins ── logged in ─► a slot for connections
//! ```
//! While slots are free, anybody can take any number. When they are used up, whoever has the most
//! loses one. So neither a stranger nor a user can lock others out.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use varve_budget::Owner;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::clock;
use varve_runtime::turns::Turns;

/// A connection must have logged in this long after it was accepted. The slots protect the broker, so
/// this only cleans up. Kafka allows ten minutes, and librdkafka gives up after 30 s.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// When a connection was accepted. Coordinators detect late requests by this order.
#[derive(Clone, Copy, Debug, Default)]
pub struct AcceptOrder {
    /// Invariant: a connection with a higher number has no earlier time.
    pub at: MonotonicMs,
    /// Counts from 1, over all listeners that share an [`Admission`].
    pub number: u64,
}

/// The slots of one or more listeners. Clones share them.
#[derive(Clone, Debug)]
pub struct Admission {
    logins: Arc<Mutex<Pool>>,
    connections: Arc<Mutex<Pool>>,
    last_accepted: Arc<Mutex<AcceptOrder>>,
    /// For TLS handshakes.
    pub handshakes: Turns,
}

impl Admission {
    #[must_use]
    pub fn new(logins_max: usize, connections_max: usize, handshakes: Turns) -> Self {
        let pool = |count_max| Arc::new(Mutex::new(Pool { count_max, ..Pool::default() }));
        Self {
            logins: pool(logins_max.max(1)),
            connections: pool(connections_max),
            last_accepted: Arc::default(),
            handshakes,
        }
    }

    /// Numbers a new connection. Call it in the loop that accepts, because the tasks of connections
    /// run in any order.
    pub(super) fn next_order(&self) -> AcceptOrder {
        let mut last = self.last_accepted.lock();
        *last = AcceptOrder { at: clock::monotonic(), number: last.number + 1 };
        *last
    }

    /// Admits a new connection. If necessary, the address with the most unfinished logins loses the
    /// one in the middle. Its older half can finish however many connections follow, and silent
    /// connections cannot keep a new one out.
    #[must_use]
    pub fn admit(&self, address: IpAddr) -> Ticket {
        let stage = watch::Sender::new(Stage::LoggingIn);
        let owner = Owner::of_address(address);
        let mut logins = self.logins.lock();
        if let Some((_, largest)) = logins.largest_if_full() {
            logins.evict(largest, pop_middle);
        }
        let id = logins.insert(owner.clone(), stage.clone());
        let slot = Slot { pool: Arc::clone(&self.logins), owner, id };
        Ticket { slot, stage, connections: Arc::clone(&self.connections) }
    }
}

/// The right of one connection to stay open.
#[derive(Debug)]
pub struct Ticket {
    slot: Slot,
    stage: watch::Sender<Stage>,
    connections: Arc<Mutex<Pool>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    LoggingIn,
    LoggedIn(Owner),
    Evicted,
}

/// Why a connection must end at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Revoked {
    #[error("the client did not log in within {} s", LOGIN_TIMEOUT.as_secs())]
    LoginTimeout,
    #[error(
        "too many connections, and this address or user has the most; if it has logged in, \
         raise limits.connections_max"
    )]
    Evicted,
}

/// Follows a [`Ticket`] from outside of its connection.
#[derive(Clone, Debug)]
pub struct TicketWatch(watch::Receiver<Stage>);

impl Ticket {
    #[must_use]
    pub fn watch(&self) -> TicketWatch {
        TicketWatch(self.stage.subscribe())
    }

    #[must_use]
    pub fn is_logged_in(&self) -> bool {
        Arc::ptr_eq(&self.slot.pool, &self.connections)
    }

    /// Counts the connection for `owner`. If necessary, an owner with more connections loses its
    /// newest one. Returns false if there is no room.
    #[must_use]
    pub fn log_in(&mut self, owner: Owner) -> bool {
        let mut connections = self.connections.lock();
        if connections.count >= connections.count_max {
            let own = connections.by_owner.get(&owner).map_or(0, BTreeMap::len);
            let largest = connections.largest_if_full().filter(|(count, _)| *count > own + 1);
            let Some((_, largest)) = largest else { return false };
            connections.evict(largest, Slots::pop_last);
        }
        let id = connections.insert(owner.clone(), self.stage.clone());
        drop(connections);
        self.slot = Slot { pool: Arc::clone(&self.connections), owner: owner.clone(), id };
        self.stage.send_replace(Stage::LoggedIn(owner));
        true
    }
}

impl TicketWatch {
    /// Returns when the connection must end. Call it when the connection is accepted.
    pub async fn revoked(mut self) -> Revoked {
        if tokio::time::timeout(LOGIN_TIMEOUT, self.until(|stage| *stage != Stage::LoggingIn))
            .await
            .is_err()
        {
            return Revoked::LoginTimeout;
        }
        self.evicted().await
    }

    /// Like [`Self::revoked`], without a time limit for the login.
    pub async fn evicted(mut self) -> Revoked {
        self.until(|stage| *stage == Stage::Evicted).await;
        Revoked::Evicted
    }

    /// The owner of the connection, once it has logged in.
    pub(super) async fn owner(mut self) -> Option<Owner> {
        let stage = self.0.wait_for(|stage| *stage != Stage::LoggingIn).await.ok()?;
        if let Stage::LoggedIn(owner) = &*stage { Some(owner.clone()) } else { None }
    }

    /// `None` unless the connection is logged in now.
    pub(super) fn current_owner(&self) -> Option<Owner> {
        match &*self.0.borrow() {
            Stage::LoggedIn(owner) => Some(owner.clone()),
            _ => None,
        }
    }

    /// Never returns once the ticket is dropped, because the connection is ending then.
    async fn until(&mut self, condition: impl Fn(&Stage) -> bool) {
        if self.0.wait_for(condition).await.is_err() {
            std::future::pending().await
        }
    }
}

/// The connections of one owner, the oldest first.
type Holder = watch::Sender<Stage>;
type Slots = BTreeMap<u64, Holder>;

fn pop_middle(slots: &mut Slots) -> Option<(u64, Holder)> {
    let id = *slots.keys().nth(slots.len().saturating_sub(1) / 2)?;
    slots.remove_entry(&id)
}

#[derive(Debug, Default)]
struct Pool {
    count_max: usize,
    count: usize,
    next_id: u64,
    /// Invariant: no owner without slots.
    by_owner: BTreeMap<Owner, Slots>,
    /// Invariant: each owner once, with the number of its slots.
    by_count: BTreeSet<(usize, Owner)>,
}

impl Pool {
    fn largest_if_full(&self) -> Option<(usize, Owner)> {
        self.by_count.last().filter(|_| self.count >= self.count_max).cloned()
    }

    fn insert(&mut self, owner: Owner, stage: watch::Sender<Stage>) -> u64 {
        self.next_id += 1;
        let id = self.next_id;
        self.change(owner, |slots| slots.insert(id, stage));
        id
    }

    fn evict(&mut self, owner: Owner, pop: fn(&mut Slots) -> Option<(u64, Holder)>) {
        let (_, stage) = self.change(owner, pop).expect("each owner has a slot");
        stage.send_replace(Stage::Evicted);
    }

    fn change<T>(&mut self, owner: Owner, change: impl FnOnce(&mut Slots) -> T) -> T {
        let mut slots = self.by_owner.remove(&owner).unwrap_or_default();
        self.by_count.remove(&(slots.len(), owner.clone()));
        self.count -= slots.len();
        let result = change(&mut slots);
        self.count += slots.len();
        if !slots.is_empty() {
            self.by_count.insert((slots.len(), owner.clone()));
            self.by_owner.insert(owner, slots);
        }
        result
    }
}

#[derive(Debug)]
struct Slot {
    pool: Arc<Mutex<Pool>>,
    owner: Owner,
    id: u64,
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pool.lock().change(self.owner.clone(), |slots| slots.remove(&self.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evicted(tickets: &[Ticket]) -> Vec<usize> {
        (0..tickets.len())
            .filter(|index| *tickets[*index].stage.borrow() == Stage::Evicted)
            .collect()
    }

    #[test]
    fn the_address_with_the_most_logins_loses_one() {
        let admission = Admission::new(3, 0, Turns::new(1));
        let addresses =
            ["10.0.0.1", "2001:db8::1", "2001:db8::2", "10.0.0.2", "10.0.0.2", "10.0.0.2"];
        let tickets = addresses.map(|address| admission.admit(address.parse().unwrap()));
        assert_eq!(evicted(&tickets), [1, 2, 3]);
        drop(tickets);
        assert_eq!(admission.logins.lock().count, 0);
    }

    /// Regression: after the restart of a proxy, each new connection evicted the login that was
    /// nearest to success, so none finished.
    #[test]
    fn many_new_connections_do_not_evict_the_oldest_logins() {
        let admission = Admission::new(5, 0, Turns::new(1));
        let tickets = [(); 10].map(|()| admission.admit([10, 0, 0, 1].into()));
        assert_eq!(evicted(&tickets), [2, 3, 4, 5, 6]);
    }

    #[test]
    fn the_user_with_the_most_connections_makes_room_for_others() {
        let admission = Admission::new(9, 4, Turns::new(1));
        let mut tickets = [(); 8].map(|()| admission.admit([10, 0, 0, 1].into()));
        let users =
            ["a", "a", "a", "a", "a", "b", "b", "b"].map(|name| Owner::Principal(name.into()));
        let admitted = tickets.iter_mut().zip(users).map(|(ticket, user)| ticket.log_in(user));
        assert_eq!(Vec::from_iter(admitted), [true, true, true, true, false, true, true, false]);
        assert_eq!(evicted(&tickets), [2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_may_take_as_long_as_clients_allow() {
        let ticket = Admission::new(1, 1, Turns::new(1)).admit([10, 0, 0, 1].into());
        let revoked = tokio::time::timeout(Duration::from_secs(31), ticket.watch().revoked());
        assert!(revoked.await.is_err());
        assert_eq!(ticket.watch().revoked().await, Revoked::LoginTimeout);
    }
}
