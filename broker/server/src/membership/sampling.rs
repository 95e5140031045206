//! Takes the samples for the health reports of this broker.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use varve_metadata::topic_config::EJECTION_ROUND_TRIP;
use varve_net::peers::Peers;
use varve_protocol::vocabulary::BrokerId;
use varve_runtime::spawn::Tasks;
use varve_runtime::{clock, with_environment};
use varve_storage::Disk;

use crate::broker::Broker;
use crate::broker::health_samples::SAMPLE_INTERVAL;

/// A round trip that takes longer does not count as the distance of a broker.
const DISTANCE_MAX: Duration = Duration::from_millis(400);

/// Runs until the broker stops. In each interval it pings the next broker in turn, and those whose
/// recent pings were late. So the cost does not grow with the size of a healthy cluster.
pub(super) async fn take_samples(
    broker: Arc<Broker>,
    peers: Peers,
    mut stopped: watch::Receiver<bool>,
) {
    let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let own = broker.metadata.broker_id();
    let mut pings = Tasks::new();
    // Brokers start their turns at different peers.
    for turn in own.0.unsigned_abs() as usize.. {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            _ = ticks.tick() => {}
        }
        broker.throttle.on_tick(clock::monotonic());
        let image = broker.metadata.image();
        let others = image.brokers().filter(|broker| broker.id != own && broker.is_active());
        let others: Vec<BrokerId> = others.map(|broker| broker.id).collect();
        let layers = image.config_layers(None, broker.metadata.fixed());
        let limit =
            Duration::from_millis(layers.broker_integer(EJECTION_ROUND_TRIP).unsigned_abs());

        let traffic = broker.disk.traffic();
        let throttling = with_environment(|environment| environment.throttling());
        let mut samples = broker.health_samples.lock();
        if let Some(totals) = throttling {
            samples.on_throttling(totals);
        }
        if let Some(traffic) = traffic {
            samples.volume.on_sample(clock::monotonic(), traffic, broker.vitals.appended_bytes());
        }
        let syncs = &broker.vitals.syncs;
        samples.on_disk(syncs.finished(), syncs.unfinished(), broker.vitals.appended_bytes());
        samples.retain_peers(&others);
        for (index, peer) in others.iter().copied().enumerate() {
            if index == turn % others.len() || samples.suspects(peer) {
                let limit = limit + samples.distance(peer);
                pings.spawn("ping", ping(Arc::clone(&broker), peers.clone(), peer, limit));
            }
        }
    }
}

/// A late ping counts at once. Its response can still show how far away the broker is.
async fn ping(broker: Arc<Broker>, peers: Peers, peer: BrokerId, limit: Duration) {
    let began = clock::now();
    let mut ping = std::pin::pin!(peers.ping(peer, limit.max(DISTANCE_MAX)));
    let in_time = tokio::time::timeout(limit, &mut ping).await.ok();
    broker.health_samples.lock().on_ping(peer, in_time != Some(true));
    if in_time == Some(true) || (in_time.is_none() && ping.await) {
        broker.health_samples.lock().on_round_trip(peer, clock::since(began));
    }
}
