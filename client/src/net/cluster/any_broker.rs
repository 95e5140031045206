//! Requests that any broker can answer, and the order in which brokers are tried.

use super::super::address::Address;
use super::super::connection::Connection;
use super::super::erased::ErasedRequest;
use super::{Answer, Cluster, Lane, Peer, cluster_id, request_over};
use crate::clock;
use crate::error::{ConnectError, RequestError};
use futures_core::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use varve_dns::{ATTEMPT_DELAY, race};

/// How long other brokers are preferred after one did not respond. A stopped or partitioned broker
/// costs at most one short delay in this time, and a broker that responds again is used again soon.
const SUSPECT_DURATION: Duration = Duration::from_secs(3);

/// The longest wait before another broker is asked. Applies to clusters that respond slowly.
const ATTEMPT_DELAY_MAX: Duration = Duration::from_secs(1);

/// How soon a broker is likely to respond, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    Open,
    Unknown,
    /// The next attempt has to wait.
    Failed,
    /// It did not respond recently.
    Silent,
}

impl Cluster {
    /// Returns a connection to the first broker that responds.
    pub(super) async fn any_connection(&self) -> Result<Arc<Connection>, RequestError> {
        self.first_success(|connection| std::future::ready(Ok(connection))).await
    }

    /// Sends a request to any broker, and to further ones while there is no response. Returns the
    /// first response. The request must be idempotent.
    pub(super) fn ask_any<'a>(
        &'a self,
        request: &'a dyn ErasedRequest,
    ) -> BoxFuture<'a, Result<Answer, RequestError>> {
        let asking = move |connection| async move {
            let start = clock::now();
            let answer = request_over(connection, request).await;
            answer.map(|answer| (answer, clock::now() - start))
        };
        Box::pin(async move {
            let (answer, response_time) = self.first_success(asking).await?;
            *self.response_time.lock() = response_time;
            Ok(answer)
        })
    }

    /// Connects to brokers one after the other, without waiting for those that are late, until
    /// `attempt` succeeds with one. Marks the late ones as suspect.
    async fn first_success<T, F>(
        &self,
        attempt: impl Fn(Arc<Connection>) -> F,
    ) -> Result<T, RequestError>
    where
        F: Future<Output = Result<T, RequestError>>,
    {
        let candidates = self.candidates();
        let attempt = &attempt;
        let attempts: Vec<_> = candidates
            .iter()
            .map(|(peer, address)| async move {
                let connection = self.slot_connection(peer, Lane::Shared, address).await?;
                attempt(connection).await
            })
            .collect();
        let on_late = |index: usize| {
            if let Peer::Broker(broker) = candidates[index].0 {
                self.suspect(broker);
            }
        };
        let delay = attempt_delay(*self.response_time.lock());
        let raced = race(attempts, delay, on_late).await;
        raced.map_err(|errors| combine_errors(&candidates, &self.bootstrap, errors))
    }

    /// All brokers, those that are likely to respond soon first, and the bootstrap addresses that
    /// are none of theirs.
    fn candidates(&self) -> Vec<(Peer, Address)> {
        let metadata = self.metadata();
        let mut candidates: Vec<(Peer, Address)> = metadata
            .brokers
            .iter()
            .map(|(id, broker)| (Peer::Broker(*id), broker.address.clone()))
            .collect();
        if !candidates.is_empty() {
            let first = self.random() % candidates.len() as u64;
            candidates.rotate_left(usize::try_from(first).expect("it is below a length"));
        }
        candidates.sort_by_cached_key(|(peer, _)| self.readiness(peer));
        for address in &self.bootstrap {
            if candidates.iter().all(|(_, known)| known != address) {
                candidates.push((Peer::Bootstrap(address.clone()), address.clone()));
            }
        }
        candidates
    }

    /// Records that a broker does not respond, or cannot serve a request that others may serve.
    /// Other brokers are preferred for [`SUSPECT_DURATION`].
    pub(crate) fn suspect(&self, broker: i32) {
        self.suspects.lock().insert(broker, clock::now() + SUSPECT_DURATION);
    }

    fn is_suspect(&self, broker: i32) -> bool {
        self.suspects.lock().get(&broker).is_some_and(|until| *until > clock::now())
    }

    fn readiness(&self, peer: &Peer) -> Readiness {
        if matches!(peer, Peer::Broker(broker) if self.is_suspect(*broker)) {
            return Readiness::Silent;
        }
        let slot = self.slots.lock().get(&(peer.clone(), Lane::Shared)).map(Arc::clone);
        let Some(slot) = slot else { return Readiness::Unknown };
        let Ok(state) = slot.try_lock() else { return Readiness::Unknown };
        match &state.connection {
            Some(connection) if connection.is_closed() => Readiness::Failed,
            Some(connection) if connection.has_abandoned_request() => Readiness::Silent,
            Some(_) => Readiness::Open,
            None if state.retry_at.is_some() => Readiness::Failed,
            None => Readiness::Unknown,
        }
    }
}

/// How long to wait for one broker before the next one is asked: twice the latest response time.
/// With a fixed delay, every request would go to several brokers of a cluster that is far away or
/// overloaded.
fn attempt_delay(response_time: Duration) -> Duration {
    (response_time * 2).clamp(ATTEMPT_DELAY, ATTEMPT_DELAY_MAX)
}

/// One error for all brokers. The error of a broker that was reached, or of the only one, says more
/// than a list. The cluster counts as replaced only if a bootstrap address leads to another one.
fn combine_errors(
    candidates: &[(Peer, Address)],
    bootstrap: &[Address],
    errors: Vec<RequestError>,
) -> RequestError {
    let hint = errors.iter().filter_map(RequestError::hint).min();
    let is_only = errors.len() == 1;
    let mut tried = Vec::with_capacity(errors.len());
    let mut faulty = Vec::new();
    for ((_, address), error) in candidates.iter().zip(errors) {
        let error = match error {
            RequestError::Connect(error) if !bootstrap.contains(address) => {
                cluster_id::as_unreachable(error).into()
            }
            error => error,
        };
        let reason = match error {
            error @ RequestError::Connect(ConnectError::Token { .. }) => return error,
            error if error.is_refused() => return error,
            RequestError::Connect(ConnectError::BrokerFaults { faulty: found, .. }) => {
                faulty.extend(found);
                continue;
            }
            RequestError::Connect(ConnectError::Unreachable { reason, .. }) => reason,
            RequestError::Connect(error) if !is_only => error.to_string(),
            error => return error,
        };
        tried.push((address.to_string(), reason));
    }
    if !faulty.is_empty() {
        return RequestError::Connect(ConnectError::BrokerFaults { faulty, others: tried });
    }
    RequestError::Connect(ConnectError::NoBroker { tried, hint })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_cluster_is_given_more_time() {
        let delay_ms = |ms| attempt_delay(Duration::from_millis(ms)).as_millis();
        assert_eq!([0, 5, 300, 20_000].map(delay_ms), [250, 250, 600, 1_000]);
    }
}
