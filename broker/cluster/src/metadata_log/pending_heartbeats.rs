//! Heartbeats whose responses wait until the quorum has confirmed this controller.
//!
//! A successful response grants a lease: while it lasts, no other broker leads the partitions of
//! the broker (see [`crate::lease`]). Only the current controller may grant that. A controller that
//! was paused may have been replaced without knowing it. So it first asks the quorum whether it
//! still leads, and responds once a majority has confirmed. The question travels with Raft's own
//! heartbeats and costs no extra message. Only the first round of a new controller is sent at once,
//! since brokers without a lease wait for it.

use std::collections::VecDeque;

use tokio::sync::oneshot;
use varve_controller::HeartbeatOutcome;
use varve_protocol::error_code::ErrorCode;

/// Responses that wait. Beyond this, and after a rejection, brokers send another heartbeat.
const WAITING_MAX: usize = 1_024;

type ResponseSender = oneshot::Sender<HeartbeatOutcome>;

/// A question to the quorum: does this broker still lead?
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Round {
    pub number: u64,
    /// Send it now instead of with the next heartbeat.
    pub is_urgent: bool,
}

/// Pending responses, in the order of their rounds. One round runs at a time; later heartbeats wait
/// for the next one.
#[derive(Debug)]
pub(crate) struct PendingHeartbeats {
    waiting: VecDeque<(u64, HeartbeatOutcome, ResponseSender)>,
    /// No round has started since this broker became the controller.
    is_new: bool,
    /// The last round that was started.
    begun: u64,
    /// The last round that a majority has confirmed, or for which no response waits.
    done: u64,
}

impl Default for PendingHeartbeats {
    fn default() -> Self {
        Self { waiting: VecDeque::new(), is_new: true, begun: 0, done: 0 }
    }
}

impl PendingHeartbeats {
    /// Holds the response until a quorum round that starts after this call has completed. Responses
    /// that grant no lease (errors, fenced and sick brokers, shutdowns) are sent at once.
    pub(crate) fn push(
        &mut self,
        response: HeartbeatOutcome,
        wants_shutdown: bool,
        to: ResponseSender,
    ) {
        let grants_lease = response.code == ErrorCode::None && !response.is_fenced;
        if !grants_lease || response.withholds_lease || wants_shutdown {
            send(to, response);
        } else if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back((self.begun + 1, response, to));
        } else {
            send(to, HeartbeatOutcome::rejected(ErrorCode::NotController));
        }
    }

    /// The next round to start, if responses wait for one and none is running.
    pub(crate) fn next_round(&mut self) -> Option<Round> {
        let is_wanted = self.waiting.back().is_some_and(|(round, ..)| *round > self.begun);
        (is_wanted && self.done == self.begun).then(|| {
            self.begun += 1;
            let is_urgent = std::mem::take(&mut self.is_new);
            Round { number: self.begun, is_urgent }
        })
    }

    /// Sends the responses that wait for rounds up to `confirmed`.
    pub(crate) fn respond(&mut self, confirmed: u64) {
        self.done = self.done.max(confirmed);
        while let Some((_, response, to)) =
            self.waiting.pop_front_if(|(round, ..)| *round <= confirmed)
        {
            send(to, response);
        }
    }

    /// Another broker is the controller, or none is.
    pub(crate) fn reject(&mut self) {
        self.done = self.begun;
        self.is_new = true;
        for (_, _, to) in self.waiting.drain(..) {
            send(to, HeartbeatOutcome::rejected(ErrorCode::NotController));
        }
    }
}

fn send(to: ResponseSender, response: HeartbeatOutcome) {
    // The receiver may be gone.
    let _ = to.send(response);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> HeartbeatOutcome {
        let rejected = HeartbeatOutcome::rejected(ErrorCode::None);
        HeartbeatOutcome { is_caught_up: true, is_fenced: false, ..rejected }
    }

    fn ask(pending_heartbeats: &mut PendingHeartbeats) -> oneshot::Receiver<HeartbeatOutcome> {
        let (to, responded) = oneshot::channel();
        pending_heartbeats.push(good(), false, to);
        responded
    }

    #[test]
    fn heartbeats_during_a_round_wait_for_the_next() {
        let mut pending_heartbeats = PendingHeartbeats::default();
        let mut first = ask(&mut pending_heartbeats);
        assert_eq!(pending_heartbeats.next_round(), Some(Round { number: 1, is_urgent: true }));
        let mut second = ask(&mut pending_heartbeats);
        assert_eq!(pending_heartbeats.next_round(), None);
        pending_heartbeats.respond(0);
        assert!(first.try_recv().is_err());
        pending_heartbeats.respond(1);
        assert_eq!(first.try_recv(), Ok(good()));
        assert!(second.try_recv().is_err(), "the round was begun before it asked");
        assert_eq!(pending_heartbeats.next_round(), Some(Round { number: 2, is_urgent: false }));
        pending_heartbeats.respond(2);
        assert_eq!(second.try_recv(), Ok(good()));
        assert_eq!(pending_heartbeats.next_round(), None);
    }

    #[test]
    fn a_former_controller_rejects_pending_heartbeats() {
        let mut pending_heartbeats = PendingHeartbeats::default();
        let mut first = ask(&mut pending_heartbeats);
        assert_eq!(pending_heartbeats.next_round(), Some(Round { number: 1, is_urgent: true }));
        pending_heartbeats.reject();
        assert_eq!(first.try_recv().map(|response| response.code), Ok(ErrorCode::NotController));
        // The broker is elected again. Confirmations of the earlier round do not count for the new
        // term.
        let mut second = ask(&mut pending_heartbeats);
        assert_eq!(pending_heartbeats.next_round(), Some(Round { number: 2, is_urgent: true }));
        pending_heartbeats.respond(1);
        assert!(second.try_recv().is_err());
    }

    #[test]
    fn responses_that_grant_no_lease_are_sent_at_once() {
        let mut pending_heartbeats = PendingHeartbeats::default();
        let rejected = HeartbeatOutcome::rejected(ErrorCode::StaleBrokerEpoch);
        let fenced = HeartbeatOutcome { is_fenced: true, ..good() };
        for (response, wants_shutdown) in [(rejected, false), (fenced, false), (good(), true)] {
            let (to, mut responded) = oneshot::channel();
            pending_heartbeats.push(response, wants_shutdown, to);
            assert_eq!(responded.try_recv(), Ok(response));
        }
        assert_eq!(pending_heartbeats.next_round(), None);
    }
}
