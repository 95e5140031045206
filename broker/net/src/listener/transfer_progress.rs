//! Detects whether the transfer of a request or a response is too slow.
//!
//! A slow peer is served as long as the transfer makes any progress. Only while other requests wait
//! for the memory that it holds, stricter rules apply: it may pause only for a few seconds, and the
//! average rate must be high enough to finish the transfer within `limits.request_transfer_ms`.

use std::time::Duration;

use varve_protocol::vocabulary::MonotonicMs;

/// How often a long transfer is checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A transfer is never too slow in this initial time. Later, it may pause for less than this.
/// It covers a packet that is lost twice at a round trip of 600 ms. Kafka has no such limit.
const GRACE_MS: i64 = 3_000;

/// The progress of a request or a response. Times are milliseconds of the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct TransferProgress {
    began_at: MonotonicMs,
    moved_at: MonotonicMs,
    /// Bytes transferred at `moved_at`.
    done: u64,
}

/// Why a transfer is aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransferError {
    /// No byte was transferred for too long.
    Stalled,
    /// The transfer is slow, and other requests wait for its memory.
    TooSlow,
}

/// `done` of `whole` bytes are complete.
#[derive(Clone, Copy)]
pub(super) struct Transferred {
    pub(super) done: u64,
    pub(super) whole: u64,
}

impl TransferProgress {
    pub(super) fn begin(now: MonotonicMs) -> TransferProgress {
        TransferProgress { began_at: now, moved_at: now, done: 0 }
    }

    /// Excludes a delay that this broker caused, so that it does not count against the peer.
    pub(super) fn exclude_own_delay(&mut self, waited_ms: i64) {
        self.began_at = self.began_at.after(waited_ms);
        self.moved_at = self.moved_at.after(waited_ms);
    }

    /// Whether the transfer was still in progress at a check.
    pub(super) fn is_slow(&self) -> bool {
        self.done > 0
    }

    /// Whether no byte was transferred since the last check interval.
    pub(super) fn is_silent(&self, now: MonotonicMs) -> bool {
        now - self.moved_at >= CHECK_INTERVAL.as_millis().try_into().unwrap_or(i64::MAX)
    }

    /// Checks a transfer. `is_short` means that other requests wait for memory.
    ///
    /// # Errors
    /// [`TransferError`].
    pub(super) fn check_progress(
        &mut self,
        now: MonotonicMs,
        Transferred { done, whole }: Transferred,
        transfer: Duration,
        is_short: bool,
    ) -> Result<(), TransferError> {
        if done != self.done {
            self.done = done;
            self.moved_at = now;
        }
        let transfer_ms = u64::try_from(transfer.as_millis()).unwrap_or(u64::MAX);
        let silent_ms = now - self.moved_at;
        if u64::try_from(silent_ms).unwrap_or(0) >= transfer_ms {
            return Err(TransferError::Stalled);
        }
        let elapsed_ms = u64::try_from(now - self.began_at - GRACE_MS).unwrap_or(0);
        // Computed in `u128`, because the product may exceed 64 bits.
        let due = u128::from(whole) * u128::from(elapsed_ms) / u128::from(transfer_ms.max(1));
        if is_short && (silent_ms >= GRACE_MS || u128::from(done) < due) {
            return Err(TransferError::TooSlow);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSFER: Duration = Duration::from_secs(30);

    /// Transfers `step` of 3,000,000 bytes every second. Checks when and why the transfer is
    /// aborted.
    #[track_caller]
    fn check(step: u64, is_short: bool, expected: Option<(i64, TransferError)>) {
        let mut transfer_progress = TransferProgress::begin(MonotonicMs(0));
        let mut given_up = None;
        for second in 1_i64..=300 {
            let moved = Transferred { done: step * second.unsigned_abs(), whole: 3_000_000 };
            if let Err(why) = transfer_progress.check_progress(
                MonotonicMs(second * 1_000),
                moved,
                TRANSFER,
                is_short,
            ) {
                given_up = Some((second, why));
                break;
            }
        }
        assert_eq!(given_up, expected);
    }

    #[test]
    fn slow_transfers_continue_unless_others_wait_for_memory() {
        check(0, false, Some((30, TransferError::Stalled)));
        check(10, false, None);
        check(0, true, Some((3, TransferError::TooSlow)));
        check(10, true, Some((4, TransferError::TooSlow)));
        check(60_000, true, Some((8, TransferError::TooSlow)));
        check(100_000, true, None);
    }

    #[test]
    fn waiting_for_this_broker_does_not_count() {
        let mut transfer_progress = TransferProgress::begin(MonotonicMs(0));
        transfer_progress.exclude_own_delay(60_000);
        assert_eq!(
            transfer_progress.check_progress(
                MonotonicMs(60_900),
                Transferred { done: 0, whole: 100 },
                TRANSFER,
                true
            ),
            Ok(())
        );
        assert!(
            !transfer_progress.is_silent(MonotonicMs(60_050))
                && transfer_progress.is_silent(MonotonicMs(60_100))
        );
    }
}
