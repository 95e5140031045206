//! Decides which request may take how much of a budget. Plain data without locks, clocks or
//! waiting.
//!
//! A large request takes memory in steps while it arrives. A client that only announces a large
//! request therefore uses almost no memory. Requests that hold memory and need more could deadlock.
//! To prevent that, a request may grow only if every older one could still complete:
//!
//! ```text
//! for each arriving request: its size + memory held by all younger ones <= the budget
//! ```
//! The oldest request can therefore always complete once the requests in progress have their
//! responses. Those need no further memory from this budget. (This is the banker's algorithm, with
//! claims ordered by age.)

use std::collections::BTreeMap;

/// A request that is arriving.
#[derive(Debug)]
struct Arriving {
    /// The memory that the complete request needs, limited to the budget.
    size: u64,
    held: u64,
}

/// The state of a budget. `W` wakes a waiting request. The ledger only stores it.
#[derive(Debug)]
pub(super) struct MemoryReservations<W> {
    bytes_max: u64,
    /// Bytes in use, by arriving requests and by all others.
    held: u64,
    /// The part of `held` that skipped the queue. On a busy broker, it does not fall to zero.
    unqueued: u64,
    /// Arriving requests by age, the oldest first.
    arriving: BTreeMap<u64, Arriving>,
    /// The target sizes of waiting requests, by the same ages.
    waiting: BTreeMap<u64, (u64, W)>,
    next_age: u64,
}

