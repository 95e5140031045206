//! The syncs that are running, and the time that finished ones took.
//!
//! Time in which the process did not run is not time that the disk took. So the diagnosis of the
//! disk uses a clock that stops while the process is paused.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock;

/// A shard may need this long for one step. Further time counts like that of an unfinished sync.
const STEP_MAX: Duration = Duration::from_secs(1);
/// A process that runs reads its [`RunClock`] at least this often.
const READING_GAP_MAX: Duration = Syncs::HEARTBEAT_INTERVAL.saturating_add(TIMER_DELAY_MAX);
const TIMER_DELAY_MAX: Duration = Duration::from_millis(50);

/// Any thread can read it while the threads that sync are blocked.
#[derive(Debug, Default)]
pub struct Syncs(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    clock: RunClock,
    /// When each running sync began, oldest first. At most one for each thread.
    running: Vec<Reading>,
    finished: FinishedSyncs,
    /// The last tick of each shard.
    ticked_at: BTreeMap<usize, Reading>,
}

/// All syncs that have finished since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FinishedSyncs {
    pub count: u64,
    /// Without pauses of the process.
    pub duration: Duration,
}

impl Syncs {
    /// The interval at which the broker must call [`Self::on_heartbeat`].
    pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);

    /// Runs and measures code that syncs on the calling thread. The returned time includes pauses.
    pub async fn measure<T>(&self, sync: impl FnOnce() -> T) -> (T, Duration) {
        let now = clock::now();
        let began = self.0.lock().on_sync_began(now);
        crate::spawn::disk_latency().await;
        let result = sync();
        let ended = clock::now();
        self.0.lock().on_sync_ended(began, ended);
        (result, ended - now)
    }

    /// The thread of a shard is not blocked. It can be so outside of a sync: in a write, in a page
    /// fault, or while it waits for a file descriptor.
    pub fn on_shard_tick(&self, shard: usize) {
        let now = clock::now();
        self.0.lock().on_shard_tick(shard, now);
    }

    /// The process is running. The caller is a thread that does not sync.
    pub fn on_heartbeat(&self) {
        let now = clock::now();
        self.0.lock().clock.read(now);
    }

    /// The age of the oldest sync that is running, or for how long a shard has been blocked. Zero
    /// if neither is the case. Pauses of the process do not count.
    #[must_use]
    pub fn unfinished(&self) -> Duration {
        let now = clock::now();
        self.0.lock().unfinished(now)
    }

    /// As [`Self::unfinished`], but pauses count. For the HTTP port: it must also report a disk that
    /// blocks all other threads, which looks like a pause.
    #[must_use]
    pub fn unfinished_with_pauses(&self) -> Duration {
        let now = clock::now();
        self.0.lock().longest_wait(|since| now.saturating_duration_since(since.at))
    }

    #[must_use]
    pub fn finished(&self) -> FinishedSyncs {
        self.0.lock().finished
    }
}

impl State {
    fn on_sync_began(&mut self, now: Instant) -> Reading {
        let began = self.clock.read(now);
        self.running.push(began);
        began
    }

    fn on_sync_ended(&mut self, began: Reading, now: Instant) {
        let index = self.running.iter().position(|running| *running == began);
        self.running.remove(index.expect("a sync begins before it ends"));
        self.finished.count += 1;
        self.finished.duration += self.clock.read(now).run_time - began.run_time;
    }

    fn on_shard_tick(&mut self, shard: usize, now: Instant) {
        self.ticked_at.insert(shard, self.clock.read(now));
    }

    fn unfinished(&mut self, now: Instant) -> Duration {
        let now = self.clock.read(now);
        self.longest_wait(|since| now.run_time - since.run_time)
    }

    fn longest_wait(&self, age: impl Fn(&Reading) -> Duration) -> Duration {
        let blocked = self.ticked_at.values().map(|tick| age(tick).saturating_sub(STEP_MAX));
        blocked.chain(self.running.first().map(&age)).max().unwrap_or_default()
    }
}

/// Measures for how long the process has run.
///
/// It advances by at most [`READING_GAP_MAX`] between two readings. So it does not matter which
/// thread continues first after a pause.
#[derive(Debug, Default)]
struct RunClock {
    last: Option<Reading>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reading {
    at: Instant,
    run_time: Duration,
}

impl RunClock {
    fn read(&mut self, now: Instant) -> Reading {
        let last = self.last.get_or_insert(Reading { at: now, run_time: Duration::ZERO });
        // Threads take the time before the lock, so `now` can be older than the last reading.
        last.run_time += now.saturating_duration_since(last.at).min(READING_GAP_MAX);
        last.at = last.at.max(now);
        *last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_secs(60);
    const HANG: Duration = Duration::from_secs(5);

    /// Lets the process run for [`HANG`], with nothing but heartbeats. Returns the time after that.
    fn run(state: &mut State, mut now: Instant) -> Instant {
        let end = now + HANG;
        while now < end {
            now += Syncs::HEARTBEAT_INTERVAL;
            state.clock.read(now);
        }
        now
    }

    /// Regression: a broker that was paused during a sync reported a hung disk, and disconnected
    /// its clients.
    #[test]
    fn a_pause_is_not_a_hung_sync() {
        let mut state = State::default();
        let began = state.on_sync_began(clock::now());
        assert_eq!(state.unfinished(began.at + PAUSE), READING_GAP_MAX);
    }

    #[test]
    fn a_pause_is_not_a_slow_sync() {
        let mut state = State::default();
        let began = state.on_sync_began(clock::now());
        state.on_sync_ended(began, began.at + PAUSE);
        assert_eq!(state.finished, FinishedSyncs { count: 1, duration: READING_GAP_MAX });
    }

    #[test]
    fn a_pause_is_not_a_blocked_shard() {
        let mut state = State::default();
        let start = clock::now();
        state.on_shard_tick(0, start);
        assert_eq!(state.unfinished(start + PAUSE), Duration::ZERO);
    }

    #[test]
    fn a_hung_sync_counts_in_full_before_and_after_a_pause() {
        let mut state = State::default();
        let began = state.on_sync_began(clock::now());
        let paused = run(&mut state, began.at);
        assert_eq!(state.unfinished(paused), HANG);
        let at_resume = state.unfinished(paused + PAUSE);
        let end = run(&mut state, paused + PAUSE);
        assert_eq!(state.unfinished(end), at_resume + HANG);
    }

    #[test]
    fn a_blocked_shard_counts_after_one_step() {
        let mut state = State::default();
        let start = clock::now();
        state.on_shard_tick(0, start);
        let end = run(&mut state, start);
        assert_eq!(state.unfinished(end), HANG - STEP_MAX);
    }
}
