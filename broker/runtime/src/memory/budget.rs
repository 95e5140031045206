//! A part of the memory budget that several tasks share: a [`MemoryReservations`] behind a lock, with async
//! waiting.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use varve_protocol::wire::{EncodedFrame, FramePiece};

use super::ledger::MemoryReservations;
use super::receive_buffers::ReceiveBuffers;

/// Buffers that wait for the next large frame may use memory in addition to the budget: its size
/// divided by this.
const WAITING_BUFFERS_DIVISOR: u64 = 8;

/// A limit for memory, and the memory that is in use. All clones share the same budget, and cloning
/// is cheap.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    pool: Arc<Pool>,
}

#[derive(Debug)]
struct Pool {
    /// Protects the counts. Held only for arithmetic.
    ledger: Mutex<MemoryReservations<oneshot::Sender<()>>>,
    /// Wakes the tasks in [`MemoryBudget::room`].
    has_room: Notify,
    /// The number of tasks in [`MemoryBudget::room`].
    room_waiters: AtomicUsize,
    buffers: ReceiveBuffers,
}

impl MemoryBudget {
    /// Creates a budget of `bytes_max` bytes.
    #[must_use]
    pub fn new(bytes_max: u64) -> MemoryBudget {
        Self::with_buffers(bytes_max, bytes_max / WAITING_BUFFERS_DIVISOR)
    }

    /// A budget that only counts, and keeps no buffers.
    #[must_use]
    pub fn unlimited() -> MemoryBudget {
        Self::with_buffers(u64::MAX / 2, 0)
    }

    fn with_buffers(bytes_max: u64, waiting_bytes_max: u64) -> MemoryBudget {
        let ledger = Mutex::new(MemoryReservations::new(bytes_max));
        let has_room = Notify::new();
        let room_waiters = AtomicUsize::new(0);
        let buffers = ReceiveBuffers::new(usize::try_from(waiting_bytes_max).unwrap_or(usize::MAX));
        MemoryBudget { pool: Arc::new(Pool { ledger, has_room, room_waiters, buffers }) }
    }

    /// The buffers for frames that this budget counts.
    pub fn buffers(&self) -> &ReceiveBuffers {
        &self.pool.buffers
    }

    /// The memory in use, in bytes.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        self.pool.ledger.lock().held()
    }

    /// The limit, in bytes.
    #[must_use]
    pub fn bytes_max(&self) -> u64 {
        self.pool.ledger.lock().bytes_max()
    }

    /// Whether the memory in use has reached the limit.
    pub fn is_full(&self) -> bool {
        self.pool.ledger.lock().is_full()
    }

    /// Whether any task waits for memory.
    pub fn is_short(&self) -> bool {
        self.pool.room_waiters.load(Ordering::Relaxed) > 0
            || self.pool.ledger.lock().is_waited_for()
    }

    /// Takes memory for a request that has arrived completely. Returns `None` if there is not
    /// enough, or if other requests wait already.
    pub fn try_take(&self, bytes: u64) -> Option<MemoryPermit> {
        let is_taken = self.pool.ledger.lock().take(bytes);
        is_taken.then(|| self.permit(bytes))
    }

    /// Counts memory that is in use already, even above the limit. Later requests are then handled
    /// one at a time.
    #[must_use]
    pub fn hold(&self, bytes: u64) -> MemoryPermit {
        self.pool.ledger.lock().add(bytes);
        MemoryPermit { budget: self.clone(), bytes, is_queued: false }
    }

    /// Counts `bytes` until the last slice of them is dropped.
    pub fn hold_bytes(&self, bytes: Bytes) -> Bytes {
        self.hold(bytes.len() as u64).with_bytes(bytes)
    }

    /// Registers a request of `size` bytes that begins to arrive.
    pub fn begin(&self, size: u64) -> RequestReservation {
        let age = self.pool.ledger.lock().begin(size);
        RequestReservation { budget: self.clone(), age, has_ended: false }
    }

    /// Waits until the memory in use is below the limit.
    pub async fn room(&self) {
        if !self.pool.ledger.lock().is_full() {
            return;
        }
        let _waits = RoomWaiter::new(&self.pool.room_waiters);
        while self.pool.ledger.lock().is_full() {
            let has_room = self.pool.has_room.notified();
            tokio::pin!(has_room);
            // Register before the second check, so that a release in between is not missed.
            has_room.as_mut().enable();
            if self.pool.ledger.lock().is_full() {
                has_room.await;
            }
        }
    }

    fn permit(&self, bytes: u64) -> MemoryPermit {
        MemoryPermit { budget: self.clone(), bytes, is_queued: true }
    }

    fn release(&self, bytes: u64, is_queued: bool) {
        let (woken, has_room) = {
            let mut ledger = self.pool.ledger.lock();
            let was_full = ledger.is_full();
            match is_queued {
                true => ledger.release(bytes),
                false => ledger.remove(bytes),
            }
            (ledger.grant(), was_full && !ledger.is_full())
        };
        wake(woken);
        if has_room {
            self.pool.has_room.notify_waiters();
        }
    }
}

