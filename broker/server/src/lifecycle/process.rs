//! A broker as a process of the operating system: its network workers, signals and HTTP port.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::BrokerConfig;
use varve_runtime::with_environment;
use varve_tier::TierLimits;

use super::audit_file::AuditFile;
use super::signals::ShutdownSignals;
use super::start::{Bound, Launched, ServingEnded, Setup};
use crate::broker::Broker;
use crate::http::{self, MonitoredBroker, PortOptions};
use crate::start_error::StartError;

/// The maximum number of threads for blocking disk I/O. They keep the network workers free.
const BLOCKING_THREADS_MAX: usize = 64;

/// A running broker. Dropping it without [`Self::run_until`] has the same effect as a crash.
#[derive(Debug)]
pub struct RunningBroker {
    runtime: Runtime,
    launched: Launched,
    http: Option<HttpPort>,
    audit: AuditFile,
    signals: ShutdownSignals,
}

#[derive(Debug)]
struct HttpPort {
    address: SocketAddr,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

/// Starts a broker, and returns when it serves. Blocks while it recovers its logs, so it must not
/// be called from a task. `on_joined` is called when the metadata is current, before the logs are
/// opened. `console` handles the paths below `/ui`; its requests have a
/// [`ConsoleAccess`](crate::http::ConsoleAccess) as an extension. See also [`Setup::is_translated`].
///
/// # Errors
/// [`StartError`].
pub fn start(
    config: Arc<BrokerConfig>,
    is_translated: bool,
    console: Router,
    on_joined: impl FnOnce(&MetadataHandle),
) -> Result<RunningBroker, StartError> {
    let processors = with_environment(|environment| environment.resources().processors);
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(worker_count(config.workers, processors));
    builder.max_blocking_threads(BLOCKING_THREADS_MAX).thread_name("net").enable_all();
    let runtime = builder.build()?;
    let (launched, http, signals) = runtime.block_on(async {
        let signals = ShutdownSignals::catch()?;
        let tier = TierLimits::within(config.memory.tiering_bytes_max().as_usize());
        let bound =
            Bound::new(Arc::clone(&config), Setup { tier, is_translated, ..Setup::default() })?;
        let http = config
            .http
            .bind
            .map(|address| HttpPort::start(address, bound.http_options(console), bound.monitor()));
        let http = http.transpose()?;
        let launched = bound.launch(http.as_ref().map(|http| http.address), on_joined).await?;
        Ok::<_, StartError>((launched, http, signals.over().await))
    })?;
    let audit = AuditFile::start(&config, Arc::clone(&launched.broker().security.audit))?;
    Ok(RunningBroker { runtime, launched, http, audit, signals })
}

impl RunningBroker {
    /// The address for clients.
    #[must_use]
    pub fn kafka_addr(&self) -> SocketAddr {
        self.launched.kafka_addr()
    }

    /// The address of the HTTP port, if it is enabled.
    #[must_use]
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.http.as_ref().map(|http| http.address)
    }

    /// The state that the request handlers share.
    #[must_use]
    pub fn broker(&self) -> &Arc<Broker> {
        self.launched.broker()
    }

    /// Returns a check that is true while the request runtime is not blocked, like `/livez`.
    pub fn liveness(&self) -> impl Fn() -> bool + use<> {
        let monitor = self.launched.monitor();
        move || http::blocked_ms(&*monitor).is_none()
    }

    /// Serves until the process receives SIGTERM or SIGINT, or until `shutdown` resolves. Then
    /// shuts down in order. A second signal ends the process at once.
    ///
    /// # Errors
    /// [`ServingEnded`].
    pub fn run_until(self, shutdown: impl Future<Output = ()>) -> Result<(), ServingEnded> {
        let Self { runtime, launched, http, audit, mut signals } = self;
        let served = runtime.block_on(launched.run_until(async {
            let signal = tokio::select! {
                signal = signals.next() => Some(signal),
                () = shutdown => None,
            };
            tracing::info!(reason = signal.unwrap_or("requested"), "shutting down");
            signals.exit_on_second_signal(signal.is_some());
        }));
        if let Some(http) = http {
            // An error means that the HTTP server has stopped already.
            let _ = http.stop.send(());
            let _ = http.thread.join();
        }
        runtime.shutdown_timeout(Duration::from_secs(1));
        audit.finish();
        tracing::info!("shutdown complete");
        served
    }
}

impl HttpPort {
    fn start(
        address: SocketAddr,
        options: PortOptions,
        broker: Arc<dyn MonitoredBroker>,
    ) -> Result<Self, StartError> {
        let listener = TcpListener::bind(address);
        let listener = listener.map_err(|source| StartError::Bind {
            key: "http.bind".to_owned(),
            address,
            source,
        })?;
        let address = listener.local_addr()?;
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::Builder::new().name("http".to_owned()).spawn(move || {
            if let Err(error) = http::serve(listener, options, broker, stopped) {
                tracing::error!(%error, "HTTP listener failed");
            }
        })?;
        Ok(Self { address, stop, thread })
    }
}

/// By default, there is one network worker for each processor, but at least two. The workers also
/// send and handle the heartbeats of brokers. With one worker, a single long request or many TLS
/// handshakes at once could delay them for longer than the lease.
fn worker_count(configured: u16, processors: usize) -> usize {
    match configured {
        0 => processors.max(2),
        _ => usize::from(configured),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_at_least_two_network_workers_by_default() {
        assert_eq!([1, 2, 3, 16].map(|processors| worker_count(0, processors)), [2, 2, 3, 16]);
        assert_eq!([1, 4].map(|configured| worker_count(configured, 2)), [1, 4]);
    }
}
