//! The sockets of the simulated network.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use varve_client::{Dial, Dialing};
use varve_runtime::{Acceptor, Socket};

use super::state::{SharedState, lock_for_change};
use crate::network::{EndId, Node};
use crate::tap::Tap;

/// TCP repeats an attempt to connect after this time.
const CONNECT_RETRY_US: u64 = 1_000_000;

/// One end of a connection. Dropping it closes the connection.
pub struct MemoryStream {
    state: SharedState,
    end: EndId,
}

impl MemoryStream {
    pub(super) fn new(state: &SharedState, end: EndId) -> Self {
        Self { state: Arc::clone(state), end }
    }
}

impl AsyncRead for MemoryStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.state.lock().network.poll_read(self.end, context, buffer)
    }
}

impl AsyncWrite for MemoryStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        lock_for_change(&self.state).network.poll_write(self.end, context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock_for_change(&self.state).network.finish(self.end);
        Poll::Ready(Ok(()))
    }
}

impl Drop for MemoryStream {
    fn drop(&mut self) {
        lock_for_change(&self.state).network.drop_end(self.end);
    }
}

impl fmt::Debug for MemoryStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.end.fmt(f)
    }
}

/// A port that listens.
pub(super) struct MemoryPort {
    state: SharedState,
    machine: usize,
    address: SocketAddr,
}

impl MemoryPort {
    pub(super) fn open(
        state: &SharedState,
        machine: usize,
        address: SocketAddr,
    ) -> io::Result<Self> {
        state.lock().network.listen(machine, address.port())?;
        Ok(Self { state: Arc::clone(state), machine, address })
    }
}

impl Acceptor for MemoryPort {
    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<io::Result<(Socket, SocketAddr)>> {
        let port = self.address.port();
        let accepted = self.state.lock().network.poll_accept(self.machine, port, context.waker());
        let socket = |end| Socket::Memory(Box::new(MemoryStream::new(&self.state, end)));
        accepted.map(|end| Ok((socket(end), SocketAddr::new(self.address.ip(), 0))))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl Drop for MemoryPort {
    fn drop(&mut self) {
        self.state.lock().network.close_port(self.machine, self.address.port());
    }
}

impl fmt::Debug for MemoryPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

type NewTap = Arc<dyn Fn(usize) -> Box<dyn Tap> + Send + Sync>;

/// Connects a client to the simulated brokers.
#[derive(Clone)]
pub struct Dialer {
    state: SharedState,
    new_tap: Option<NewTap>,
    round_trip_us: u64,
}

impl Dialer {
    pub(super) fn new(state: &SharedState) -> Self {
        Self { state: Arc::clone(state), new_tap: None, round_trip_us: 0 }
    }

    /// Adds this time to each round trip.
    #[must_use]
    pub fn with_round_trip(mut self, round_trip: Duration) -> Self {
        self.round_trip_us = u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX);
        self
    }

    /// Gives each connection a tap. `new_tap` receives the index of the machine.
    #[must_use]
    pub fn with_tap<T: Tap + 'static>(
        mut self,
        new_tap: impl Fn(usize) -> T + Send + Sync + 'static,
    ) -> Self {
        self.new_tap = Some(Arc::new(move |machine| Box::new(new_tap(machine))));
        self
    }
}

impl Dial for Dialer {
    fn dial(&self, host: &str, port: u16) -> Dialing {
        let Self { state, new_tap, round_trip_us } = self.clone();
        let host = host.to_owned();
        Box::pin(async move {
            let machine = state.lock().network.resolve(&host).ok_or(io::ErrorKind::NotFound)?;
            let machine = state.lock().index_at(machine);
            sleep(&state, round_trip_us).await;
            let stream = connect(&state, Node::Clients, Some(&host), port).await?;
            state.lock().network.set_distance(stream.end, round_trip_us / 2);
            if let Some(tap) = new_tap.map(|new_tap| new_tap(machine)) {
                state.lock().network.set_tap(stream.end, tap);
            }
            Ok(Box::new(stream) as _)
        })
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").finish_non_exhaustive()
    }
}

/// Connects in one round trip. Never returns while the machine does not respond.
pub(super) async fn connect(
    state: &SharedState,
    from: Node,
    host: Option<&str>,
    port: u16,
) -> io::Result<MemoryStream> {
    let latency = || sleep(state, state.lock().network.draw_latency_us());
    latency().await;
    loop {
        let connected = {
            let mut state = lock_for_change(state);
            match host.and_then(|host| state.network.resolve(host)) {
                Some(machine) => state.network.connect(from, machine, port),
                // Another host may have the address now, or none.
                None => {
                    state.random.one_in(2).then(|| Err(io::ErrorKind::ConnectionRefused.into()))
                }
            }
        };
        if let Some(connected) = connected {
            let stream = connected.map(|end| MemoryStream::new(state, end));
            latency().await;
            return stream;
        }
        sleep(state, CONNECT_RETRY_US).await;
    }
}

/// Sleeps with a resolution of a microsecond.
pub(super) async fn sleep(state: &SharedState, duration_us: u64) {
    let until_us = lock_for_change(state).now_us + duration_us;
    std::future::poll_fn(|context| {
        let mut state = lock_for_change(state);
        if state.now_us >= until_us {
            return Poll::Ready(());
        }
        state.scheduler.wake_at(until_us, context.waker().clone());
        Poll::Pending
    })
    .await;
}
