//! DescribeActivity (varve's own API): returns the history and the problems of this broker.

use std::cmp::Reverse;
use std::sync::Arc;

use varve_protocol::messages::describe_activity::{
    BrokerActivity, CertificateExpiry, LaggingFollower, TopicActivity,
};
use varve_protocol::messages::{DescribeActivityRequest, DescribeActivityResponse};
use varve_runtime::{clock, spawn};

use crate::broker::Broker;
use crate::broker::history::NameHash;
use crate::handlers::{HandledBy, Handler, RequestContext};

const FOLLOWERS_MAX: usize = 1_000;

impl Handler for DescribeActivityRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let mut lags = context.remotely(broker.follower_lags()).await;
        let move_bytes_left = broker.move_bytes_left(&lags);
        lags.retain(|lag| lag.records > 0);
        lags.sort_unstable_by_key(|lag| Reverse(lag.records));
        let image = broker.metadata.image();
        let followers = lags.iter().take(FOLLOWERS_MAX).filter_map(|lag| {
            Some(LaggingFollower {
                topic: image.topic_by_id(lag.partition.topic_id)?.name.to_string(),
                partition: lag.partition.partition.0,
                follower: lag.follower.0,
                records: lag.records,
            })
        });
        let certificates = broker.security.expiries().into_iter().map(|(file, at)| {
            CertificateExpiry { file: file.display().to_string(), expires_ms: at.0 }
        });
        let window_ms = u64::try_from(self.window_ms).unwrap_or(0);
        let (topics, window_ms) = spawn::long_work(|| describe_topics(broker, window_ms));
        let disk = broker.vitals.disk();
        #[expect(clippy::disallowed_methods, reason = "exports a metric")]
        let connections = broker.metrics.connections.sum(|transport| transport.open.value());
        let samples = broker.history.lock().samples();
        let activity = BrokerActivity {
            now_ms: clock::wall().0,
            samples,
            topics,
            window_ms: window_ms.cast_signed(),
            incidents: broker.security.incidents.all(),
            followers: followers.collect(),
            certificates: certificates.collect(),
            move_bytes_left,
            disk_free_bytes: disk.free_bytes,
            disk_total_bytes: disk.total_bytes,
            open_files_max: broker.descriptors.open_files_max,
            connections,
            connections_max: broker.descriptors.connections_max as u64,
            partitions: broker.partitions.count() as u64,
            partitions_max: broker.config.limits.partitions_max.into(),
        };
        DescribeActivityResponse { broker: activity, ..Default::default() }
    }
}

/// Also returns the time that the rates cover.
fn describe_topics(broker: &Broker, window_ms: u64) -> (Vec<TopicActivity>, u64) {
    let (traffic, covered_ms) = broker.history.lock().traffic(window_ms);
    let rate = |bytes: u64| bytes.saturating_mul(1_000).checked_div(covered_ms).unwrap_or(0);
    let mut topics = Vec::new();
    for topic in broker.metadata.image().topics() {
        let traffic = traffic.get(&NameHash::of(&topic.name)).copied();
        let logs = topic.topic_id_partitions().filter_map(|name| broker.partitions.get(&name));
        let sizes: Vec<_> = logs.map(|log| (log.reader().size_bytes(), log.is_leader())).collect();
        if !sizes.is_empty() || traffic.is_some() {
            topics.push(TopicActivity {
                topic: topic.name.to_string(),
                stored_bytes: sizes.iter().map(|(bytes, _)| bytes).sum(),
                led_bytes: sizes.iter().filter(|(_, is_led)| *is_led).map(|(bytes, _)| bytes).sum(),
                bytes_in_per_second: traffic.map_or(0, |traffic| rate(traffic.bytes_in)),
                bytes_out_per_second: traffic.map_or(0, |traffic| rate(traffic.bytes_out)),
            });
        }
    }
    (topics, covered_ms)
}
