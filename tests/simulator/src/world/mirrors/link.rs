//! The connections from the brokers of one cluster to the other cluster, and their faults.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use varve_client::{Client, ClientBuilder, Dial, Dialing, Stream};
use varve_test::simulation::{Dialer, KAFKA_PORT, Random, host};

use super::model::VALUE;

/// How often a stalled connection looks whether its fault has ended.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const SLOW_READ_DELAY: Duration = Duration::from_millis(400);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Link(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// `None` until the other cluster runs.
    dialer: Option<Dialer>,
    /// With the only host that it concerns.
    fault: Option<(LinkFault, Option<String>)>,
    random: Random,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkFault {
    /// Each read fails with a connection reset.
    Cut,
    /// Responses arrive after the fault.
    Stall,
    Slow,
    /// Changes the values of records, which a checksum covers.
    Corrupt,
    /// Changes any byte of a response.
    Garble,
}

impl Link {
    pub(super) fn new(random: Random) -> Self {
        Self(Arc::new(Mutex::new(State { dialer: None, fault: None, random })))
    }

    /// The settings of a broker's client. The timeout is that of a source's file.
    pub(super) fn client(&self, seed: u64) -> ClientBuilder {
        let servers = [0, 1, 2].map(|machine| format!("{}:{KAFKA_PORT}", host(machine)));
        let builder = Client::builder(&servers.join(",")).api_timeout(Duration::from_secs(15));
        builder.dial_with(self.clone()).seed(seed)
    }

    pub(super) fn connect(&self, dialer: Dialer) {
        self.0.lock().dialer = Some(dialer);
    }

    /// For the connections to one machine of the other cluster, or to all.
    pub(super) fn disturb(&self, fault: LinkFault, machine: Option<usize>) {
        self.0.lock().fault = Some((fault, machine.map(host)));
    }

    pub(super) fn repair(&self) {
        self.0.lock().fault = None;
    }

    fn fault_of(&self, host: &str) -> Option<LinkFault> {
        let state = self.0.lock();
        let (fault, only) = state.fault.as_ref()?;
        only.as_ref().is_none_or(|only| only == host).then_some(*fault)
    }

    fn damage(&self, fault: LinkFault, bytes: &mut [u8]) {
        let random = &mut self.0.lock().random;
        let position = match fault {
            LinkFault::Corrupt if random.one_in(2) => {
                bytes.windows(VALUE.len()).rposition(|window| window == VALUE.as_bytes())
            }
            LinkFault::Garble if !bytes.is_empty() && random.one_in(8) => {
                Some(random.index(bytes.len()))
            }
            _ => None,
        };
        if let Some(position) = position {
            bytes[position] ^= 1 << random.below(8);
        }
    }
}

impl Dial for Link {
    fn dial(&self, host: &str, port: u16) -> Dialing {
        let dialing = self.0.lock().dialer.as_ref().map(|dialer| dialer.dial(host, port));
        let link = self.clone();
        let host = host.to_owned();
        Box::pin(async move {
            let stream = dialing.ok_or(io::ErrorKind::NotFound)?.await?;
            Ok(Box::new(LinkStream { stream, link, host, delay: None }) as _)
        })
    }
}

/// The faults concern its responses.
struct LinkStream {
    stream: Box<dyn Stream>,
    link: Link,
    host: String,
    /// Precedes the next read.
    delay: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for LinkStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let fault = self.link.fault_of(&self.host);
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(context));
            self.delay = None;
        }
        match fault {
            Some(LinkFault::Cut) => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
            Some(LinkFault::Stall) => {
                self.delay = Some(Box::pin(sleep(STALL_CHECK_INTERVAL)));
                return self.poll_read(context, buffer);
            }
            _ => {}
        }
        let filled = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        match fault {
            Some(LinkFault::Slow) => self.delay = Some(Box::pin(sleep(SLOW_READ_DELAY))),
            Some(fault) => self.link.damage(fault, &mut buffer.filled_mut()[filled..]),
            None => {}
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LinkStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
