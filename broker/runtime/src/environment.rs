//! The interface between a broker and the system that runs it. Compare quinn's `Runtime`.

use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::TimestampMs;
use varve_storage::{DataDir, DataDirError};

/// A future that an [`Environment`] takes or returns.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
/// Code that may block its thread.
pub type Job = Box<dyn FnOnce() + Send>;
/// Makes an [`Executor`] call a handler. Several signals may cause only one call.
pub type Signal = Box<dyn Fn() + Send + Sync>;

/// The operating system, or a simulated process.
pub trait Environment: Send + Sync {
    /// The monotonic clock. It agrees with tokio's timers.
    fn now(&self) -> Instant;

    /// The time at which the process started.
    fn started(&self) -> Instant;

    /// The wall clock, which may jump.
    fn wall(&self) -> TimestampMs;

    /// Returns 64 random bits.
    fn random(&self) -> u64;

    /// The executor of the calling task.
    fn executor(&self) -> Arc<dyn Executor>;

    /// Starts a thread that runs tasks until [`Executor::stop`].
    ///
    /// # Errors
    /// If the system cannot start another thread.
    fn start_thread(&self, name: &str, kind: ThreadKind) -> io::Result<Arc<dyn Executor>>;

    /// Called before a sync. A simulated disk responds at once, so a simulator blocks the thread
    /// here instead.
    fn disk_latency(&self) -> Option<BoxFuture<()>> {
        None
    }

    /// Locks a data directory of at most the version `newest`. A new one gets `shard_count` shards.
    ///
    /// # Errors
    /// [`DataDirError`].
    fn lock_data_dir(
        &self,
        path: &Path,
        shard_count: u32,
        newest: ClusterVersion,
    ) -> Result<DataDir, DataDirError>;

    /// Listens for connections.
    ///
    /// # Errors
    /// If the address is in use, or does not belong to this machine.
    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Acceptor>>;

    /// Starts to look up a host name. Use it through a [`varve_dns::Resolver`].
    fn look_up(&self, host: &str, reply: varve_dns::Reply);

    /// Opens a connection, which breaks if the other machine stops responding.
    fn connect(&self, address: SocketAddr) -> BoxFuture<io::Result<Socket>>;

    /// What the process may use.
    fn resources(&self) -> Resources;

    /// `None` if the system does not limit the processor time of the process, or does not report it.
    fn throttling(&self) -> Option<Throttling> {
        None
    }

    /// Ends the process with an error. In a simulation this returns, and no task runs again.
    fn exit(&self);

    /// Like [`Self::exit`], but after a panic. No destructor runs.
    fn abort(&self);
}

/// Runs tasks on one thread, or on the network workers.
pub trait Executor: Debug + Send + Sync {
    /// Starts a task. A simulator shows `name` in its trace.
    fn spawn(&self, name: &'static str, task: BoxFuture<()>);

    /// Runs a job on a thread that may block.
    fn spawn_blocking(&self, job: Job);

    /// Ends a thread of [`Environment::start_thread`], and drops its tasks.
    fn stop(&self) {}

    /// Starts a task that calls `handler` after each signal from another thread.
    ///
    /// # Errors
    /// If the system has no file descriptors left.
    fn on_signal(&self, mut handler: Box<dyn FnMut() + Send>) -> io::Result<Signal> {
        let notify = Arc::new(Notify::new());
        let notified = Arc::clone(&notify);
        let handling = async move {
            loop {
                notified.notified().await;
                handler();
            }
        };
        self.spawn("signal handler", Box::pin(handling));
        Ok(Box::new(move || notify.notify_one()))
    }
}

/// What the tasks of a thread do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadKind {
    /// They use sockets.
    Network,
    /// They wait for the disk, and use no sockets.
    Disk,
    /// Like `Disk`, but with a low priority, because they use the processor for long.
    Background,
}

/// The limits of a process.
#[derive(Clone, Copy, Debug)]
pub struct Resources {
    /// The number of threads that can run at once.
    pub processors: usize,
    /// The maximum number of file descriptors.
    pub open_files_max: u64,
}

/// How often a process has used up its processor time, such as the CPU limit of a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Throttling {
    /// The periods of the limit in which it has run. One lasts 100 ms by default.
    pub periods: u64,
    /// The periods in which the kernel has then stopped it.
    pub throttled_periods: u64,
}

/// A port that listens for connections.
pub trait Acceptor: Debug + Send {
    /// Returns the next connection, and the address of its peer.
    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<io::Result<(Socket, SocketAddr)>>;

    /// The address of the port.
    ///
    /// # Errors
    /// The error of the socket.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

#[derive(Debug)]
pub enum Socket {
    /// Supports `sendfile`, TLS and socket options.
    Tcp(TcpStream),
    /// A simulated connection.
    Memory(Box<dyn Stream>),
}

impl Socket {
    #[must_use]
    pub fn into_stream(self) -> Box<dyn Stream> {
        match self {
            Self::Tcp(stream) => Box::new(stream),
            Self::Memory(stream) => stream,
        }
    }
}

/// A stream of bytes in both directions.
pub trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> Stream for T {}
