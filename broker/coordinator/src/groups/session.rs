//! Decides how often a member sends heartbeats, and when it is dead: after its session timeout, or
//! soon after its connection has closed.
//!
//! A closed connection can also mean that the network has failed. A member is therefore removed early
//! only if it alone has lost its connection, and another member has been alive since.

use std::collections::BTreeMap;
use std::ops::Bound;

use varve_protocol::vocabulary::MonotonicMs;

use super::ids::{ConnectionId, MemberId};

/// A member whose connection has closed gets two of its heartbeat intervals, and at least this long.
const RECONNECT_MS_MIN: i64 = 2_000;
/// How often a disconnected member is checked while no other member could take over.
const TAKEOVER_CHECK_MS: i64 = 500;
/// The default of all classic clients. It applies until the interval of a member was measured.
const CLASSIC_INTERVAL_MS: i64 = 3_000;
/// If a heartbeat or a timer is this late, the coordinator may have stalled. Clients close their
/// connections then, so a closed one is no sign of a dead member.
const STALL_MS_MIN: i64 = 1_000;
/// librdkafka uses the interval as the timeout of a heartbeat. So no interval is shorter than this,
/// or than [`SETUP_FACTOR`] times the setup of the member's connection.
const INTERVAL_MS_MIN: i64 = 100;
/// A setup takes at least one round trip.
const SETUP_FACTOR: i64 = 4;
/// Kafka's interval. A network that needs a longer one does not work with Kafka either.
const DISTANT_INTERVAL_MS: i64 = 5_000;
/// Each new connection doubles the shortest interval of a member, until one has lasted this long.
const STEADY_CONNECTION_MS: i64 = 60_000;
/// Kafka's default session timeout. A running member finds a new coordinator within this time.
const ABSENCE_MS_MIN: i64 = 45_000;

/// A deadline that moves often, behind a timer that is armed seldom.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemberSession {
    /// When this coordinator has learned of the member.
    began_at: Option<MonotonicMs>,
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
    /// When its connection last closed, and how long it could take to return. Stays after it has returned.
    outage: Option<Outage>,
    /// The changes of its connection since one was steady, and the time of the last.
    reconnects: (u32, MonotonicMs),
    heartbeat_at: Option<MonotonicMs>,
    /// The last two times between heartbeats.
    gaps_ms: Option<[i64; 2]>,
    /// The interval that the coordinator has asked for. Classic members choose their own.
    interval_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    began_at: MonotonicMs,
    return_ms: i64,
}

/// A client connection has closed.
#[derive(Clone, Copy, Debug)]
pub struct Disconnect {
    pub connection: ConnectionId,
    /// How long the client took for its versions and its login.
    pub setup_ms: i64,
}

