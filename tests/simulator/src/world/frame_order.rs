//! The order of frames between a client and a machine.

/// One direction of a connection. Like TCP, it keeps the order of its frames.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FrameOrder {
    /// The arrival of the last frame.
    last_us: u64,
}

impl FrameOrder {
    /// Returns when the next frame arrives: at `at_us`, or after the previous frame.
    pub(crate) fn next_arrival_us(&mut self, at_us: u64) -> u64 {
        self.last_us = at_us.max(self.last_us + 1);
        self.last_us
    }
}
