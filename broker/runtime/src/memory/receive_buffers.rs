//! Reuses the buffers of large received frames.
//!
//! The allocator returns large buffers to the system when they are freed. The system then has to
//! provide and clear each page again for the next frame.

use bytes::BytesMut;
use parking_lot::Mutex;

/// Frames up to this size use the allocator only.
const NOT_REUSED_MAX: usize = 64 << 10;
/// The capacities of reused buffers. The last two have room for 1 or 2 MiB of records and the
/// request or response around them. Larger frames use the allocator only.
const CAPACITIES: [usize; 5] =
    [128 << 10, 256 << 10, 512 << 10, (1 << 20) + (64 << 10), (2 << 20) + (64 << 10)];

/// Returns the size of the buffer that [`ReceiveBuffers::take`] uses for `room` bytes.
pub fn buffer_capacity(room: usize) -> usize {
    class_of(room).map_or(room, |class| CAPACITIES[class])
}

/// The index in [`CAPACITIES`] for a buffer with `room` bytes.
fn class_of(room: usize) -> Option<usize> {
    if room <= NOT_REUSED_MAX {
        return None;
    }
    CAPACITIES.iter().position(|capacity| room <= *capacity)
}

/// Buffers that wait for the next large frame.
#[derive(Debug)]
pub struct ReceiveBuffers {
    waiting_bytes_max: usize,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// One entry for each of [`CAPACITIES`].
    classes: [Class; CAPACITIES.len()],
    bytes: usize,
}

#[derive(Debug, Default)]
struct Class {
    /// Empty buffers. The one that was used last is at the end, and is taken first, because the
    /// processor's cache may still contain it.
    buffers: Vec<BytesMut>,
    /// This many buffers at the start were not used since the last call of
    /// [`ReceiveBuffers::free_unused`].
    unused: usize,
}

impl ReceiveBuffers {
    /// Keeps up to `waiting_bytes_max` bytes for later frames.
    pub(super) fn new(waiting_bytes_max: usize) -> ReceiveBuffers {
        ReceiveBuffers { waiting_bytes_max, waiting: Mutex::default() }
    }

    /// Returns an empty buffer with a capacity of `room` bytes.
    pub fn take(&self, room: usize) -> BytesMut {
        let Some(class) = class_of(room) else { return BytesMut::with_capacity(room) };
        let reused = self.waiting.lock().take(class);
        let mut buffer = reused.unwrap_or_else(|| BytesMut::with_capacity(CAPACITIES[class]));
        // Without the rest of its capacity, the buffer cannot receive bytes of the next frame.
        drop(buffer.split_off(room));
        buffer
    }

    /// Keeps a buffer for a later frame. Frees it if it did not come from [`Self::take`], if it is
    /// still in use elsewhere, or if enough buffers wait already.
    pub fn give_back(&self, mut buffer: BytesMut) {
        buffer.clear();
        // This also recovers the capacity that `take` has removed.
        let class = CAPACITIES.iter().rposition(|capacity| buffer.try_reclaim(*capacity));
        let Some(class) = class.filter(|class| buffer.capacity() == CAPACITIES[*class]) else {
            return;
        };
        let mut waiting = self.waiting.lock();
        if waiting.bytes + CAPACITIES[class] <= self.waiting_bytes_max {
            waiting.bytes += CAPACITIES[class];
            waiting.classes[class].buffers.push(buffer);
        }
    }

    /// Frees the buffers that were not used since the last call.
    pub fn free_unused(&self) {
        let unused = self.waiting.lock().take_unused();
        // Freed here, without the lock.
        drop(unused);
    }

    /// The size of all buffers that wait for a frame.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting.lock().bytes
    }
}

impl Waiting {
    fn take(&mut self, class: usize) -> Option<BytesMut> {
        let Class { buffers, unused } = &mut self.classes[class];
        let buffer = buffers.pop()?;
        *unused = buffers.len().min(*unused);
        self.bytes -= CAPACITIES[class];
        Some(buffer)
    }

    fn take_unused(&mut self) -> Vec<BytesMut> {
        let mut all = Vec::new();
        for (Class { buffers, unused }, capacity) in self.classes.iter_mut().zip(CAPACITIES) {
            self.bytes -= *unused * capacity;
            all.extend(buffers.drain(..*unused));
            *unused = buffers.len();
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_buffer_is_reused_without_its_content() {
        let buffers = ReceiveBuffers::new(16 * MIB);
        let mut first = buffers.take(MIB);
        assert_eq!((first.len(), first.capacity()), (0, MIB));
        let address = first.as_ptr();
        first.extend_from_slice(&[7; 1000]);
        buffers.give_back(first);
        let second = buffers.take(MIB - 5);
        assert_eq!((second.as_ptr(), second.len(), second.capacity()), (address, 0, MIB - 5));
        assert_ne!(buffers.take(MIB).as_ptr(), address, "it is in use");
    }

    #[test]
    fn only_free_buffers_of_a_known_size_are_kept() {
        let buffers = ReceiveBuffers::new(16 * MIB);
        for room in [1, NOT_REUSED_MAX, 3 * MIB, 10 * MIB] {
            assert_eq!(buffer_capacity(room), room);
            buffers.give_back(buffers.take(room));
        }
        let mut shared = buffers.take(MIB);
        shared.extend_from_slice(&[7; 10]);
        let rest = shared.split_off(5);
        buffers.give_back(shared);
        assert_eq!((buffers.waiting_bytes(), &rest[..]), (0, &[7; 5][..]));
        buffers.give_back(rest);
        assert_eq!(buffers.waiting_bytes(), buffer_capacity(MIB));
    }

    #[test]
    fn waiting_buffers_have_a_limit() {
        let buffers = ReceiveBuffers::new(3 * MIB);
        let taken: Vec<BytesMut> = (0..5).map(|_| buffers.take(MIB)).collect();
        for buffer in taken {
            buffers.give_back(buffer);
        }
        assert_eq!(buffers.waiting_bytes(), 2 * buffer_capacity(MIB));
    }

    #[test]
    fn unused_buffers_are_freed() {
        let buffers = ReceiveBuffers::new(16 * MIB);
        let taken = [buffers.take(MIB), buffers.take(MIB), buffers.take(MIB)];
        for buffer in taken {
            buffers.give_back(buffer);
        }
        buffers.free_unused();
        assert_eq!(buffers.waiting_bytes(), 3 * buffer_capacity(MIB), "all were used before");
        buffers.give_back(buffers.take(MIB));
        buffers.free_unused();
        assert_eq!(buffers.waiting_bytes(), buffer_capacity(MIB));
        buffers.free_unused();
        assert_eq!(buffers.waiting_bytes(), 0);
    }
}
