//! Delays responses that would name a leader whose process has probably died.
//!
//! When a connection breaks, a client asks another broker for the leader at once. The cluster has
//! not elected a new leader by then. If the response names the dead one, many clients, among them
//! librdkafka, wait for a second before they retry. A response that is delayed by some milliseconds
//! can name the new leader.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_metadata::MetadataImage;
use varve_protocol::vocabulary::BrokerId;

use crate::broker::Broker;

/// The maximum delay of a response. It is short, because later responses of the same connection
/// have to wait too.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_millis(300);
/// How often to check for a new leader, in addition to each change of the metadata.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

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
