//! A semaphore that serves the owners of its waiters in round-robin order.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use varve_budget::Owner;

/// A waiter waits for one waiter of each other owner at most, however many that owner has.
/// The waiters of one owner keep their order. Clones share the permits.
///
/// A [`Permit`] can count as several, for example one for each byte. A small waiter does not
/// overtake a large one whose turn it is.
///
/// One client can have many addresses. So while users wait, all addresses together get every second
/// permit.
#[derive(Clone, Debug)]
pub struct FairSemaphore {
    /// Held while a permit is requested or returned, but not while tasks are woken.
    state: Arc<Mutex<State>>,
}

/// Returns to its [`FairSemaphore`] when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Permit {
    state: Arc<Mutex<State>>,
    owner: Owner,
    count: usize,
    /// The permit is not granted while its owner has a waiter with this number.
    number: u64,
}

#[derive(Debug, Default)]
struct State {
    total: usize,
    /// Invariant: less than `total`, unless both `rounds` are empty.
    free: usize,
    owner_permits_max: usize,
    /// The owners that hold a permit or wait for one.
    owners: BTreeMap<Owner, OwnerQueue>,
    /// The owners that wait and are below their limit, by position: users, then addresses.
    rounds: [BTreeMap<u64, Owner>; 2],
    /// The index of the round that gets the next permit, unless it is empty.
    next_round: usize,
    /// The last number of a waiter or a position.
    last_number: u64,
}

#[derive(Debug, Default)]
struct OwnerQueue {
    /// Each [`Permit`] counts as one.
    held: usize,
    /// By number.
    waiters: BTreeMap<u64, Waiter>,
    /// The key of the owner in its round.
    position: Option<u64>,
}

#[derive(Debug)]
struct Waiter {
    count: usize,
    /// `None` before the first poll.
    waker: Option<Waker>,
}

impl FairSemaphore {
    /// Has at least one permit. One owner may hold all of them.
    #[must_use]
    pub fn new(permits: usize) -> Self {
        Self::with_owner_limit(permits, usize::MAX)
    }

    /// One owner may hold only `owner_permits_max` of the permits.
    #[must_use]
    pub fn with_owner_limit(permits: usize, owner_permits_max: usize) -> Self {
        let total = permits.max(1);
        let state = State { total, free: total, owner_permits_max, ..State::default() };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Waits for a permit. Cancelling the wait gives up the place in the queue.
    pub async fn acquire(&self, owner: &Owner) -> Permit {
        self.acquire_many(owner, 1).await
    }

    /// Waits for `count` permits, or for all of them if there are fewer. A count of 0 never waits.
    pub async fn acquire_many(&self, owner: &Owner, count: usize) -> Permit {
        let permit = self.enqueue(&mut self.state.lock(), owner, count);
        permit.granted().await
    }

    /// Like [`Self::acquire`], if that would not wait.
    pub fn try_acquire(&self, owner: &Owner) -> Option<Permit> {
        self.try_acquire_many(owner, 1)
    }

    /// Like [`Self::acquire_many`], if that would not wait.
    pub fn try_acquire_many(&self, owner: &Owner, count: usize) -> Option<Permit> {
        let mut state = self.state.lock();
        state.grants_at_once(owner, count).then(|| self.enqueue(&mut state, owner, count))
    }

    /// Like [`Self::acquire`], but joins the queue at once. `None` if the owner holds a permit or
    /// waits for one.
    pub fn acquire_if_idle(
        &self,
        owner: &Owner,
    ) -> Option<impl Future<Output = Permit> + Send + use<>> {
        let mut state = self.state.lock();
        let is_idle = !state.owners.contains_key(owner);
        is_idle.then(|| self.enqueue(&mut state, owner, 1).granted())
    }

    fn enqueue(&self, state: &mut State, owner: &Owner, count: usize) -> Permit {
        let count = count.min(state.total);
        let number = state.enqueue(owner, count);
        Permit { state: Arc::clone(&self.state), owner: owner.clone(), count, number }
    }
}

impl Permit {
    async fn granted(self) -> Self {
        poll_fn(|context| self.poll_granted(context)).await;
        // As with tokio's semaphore, a task that never has to wait still yields at times.
        tokio::task::coop::consume_budget().await;
        self
    }

