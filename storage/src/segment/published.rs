//! The published end of a segment. Readers on other threads load it without a lock.
//!
//! One thread stores the values, and any thread may load them. The three values are stored one
//! after the other, so a reader may see old and new values together. The following always holds. A
//! model checker (`cfg(loom)`) tests it with every interleaving that the memory model allows.
//!
//! - All bytes below a loaded position are written. An offset or a timestamp that is loaded after
//!   the position is at least the one that belongs to it.
//! - This is also true during a truncation: the offset that is loaded after the lower position is
//!   the lower one.

#[cfg(loom)]
use loom::sync::atomic::{AtomicI64, AtomicU64, Ordering};
#[cfg(not(loom))]
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// The published end of a segment.
#[derive(Debug)]
pub(crate) struct PublishedEnd {
    /// Everything below this position is complete batches. Stored last, loaded first.
    position: AtomicU64,
    /// The offset after the last record below `position`.
    next_offset: AtomicI64,
    /// The latest timestamp of all records below `position`.
    max_timestamp: AtomicI64,
}

impl PublishedEnd {
    pub(crate) fn new(position: u64, next_offset: i64, max_timestamp: i64) -> Self {
        Self {
            position: AtomicU64::new(position),
            next_offset: AtomicI64::new(next_offset),
            max_timestamp: AtomicI64::new(max_timestamp),
        }
    }

    /// Publishes a written batch that ends at `position`. Only the appending thread may call this.
    pub(crate) fn publish(&self, position: u64, next_offset: i64, max_timestamp: i64) {
        assert!(position > self.position.load(Ordering::Relaxed));
        self.max_timestamp.fetch_max(max_timestamp, Ordering::AcqRel);
        self.next_offset.store(next_offset, Ordering::Release);
        self.position.store(position, Ordering::Release);
    }

    /// Sets a lower end, for ever. Only the appending thread may call this.
    pub(crate) fn cut(&self, position: u64, next_offset: i64, max_timestamp: i64) {
        self.max_timestamp.store(max_timestamp, Ordering::Release);
        self.next_offset.store(next_offset, Ordering::Release);
        self.position.store(position, Ordering::Release);
    }

    /// The end position, and an offset that is at least the one at that position. After a
    /// truncation the two match exactly.
    pub(crate) fn end(&self) -> (u64, i64) {
        let position = self.position.load(Ordering::Acquire);
        (position, self.next_offset.load(Ordering::Acquire))
    }

    pub(crate) fn position(&self) -> u64 {
        self.position.load(Ordering::Acquire)
    }

    pub(crate) fn next_offset(&self) -> i64 {
        self.next_offset.load(Ordering::Acquire)
    }

    pub(crate) fn max_timestamp(&self) -> i64 {
        self.max_timestamp.load(Ordering::Acquire)
    }
}

#[cfg(all(test, loom))]
mod tests {
    use loom::sync::Arc;
    use loom::thread;

    use super::*;

    /// The end of batch `n`, the offset after it, and its timestamp.
    fn end_of(n: u64) -> (u64, i64, i64) {
        (n * 100, n as i64 * 10, n as i64 * 1_000)
    }

    fn end(n: u64) -> PublishedEnd {
        let (position, next_offset, timestamp) = end_of(n);
        PublishedEnd::new(position, next_offset, timestamp)
    }

    /// The bytes of two batches. The stores are relaxed, since a file system gives no stronger
    /// order.
    struct File([AtomicU64; 2]);

    impl File {
        fn new() -> Self {
            Self([AtomicU64::new(0), AtomicU64::new(0)])
        }

        fn assert_written_below(&self, position: u64) {
            for (batch, byte) in self.0.iter().enumerate() {
                assert!(position < (batch as u64 + 1) * 100 || byte.load(Ordering::Relaxed) == 7);
            }
        }
    }

    fn publish_two(file: &File, published: impl Fn(u64, i64, i64)) {
        for batch in 1..=2 {
            file.0[batch as usize - 1].store(7, Ordering::Relaxed);
            let (position, next_offset, timestamp) = end_of(batch);
            published(position, next_offset, timestamp);
        }
    }

    #[test]
    fn a_published_end_has_its_offset_and_timestamp() {
        loom::model(|| {
            let shared = Arc::new((end(0), File::new()));
            let writer = Arc::clone(&shared);
            let appending = thread::spawn(move || {
                publish_two(&writer.1, |position, next_offset, timestamp| {
                    writer.0.publish(position, next_offset, timestamp);
                });
            });
            let mut last = 0;
            for _ in 0..2 {
                let (position, next_offset) = shared.0.end();
                let (_, least, least_timestamp) = end_of(position / 100);
                assert!(position >= last && next_offset >= least);
                assert!(shared.0.max_timestamp() >= least_timestamp);
                shared.1.assert_written_below(position);
                last = position;
            }
            appending.join().unwrap();
        });
    }

    #[test]
    fn a_truncated_end_has_its_offset() {
        loom::model(|| {
            let shared = Arc::new(end(2));
            let writer = Arc::clone(&shared);
            let cutting = thread::spawn(move || {
                let (position, next_offset, timestamp) = end_of(1);
                writer.cut(position, next_offset, timestamp);
            });
            let (position, next_offset) = shared.end();
            let (_, exact, exact_timestamp) = end_of(1);
            if position == 100 {
                assert_eq!(next_offset, exact);
                assert_eq!(shared.max_timestamp(), exact_timestamp);
            }
            cutting.join().unwrap();
        });
    }

    /// The model detects a wrong order: the position is published before its offset.
    #[test]
    #[should_panic(expected = "an offset below its position")]
    fn the_model_finds_an_end_that_is_shown_too_early() {
        loom::model(|| {
            let shared = Arc::new(end(0));
            let writer = Arc::clone(&shared);
            let appending = thread::spawn(move || {
                writer.position.store(100, Ordering::Release);
                writer.next_offset.store(10, Ordering::Release);
            });
            let (position, next_offset) = shared.end();
            assert!(next_offset >= end_of(position / 100).1, "an offset below its position");
            appending.join().unwrap();
        });
    }

    /// The model detects a relaxed store, after which the bytes may not be visible.
    #[test]
    #[should_panic]
    fn the_model_finds_a_store_that_orders_nothing() {
        loom::model(|| {
            let shared = Arc::new((end(0), File::new()));
            let writer = Arc::clone(&shared);
            let appending = thread::spawn(move || {
                publish_two(&writer.1, |position, _, _| {
                    writer.0.position.store(position, Ordering::Relaxed);
                });
            });
            shared.1.assert_written_below(shared.0.position());
            appending.join().unwrap();
        });
    }
}
