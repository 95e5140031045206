//! The normal operation of a started broker, and its shutdown in the reverse order of the start.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::{oneshot, watch};
use varve_net::listener::{self, ServeOptions, ServerLimits, ServerMemory};
use varve_partition::shard::Shards;
use varve_runtime::clock;
use varve_runtime::spawn::Tasks;
use varve_runtime::vitals::Syncs;
use varve_storage::DataDir;

use super::activity::record_activity;
use super::catch_up::watch_catch_up;
use super::labels::keep_labels;
use super::scrub::scrub;
use super::space::monitor_disk_space;
use crate::broker::Broker;
use crate::handlers::ClientService;
use crate::http::Health;
use crate::membership::{Membership, until_true};

/// The interval of attempts to create logs that could not be created before.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);
/// The interval at which a task on the network workers records that they are running.
const RUNTIME_HEARTBEAT_INTERVAL: Duration = Syncs::HEARTBEAT_INTERVAL;
/// How long a shutdown waits for the metadata publisher before it closes the logs.
const PUBLISHER_WAIT_MAX: Duration = Duration::from_secs(2);

/// The serving part of a broker. It runs as one task.
pub(super) struct Serving {
    pub(super) broker: Arc<Broker>,
    pub(super) shards: Shards,
    pub(super) tasks: Tasks,
    /// Closes when the metadata publisher has ended.
    pub(super) publisher_ended: oneshot::Receiver<()>,
    /// Closes when the metadata thread has ended.
    pub(super) writer_ended: oneshot::Receiver<()>,
    pub(super) health: Arc<Health>,
    /// `None` in a cluster of one broker.
    pub(super) membership: Option<Membership>,
    /// Locks the data directory until the logs are closed.
    pub(super) data_dir: DataDir,
}

impl Serving {
    /// Serves until `stopped` is true, then shuts down in order.
    pub(super) async fn run(
        mut self,
        listeners: Vec<(listener::Listener, ClientService)>,
        stopped: watch::Receiver<bool>,
    ) {
        self.tasks.spawn_critical(
            "runtime heartbeat",
            record_runtime_heartbeats(Arc::clone(&self.broker), stopped.clone()),
        );
        self.tasks
            .spawn_critical("log retry", retry_logs(Arc::clone(&self.broker), stopped.clone()));
        let disk = self.data_dir.disk();
        let watched = monitor_disk_space(Arc::clone(&self.broker), disk, stopped.clone());
        self.tasks.spawn_critical("space watch", watched);
        self.tasks.spawn("scrubber", scrub(Arc::clone(&self.broker), stopped.clone()));
        let jobs = self.broker.jobs.start();
        self.tasks.spawn("labels", keep_labels(Arc::clone(&self.broker)));
        self.tasks.spawn("activity", record_activity(Arc::clone(&self.broker)));
        let catching_up = watch_catch_up(self.broker.metadata.clone(), Arc::clone(&self.health));
        self.tasks.spawn_critical("catch-up watch", catching_up);
        self.health.set_listening(true);
        let config = &self.broker.config;
        let shutdown_max = Duration::from_millis(config.limits.shutdown_ms.0);
        let groups = self.broker.groups.clone();
        let transactions = self.broker.transactions.clone();
        let broker = Arc::clone(&self.broker);
        let membership = self.membership.as_ref();
        let health = Arc::clone(&self.health);
        let (close, closed) = watch::channel(false);
        let shutdown = async move {
            until_true(stopped).await;
            // The broker reports "not ready" first, so that load balancers stop sending clients
            // during the shutdown.
            health.set_draining();
            // Transfer leadership while this broker still serves its partitions.
            if let Some(membership) = membership {
                membership.transfer_leadership().await;
            }
            // Respond to members that wait for a rebalance, so that their pending requests do not
            // delay the shutdown.
            broker.shares.close();
            groups.close();
            transactions.close();
            close.send_replace(true);
            std::future::pending().await
        };
        let serve = |(listener, service)| {
            let options = ServeOptions {
                limits: ServerLimits::for_clients(config),
                memory: ServerMemory::for_clients(
                    &self.broker.memory,
                    self.broker.budgets.windows.clone(),
                ),
                metrics: Arc::clone(&self.broker.metrics.connections),
                admission: self.broker.admission.clone(),
                shutdown_max,
            };
            listener::serve(listener, service, options, until_true(closed.clone()))
        };
        let served = tokio::select! {
            biased;
            served = shutdown => served,
            served = try_join_all(listeners.into_iter().map(serve)) => served,
        };
        if let Err(error) = served {
            tracing::error!(%error, "failed to accept connections");
        }
        // Also set it here, in case the listener has failed by itself.
        self.health.set_draining();
        if let Some(membership) = &self.membership {
            membership.stop();
        }
        drop(jobs);
        self.broker.metadata.shutdown().await;
        // The publisher needs the logs for its last changes. After a timeout, these changes fail,
        // and the next start applies them.
        let _ = tokio::time::timeout(PUBLISHER_WAIT_MAX, self.publisher_ended).await;
        self.shards.close().await;
        // An error is expected: the thread drops the sender.
        let _ = self.writer_ended.await;
        drop(self.data_dir);
    }
}

/// Retries the creation of logs that failed, for example because the disk was full.
async fn retry_logs(broker: Arc<Broker>, mut stopped: watch::Receiver<bool>) {
    loop {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(RETRY_BACKOFF) => broker.metadata.retry_logs(),
        }
    }
}

/// Records regularly that the network workers are running, and the longest time that they were
/// blocked.
async fn record_runtime_heartbeats(broker: Arc<Broker>, mut stopped: watch::Receiver<bool>) {
    let mut beats = tokio::time::interval(RUNTIME_HEARTBEAT_INTERVAL);
    beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    let mut last = clock::monotonic();
    loop {
        tokio::select! {
            biased;
            _ = stopped.wait_for(|stopped| *stopped) => return,
            _ = beats.tick() => {}
        }
        let now = clock::monotonic();
        broker.vitals.on_runtime_heartbeat(now);
        let beat_ms = i64::try_from(RUNTIME_HEARTBEAT_INTERVAL.as_millis()).unwrap_or(i64::MAX);
        let stall_ms = u64::try_from(now - last - beat_ms).unwrap_or(0);
        broker.metrics.runtime.stall_ms_max.raise_to(stall_ms);
        last = now;
    }
}
