//! Pauses of compaction, so that flushes do not wait behind it.

/// Bytes that compaction reads between two pauses. It writes at most as many.
const PIECE_BYTES: usize = 64 << 10;

/// Calls `pause` after every [`PIECE_BYTES`] that were read. The caller decides how long to pause.
pub(crate) struct Pacing<'a> {
    pause: &'a mut dyn FnMut(),
    read_bytes: usize,
}

impl<'a> Pacing<'a> {
    pub(crate) fn new(pause: &'a mut dyn FnMut()) -> Self {
        Self { pause, read_bytes: 0 }
    }

    pub(crate) fn on_read(&mut self, bytes: usize) {
        self.read_bytes += bytes;
        if self.read_bytes >= PIECE_BYTES {
            self.read_bytes = 0;
            (self.pause)();
        }
    }
}