    fn poll_granted(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        let Some(waiter) = state.queue_of(&self.owner).waiters.get_mut(&self.number) else {
            return Poll::Ready(());
        };
        let previous = waiter.waker.replace(context.waker().clone());
        // Dropping a waker can drop its task, and the permits of that task.
        drop(state);
        drop(previous);
        Poll::Pending
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        let cancelled = state.queue_of(&self.owner).waiters.remove(&self.number);
        if cancelled.is_none() {
            state.queue_of(&self.owner).held -= 1;
            state.free += self.count;
        }
        state.update_position(&self.owner);
        let woken = state.grant();
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }
}

impl State {
    fn grants_at_once(&self, owner: &Owner, count: usize) -> bool {
        let held = self.owners.get(owner).map_or(0, |queue| queue.held);
        let is_next = held < self.owner_permits_max && self.rounds.iter().all(BTreeMap::is_empty);
        count == 0 || (is_next && count.min(self.total) <= self.free)
    }

    fn queue_of(&mut self, owner: &Owner) -> &mut OwnerQueue {
        self.owners.get_mut(owner).expect("an owner stays while it has a permit or a waiter")
    }

    /// Grants a permit or adds a waiter. Returns its number.
    fn enqueue(&mut self, owner: &Owner, count: usize) -> u64 {
        self.last_number += 1;
        let number = self.last_number;
        let is_granted = self.grants_at_once(owner, count);
        let queue = self.owners.entry(owner.clone()).or_default();
        if is_granted {
            queue.held += 1;
            self.free -= count;
        } else {
            queue.waiters.insert(number, Waiter { count, waker: None });
            self.update_position(owner);
        }
        number
    }

    /// Adds the owner to the end of its round, or removes it. Forgets an owner without permits and
    /// waiters.
    fn update_position(&mut self, owner: &Owner) {
        let Some(queue) = self.owners.get_mut(owner) else { return };
        let round = &mut self.rounds[usize::from(matches!(owner, Owner::Address(_)))];
        let is_ready = !queue.waiters.is_empty() && queue.held < self.owner_permits_max;
        if is_ready && queue.position.is_none() {
            self.last_number += 1;
            queue.position = Some(self.last_number);
            round.insert(self.last_number, owner.clone());
        } else if !is_ready && let Some(position) = queue.position.take() {
            round.remove(&position);
        }
        if queue.held == 0 && queue.waiters.is_empty() {
            self.owners.remove(owner);
        }
    }

    /// Grants the free permits to the next waiters, and returns their wakers.
    fn grant(&mut self) -> Vec<Waker> {
        let mut wakers = Vec::new();
        while let Some(waiter) = self.grant_next() {
            wakers.extend(waiter.waker);
        }
        wakers
    }