/// What the rest of a group shows about a member without a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherMembers {
    /// None has been alive since.
    Silent,
    /// One can take over.
    Alive,
    /// One has lost its connection at about the same time.
    Disconnected,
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
        self.began_at.get_or_insert(now);
        self.renewed_at = now;
        self.deadline = now.after(timeout_ms);
        self.early_deadline = None;
        self.arm(self.deadline)
    }

    /// Whether the member has used a connection that it opened after this one.
    pub(crate) fn has_newer_connection(&self, connection: ConnectionId) -> bool {
        self.newest_connection > connection
    }

    /// Whether this entry of the timer counts.
    pub(crate) fn awaits(&self, entry: MonotonicMs) -> bool {
        self.armed == Some(entry)
    }

    /// Whether the session is shortened, because its connection has closed.
    pub(crate) fn is_shortened(&self) -> bool {
        self.early_deadline.is_some()
    }

    /// Whether the member has sent this coordinator a SyncGroup or a heartbeat.
    pub(crate) fn has_arrived(&self) -> bool {
        self.connection.is_some() || self.heartbeat_at.is_some()
    }

    /// Whether the member's last heartbeat arrived on this connection.
    pub(crate) fn has_connection(&self, connection: ConnectionId) -> bool {
        self.connection == Some(connection)
    }

    /// Whether the connection has closed, or the member has had time to reach this coordinator.
    pub(crate) fn is_gone(&self, now: MonotonicMs) -> bool {
        self.connection.is_none()
            && (self.outage.is_some() || self.silence_ms(now) >= ABSENCE_MS_MIN)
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
        self.reconnects = self.reconnects_with(now, connection);
        self.note_connection(connection);
        self.interval_ms = interval_ms;
    }

    /// The shortest interval for a member whose heartbeat has just arrived on `connection`.
    pub(crate) fn interval_ms_min(
        &self,
        now: MonotonicMs,
        connection: ConnectionId,
        setup_ms: i64,
    ) -> i64 {
        let (reconnects, _) = self.reconnects_with(now, connection);
        let nearby_ms = (SETUP_FACTOR * setup_ms).max(INTERVAL_MS_MIN);
        nearby_ms.saturating_mul(2_i64.saturating_pow(reconnects)).min(DISTANT_INTERVAL_MS)
    }

    fn reconnects_with(&self, now: MonotonicMs, connection: ConnectionId) -> (u32, MonotonicMs) {
        let (count, at) = self.reconnects;
        let count = if now - at < STEADY_CONNECTION_MS { count } else { 0 };
        let is_new = self.interval_ms.is_some() && connection > self.newest_connection;
        if is_new { (count.saturating_add(1), now) } else { (count, at) }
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

    /// Shortens the session if this was the connection of a dynamic member. Returns a timer to arm.
    pub(crate) fn on_disconnected(
        &mut self,
        now: MonotonicMs,
        Disconnect { connection, setup_ms }: Disconnect,
        is_static: bool,
    ) -> Option<MonotonicMs> {
        self.connection.take_if(|current| *current == connection)?;
        let expected_ms = self.interval_ms.unwrap_or(CLASSIC_INTERVAL_MS);
        let [older_ms, last_ms] = self.gaps_ms.unwrap_or([expected_ms; 2]);
        let longest_ms = older_ms.max(last_ms).max(self.silence_ms(now));
        let interval_ms = self.interval_ms.unwrap_or(0).max(longest_ms);
        let return_ms = reconnect_ms(setup_ms).max(2 * interval_ms);
        self.outage = Some(Outage { began_at: now, return_ms });
        if is_static || longest_ms > 2 * expected_ms + STALL_MS_MIN {
            return None;
        }
        let deadline = now.after(return_ms);
        self.early_deadline = Some(deadline);
        self.arm(deadline)
    }

    /// `others` has the session of each other member, and whether that waits for a response.
    pub(crate) fn compare<'a>(
        &self,
        now: MonotonicMs,
        others: impl Iterator<Item = (&'a Self, bool)>,
    ) -> OtherMembers {
        let is_due = self.early_deadline.is_some_and(|at| at <= now);
        let mut found = OtherMembers::Silent;
        let Some(own) = self.outage.filter(|_| is_due) else { return found };
        for (other, is_waiting) in others {
            // A member that has joined after an outage shows that the network worked.
            let is_shared = |outage: Outage| {
                outage.began_at.after(outage.return_ms) >= own.began_at
                    && self.began_at.max(other.began_at) <= Some(outage.began_at.min(own.began_at))
            };
            if other.outage.is_some_and(is_shared) {
                return OtherMembers::Disconnected;
            }
            if is_waiting || (other.connection.is_some() && other.renewed_at > own.began_at) {
                found = OtherMembers::Alive;
            }
        }
        found
    }

    fn arm(&mut self, at: MonotonicMs) -> Option<MonotonicMs> {
        if self.armed.is_some_and(|armed| armed <= at) {
            return None;
        }
        self.armed = Some(at);
        self.armed
    }

    /// A timer entry came due. `others` is the result of [`Self::compare`].
    pub(crate) fn on_timer(
        &mut self,
        entry: MonotonicMs,
        now: MonotonicMs,
        others: OtherMembers,
    ) -> SessionTimer {
        if self.armed != Some(entry) {
            return SessionTimer::Stale;
        }
        self.early_deadline = match (self.early_deadline, others) {
            (Some(at), _) if at > now => Some(at),
            (Some(at), _) if now - at > STALL_MS_MIN => None,
            (Some(at), OtherMembers::Alive) => Some(at),
            (Some(_), OtherMembers::Silent) => Some(now.after(TAKEOVER_CHECK_MS)),
            (None, _) | (_, OtherMembers::Disconnected) => None,
        };
        let deadline = self.early_deadline.map_or(self.deadline, |at| at.min(self.deadline));
        self.armed = Some(deadline).filter(|at| *at > now);
        self.armed.map_or(SessionTimer::Expired, SessionTimer::Rearm)
    }
}

/// The other members, beginning after `id`. If many are disconnected, each search then ends at the
/// next of them, so all searches together visit each member once.
pub(crate) fn members_after<'a, M>(
    members: &'a BTreeMap<MemberId, M>,
    id: &MemberId,
) -> impl Iterator<Item = &'a M> + use<'a, M> {
    let later = members.range::<MemberId, _>((Bound::Excluded(id), Bound::Unbounded));
    later.chain(members.range::<MemberId, _>(..id)).map(|(_, member)| member)
}

