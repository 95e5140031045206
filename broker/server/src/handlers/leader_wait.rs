//! Delays responses that would name a leader whose process has probably died.
//!
//! When a connection breaks, a client asks another broker for the leader at once. The cluster has
//! not elected a new leader by then. If the response names the dead one, many clients, among them
//! librdkafka, wait for a second before they retry. A response that is delayed by some milliseconds
//! can name the new leader.
//!
//! The client may see the end of the process before this broker does. It then repeats its request at
//! once, and this broker pings the leaders before it responds.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::BrokerId;

use crate::broker::Broker;

/// The maximum delay of a response. It is short, because later responses of the same connection
/// have to wait too.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_millis(300);
/// How often to check for a new leader, in addition to each change of the metadata.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A request repeats an earlier one if it follows within this time.
const REPETITION_INTERVAL: Duration = Duration::from_millis(20);
/// The connections of a process that has died break within this time.
const PING_TIMEOUT: Duration = Duration::from_millis(50);

/// The Metadata requests of one connection.
#[derive(Debug, Default)]
pub(crate) struct Repetitions {
    last_at: Option<Instant>,
    was_repeated: bool,
}

impl Repetitions {
    /// Returns whether this is the second request of a burst. Later ones cause no more pings.
    pub(crate) fn on_request(&mut self, now: Instant) -> bool {
        let is_repeated =
            self.last_at.replace(now).is_some_and(|at| now - at < REPETITION_INTERVAL);
        !std::mem::replace(&mut self.was_repeated, is_repeated) && is_repeated
    }
}

/// Returns when each of these brokers has responded, or its connection has broken.
pub(crate) async fn ping_leaders(broker: &Broker, mut leaders: BTreeSet<BrokerId>) {
    let Some(forwarder) = &broker.forwarder else { return };
    leaders.remove(&broker.metadata.broker_id());
    join_all(leaders.into_iter().map(|leader| forwarder.peers().ping(leader, PING_TIMEOUT))).await;
}

/// Waits until the response no longer depends on a broker that has probably died. `concerns`
/// returns whether it depends on one of the given brokers.
pub(crate) async fn wait_for_new_leader(
    broker: &Broker,
    concerns: impl Fn(&MetadataImage, &BTreeSet<BrokerId>) -> bool,
) {
    let Some(forwarder) = &broker.forwarder else { return };
    let is_leader_suspected = || {
        let recently_disconnected = forwarder.peers().recently_disconnected();
        !recently_disconnected.is_empty()
            && concerns(&broker.metadata.load(), &recently_disconnected)
    };
    if !is_leader_suspected() {
        return;
    }
    let mut updates = broker.metadata.subscribe();
    let over = async {
        while is_leader_suspected() {
            let _ = tokio::time::timeout(CHECK_INTERVAL, updates.recv()).await;
        }
    };
    // After the timeout, respond with the current metadata.
    let _ = tokio::time::timeout(LEADER_WAIT_TIMEOUT, over).await;
}
