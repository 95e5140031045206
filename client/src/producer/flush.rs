//! Sends what is in the buffer without waiting for more records.

use super::delivery::Completion;
use super::shared::ProducerInner;
use std::sync::Arc;

/// While it lives, nothing lingers.
pub(super) struct Flush<'a> {
    shared: &'a ProducerInner,
}

impl<'a> Flush<'a> {
    /// Also returns the completions of the batches that are in the buffer.
    pub(super) fn begin(shared: &'a ProducerInner) -> (Self, Vec<Arc<Completion>>) {
        let mut accumulator = shared.accumulator.lock();
        accumulator.begin_flush();
        let completions = accumulator.completions();
        drop(accumulator);
        shared.signal.wake.notify_one();
        (Flush { shared }, completions)
    }
}

impl Drop for Flush<'_> {
    fn drop(&mut self) {
        self.shared.accumulator.lock().end_flush();
    }
}