/// Counts one task in [`MemoryBudget::room`] until it is dropped.
struct RoomWaiter<'a>(&'a AtomicUsize);

impl<'a> RoomWaiter<'a> {
    fn new(waiters: &'a AtomicUsize) -> Self {
        waiters.fetch_add(1, Ordering::Relaxed);
        Self(waiters)
    }
}

impl Drop for RoomWaiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn wake(woken: Vec<oneshot::Sender<()>>) {
    for waiter in woken {
        // An error means that the task has stopped waiting. The memory is granted already, so the
        // next `grow` succeeds at once.
        let _ = waiter.send(());
    }
}

/// Memory taken from a budget. It returns to the budget on drop.
#[derive(Debug)]
pub struct MemoryPermit {
    budget: MemoryBudget,
    bytes: u64,
    /// False if the memory comes from [`MemoryBudget::hold`].
    is_queued: bool,
}

impl MemoryPermit {
    /// Moves up to `bytes` bytes into a separate permit.
    pub fn split(&mut self, bytes: u64) -> MemoryPermit {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        MemoryPermit { budget: self.budget.clone(), bytes, is_queued: self.is_queued }
    }

    /// Returns the memory to the budget when the last slice of `bytes` is dropped.
    pub fn with_bytes(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(CountedBytes { bytes, permit: self })
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        self.budget.release(self.bytes, self.is_queued);
    }
}

struct CountedBytes {
    bytes: Bytes,
    permit: MemoryPermit,
}

impl Drop for CountedBytes {
    fn drop(&mut self) {
        if let Ok(buffer) = std::mem::take(&mut self.bytes).try_into_mut() {
            self.permit.budget.buffers().give_back(buffer);
        }
    }
}

impl AsRef<[u8]> for CountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// An arriving request, and the memory that it holds. The memory returns to the budget on drop.
#[derive(Debug)]
pub struct RequestReservation {
    budget: MemoryBudget,
    age: u64,
    has_ended: bool,
}

impl RequestReservation {
    /// Waits until the request may hold `target` bytes. Cancel-safe: if it is called again, the
    /// request has kept its position.
    pub async fn grow(&mut self, target: u64) {
        let granted = {
            let mut ledger = self.budget.pool.ledger.lock();
            if ledger.grow(self.age, target) {
                return;
            }
            let (waker, granted) = oneshot::channel();
            ledger.wait(self.age, target, waker);
            granted
        };
        granted.await.expect("the waker is used, or replaced by this request alone");
    }

    /// Marks the request as stalled. Other arriving requests then need not reserve memory for the
    /// rest of it.
    pub fn defer(&mut self) {
        let woken = {
            let mut ledger = self.budget.pool.ledger.lock();
            self.age = ledger.defer(self.age);
            ledger.grant()
        };
        wake(woken);
    }

