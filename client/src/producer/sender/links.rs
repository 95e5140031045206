//! The connections to the leaders: how many requests each has in flight, and since when it waits for a response.

use crate::clock::Instant;
use crate::net::Connection;
use crate::producer::accumulator::Accumulator;
use crate::producer::schedule::QueueKey;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// A broker that has not responded for this long may have lost its partitions to other leaders.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval of metadata requests while a broker does not respond.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The wait after a failed connection. An address that is not known fails at once.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// The connection for one lane to a broker.
#[derive(Debug, Default)]
pub(super) struct Link {
    connection: Option<Arc<Connection>>,
    /// An attempt to connect is under way.
    connecting_since: Option<Instant>,
    /// No attempt before this.
    connect_at: Option<Instant>,
    /// Oldest first. Responses come in this order.
    in_flight: VecDeque<InFlight>,
    /// While a response is late: when to refresh the metadata again.
    check_at: Option<Instant>,
    /// The changes of leaders that the last check saw.
    leader_changes: u64,
}

#[derive(Debug)]
struct InFlight {
    number: u64,
    /// When it was sent, or when the broker last responded.
    since: Instant,
    keys: Vec<QueueKey>,
}

/// What follows from the wait for a response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ResponseCheck {
    /// The response is not late. The next check is at this time, if there is one.
    Wait(Option<Instant>),
    /// The response is late: the metadata has to be refreshed. The next check is at this time.
    Late(Instant),
    /// The response is late, and another broker leads a partition that it is about.
    Moved,
}

impl Link {
    pub(super) fn is_connected(&self) -> bool {
        self.connection.as_ref().is_some_and(|connection| !connection.is_closed())
    }

    pub(super) fn can_take(&self, in_flight_max: usize) -> bool {
        self.in_flight.len() < in_flight_max && self.is_connected()
    }

    /// The connection, which may have closed since.
    pub(super) fn connection(&self) -> Option<&Arc<Connection>> {
        self.connection.as_ref()
    }

    pub(super) fn requests_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Begins an attempt to connect, unless there is a connection or an attempt. Otherwise returns when the next one
    /// may begin, if time is what it waits for.
    pub(super) fn begin_connecting(&mut self, now: Instant) -> Result<(), Option<Instant>> {
        if self.connecting_since.is_some() || self.is_connected() {
            return Err(None);
        }
        if let Some(connect_at) = self.connect_at.filter(|at| now < *at) {
            return Err(Some(connect_at));
        }
        self.connecting_since = Some(now);
        Ok(())
    }

    /// The attempt to connect has ended.
    pub(super) fn on_connected(&mut self, connection: Option<Arc<Connection>>, now: Instant) {
        self.connect_at = connection.is_none().then(|| now + RECONNECT_INTERVAL);
        self.connecting_since = None;
        self.connection = connection;
    }

    pub(super) fn on_sent(&mut self, number: u64, keys: Vec<QueueKey>, now: Instant) {
        self.in_flight.push_back(InFlight { number, since: now, keys });
    }

    pub(super) fn on_response(&mut self, number: u64, now: Instant) {
        self.in_flight.retain(|request| request.number != number);
        // A slow broker that responds is not silent.
        for request in &mut self.in_flight {
            request.since = request.since.max(now);
        }
    }

    /// Drops the connection. The next request opens another one.
    pub(super) fn forget_connection(&mut self) {
        self.connection = None;
    }

    /// Ends the connection. The requests in flight fail.
    pub(super) fn close(&mut self, reason: &str) {
        if let Some(connection) = self.connection.take() {
            connection.close(reason);
        }
    }

