//! Limits how long a leader may claim that its data is the latest.
//!
//! Committed records stay valid whatever happens. But only while no other broker leads can this
//! broker claim that there are no later records, or that a committed offset is the last one. A
//! partitioned leader does not learn that it was replaced. So it makes such claims only under a
//! lease, while no other leader can have been elected. The controller fences a broker after its
//! session timeout. It responds to a heartbeat only after a majority of the quorum has
//! confirmed, since the heartbeat arrived, that it is still the controller. A partitioned or paused
//! controller therefore grants no lease. A fenced broker is unfenced only once it has applied the
//! record that fenced it. A new controller starts all timeouts again. So a successful heartbeat is
//! valid, from the time at which it was sent, for a part of the session timeout, which the
//! [controller chooses](varve_controller::SessionTimeout).
//!
//! The controller does not wait if a broker asks it to move its partitions. Such a broker gives up
//! its lease first. A broker that is ejected gets no lease for a while before that.
//!
//! A leader that hands over one partition keeps the lease, but no longer uses it for that partition.
//!
//! Not covered: a broker that is fenced at once although its process still runs, because its connections
//! are refused or a copy of its disk registers.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::clock;
use varve_sabotage::{self as sabotage, Sabotage};

/// How long a request waits for an expired lease. A new controller or a busy machine interrupts the
/// lease for a moment, and some clients never read again after an error to an OffsetFetch
/// (librdkafka issue 5586). A broker that is partitioned for longer returns an error or closes the
/// connection.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A lease is too short for the network after this many slow heartbeats in a row.
const SLOW_HEARTBEATS_MIN: u32 = 10;

#[derive(Debug)]
pub struct Lease {
    is_alone: bool,
    /// The end of the lease. `None` until a heartbeat has succeeded.
    until: watch::Sender<Option<MonotonicMs>>,
    is_given_up: AtomicBool,
    slow_heartbeats: AtomicU32,
}

impl Lease {
    /// The only broker of a cluster needs no lease.
    #[must_use]
    pub fn new(is_alone: bool) -> Self {
        Self {
            is_alone,
            until: watch::Sender::new(None),
            is_given_up: AtomicBool::new(false),
            slow_heartbeats: AtomicU32::new(0),
        }
    }

    /// Whether data that was just read from partitions led by this broker was the latest. That is
    /// the case while no other broker can be their leader.
    #[must_use]
    pub fn is_up_to_date(&self) -> bool {
        self.is_alone || self.holds(clock::monotonic()) || sabotage::is_on(Sabotage::NoLease)
    }

    /// Runs a request that a coordinator may confirm from its memory. A replaced coordinator would
    /// take it for the retry of an earlier one.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE without a lease, or the error of the request.
    pub async fn guard<T>(
        &self,
        request: impl Future<Output = Result<T, ErrorCode>>,
    ) -> Result<T, ErrorCode> {
        if !self.is_up_to_date() {
            self.wait_for_renewal_or_timeout().await;
            if !self.is_up_to_date() {
                return Err(ErrorCode::CoordinatorNotAvailable);
            }
        }
        request.await
    }

    /// A heartbeat that was sent at this time has succeeded: this broker was not fenced.
    pub fn on_heartbeat_response(&self, sent_at: MonotonicMs, lease_ms: i64) {
        let until = Some(sent_at.after(lease_ms));
        self.until.send_if_modified(|known| {
            let is_later = until > *known;
            *known = until.max(*known);
            is_later
        });
    }

    /// A lease must last until the response to the next heartbeat, so for two of them.
    pub fn note_round_trip(&self, took_ms: i64, lease_ms: i64) {
        let before = self.slow_heartbeats.load(Ordering::Relaxed);
        let count = if 2 * took_ms > lease_ms { before.saturating_add(1) } else { 0 };
        self.slow_heartbeats.store(count, Ordering::Relaxed);
    }

    /// Whether the lease keeps ending before it is renewed.
    pub fn is_too_short(&self) -> bool {
        self.slow_heartbeats.load(Ordering::Relaxed) >= SLOW_HEARTBEATS_MIN
    }

    /// The controller has fenced this broker, so the lease is over.
    pub fn on_fenced(&self, now: MonotonicMs) {
        self.slow_heartbeats.store(0, Ordering::Relaxed);
        self.until.send_modify(|until| *until = until.map(|until| until.min(now)));
    }

    /// Ends the lease for the rest of this process.
    pub fn give_up(&self) {
        self.is_given_up.store(true, Ordering::SeqCst);
    }

    /// Whether data that was read before `now` was the latest at that time. Call it after
    /// reading.
    pub fn holds(&self, now: MonotonicMs) -> bool {
        self.until.borrow().is_some_and(|until| now < until)
            && !self.is_given_up.load(Ordering::SeqCst)
    }

    /// The time since the lease has ended; negative while it lasts. `None` if there was none.
    pub fn lapsed_ms(&self, now: MonotonicMs) -> Option<i64> {
        self.until.borrow().map(|until| now - until)
    }

    /// Waits until the lease is valid. Call it before reading.
    pub async fn wait_for_renewal(&self) {
        let mut until = self.until.subscribe();
        // The sender lives as long as `self`.
        let _ = until.wait_for(|until| until.is_some_and(|until| clock::monotonic() < until)).await;
    }

    /// How much longer the lapse of the lease counts as a short interruption. `None` if the lease
    /// is valid, or a renewal is not expected soon.
    pub fn patience(&self, now: MonotonicMs) -> Option<Duration> {
        let lapsed = Duration::from_millis(u64::try_from(self.lapsed_ms(now)?).ok()?);
        let left = RENEWAL_TIMEOUT.checked_sub(lapsed)?;
        (!self.is_given_up.load(Ordering::SeqCst)).then_some(left)
    }

    /// Like [`Self::wait_for_renewal`], but gives up after the time that a request may wait.
    pub async fn wait_for_renewal_or_timeout(&self) {
        if !self.is_given_up.load(Ordering::SeqCst) {
            let _ = tokio::time::timeout(RENEWAL_TIMEOUT, self.wait_for_renewal()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE_MS: i64 = 450;

    #[test]
    fn the_lease_starts_when_the_confirmed_heartbeat_was_sent() {
        let lease = Lease::new(false);
        assert!(!lease.holds(MonotonicMs(0)));
        lease.on_heartbeat_response(MonotonicMs(1_000), LEASE_MS);
        assert!(lease.holds(MonotonicMs(1_000 + LEASE_MS - 1)));
        assert!(!lease.holds(MonotonicMs(1_000 + LEASE_MS)));
        assert_eq!(lease.lapsed_ms(MonotonicMs(1_700)), Some(250));
        // A late response to an earlier heartbeat does not shorten the lease.
        lease.on_heartbeat_response(MonotonicMs(900), LEASE_MS);
        assert!(lease.holds(MonotonicMs(1_000 + LEASE_MS - 1)));
    }
}