/// How long a client may take to find its broker again, and to log in.
#[must_use]
pub fn reconnect_ms(setup_ms: i64) -> i64 {
    (2 * SETUP_FACTOR * setup_ms).max(RECONNECT_MS_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: ConnectionId = ConnectionId(1);

    fn nearby(connection: ConnectionId) -> Disconnect {
        Disconnect { connection, setup_ms: 1 }
    }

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
            let at = session(heartbeats_ms, interval_ms).on_disconnected(
                MonotonicMs(closed_ms),
                nearby(OWN),
                false,
            );
            assert_eq!(at, expected.map(MonotonicMs), "{heartbeats_ms:?}");
        }
        assert_eq!(
            session(&[0], None).on_disconnected(MonotonicMs(0), nearby(ConnectionId(2)), false),
            None
        );
    }

    /// Regression: a group counted as unused before its member had found the restarted broker.
    #[test]
    fn a_member_is_gone_only_after_a_close_or_a_long_silence() {
        let mut restored = MemberSession::default();
        restored.extend(MonotonicMs(1_000), 1_800_000);
        assert!(!restored.is_gone(MonotonicMs(45_999)));
        assert!(restored.is_gone(MonotonicMs(46_000)));

        let mut connected = session(&[0], None);
        assert!(!connected.is_gone(MonotonicMs(46_000)));
        connected.on_disconnected(MonotonicMs(1), nearby(OWN), true);
        assert!(connected.is_gone(MonotonicMs(1)));
    }

    #[test]
    fn a_connection_stays_older_after_a_close_or_a_late_heartbeat() {
        let newer = ConnectionId(2);
        let mut session = MemberSession::default();
        session.on_heartbeat(MonotonicMs(0), newer, None);
        session.on_disconnected(MonotonicMs(0), nearby(newer), false);
        assert!(session.has_newer_connection(OWN));
        session.on_heartbeat(MonotonicMs(0), OWN, None);
        assert!(session.has_newer_connection(OWN));
        assert!(!session.has_newer_connection(newer));
    }

    #[test]
    fn a_return_or_a_stalled_coordinator_restores_the_whole_session() {
        let mut closed = session(&[0], Some(400));
        let at = closed.on_disconnected(MonotonicMs(0), nearby(OWN), false).unwrap();
        assert_eq!({ closed }.on_timer(at, at, OtherMembers::Alive), SessionTimer::Expired);
        assert_eq!(
            { closed }.on_timer(at, at.after(3_000), OtherMembers::Alive),
            SessionTimer::Rearm(MonotonicMs(45_000))
        );
        closed.extend(MonotonicMs(1_000), 45_000);
        assert_eq!(
            closed.on_timer(at, at, OtherMembers::Alive),
            SessionTimer::Rearm(MonotonicMs(46_000))
        );
    }

    /// Regression: a proxy that restarted cost every member its partitions.
    #[test]
    fn a_member_is_removed_early_only_if_it_alone_is_gone_and_another_is_alive() {
        let check = |others: &[MemberSession], expected| {
            let mut closed = session(&[0, 9_200, 9_600, 10_000], Some(400));
            let at = closed.on_disconnected(MonotonicMs(10_000), nearby(OWN), false).unwrap();
            let others = closed.compare(at, others.iter().map(|other| (other, false)));
            assert_eq!(closed.on_timer(at, at, others), expected);
        };
        let closed_at = |ms, is_static| {
            let mut other = session(&[0, ms - 800, ms - 400, ms], Some(400));
            other.on_disconnected(MonotonicMs(ms), nearby(OWN), is_static);
            other
        };
        let alive = session(&[10_400], Some(400));
        let again = SessionTimer::Rearm(MonotonicMs(12_500));
        let whole = SessionTimer::Rearm(MonotonicMs(55_000));
        check(&[], again);
        check(&[session(&[9_900], Some(400))], again);
        check(&[alive], SessionTimer::Expired);
        check(&[alive, closed_at(5_000, false)], SessionTimer::Expired);
        check(&[alive, closed_at(9_000, false)], whole);
        check(&[alive, closed_at(11_000, true)], whole);
        let mut successor = session(&[10_500], Some(400));
        successor.on_disconnected(MonotonicMs(11_000), nearby(OWN), false);
        check(&[alive, successor], SessionTimer::Expired);
        check(&[successor], again);
    }

    /// Regression: librdkafka gave up each heartbeat at a round trip of 600 ms.
    #[test]
    fn the_interval_follows_the_setup_and_grows_with_new_connections() {
        let mut session = session(&[0], Some(400));
        let now = MonotonicMs(0);
        assert_eq!(
            [1, 600, 2_400].map(|ms| session.interval_ms_min(now, OWN, ms)),
            [100, 2_400, 5_000]
        );
        for (connection, expected_ms) in [(2, 200), (2, 200), (3, 400)] {
            assert_eq!(session.interval_ms_min(now, ConnectionId(connection), 1), expected_ms);
            session.on_heartbeat(now, ConnectionId(connection), Some(400));
        }
        assert_eq!(session.interval_ms_min(now.after(60_000), ConnectionId(3), 1), 100);
    }
}