    /// Marks the request as complete, and returns its memory as a permit.
    pub fn finish(mut self) -> MemoryPermit {
        let (held, woken) = self.end();
        wake(woken);
        self.budget.permit(held)
    }

    fn end(&mut self) -> (u64, Vec<oneshot::Sender<()>>) {
        self.has_ended = true;
        let mut ledger = self.budget.pool.ledger.lock();
        let held = ledger.end(self.age);
        (held, ledger.grant())
    }
}

impl Drop for RequestReservation {
    fn drop(&mut self) {
        if !self.has_ended {
            let (held, woken) = self.end();
            wake(woken);
            drop(self.budget.permit(held));
        }
    }
}

/// The bytes of an encoded frame that are in memory. Records in files are not included.
pub fn bytes_in_memory(frame: &EncodedFrame) -> u64 {
    let in_memory = |piece: &FramePiece| match piece {
        FramePiece::Bytes(bytes) => bytes.len() as u64,
        FramePiece::Source(_) => 0,
    };
    frame.pieces.iter().map(in_memory).sum()
}

#[cfg(test)]
mod tests {
    use super::super::receive_buffers::buffer_capacity;
    use super::*;

    #[tokio::test]
    async fn memory_is_given_back_with_the_last_slice() {
        let budget = MemoryBudget::new(1_000);
        let mut arrival = budget.begin(800);
        arrival.grow(100).await;
        arrival.grow(800).await;
        assert_eq!(budget.held_bytes(), 800);
        let bytes = arrival.finish().with_bytes(Bytes::from(vec![7; 800]));
        let slice = bytes.slice(3..4);
        drop(bytes);
        assert_eq!((budget.held_bytes(), &slice[..]), (800, &[7][..]));
        drop(slice);
        assert_eq!(budget.held_bytes(), 0);
    }

    #[test]
    fn the_buffer_of_a_frame_is_reused_after_its_last_slice() {
        let budget = MemoryBudget::new(16 << 20);
        let mut buffer = budget.buffers().take(1 << 20);
        buffer.resize(1 << 20, 7);
        // Like the frame reader, which removes the size field.
        let bytes = buffer.split_to(1 << 20).freeze().slice(4..);
        drop(buffer);
        let bytes = budget.hold(1 << 20).with_bytes(bytes);
        let slice = bytes.slice(100..200);
        drop(bytes);
        assert_eq!((budget.buffers().waiting_bytes(), slice[0]), (0, 7));
        drop(slice);
        assert_eq!(budget.buffers().waiting_bytes(), buffer_capacity(1 << 20));
    }

    #[tokio::test]
    async fn a_release_wakes_waiters() {
        let budget = MemoryBudget::new(1_000);
        let first = budget.try_take(1_000).unwrap();
        assert!(budget.try_take(1).is_none() && !budget.is_short());
        let mut second = budget.begin(500);
        let (grown, (), ()) = tokio::join!(
            async {
                second.grow(500).await;
                budget.held_bytes()
            },
            budget.room(),
            async {
                tokio::task::yield_now().await;
                assert!(budget.is_short());
                drop(first);
            }
        );
        assert_eq!(grown, 500);
        drop(second);
        assert_eq!(budget.held_bytes(), 0);
    }

    /// A connection stops waiting for memory whenever it has a response to write.
    #[tokio::test]
    async fn a_wait_can_be_cancelled_and_repeated() {
        let budget = MemoryBudget::new(1_000);
        let first = budget.try_take(1_000).unwrap();
        let mut second = budget.begin(500);
        for _ in 0..3 {
            tokio::select! {
                biased;
                () = second.grow(500) => panic!("there is no room"),
                () = tokio::task::yield_now() => {}
            }
        }
        drop(first);
        assert_eq!(budget.held_bytes(), 500, "it was granted meanwhile");
        second.grow(500).await;
        assert_eq!(budget.held_bytes(), 500);
    }
}
