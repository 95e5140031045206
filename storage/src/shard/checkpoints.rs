//! When a shard takes its next checkpoint.

/// A checkpoint that found a full disk is repeated after this time.
const POSTPONED_MS: i64 = 1_000;

/// The schedule of checkpoints. Times are on the shard's clock.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    is_in_flight: bool,
    /// The number of the last checkpoint that was taken.
    taken: u64,
    /// The number of the last checkpoint that is durable.
    done: u64,
    taken_ms: i64,
    not_before_ms: i64,
    /// A log was created, changed or deleted since the last checkpoint was taken.
    is_changed: bool,
    /// The next maintenance takes a checkpoint, even if its interval has not passed.
    is_wanted: bool,
    /// Bytes appended since the last checkpoint was taken.
    appended_bytes: u64,
}

impl Checkpoints {
    pub(super) fn taken(&self) -> u64 {
        self.taken
    }

    pub(super) fn done(&self) -> u64 {
        self.done
    }

    pub(super) fn is_postponed(&self, elapsed_ms: i64) -> bool {
        elapsed_ms < self.not_before_ms
    }

    pub(super) fn note_appended(&mut self, bytes: usize) {
        self.appended_bytes += bytes as u64;
    }

    pub(super) fn note_changed(&mut self) {
        self.is_changed = true;
    }

    pub(super) fn request(&mut self) {
        self.is_wanted = true;
    }

    pub(super) fn may_start(&self, elapsed_ms: i64) -> bool {
        !self.is_in_flight && !self.is_postponed(elapsed_ms)
    }

    /// Whether so much was appended that the next checkpoint should not wait.
    pub(super) fn is_full(&self, bytes_max: u64) -> bool {
        self.appended_bytes >= bytes_max
    }

    /// Whether the next maintenance takes a checkpoint.
    pub(super) fn is_due(&self, elapsed_ms: i64, interval_ms: i64) -> bool {
        let is_old = elapsed_ms - self.taken_ms >= interval_ms;
        self.is_wanted || (self.is_changed && is_old)
    }

    /// A checkpoint starts. Returns its number.
    pub(super) fn begin(&mut self, elapsed_ms: i64) -> u64 {
        self.is_wanted = false;
        self.is_in_flight = true;
        self.taken_ms = elapsed_ms;
        self.appended_bytes = 0;
        self.is_changed = false;
        self.taken += 1;
        self.taken
    }

    /// The last checkpoint of a shutdown starts; one that is in flight never reports its result.
    pub(super) fn begin_last(&mut self) -> u64 {
        self.is_wanted = false;
        self.is_in_flight = false;
        self.is_changed = false;
        self.taken += 1;
        self.taken
    }

    /// The job has run, successfully or not.
    pub(super) fn end(&mut self) {
        self.is_in_flight = false;
    }

    pub(super) fn on_durable(&mut self, number: u64) {
        self.done = number;
    }

    /// The disk was full, or a marker remains. Another checkpoint follows, even without a change.
    pub(super) fn postpone(&mut self, elapsed_ms: i64) {
        self.not_before_ms = elapsed_ms.saturating_add(POSTPONED_MS);
        self.is_wanted = true;
    }
}
