//! A broker: its shared state, its start and its shutdown.
//!
//! docs/internals/tasks.md lists its threads and tasks, and what ends each of them.
//!
//! - `error`: why a start fails. `start`: the steps before the broker serves. `serving`: normal
//!   operation and orderly shutdown.
//! - `page_cache`: how much data stays in the page cache.
//! - `space`: watches the free disk space. `signals`: handles SIGTERM and SIGINT. `observer`: the
//!   data for the HTTP port.
//! - `set_aside`: watches the data that is set aside. `warnings`: what an operator should see.

mod error;
mod observer;
mod page_cache;
mod scrub;
mod serving;
mod set_aside;
mod signals;
mod space;
mod start;
mod warnings;

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use thiserror::Error;
use tokio::sync::{oneshot, watch};
use varve_protocol::error_code::ErrorCode;

pub use error::StartError;
pub use start::start;

use self::signals::ShutdownSignals;
use crate::clock;
use crate::cluster::forward::Forwarder;
use crate::config::BrokerConfig;
use crate::coordinator::groups::GroupCoordinator;
use crate::coordinator::transactions::TransactionCoordinator;
use crate::fetch::session::SessionCache;
use crate::handlers::topics::ResponseCache;
use crate::handlers::transactions::VerifiedPartitions;
use crate::lease::Lease;
use crate::memory::Memory;
use crate::metadata::MetadataHandle;
use crate::metrics::Metrics;
use crate::security::Authorizer;
use crate::shard::Partitions;
use crate::transaction_markers::MarkerWriter;

/// The state that all request handlers of a broker share.
#[derive(Debug)]
pub struct Broker {
    /// The configuration at the start.
    pub config: Arc<BrokerConfig>,
    /// Whether retention and compaction are off, because the metadata was restored from a backup.
    pub is_cleanup_paused: bool,
    /// Topics, brokers and configurations of the cluster.
    pub metadata: MetadataHandle,
    /// The partitions that this broker hosts.
    pub partitions: Partitions,
    /// The consumer groups that this broker coordinates.
    pub groups: GroupCoordinator,
    /// The transactions that this broker coordinates.
    pub transactions: TransactionCoordinator,
    /// The metrics.
    pub metrics: Arc<Metrics>,
    /// The memory budgets for requests and responses.
    pub memory: Memory,
    pub(crate) fetch_sessions: SessionCache,
    pub(crate) metadata_responses: ResponseCache,
    pub(crate) marker_writer: MarkerWriter,
    pub(crate) verified_partitions: Arc<VerifiedPartitions>,
    /// Forwards requests to the controller. `None` in a cluster of one broker.
    pub(crate) forwarder: Option<Arc<Forwarder>>,
    /// Not used in a cluster of one broker.
    pub(crate) lease: Lease,
    /// Decides which operations clients may perform.
    pub(crate) authorizer: Box<dyn Authorizer>,
}

impl Broker {
    /// Whether the data directory has failed, and other brokers must take over. The metadata of this
    /// broker no longer changes.
    pub(crate) fn must_hand_over(&self) -> bool {
        self.metrics.storage.failed_directories.value() > 0
            && self.metadata.load().brokers().count() > 1
    }

    /// Whether data that was just read from partitions led by this broker was the latest. That is
    /// the case while no other broker can be their leader.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.forwarder.is_none() || self.lease.holds(clock::monotonic_ms())
    }

    /// Waits until this broker can serve the latest data, for a limited time. Check
    /// [`Self::is_up_to_date`] after reading.
    pub(crate) async fn until_up_to_date(&self) {
        if self.forwarder.is_some() {
            self.lease.wait_for_renewal_or_timeout().await;
        }
    }

    /// Runs a request that a coordinator may confirm from its memory. A replaced coordinator would
    /// take it for the retry of an earlier one.
    ///
    /// # Errors
    /// COORDINATOR_NOT_AVAILABLE without a lease, or the error of the request.
    pub(crate) async fn with_lease<T>(
        &self,
        request: impl Future<Output = Result<T, ErrorCode>>,
    ) -> Result<T, ErrorCode> {
        if !self.is_up_to_date() {
            self.until_up_to_date().await;
            if !self.is_up_to_date() {
                return Err(ErrorCode::CoordinatorNotAvailable);
            }
        }
        request.await
    }
}

/// A running broker. Dropping it without [`Self::shutdown`] has the same effect as a crash.
#[derive(Debug)]
pub struct RunningBroker {
    runtime: tokio::runtime::Runtime,
    broker: Arc<Broker>,
    kafka_addr: SocketAddr,
    http_addr: Option<SocketAddr>,
    stop: watch::Sender<bool>,
    ended: oneshot::Receiver<()>,
    http: Option<HttpPort>,
    metadata_writer: JoinHandle<()>,
    signals: ShutdownSignals,
}

/// The broker stopped serving without a request to shut down.
#[derive(Debug, Error)]
#[error("the broker stopped unexpectedly; see its log for the reason")]
pub struct ServingEnded;

#[derive(Debug)]
struct HttpPort {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl RunningBroker {
    /// The address for clients.
    #[must_use]
    pub fn kafka_addr(&self) -> SocketAddr {
        self.kafka_addr
    }

    /// The address of the HTTP port, if it is enabled.
    #[must_use]
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.http_addr
    }

    /// The state that the request handlers share.
    #[must_use]
    pub fn broker(&self) -> &Arc<Broker> {
        &self.broker
    }

    /// Serves until the process receives SIGTERM or SIGINT, or until `shutdown` resolves. Then
    /// shuts down cleanly. A second signal ends the process at once.
    ///
    /// # Errors
    /// [`ServingEnded`] if the broker stopped for another reason: the Kafka listener has failed, or
    /// its task has panicked.
    pub fn run_until(mut self, shutdown: impl Future<Output = ()>) -> Result<(), ServingEnded> {
        let (why, is_signal) = self.runtime.block_on(async {
            tokio::select! {
                signal = self.signals.next() => (Some(signal), true),
                () = shutdown => (Some("requested"), false),
                _ = &mut self.ended => (None, false),
            }
        });
        match why {
            Some(why) => tracing::info!(reason = why, "shutting down"),
            None => tracing::error!("listener failed, shutting down"),
        }
        self.end(why.is_none(), is_signal);
        why.map(drop).ok_or(ServingEnded)
    }

    /// Sends all pending responses, makes all records durable, and shuts down. Blocks, so it must
    /// not be called from a task.
    pub fn shutdown(self) {
        self.end(false, false);
    }

    fn end(self, has_ended: bool, is_signalled: bool) {
        {
            let _entered = self.runtime.enter();
            self.signals.exit_on_second_signal(is_signalled);
        }
        self.stop.send_replace(true);
        if !has_ended {
            // An error means that the broker has stopped by itself.
            let _ = self.runtime.block_on(self.ended);
        }
        if let Err(panic) = self.metadata_writer.join() {
            std::panic::resume_unwind(panic);
        }
        if let Some(http) = self.http {
            // An error means that the HTTP server has stopped already.
            let _ = http.stop.send(());
            let _ = http.thread.join();
        }
        self.runtime.shutdown_timeout(Duration::from_secs(1));
        tracing::info!("shutdown complete");
    }
}
