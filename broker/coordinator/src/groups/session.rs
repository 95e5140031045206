//! Decides when a member is dead: after its session timeout, or soon after its connection has closed.

use varve_protocol::vocabulary::MonotonicMs;

use super::ids::ConnectionId;

/// A member whose connection has closed gets two of its heartbeat intervals, and at least this long.
const RECONNECT_MS_MIN: i64 = 2_000;
/// The default of all classic clients. It applies until the interval of a member was measured.
const CLASSIC_INTERVAL_MS: i64 = 3_000;
/// If a heartbeat or a timer is this late, the coordinator may have stalled. Clients close their
/// connections then, so a closed one is no sign of a dead member.
const STALL_MS_MIN: i64 = 1_000;

/// A deadline that moves often, behind a timer that is armed seldom.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemberSession {
    renewed_at: MonotonicMs,
    deadline: MonotonicMs,
    /// Set while the member has no connection.
    early_deadline: Option<MonotonicMs>,
    /// The one timer entry that counts.
    armed: Option<MonotonicMs>,
    /// `None` until the member has reached this coordinator.
    connection: Option<ConnectionId>,
    /// The newest connection that the member has used, even if it has closed.
    newest_connection: ConnectionId,
    heartbeat_at: Option<MonotonicMs>,
    /// The last two times between heartbeats.
    gaps_ms: Option<[i64; 2]>,
    /// The interval that the coordinator has asked for. Classic members choose their own.
    interval_ms: Option<i64>,
}

/// What a session's timer means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionTimer {
    /// The entry was superseded.
    Stale,
    /// The deadline has moved; arm again.
    Rearm(MonotonicMs),
    /// The deadline has passed.
    Expired,
}

impl MemberSession {
    /// Restarts the session. The caller arms a timer if one is returned.
    pub(crate) fn extend(&mut self, now: MonotonicMs, timeout_ms: i64) -> Option<MonotonicMs> {
        self.renewed_at = now;
        self.deadline = now.after(timeout_ms);
        self.early_deadline = None;
        self.arm(self.deadline)
    }

    /// Whether the member has used a connection that it opened after this one.
    pub(crate) fn has_newer_connection(&self, connection: ConnectionId) -> bool {
        self.newest_connection > connection
    }

    /// Whether the member's last heartbeat arrived on this connection.
    pub(crate) fn has_connection(&self, connection: ConnectionId) -> bool {
        self.connection == Some(connection)
    }

    pub(crate) fn silence_ms(&self, now: MonotonicMs) -> i64 {
        now - self.renewed_at
    }

    pub(crate) fn on_heartbeat(
        &mut self,
        now: MonotonicMs,
        connection: ConnectionId,
        interval_ms: Option<i64>,
    ) {
        if let Some(gap_ms) = self.heartbeat_at.replace(now).map(|at| now - at) {
            self.gaps_ms = Some([self.gaps_ms.map_or(gap_ms, |[_, last]| last), gap_ms]);
        }
        self.note_connection(connection);
        self.interval_ms = interval_ms;
    }

    /// A classic member sends no heartbeats while it joins, so that time is no gap.
    pub(crate) fn on_synced(&mut self, connection: ConnectionId) {
        self.note_connection(connection);
        self.heartbeat_at = None;
    }

    fn note_connection(&mut self, connection: ConnectionId) {
        self.connection = Some(connection);
        self.newest_connection = self.newest_connection.max(connection);
    }

    /// Shortens the session if this was the member's connection. Returns a timer to arm.
    pub(crate) fn on_disconnected(
        &mut self,
        now: MonotonicMs,
        connection: ConnectionId,
    ) -> Option<MonotonicMs> {
        self.connection.take_if(|current| *current == connection)?;
        let expected_ms = self.interval_ms.unwrap_or(CLASSIC_INTERVAL_MS);
        let [older_ms, last_ms] = self.gaps_ms.unwrap_or([expected_ms; 2]);
        let longest_ms = older_ms.max(last_ms).max(self.silence_ms(now));
        if longest_ms > 2 * expected_ms + STALL_MS_MIN {
            return None;
        }
        let interval_ms = self.interval_ms.unwrap_or(0).max(longest_ms);
        let deadline = now.after((2 * interval_ms).max(RECONNECT_MS_MIN));
        self.early_deadline = Some(deadline);
        self.arm(deadline)
    }

    fn arm(&mut self, at: MonotonicMs) -> Option<MonotonicMs> {
        if self.armed.is_some_and(|armed| armed <= at) {
            return None;
        }
        self.armed = Some(at);
        self.armed
    }

    /// A timer entry came due.
    pub(crate) fn on_timer(&mut self, entry: MonotonicMs, now: MonotonicMs) -> SessionTimer {
        if self.armed != Some(entry) {
            return SessionTimer::Stale;
        }
        self.early_deadline.take_if(|at| now - *at > STALL_MS_MIN);
        let deadline = self.early_deadline.map_or(self.deadline, |at| at.min(self.deadline));
        self.armed = Some(deadline).filter(|at| *at > now);
        self.armed.map_or(SessionTimer::Expired, SessionTimer::Rearm)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: ConnectionId = ConnectionId(1);

    fn session(heartbeats_ms: &[i64], interval_ms: Option<i64>) -> MemberSession {
        let mut session = MemberSession::default();
        for at in heartbeats_ms.iter().copied().map(MonotonicMs) {
            session.extend(at, 45_000);
            session.on_heartbeat(at, OWN, interval_ms);
        }
        session
    }

    #[test]
    fn a_closed_connection_leaves_two_intervals_unless_heartbeats_were_late() {
        for (heartbeats_ms, interval_ms, closed_ms, expected) in [
            (&[0, 400][..], Some(400), 500, Some(2_500)),
            (&[0, 100], Some(5_000), 500, Some(10_500)),
            (&[0], None, 500, Some(6_500)),
            (&[0, 1_500], None, 2_000, Some(5_000)),
            (&[0, 5_000], Some(400), 5_000, None),
            (&[0, 400], Some(400), 5_000, None),
            (&[], None, 0, None),
        ] {
            let at =
                session(heartbeats_ms, interval_ms).on_disconnected(MonotonicMs(closed_ms), OWN);
            assert_eq!(at, expected.map(MonotonicMs), "{heartbeats_ms:?}");
        }
        assert_eq!(session(&[0], None).on_disconnected(MonotonicMs(0), ConnectionId(2)), None);
    }

    #[test]
    fn a_connection_stays_older_after_a_close_or_a_late_heartbeat() {
        let newer = ConnectionId(2);
        let mut session = MemberSession::default();
        session.on_heartbeat(MonotonicMs(0), newer, None);
        session.on_disconnected(MonotonicMs(0), newer);
        assert!(session.has_newer_connection(OWN));
        session.on_heartbeat(MonotonicMs(0), OWN, None);
        assert!(session.has_newer_connection(OWN));
        assert!(!session.has_newer_connection(newer));
    }

    #[test]
    fn a_return_or_a_stalled_coordinator_restores_the_whole_session() {
        let mut closed = session(&[0], Some(400));
        let at = closed.on_disconnected(MonotonicMs(0), OWN).unwrap();
        assert_eq!({ closed }.on_timer(at, at), SessionTimer::Expired);
        assert_eq!(
            { closed }.on_timer(at, at.after(3_000)),
            SessionTimer::Rearm(MonotonicMs(45_000))
        );
        closed.extend(MonotonicMs(1_000), 45_000);
        assert_eq!(closed.on_timer(at, at), SessionTimer::Rearm(MonotonicMs(46_000)));
    }
}
