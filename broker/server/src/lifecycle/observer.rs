//! The data of a broker for the HTTP port: its health, and gauges that are read at each scrape.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use axum::http::StatusCode;
use varve_controller::overview::{BrokerOverview, ClusterOverview};
use varve_partition::shard::FollowerLag;
use varve_protocol::condition::Condition;
use varve_protocol::vocabulary::{BrokerId, MonotonicMs, TopicIdPartition};
use varve_runtime::metrics::{Exposition, Kind, Metrics};
use varve_runtime::vitals::Vitals;
use varve_runtime::{BoxFuture, clock, spawn};
use varve_security::AclMode;

use crate::broker::Broker;
use crate::http::{
    self, Detail, FollowerGauge, Gauges, Health, MonitoredBroker, PartitionGauges, Rejection,
    Viewer, Visitor,
};

/// The data source of the HTTP port. `broker` is set at the end of the start.
#[derive(Debug)]
pub(super) struct BrokerMonitor {
    pub(super) metrics: Arc<Metrics>,
    pub(super) vitals: Arc<Vitals>,
    pub(super) health: Arc<Health>,
    /// Whether any listener authenticates its clients.
    pub(super) authenticates: bool,
    pub(super) broker: OnceLock<Arc<Broker>>,
}

impl BrokerMonitor {
    fn write_readiness(&self, out: &mut Exposition) {
        let is_ready = self.health.checks(self).iter().all(|check| check.passed);
        out.one("varve_broker_ready", Kind::Gauge, "1 if /readyz returns 200.", is_ready.into());
        out.one(
            "varve_offline_log_directories",
            Kind::Gauge,
            "Log directories that failed and reject writes until the broker restarts.",
            self.has_failed_disk().into(),
        );
        out.one(
            "varve_unfinished_sync_seconds",
            Kind::Gauge,
            "Age of the oldest sync that is running.",
            self.vitals.syncs.unfinished_with_pauses().as_secs_f64(),
        );
        out.one(
            "varve_volume_at_limit",
            Kind::Gauge,
            "1 while syncs wait because the volume reads and writes as much as it can.",
            self.broker.get().is_some_and(|broker| broker.is_volume_at_limit()).into(),
        );
    }
}

impl MonitoredBroker for BrokerMonitor {
    fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    fn health(&self) -> &Health {
        &self.health
    }

    fn admit(&self, visitor: Visitor) -> BoxFuture<Result<Viewer, Rejection>> {
        let authenticates = self.authenticates;
        let broker = self.broker.get().cloned();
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

    fn vitals(&self) -> &Vitals {
        &self.vitals
    }

    fn now(&self) -> MonotonicMs {
        clock::monotonic()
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
        let reason = "no controller responds to this broker's heartbeats, so it may be fenced";
        broker.has_lost_controller().then_some(reason)
    }

    fn broker(&self) -> Option<Arc<Broker>> {
        self.broker.get().cloned()
    }

    fn overview(&self) -> Option<ClusterOverview> {
        let broker = self.broker.get()?;
        let metadata = &broker.metadata;
        let status = metadata.quorum_status();
        let voters = status.membership.voters.iter().map(|voter| voter.0).collect();
        let controller = metadata.controller().map(|controller| controller.0);
        let mut overview =
            ClusterOverview::of(&metadata.image(), metadata.fixed(), controller, voters);
        if broker.has_lost_controller() {
            let samples = broker.health_samples.lock();
            let silent = |broker: &&mut BrokerOverview| samples.is_silent(BrokerId(broker.id));
            overview.brokers.iter_mut().filter(silent).for_each(|broker| broker.is_fenced = true);
            drop(samples);
            let ClusterOverview { brokers, voters, partitions, .. } = overview;
            overview = ClusterOverview::new(None, brokers, voters, partitions);
        }
        Some(overview)
    }

    fn conditions(&self, asked: &BrokerOverview) -> BoxFuture<Vec<Condition>> {
        let broker = self.broker.get().cloned();
        let id = BrokerId(asked.id);
        let is_fenced = asked.is_fenced;
        let report = spawn::started(async move {
            let broker = broker?;
            if id == broker.metadata.broker_id() {
                return Some(broker.conditions());
            }
            if is_fenced {
                return Some(Vec::new());
            }
            broker.forwarder.as_ref()?.conditions_of(id).await
        });
        Box::pin(async move { report.await.flatten().unwrap_or_else(|| vec![Condition::NoReport]) })
    }

    fn follower_lags(&self, detail: Detail) -> BoxFuture<Vec<FollowerLag>> {
        let has_moves = |broker: &Broker| {
            let image = broker.metadata.load();
            image
                .topics()
                .flat_map(|topic| &topic.partitions)
                .any(|partition| partition.is_reassigning())
        };
        let broker = self.broker();
        Box::pin(async move {
            let Some(broker) = broker else { return Vec::new() };
            let checked = Arc::clone(&broker);
            if detail == Detail::Topics && !spawn::blocking(move || has_moves(&checked)).await {
                return Vec::new();
            }
            broker.follower_lags().await
        })
    }

    fn write_gauges(&self, detail: Detail, lags: Vec<FollowerLag>, out: &mut Exposition) {
        if detail == Detail::Topics {
            self.write_readiness(out);
        }
        let Some(broker) = self.broker.get() else { return };
        broker.gauges(&lags).write(detail, out);
        http::write_groups(&broker.lag.latest().groups, detail, out);
        if detail == Detail::Topics {
            broker.write_identity(out);
            broker.write_replication(&lags, out);
            broker.security.tenants.users.write(out);
            broker.memory.write(out);
            broker.budgets.write_metrics(out);
            broker.jobs.tiering.write_metrics(out);
            broker.write_conditions(out);
            broker.write_mirrors(out);
            broker.metadata.write_quorum(out);
            broker.write_clock(out);
            broker.write_expiries(out);
            broker.security.audit.write_metrics(out);
            if let Some(overview) = self.overview() {
                http::write_cluster(&overview, out);
            }
            let kept = varve_jobs::undo::kept_bytes(&broker.metadata.image(), &broker.partitions);
            http::write_disk(&broker.config.data_dir, self.vitals.disk(), kept.values().sum(), out);
        }
    }
}

impl Broker {
    fn write_identity(&self, out: &mut Exposition) {
        let id = self.metadata.broker_id().to_string();
        let image = self.metadata.load();
        let rack = self.config.rack.as_deref().unwrap_or_default();
        let name = "varve_broker_info";
        out.family(name, Kind::Gauge, "The ID, the rack and the cluster of this broker.");
        out.count(name, &[("broker", &id), ("rack", rack), ("cluster_id", image.cluster_id())], 1);
        let help = "1 if a controller responds to the heartbeats of this broker.";
        let is_reachable = !self.has_lost_controller();
        out.one("varve_controller_reachable", Kind::Gauge, help, is_reachable.into());
        let name = "varve_connections_limit";
        out.family(name, Kind::Gauge, "Maximum number of open connections of clients.");
        out.count(name, &[], self.descriptors.connections_max as u64);
    }

