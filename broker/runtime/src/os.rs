//! The environment in production: the operating system, with tokio as the executor.
#![expect(clippy::disallowed_methods, reason = "this is the one file that reads clocks and spawns")]

pub(crate) mod cgroup;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::event::{EventfdFlags, eventfd};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::TimestampMs;
use varve_storage::{DataDir, DataDirError};

use crate::environment::{
    Acceptor, BoxFuture, Environment, Executor, Job, Resources, Signal, Socket, ThreadKind,
    Throttling,
};

/// The connections that can wait to be accepted. Many clients connect at once after a failover.
/// The kernel limits this to `net.core.somaxconn`.
const LISTEN_BACKLOG: i32 = 4_096;
const BACKGROUND_NICE: i32 = 10;
/// A broker that was just killed keeps the lock of its data directory until the system has ended
/// all its threads.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_BACKOFF: Duration = Duration::from_millis(20);
/// A TCP connection is closed if the peer acknowledges nothing for this long. That happens only if
/// the peer's machine or the network has failed: the system acknowledges data even if the process
/// is slow.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval of keepalive probes on an idle connection.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The connection is closed after this number of unacknowledged keepalive probes.
const KEEPALIVE_PROBES_MAX: u32 = 3;
/// The longest time without a packet to a client. Kafka uses that of the system, usually two hours.
const CLIENT_KEEPALIVE_IDLE_MAX: Duration = Duration::from_secs(120);

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

pub(crate) struct OperatingSystem;

impl Environment for OperatingSystem {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn started(&self) -> Instant {
        *STARTED
    }

    fn wall(&self) -> TimestampMs {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        TimestampMs(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
    }

    fn random(&self) -> u64 {
        rand::random()
    }

    fn executor(&self) -> Arc<dyn Executor> {
        Arc::new(Tokio { runtime: Handle::current(), stop: None })
    }

    fn start_thread(&self, name: &str, kind: ThreadKind) -> io::Result<Arc<dyn Executor>> {
        let mut builder = Builder::new_current_thread();
        if kind == ThreadKind::Network {
            builder.enable_io();
        }
        let runtime = builder.enable_time().thread_name(format!("{name}-blocking")).build()?;
        let stop = Arc::new(Notify::new());
        let executor = Tokio { runtime: runtime.handle().clone(), stop: Some(Arc::clone(&stop)) };
        std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            if kind == ThreadKind::Background {
                // On Linux, this sets the priority of the calling thread only. After an error, the
                // thread runs with normal priority.
                let _ = rustix::process::setpriority_process(None, BACKGROUND_NICE);
            }
            runtime.block_on(stop.notified());
            runtime.shutdown_background();
        })?;
        Ok(Arc::new(executor))
    }

    fn lock_data_dir(
        &self,
        path: &Path,
        shard_count: u32,
        newest: ClusterVersion,
    ) -> Result<DataDir, DataDirError> {
        let began = Instant::now();
        loop {
            match DataDir::lock(path, shard_count, newest) {
                Err(DataDirError::Locked { .. }) if began.elapsed() < LOCK_TIMEOUT => {
                    std::thread::sleep(LOCK_BACKOFF);
                }
                locked => return locked,
            }
        }
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Acceptor>> {
        let listener = std::net::TcpListener::bind(address)?;
        rustix::net::listen(&listener, LISTEN_BACKLOG)?;
        listener.set_nonblocking(true)?;
        Ok(Box::new(TcpListener::from_std(listener)?))
    }

    fn look_up(&self, host: &str, reply: varve_dns::Reply) {
        varve_dns::look_up(host, reply);
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<io::Result<Socket>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            set_keepalive(&stream)?;
            Ok(Socket::Tcp(stream))
        })
    }

    /// Also raises the soft limit of open files to the hard limit.
    fn resources(&self) -> Resources {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
            tracing::debug!(%error, "failed to raise the open file limit");
        }
        Resources {
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            open_files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        }
    }

    fn throttling(&self) -> Option<Throttling> {
        cgroup::throttling()
    }

    fn exit(&self) {
        std::process::exit(1);
    }

    fn abort(&self) {
        std::process::abort();
    }
}

#[derive(Debug)]
struct Tokio {
    runtime: Handle,
    stop: Option<Arc<Notify>>,
}

impl Executor for Tokio {
    fn spawn(&self, _: &'static str, task: BoxFuture<()>) {
        drop(self.runtime.spawn(task));
    }

    fn spawn_blocking(&self, job: Job) {
        drop(self.runtime.spawn_blocking(job));
    }

    fn stop(&self) {
        if let Some(stop) = &self.stop {
            stop.notify_one();
        }
    }

    /// If a thread outside the runtime wakes a task, tokio also wakes a second worker to look for
    /// more work. At low load there is none, and this wastes CPU time. An eventfd wakes only one.
    /// After a write to a pipe or a socket, Linux may start the reader only when the writer sleeps.
    fn on_signal(&self, mut handler: Box<dyn FnMut() + Send>) -> io::Result<Signal> {
        let event = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let _entered = self.runtime.enter();
        // tokio has no type for eventfds, but can read them like pipes.
        let mut signalled = pipe::Receiver::from_owned_fd_unchecked(event.try_clone()?)?;
        drop(self.runtime.spawn(async move {
            let mut signals = [0; 16];
            while signalled.read(&mut signals).await.is_ok_and(|count| count > 0) {
                handler();
            }
        }));
        Ok(Box::new(move || {
            let written = rustix::io::write(&event, &1_u64.to_ne_bytes());
            written.expect("the count of unread signals is far below its maximum");
        }))
    }
}

impl Acceptor for TcpListener {
    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<io::Result<(Socket, SocketAddr)>> {
        TcpListener::poll_accept(self, context).map_ok(|(tcp, remote)| (Socket::Tcp(tcp), remote))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }
}

/// Lets the system close a TCP connection within seconds if the peer's machine does
/// not respond. Without it, a connection with unsent data stays open for minutes after a network
/// partition.
///
/// # Errors
/// The error of the socket.
pub fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES_MAX)?;
    let unacknowledged_ms = u32::try_from(TCP_USER_TIMEOUT.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(stream, unacknowledged_ms)?;
    Ok(())
}

/// Sends keepalive probes before a NAT gateway forgets an idle connection, which some do after four
/// minutes. A shorter `net.ipv4.tcp_keepalive_time` stays in effect. The system decides when a
/// client that does not respond is gone.
///
/// # Errors
/// The error of the socket.
pub fn set_client_keepalive(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    sockopt::set_socket_keepalive(stream, true)?;
    let idle = sockopt::tcp_keepidle(stream)?.min(CLIENT_KEEPALIVE_IDLE_MAX);
    Ok(sockopt::set_tcp_keepidle(stream, idle)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_waits_briefly_for_the_lock_of_its_predecessor() {
        let folder = tempfile::tempdir().unwrap();
        let lock = || OperatingSystem.lock_data_dir(folder.path(), 1, ClusterVersion::NEWEST);
        let predecessor = lock().unwrap();
        assert!(matches!(lock(), Err(DataDirError::Locked { .. })));
        let ending = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(predecessor);
        });
        lock().unwrap();
        ending.join().unwrap();
    }

    /// Regression: the queue had room for 128 connections. If more clients connected at once, they
    /// waited a second for a retransmission.
    #[tokio::test]
    async fn many_connections_can_wait_to_be_accepted() {
        let listener = OperatingSystem.listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        for number in 0..300 {
            let connected = std::net::TcpStream::connect_timeout(&address, Duration::from_secs(5));
            assert!(connected.is_ok(), "connection {number}: {connected:?}");
        }
    }
}