impl<W> MemoryReservations<W> {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max: bytes_max.max(1),
            held: 0,
            unqueued: 0,
            arriving: BTreeMap::new(),
            waiting: BTreeMap::new(),
            next_age: 0,
        }
    }

    pub(super) fn held(&self) -> u64 {
        self.held
    }

    pub(super) fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Whether any request waits for memory.
    pub(super) fn is_waited_for(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.held >= self.bytes_max
    }

    /// Takes memory for a request that has arrived completely. Returns false if there is not
    /// enough, or if other requests wait already.
    pub(super) fn take(&mut self, bytes: u64) -> bool {
        let is_taken = self.fits(0, bytes) && self.waiting.is_empty();
        if is_taken {
            self.held += bytes;
        }
        is_taken
    }

    /// Whether a request that holds `own` bytes may take `more`. One request may exceed the limit if
    /// no other one holds memory that it has waited for.
    fn fits(&self, own: u64, more: u64) -> bool {
        self.held + more <= self.bytes_max || self.held - self.unqueued == own
    }

    /// Counts memory that is in use already, even above the limit.
    pub(super) fn add(&mut self, bytes: u64) {
        self.held += bytes;
        self.unqueued += bytes;
    }

    /// Releases memory that [`Self::add`] has counted.
    pub(super) fn remove(&mut self, bytes: u64) {
        self.unqueued = self.unqueued.checked_sub(bytes).expect("what is removed was added");
        self.release(bytes);
    }

    /// Registers a request of `size` bytes that begins to arrive. Returns its age.
    pub(super) fn begin(&mut self, size: u64) -> u64 {
        self.insert(Arriving { size: size.min(self.bytes_max), held: 0 })
    }

    fn insert(&mut self, arriving: Arriving) -> u64 {
        let age = self.next_age;
        self.next_age += 1;
        self.arriving.insert(age, arriving);
        age
    }

    /// Lets an arriving request hold `target` bytes, if there is room and no older request waits.
    /// Returns whether it did.
    pub(super) fn grow(&mut self, age: u64, target: u64) -> bool {
        let own = &self.arriving[&age];
        // A request larger than the budget is counted with the size of the budget.
        let more = target.min(own.size).saturating_sub(own.held);
        if more > 0 {
            let is_next = self.waiting.first_key_value().is_none_or(|(oldest, _)| *oldest >= age);
            if !self.fits(own.held, more) || !is_next || !self.is_safe(age, more) {
                return false;
            }
            self.held += more;
            self.arriving.get_mut(&age).expect("looked up above").held += more;
        }
        // The request may have been waiting since an earlier attempt.
        self.waiting.remove(&age);
        true
    }

    /// Whether all requests older than `age` could still complete if it held `more` additional
    /// bytes.
    fn is_safe(&self, age: u64, more: u64) -> bool {
        let mut younger = more;
        for (other, arriving) in self.arriving.iter().rev() {
            if *other < age && arriving.size + younger > self.bytes_max {
                return false;
            }
            younger += arriving.held;
        }
        true
    }

    /// Queues a request that [`Self::grow`] has rejected. [`Self::grant`] returns `waker` when there
    /// is room.
    pub(super) fn wait(&mut self, age: u64, target: u64, waker: W) {
        self.waiting.insert(age, (target, waker));
    }

    /// Moves a stalled request behind all newer ones, unless one of them could then no longer
    /// complete. Returns its age after that.
    pub(super) fn defer(&mut self, age: u64) -> u64 {
        assert!(!self.waiting.contains_key(&age), "a waiting request is not stalled");
        let mut younger = self.arriving[&age].held;
        for (_, arriving) in self.arriving.range(age + 1..).rev() {
            if arriving.size + younger > self.bytes_max {
                return age;
            }
            younger += arriving.held;
        }
        let own = self.arriving.remove(&age).expect("looked up above");
        self.insert(own)
    }

    /// Removes a request that is complete or was cancelled. Returns the memory that it holds, which
    /// stays in use until it is released.
    pub(super) fn end(&mut self, age: u64) -> u64 {
        self.waiting.remove(&age);
        self.arriving.remove(&age).expect("it ends once").held
    }

    pub(super) fn release(&mut self, bytes: u64) {
        self.held = self.held.checked_sub(bytes).expect("what is released was taken");
    }

    /// Grants memory to waiting requests that now have room, the oldest first. Returns their
    /// wakers.
    pub(super) fn grant(&mut self) -> Vec<W> {
        let mut woken = Vec::new();
        while let Some((age, (target, waker))) = self.waiting.pop_first() {
            if !self.grow(age, target) {
                self.waiting.insert(age, (target, waker));
                break;
            }
            woken.push(waker);
        }
        woken
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_request_that_only_announces_its_size_blocks_no_other() {
        let mut ledger = MemoryReservations::<u32>::new(700);
        let silent = ledger.begin(700);
        assert!(ledger.grow(silent, 10));
        // The silent request must still be able to complete, as long as it is not deferred.
        let busy = ledger.begin(600);
        assert!(!ledger.grow(busy, 600));
        ledger.wait(busy, 600, 7);
        assert!(ledger.is_waited_for() && !ledger.take(1));
        let silent = ledger.defer(silent);
        assert_eq!(ledger.grant(), [7]);
        assert_eq!(ledger.held(), 610);
        assert!(!ledger.grow(silent, 200));
        ledger.wait(silent, 200, 8);
        let busy = ledger.end(busy);
        assert!(ledger.grant().is_empty());
        ledger.release(busy);
        assert_eq!(ledger.grant(), [8]);
    }

    #[test]
    fn a_request_larger_than_the_budget_is_let_through_alone() {
        let mut ledger = MemoryReservations::<u32>::new(100);
        assert!(ledger.take(500));
        assert!(!ledger.take(1));
        ledger.release(500);
        let large = ledger.begin(5_000);
        assert!(ledger.grow(large, 5_000));
        assert_eq!(ledger.end(large), 100);
    }

    /// Regression: the waiting fetches of followers always held some memory. A large response of
    /// a leader never got its turn, and replication stopped.
    #[test]
    fn memory_that_skips_the_queue_starves_no_request() {
        let mut ledger = MemoryReservations::<u32>::new(100);
        ledger.add(5);
        let large = ledger.begin(100);
        assert!(ledger.grow(large, 100));
        assert!(!ledger.take(1));
    }

    /// Requests of random sizes arrive in random steps, and some stall for a while. None of them
    /// waits forever: whenever no request is being handled, at least one can continue.
    #[test]
    fn requests_never_wait_for_each_other() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut ledger = MemoryReservations::<u64>::new(1_000);
            // The age, the size, and the memory that it needs next.
            let mut arriving: Vec<(u64, u64, u64)> = Vec::new();
            let mut handled: Vec<u64> = Vec::new();
            let mut left = 300;
            while left > 0 || !arriving.is_empty() || !handled.is_empty() {
                if left > 0 && random.random_bool(0.3) {
                    left -= 1;
                    let size = random.random_range(1..=1_000);
                    arriving.push((ledger.begin(size), size, 0));
                }
                let mut has_moved = false;
                for index in (0..arriving.len()).rev() {
                    let (age, size, held) = arriving[index];
                    if ledger.waiting.contains_key(&age) {
                        continue;
                    }
                    has_moved = true;
                    if random.random_bool(0.1) {
                        arriving[index].0 = ledger.defer(age);
                    } else if held == size {
                        handled.push(ledger.end(age));
                        arriving.swap_remove(index);
                    } else {
                        let target = size.min((held * 4).max(50));
                        arriving[index].2 = target;
                        if !ledger.grow(age, target) {
                            ledger.wait(age, target, age);
                        }
                    }
                }
                assert!(ledger.held() <= 1_000, "seed {seed}");
                if handled.len() > 3 || !has_moved {
                    let released = handled.pop();
                    ledger.release(released.unwrap_or(0));
                    let woken = ledger.grant();
                    let goes_on = has_moved || released.is_some() || !woken.is_empty() || left > 0;
                    assert!(goes_on, "seed {seed}: all wait for each other: {ledger:?}");
                }
            }
            assert_eq!(ledger.held(), 0, "seed {seed}");
        }
    }
}