    #[expect(clippy::disallowed_methods, reason = "exports metrics")]
    fn write_replication(&self, lags: &[FollowerLag], out: &mut Exposition) {
        let accepted = &self.metrics.peer_connections;
        let dialed = self.forwarder.as_ref().map(|forwarder| &forwarder.peers().dialer().shared);
        let rows = [
            (
                "varve_peer_receive_bytes_total",
                Kind::Counter,
                "Bytes received from other brokers.",
                accepted.sum(|metrics| metrics.received_bytes.value())
                    + dialed.map_or(0, |dialer| dialer.received().value()),
            ),
            (
                "varve_peer_transmit_bytes_total",
                Kind::Counter,
                "Bytes sent to other brokers.",
                accepted.sum(|metrics| metrics.sent_bytes.value())
                    + dialed.map_or(0, |dialer| dialer.sent().value()),
            ),
        ];
        for (name, kind, help, value) in rows {
            out.family(name, kind, help);
            out.count(name, &[], value);
        }
        let name = "varve_move_remaining_bytes";
        let help = "Bytes that partitions with their leader on this broker have still to copy to new replicas.";
        out.family(name, Kind::Gauge, help);
        // A busy shard reports no lags.
        if !lags.is_empty() || !self.leads_move() {
            out.count(name, &[], self.move_bytes_left(lags));
        }
    }

    fn leads_move(&self) -> bool {
        let own = Some(self.metadata.broker_id());
        let image = self.metadata.image();
        let mut partitions = image.topics().flat_map(|topic| &topic.partitions);
        partitions.any(|partition| partition.leader == own && !partition.adding.is_empty())
    }

    fn write_mirrors(&self, out: &mut Exposition) {
        let mirroring = &self.jobs.mirroring;
        let image = self.metadata.image();
        let mirrors: Vec<_> =
            image.topics().filter_map(|topic| mirroring.describe(topic)).collect();
        let sources = image.mirror_sources().into_iter();
        let syncs: Vec<_> =
            sources.filter_map(|source| Some((source, mirroring.sync_progress(source)?))).collect();
        http::write_mirrors(&mirrors, &syncs, out);
    }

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
            "When the certificate in a `file` expires, or the last of its CAs.",
        );
        for (file, at) in self.security.expiries() {
            out.position(name, &[("file", &file.to_string_lossy())], at.0 / 1_000);
        }
    }

    fn gauges(&self, lags: &[FollowerLag]) -> Gauges {
        let image = self.metadata.image();
        let mut followers: HashMap<TopicIdPartition, Vec<FollowerGauge>> = HashMap::new();
        for &FollowerLag { partition, follower, records } in lags {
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
                    log_start: handle.first_offset(),
                    remote_bytes: handle.pointer().log.size_bytes,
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
        Gauges { partitions }
    }
}
