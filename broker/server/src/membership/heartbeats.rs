//! Sends heartbeats to the controller.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use varve_controller::{SessionTimeout, disk_fault};
use varve_metadata::BrokerFault;
use varve_net::peers::Peers;
use varve_partition::cluster_clock::{ClusterClock, time_in_message};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::broker_heartbeat::LogSize;
use varve_protocol::messages::{
    BrokerHeartbeatRequest, BrokerHeartbeatResponse, BrokerRegistrationRequest,
};
use varve_runtime::clock;

use super::decide;
use super::log_sizes::LogSizes;
use super::registration::{REQUEST_TIMEOUT, ask_registration};
use crate::broker::Broker;

/// The interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// The interval while the broker is fenced. It is unfenced once its heartbeats show that it has
/// caught up.
const FENCED_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(40);
/// If a sync has run for this long, the metadata thread may be blocked too.
const BLOCKED_MS_MIN: i64 = 400;

/// Sends heartbeats until the broker stops. A delayed registration of an earlier process may
/// replace the one of this process. In that case this broker registers again.
pub(super) async fn send_heartbeats(
    broker: Arc<Broker>,
    peers: Peers,
    registration: BrokerRegistrationRequest,
    mut stopped: watch::Receiver<bool>,
) {
    let mut beats = tokio::time::interval(HEARTBEAT_INTERVAL);
    beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let metadata = &broker.metadata;
    let mut controllers = metadata.watch_controller();
    let mut is_fenced = false;
    let mut is_clock_wrong = false;
    let mut log_sizes = LogSizes::default();
    loop {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            _ = beats.tick() => {}
            () = tokio::time::sleep(FENCED_HEARTBEAT_INTERVAL), if is_fenced => {}
            // A new controller receives a heartbeat at once.
            Ok(()) = controllers.changed() => log_sizes = LogSizes::default(),
        }
        // If this fails, the next heartbeat tries again.
        if peers.epoch().is_none() {
            let _ = ask_registration(metadata, &peers, &registration).await;
        }
        let must_hand_over = broker.must_hand_over();
        if must_hand_over {
            broker.lease.give_up();
        }
        let sent_at = clock::monotonic();
        let logs = log_sizes.next(&broker.partitions, sent_at);
        let response = send_heartbeat(&broker, &peers, must_hand_over, logs).await;
        update_suspension(&broker, response.as_ref());
        let Some(response) = response.filter(|response| response.error_code == 0) else { continue };
        let cluster_time = time_in_message(response.cluster_time_ms);
        metadata.clock().on_response(cluster_time, clock::monotonic());
        is_clock_wrong = log_clock_change(metadata.clock(), is_clock_wrong);
        is_fenced = response.is_fenced;
        if is_fenced {
            broker.lease.on_fenced(clock::monotonic());
            // The controller has already acted on the cause of late pings.
            broker.health_samples.lock().retain_peers(&[]);
        } else if !response.withholds_lease {
            broker.lease.on_heartbeat_response(sent_at, response.lease_ms);
            check_round_trip(&broker, clock::monotonic() - sent_at, response.lease_ms);
            metadata.lease().on_granted(response.commit_index, sent_at);
            metadata.lease().on_applied(metadata.applied_index());
        }
    }
}

/// Warns when the lease becomes too short for the network.
fn check_round_trip(broker: &Broker, took_ms: i64, lease_ms: i64) {
    let was_too_short = broker.lease.is_too_short();
    broker.lease.note_round_trip(took_ms, lease_ms);
    if broker.lease.is_too_short() && !was_too_short {
        tracing::warn!(
            took_ms,
            lease_ms,
            "failed to renew the lease in time, so consumers wait for offsets. If the network is \
             always this slow, raise broker.session.timeout.ms"
        );
    }
}

/// A broker with a hung or failed disk cannot apply new metadata, so it would keep its clients waiting, or
/// name old leaders. It disconnects them instead, and they ask other brokers for the new leaders.
fn update_suspension(broker: &Broker, response: Option<&BrokerHeartbeatResponse>) {
    let was_suspended = *broker.is_suspended.borrow();
    let accepted = response.filter(|response| response.error_code == 0);
    let is_behind = accepted.map_or(was_suspended, |response| !response.is_caught_up);
    let is_hung = disk_fault(&broker.health_report()) == Some(BrokerFault::HungDisk);
    // Each sync of a very slow disk finishes at last, but the broker still has old leaders then.
    let is_suspended = is_behind && (is_hung || was_suspended || broker.must_hand_over());
    if is_suspended == was_suspended {
        return;
    }
    broker.is_suspended.send_replace(is_suspended);
    if is_suspended {
        tracing::error!("disconnecting all clients, because the disk hangs or has failed");
    } else {
        tracing::info!("disk works again, accepting clients");
    }
}

/// Returns whether the wall clock is wrong, and logs it if that has changed.
fn log_clock_change(cluster: &ClusterClock, was_wrong: bool) -> bool {
    let now = clock::both();
    let is_wrong = cluster.is_wrong(now);
    let skew_ms = cluster.skew_ms(now);
    match (was_wrong, is_wrong) {
        (false, true) => tracing::error!(
            skew_ms,
            "paused compaction and all expiry by time, because the clock does not agree with a \
             majority of the brokers. Synchronize the clocks of all brokers"
        ),
        (true, false) => tracing::info!(skew_ms, "resumed compaction and expiry by time"),
        _ => {}
    }
    is_wrong
}

/// Sends one heartbeat to the controller. Returns the response if there is one in time.
pub(super) async fn send_heartbeat(
    broker: &Broker,
    peers: &Peers,
    want_shut_down: bool,
    logs: Vec<LogSize>,
) -> Option<BrokerHeartbeatResponse> {
    let metadata = &broker.metadata;
    let request = BrokerHeartbeatRequest {
        broker_id: metadata.broker_id().0,
        broker_epoch: peers.epoch(),
        current_metadata_offset: i64::try_from(metadata.applied_index()).unwrap_or(i64::MAX),
        want_shut_down,
        wall_ms: clock::wall().0,
        health: broker.health_report(),
        logs,
        ..BrokerHeartbeatRequest::default()
    };
    let own = metadata.broker_id();
    if request.health.has_failed || request.health.unfinished_sync_ms >= BLOCKED_MS_MIN {
        // The metadata thread cannot store a new term, so it may not know the controller.
        let status = metadata.quorum_status();
        for voter in status.membership.voters.iter().filter(|voter| peers.is_connected(**voter)) {
            let response = peers.request(*voter, &request, REQUEST_TIMEOUT).await.ok();
            if response
                .as_ref()
                .is_some_and(|response| response.error_code != ErrorCode::NotController.code())
            {
                return response;
            }
        }
    }
    // The next controller must get a heartbeat well within the session timeout.
    let session_ms = SessionTimeout::of(&metadata.load(), metadata.fixed()).silence_ms_max();
    let timeout = REQUEST_TIMEOUT.max(Duration::from_millis(session_ms.unsigned_abs() / 4));
    match metadata.controller()? {
        controller if controller == own => {
            let response = decide::heartbeat(metadata, &request, clock::monotonic());
            tokio::time::timeout(timeout, response).await.ok()
        }
        controller => peers.request(controller, &request, timeout).await.ok(),
    }
}
