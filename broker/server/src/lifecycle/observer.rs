//! The data of a broker for the HTTP port: its health, and gauges that are read at each scrape.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::StatusCode;
use varve_partition::shard::FollowerLag;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_runtime::metrics::{Exposition, Kind, Metrics};
use varve_runtime::{BoxFuture, clock, spawn};

use crate::broker::Broker;
use crate::coordinator::groups::RebalanceCause;
use crate::http::{
    self, CommittedGauge, Detail, FollowerGauge, Gauges, GroupGauges, Health, MonitoredBroker,
    PartitionGauges, Rejection, Viewer, Visitor,
};
use crate::overview::{BrokerOverview, ClusterOverview, SelfReport};
use crate::security::AclMode;

/// How long a scrape waits until the shards return the lag of the followers.
const LAG_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time without a successful heartbeat, the broker reports that it may be fenced. The
/// controller fences a broker after one second. The remaining time allows for the election of
/// another controller.
const HEARTBEAT_SILENCE_MS_MAX: i64 = 3_000;

/// The data source of the HTTP port. `broker` is set at the end of the start.
#[derive(Debug)]
pub(super) struct BrokerMonitor {
    pub(super) metrics: Arc<Metrics>,
    pub(super) health: Arc<Health>,
    /// Whether any listener authenticates its clients.
    pub(super) authenticates: bool,
    pub(super) broker: OnceLock<Arc<Broker>>,
}

impl MonitoredBroker for BrokerMonitor {
    fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    fn health(&self) -> &Health {
        &self.health
    }

    fn admit(&self, visitor: Visitor) -> BoxFuture<Result<Viewer, Rejection>> {
        let (authenticates, broker) = (self.authenticates, self.broker.get().cloned());
        Box::pin(async move {
            match broker {
                None if !authenticates => Ok(Viewer::default()),
                Some(broker) if broker.security.acl_mode() == AclMode::Off => Ok(Viewer::default()),
                Some(broker) => Viewer::admit(Arc::clone(&broker.security), visitor).await,
                None => {
                    Err((StatusCode::SERVICE_UNAVAILABLE, "this broker is starting".to_owned()))
                }
            }
        })
    }

    fn monotonic_ms(&self) -> u64 {
        u64::try_from(clock::monotonic().0).unwrap_or(0)
    }

    fn fenced(&self) -> Option<&'static str> {
        let broker = self.broker.get()?;
        let image = broker.metadata.load();
        let own = image.broker(broker.metadata.broker_id());
        if own.is_some_and(|own| own.is_fenced) {
            return Some("the controller has fenced this broker");
        }
        if broker.is_ejected() {
            return Some("the controller has ejected this broker; varve cluster health says why");
        }
        let silent_ms = broker.lease.silent_ms(clock::monotonic());
        let is_silent =
            broker.forwarder.is_some() && silent_ms.is_none_or(|ms| ms > HEARTBEAT_SILENCE_MS_MAX);
        is_silent
            .then_some("no controller responds to this broker's heartbeats, so it may be fenced")
    }

    fn overview(&self) -> Option<ClusterOverview> {
        let metadata = &self.broker.get()?.metadata;
        let status = metadata.quorum_status();
        let voters = status.membership.voters.iter().map(|voter| voter.0).collect();
        let controller = metadata.controller().map(|controller| controller.0);
        Some(ClusterOverview::of(&metadata.image(), metadata.fixed(), controller, voters))
    }

    fn self_report(&self, asked: &BrokerOverview) -> BoxFuture<SelfReport> {
        let (broker, id, is_fenced) =
            (self.broker.get().cloned(), BrokerId(asked.id), asked.is_fenced);
        let report = spawn::started(async move {
            let broker = broker?;
            if id == broker.metadata.broker_id() {
                return Some(broker.self_report());
            }
            broker.forwarder.as_ref().filter(|_| !is_fenced)?.self_report_of(id).await
        });
        Box::pin(async move { report.await.flatten().unwrap_or_default() })
    }

    fn follower_lags(&self) -> BoxFuture<Vec<FollowerLag>> {
        let broker = self.broker.get().cloned();
        Box::pin(async move {
            let Some(broker) = broker else { return Vec::new() };
            // If a shard is busy for too long, the scrape omits the follower lags.
            let lags = tokio::time::timeout(LAG_QUERY_TIMEOUT, broker.partitions.follower_lags());
            lags.await.unwrap_or_default()
        })
    }

    fn gauges(&self, detail: Detail, lags: Vec<FollowerLag>) -> Exposition {
        let mut out = Exposition::default();
        let Some(broker) = self.broker.get() else { return out };
        broker.gauges(lags).write(detail, &mut out);
        if detail == Detail::Topics {
            broker.memory.write(&mut out);
            broker.metadata.write_quorum(&mut out);
            broker.write_clock(&mut out);
            broker.write_expiries(&mut out);
            broker.security.audit.write_metrics(&mut out);
            if let Some(overview) = self.overview() {
                http::write_cluster(&overview, &mut out);
            }
            http::write_disk(&broker.config.data_dir, &self.metrics.storage, &mut out);
        }
        out
    }
}