    /// `None` if nobody waits, or if the next waiter needs more than is free.
    fn grant_next(&mut self) -> Option<Waiter> {
        let order = [self.next_round, 1 - self.next_round];
        let round = order.into_iter().find(|round| !self.rounds[*round].is_empty())?;
        let next = self.rounds[round].first_entry()?;
        let queue = self.owners.get_mut(next.get()).expect("an owner in a round has a queue");
        let first = queue.waiters.first_entry().expect("an owner in a round has a waiter");
        self.free = self.free.checked_sub(first.get().count)?;
        let waiter = first.remove();
        queue.held += 1;
        queue.position = None;
        let owner = next.remove();
        self.next_round = 1 - round;
        self.update_position(&owner);
        Some(waiter)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    /// A digit is an address, and a letter is a user.
    fn owner(name: char) -> Owner {
        match name.to_digit(10) {
            Some(digit) => Owner::of_address([10, 0, 0, digit as u8].into()),
            None => Owner::Principal(format!("User:{name}").into()),
        }
    }

    fn join(semaphore: &FairSemaphore, name: char) -> Permit {
        semaphore.enqueue(&mut semaphore.state.lock(), &owner(name), 1)
    }

    fn is_granted(permit: &Permit) -> bool {
        permit.poll_granted(&Context::from_waker(Waker::noop())).is_ready()
    }

    /// Regression: a pattern waited for two long turns of one user, because that user had queued
    /// again at the start of the first.
    #[test]
    fn an_owner_at_its_limit_queues_behind_those_that_arrive_during_its_turn() {
        let semaphore = FairSemaphore::with_owner_limit(1, 1);
        let running = join(&semaphore, 'a');
        let next = join(&semaphore, 'a');
        let other = join(&semaphore, 'b');
        drop(running);
        assert!(is_granted(&other));
        assert!(!is_granted(&next));
    }

    #[track_caller]
    fn check(arrivals: &str, expected: &str) {
        let semaphore = FairSemaphore::new(1);
        let mut permits: Vec<_> =
            arrivals.chars().map(|name| (name, join(&semaphore, name))).collect();
        let mut served = String::new();
        while let Some(index) = permits.iter().position(|(_, permit)| is_granted(permit)) {
            served.push(permits.remove(index).0);
        }
        assert_eq!(served, expected);
        assert!(semaphore.state.lock().owners.is_empty());
    }

    /// Regression: a compressed batch waited behind those of 200 connections of another user.
    #[test]
    fn owners_take_turns() {
        check("aaaaabbc", "aabcabaa");
        check("11112", "11211");
    }

    #[test]
    fn all_addresses_together_get_every_second_permit() {
        check("123456aa", "1a2a3456");
    }

    #[test]
    fn an_owner_at_its_limit_leaves_the_other_permits_free() {
        let semaphore = FairSemaphore::with_owner_limit(2, 1);
        let first = join(&semaphore, 'a');
        let second = join(&semaphore, 'a');
        assert!(!is_granted(&second));
        assert!(semaphore.try_acquire(&owner('a')).is_none());
        assert!(semaphore.acquire_if_idle(&owner('a')).is_none());
        assert!(semaphore.try_acquire(&owner('b')).is_some());
        drop(first);
        assert!(is_granted(&second));
    }

    /// Regression: a batch waited for the queue of its shard behind all batches of another user.
    #[test]
    fn owners_of_several_permits_take_turns() {
        let semaphore = FairSemaphore::new(100);
        let join =
            |name, count| semaphore.enqueue(&mut semaphore.state.lock(), &owner(name), count);
        let held = join('a', 60);
        let second = join('a', 60);
        let third = join('a', 30);
        let other = join('b', 30);
        assert_eq!([&second, &third, &other].map(is_granted), [false; 3]);
        drop(held);
        assert_eq!([&second, &third, &other].map(is_granted), [true, false, true]);
    }

    #[test]
    fn a_waiter_for_more_than_all_permits_is_not_overtaken() {
        let semaphore = FairSemaphore::new(100);
        let join =
            |name, count| semaphore.enqueue(&mut semaphore.state.lock(), &owner(name), count);
        let half = join('a', 50);
        let cancelled = join('b', 500);
        let small = join('c', 1);
        assert!(!is_granted(&small));
        assert!(semaphore.try_acquire_many(&owner('d'), 0).is_some());
        drop(cancelled);
        assert!(is_granted(&small));
        let large = join('b', 500);
        drop((half, small));
        assert!(is_granted(&large));
        assert!(semaphore.try_acquire(&owner('a')).is_none());
    }

    #[tokio::test]
    async fn a_cancelled_waiter_keeps_no_permit() {
        let semaphore = FairSemaphore::new(1);
        let held = semaphore.acquire(&owner('a')).await;
        assert!(semaphore.acquire(&owner('b')).now_or_never().is_none());
        let never_polled = semaphore.acquire_if_idle(&owner('c'));
        let last = semaphore.acquire_if_idle(&owner('d')).unwrap();
        let (permit, ()) = tokio::join!(last, async { drop((held, never_polled)) });
        drop(permit);
        assert_eq!(semaphore.state.lock().free, 1);
    }
}
