//! Requests to the controller, a coordinator or a leader, whose role another broker may take over
//! while the request waits.

use super::{Cluster, Target};
use crate::error::RequestError;
use std::collections::BTreeSet;
use std::time::Duration;
use varve_protocol::backoff::Backoff;

/// How long a response may take before other brokers are asked who serves the target, and the pause
/// until they are asked again. With jitter, because all members of a group wait for the same
/// coordinator.
const LOCATE_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Waits for the response of `broker` to a request that belongs to `target`. When it takes
    /// longer than a second, asks other brokers repeatedly who serves `target`, and fails with
    /// [`RequestError::Moved`] as soon as that is another broker. `response` may take long, and may
    /// include connecting to `broker`.
    ///
    /// Brokers of Kafka in KRaft mode forward requests to the controller, and name a random broker
    /// as the controller. A slow request may then be sent to two of them, as after any other
    /// failure.
    pub(crate) async fn response_unless_moved<T>(
        &self,
        target: Target<'_>,
        broker: i32,
        response: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        let moved = tokio::select! {
            biased;
            response = response => return response,
            moved = self.moved(target, broker) => moved,
        };
        // By here, `response` is dropped, so its request is abandoned.
        self.close_stalled(broker, &moved.to_string());
        Err(moved)
    }

    /// Returns once a broker other than `broker` serves `target`.
    async fn moved(&self, target: Target<'_>, broker: i32) -> RequestError {
        if matches!(target, Target::Any | Target::Broker(_)) {
            return std::future::pending().await;
        }
        let mut interval = Backoff::new(LOCATE_INTERVAL, LOCATE_INTERVAL);
        loop {
            tokio::time::sleep(interval.next(self.jitter())).await;
            // Its own answer would wait behind the late response.
            self.suspect(broker);
            self.forget(target);
            if let Ok(Some(current)) = self.locate(target).await
                && current != broker
            {
                let target = target.to_string();
                return RequestError::Moved {
                    target,
                    previous: broker,
                    broker: current,
                    was_sent: true,
                };
            }
        }
    }

    /// The broker that serves `target`: from the metadata, or from any broker. `None` if there is
    /// none at present, or all do.
    pub(super) async fn locate(&self, target: Target<'_>) -> Result<Option<i32>, RequestError> {
        Ok(match target {
            Target::Any => None,
            Target::Broker(broker) => Some(broker),
            Target::Controller => match self.metadata().controller {
                Some(controller) => Some(controller),
                None => self.refresh(Some(&BTreeSet::new()), false).await?.controller,
            },
            Target::GroupCoordinator(group) => Some(self.coordinator(group).await?),
            Target::TransactionCoordinator(id) => Some(self.transaction_coordinator(id).await?),
            Target::Leader { topic, partition } => {
                let metadata = self.ensure_topic_metadata(BTreeSet::from([topic])).await?;
                metadata.leader(topic, partition)
            }
        })
    }
}