impl Broker {
    fn write_clock(&self, out: &mut Exposition) {
        let is_wrong = self.metadata.clock().is_wrong(clock::both());
        let name = "varve_clock_alert";
        let help = "1 while the clock does not agree with a majority of the brokers, so nothing \
                    expires.";
        out.family(name, Kind::Gauge, help);
        out.count(name, &[], u64::from(is_wrong));
    }

    fn write_expiries(&self, out: &mut Exposition) {
        let name = "varve_certificate_expiry_timestamp_seconds";
        out.family(
            name,
            Kind::Gauge,
            "When the certificate in a file expires, or the last of its CAs.",
        );
        for (file, at) in self.security.expiries() {
            out.position(name, &[("file", &file.to_string_lossy())], at.0 / 1_000);
        }
    }

    fn gauges(&self, lags: Vec<FollowerLag>) -> Gauges {
        let image = self.metadata.image();
        let mut followers: HashMap<TopicIdPartition, Vec<FollowerGauge>> = HashMap::new();
        for FollowerLag { partition, follower, records } in lags {
            let gauge = FollowerGauge { broker: follower.0, lag: records };
            followers.entry(partition).or_default().push(gauge);
        }
        let mut partitions = Vec::new();
        for topic in image.topics() {
            for (name, partition) in topic.topic_id_partitions().zip(&topic.partitions) {
                let Some(handle) = self.partitions.get(&name) else { continue };
                partitions.push(PartitionGauges {
                    topic: topic.name.to_string(),
                    partition: name.partition.0,
                    log_start: handle.log_start(),
                    high_watermark: handle.high_watermark(),
                    log_end: handle.reader().log_end(),
                    size_bytes: handle.reader().size_bytes(),
                    segments: handle.reader().segment_count() as u64,
                    leader_epoch: partition.leader_epoch.0,
                    replicas: partition.replicas.len() as u64,
                    in_sync: partition.isr.len() as u64,
                    is_leader: handle.is_leader(),
                    followers: followers.remove(&name).unwrap_or_default(),
                });
            }
        }
        let groups = self.groups.snapshot().into_iter().map(|group| GroupGauges {
            group: group.group_id,
            state: group.state.as_str().to_owned(),
            members: group.members as u64,
            rebalances: RebalanceCause::ALL
                .iter()
                .map(|cause| (cause.as_str(), group.rebalances.get(cause).copied().unwrap_or(0)))
                .collect(),
            committed: group
                .offsets
                .into_iter()
                .map(|committed| CommittedGauge {
                    topic: committed.topic,
                    partition: committed.partition,
                    offset: committed.offset,
                    behind_ms: committed.behind_ms,
                })
                .collect(),
        });
        Gauges { partitions, groups: groups.collect() }
    }
}