    /// Checks whether `broker` responds. While it does not, metadata from other brokers shows which one leads its
    /// partitions. `is_wanted` says whether batches wait for a connection.
    pub(super) fn check_response(
        &mut self,
        broker: i32,
        is_wanted: bool,
        accumulator: &Accumulator,
        now: Instant,
    ) -> ResponseCheck {
        let connecting_since = self.connecting_since.filter(|_| is_wanted);
        let requested_since = self.in_flight.front().map(|request| request.since);
        let Some(since) = connecting_since.into_iter().chain(requested_since).min() else {
            self.check_at = None;
            return ResponseCheck::Wait(None);
        };
        let late_at = since + RESPONSE_TIMEOUT;
        if now < late_at {
            return ResponseCheck::Wait(Some(late_at));
        }
        let check_at = self.check_at.filter(|at| now < *at);
        if let Some(check_at) = check_at
            && self.leader_changes == accumulator.leader_changes
        {
            return ResponseCheck::Wait(Some(check_at));
        }
        self.leader_changes = accumulator.leader_changes;
        // A late response delays all later ones.
        let mut keys = self.in_flight.iter().flat_map(|request| &request.keys);
        if keys.any(|key| accumulator.leader(*key).is_some_and(|leader| leader != broker)) {
            return ResponseCheck::Moved;
        }
        if let Some(check_at) = check_at {
            return ResponseCheck::Wait(Some(check_at));
        }
        let check_at = now + LEADER_CHECK_INTERVAL;
        self.check_at = Some(check_at);
        ResponseCheck::Late(check_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::config::ProducerConfig;
    use crate::net::test_topic;

    #[test]
    fn a_late_response_is_given_up_once_another_broker_leads() {
        let backoff = varve_protocol::backoff::Backoff::new(Duration::ZERO, Duration::ZERO);
        let config = ProducerConfig::default();
        let mut accumulator = Accumulator::new(&config, backoff, 1, Arc::default(), 7);
        accumulator.set_topic(&Arc::new(test_topic("t", &[Some(1), Some(1)])));
        let start = clock::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut link = Link::default();
        let mut check = |accumulator: &Accumulator, now_ms, expected: ResponseCheck| {
            let found = link.check_response(1, true, accumulator, after(now_ms));
            assert_eq!(found, expected, "after {now_ms} ms");
            if now_ms == 0 {
                link.on_sent(1, vec![(0, 0)], start);
                link.on_sent(2, vec![(0, 1)], start);
            }
        };
        check(&accumulator, 0, ResponseCheck::Wait(None));
        check(&accumulator, 500, ResponseCheck::Wait(Some(after(1_000))));
        check(&accumulator, 1_000, ResponseCheck::Late(after(1_200)));
        check(&accumulator, 1_100, ResponseCheck::Wait(Some(after(1_200))));
        accumulator.set_topic(&Arc::new(test_topic("t", &[None, None])));
        check(&accumulator, 1_100, ResponseCheck::Wait(Some(after(1_200))));
        check(&accumulator, 1_200, ResponseCheck::Late(after(1_400)));
        accumulator.set_topic(&Arc::new(test_topic("t", &[None, Some(2)])));
        check(&accumulator, 1_300, ResponseCheck::Moved);
    }

    #[test]
    fn a_response_restarts_the_wait_for_the_next_one() {
        let start = clock::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut link = Link::default();
        link.on_sent(1, vec![(0, 0)], start);
        link.on_sent(2, vec![(0, 1)], start);
        link.on_response(1, after(900));
        let backoff = varve_protocol::backoff::Backoff::new(Duration::ZERO, Duration::ZERO);
        let accumulator =
            Accumulator::new(&ProducerConfig::default(), backoff, 1, Arc::default(), 7);
        let check = link.check_response(1, false, &accumulator, after(1_000));
        assert_eq!(check, ResponseCheck::Wait(Some(after(1_900))));
    }

    #[test]
    fn one_attempt_to_connect_runs_at_a_time() {
        let now = clock::now();
        let mut link = Link::default();
        assert_eq!(link.begin_connecting(now), Ok(()));
        assert_eq!(link.begin_connecting(now), Err(None));
        link.on_connected(None, now);
        let connect_at = now + RECONNECT_INTERVAL;
        assert_eq!(link.begin_connecting(now), Err(Some(connect_at)));
        assert_eq!(link.begin_connecting(connect_at), Ok(()));
    }
}
