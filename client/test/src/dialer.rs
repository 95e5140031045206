//! Connects clients to the simulated brokers.

use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use varve_client::{Dial, Dialing, Stream};

use crate::address;
use crate::shared::Shared;
use crate::spawn::spawn;
use crate::world::{ConnectionEvent, LinkId, index_of};

/// The size of the buffer between a client and the task that forwards its frames.
const BUFFER_BYTES: usize = 1 << 20;
/// The equivalent of a broker's `request_bytes_max`.
const FRAME_BYTES_MAX: usize = 100 << 20;

pub(crate) struct Dialer {
    shared: Arc<Shared>,
}

impl Dialer {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dialer").finish_non_exhaustive()
    }
}

impl Dial for Dialer {
    fn dial(&self, host: &str, port: u16) -> Dialing {
        let broker = address::broker(host).filter(|_| port == address::PORT);
        let shared = Arc::clone(&self.shared);
        let unknown = format!("{host}:{port} is no broker of the test cluster");
        Box::pin(async move {
            let index = broker.map(index_of).filter(|index| shared.has_machine(*index));
            let index = index.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, unknown))?;
            let link = Link::open_link(shared, index)?;
            link.connect().await
        })
    }
}

/// One end of a connection. Dropping it closes the connection.
struct Link {
    shared: Arc<Shared>,
    id: LinkId,
    events: Option<mpsc::UnboundedReceiver<ConnectionEvent>>,
}

impl Link {
    fn open_link(shared: Arc<Shared>, machine: usize) -> io::Result<Self> {
        if shared.is_broken() {
            return Err(io::Error::other("a simulated broker has failed: see its panic above"));
        }
        let (id, events) = shared.open_link(machine);
        Ok(Self { shared, id, events: Some(events) })
    }

    async fn connect(mut self) -> io::Result<Box<dyn Stream>> {
        let mut events = self.events.take().expect("a link connects once");
        match events.recv().await {
            Some(ConnectionEvent::Accepted) => {
                let (near, far) = tokio::io::duplex(BUFFER_BYTES);
                let (reading, writing) = tokio::io::split(far);
                spawn(receive_events(events, writing));
                spawn(send_frame(self, reading));
                Ok(Box::new(near))
            }
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.shared.close(self.id);
    }
}

/// Frames of the client go to the broker, until the client closes.
async fn send_frame(link: Link, mut reading: ReadHalf<DuplexStream>) {
    while let Ok(size) = reading.read_u32().await {
        let Some(size) = usize::try_from(size).ok().filter(|size| *size <= FRAME_BYTES_MAX) else {
            return;
        };
        let mut frame = BytesMut::zeroed(size);
        if reading.read_exact(&mut frame).await.is_err() || link.shared.is_broken() {
            return;
        }
        link.shared.with(|world| world.send_frame(link.id, frame.freeze()));
    }
}

/// Answers go to the client, until the broker closes.
async fn receive_events(
    mut events: mpsc::UnboundedReceiver<ConnectionEvent>,
    mut writing: WriteHalf<DuplexStream>,
) {
    while let Some(ConnectionEvent::Bytes(bytes)) = events.recv().await {
        if writing.write_all(&bytes).await.is_err() {
            return;
        }
    }
    // The client sees the end of the stream, and closes its side.
    let _ = writing.shutdown().await;
}
