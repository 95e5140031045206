//! The tasks of a connection: one writes the frames of requests, the other reads those of
//! responses. If a TCP connection is idle, the sender of a small request writes it without the task.

use super::shared::SharedConnection;
use crate::net::transport::{Reading, WRITE_SLICES_MAX, Writing};
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{mpsc, oneshot};

/// Bytes that the reader takes from the socket at once for small answers.
const READ_AHEAD_BYTES: usize = 32 << 10;
/// The maximum size of a frame that the sender of the request writes itself. While the writer writes
/// larger ones, the sender continues.
const SMALL_FRAME_BYTES: usize = 16 << 10;

/// A frame for the writer.
#[derive(Debug)]
pub(super) struct Outgoing {
    pieces: Vec<Bytes>,
    /// For requests without a response: notified when the socket has accepted all bytes.
    written: Option<oneshot::Sender<()>>,
    /// The socket, if it was idle: see [`State`](super::shared::State).
    pub(super) socket: Option<OwnedWriteHalf>,
}

impl Outgoing {
    pub(super) fn new(pieces: Vec<Bytes>, written: Option<oneshot::Sender<()>>) -> Self {
        Outgoing { pieces, written, socket: None }
    }

    pub(super) fn has_response(&self) -> bool {
        self.written.is_none()
    }

    pub(super) fn is_small(&self) -> bool {
        self.pieces.iter().map(Bytes::len).sum::<usize>() <= SMALL_FRAME_BYTES
    }

    /// Writes what the socket accepts now, and removes it from the frame. Returns whether that was
    /// the whole frame.
    pub(super) fn write_now(&mut self, socket: &OwnedWriteHalf) -> bool {
        let parts: Vec<IoSlice<'_>> = self.pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        let written = socket.try_write_vectored(&parts);
        // After an error, the writer gets the same error and closes the connection.
        let Ok(mut written) = written else { return false };
        self.pieces.retain_mut(|piece| {
            let count = written.min(piece.len());
            piece.advance(count);
            written -= count;
            !piece.is_empty()
        });
        if !self.pieces.is_empty() {
            return false;
        }
        if let Some(written) = self.written.take() {
            // The caller may have stopped waiting.
            let _ = written.send(());
        }
        true
    }
}

/// Closes the socket if it is idle when the writer ends. It also ends with its runtime.
struct IdleSocketGuard(Arc<SharedConnection>);

impl Drop for IdleSocketGuard {
    fn drop(&mut self) {
        self.0.state.lock().idle_socket = None;
    }
}

/// Makes a TCP socket available to the senders of requests, if nothing is queued.
fn release_socket(
    writing: &mut Option<Writing>,
    queue: &mpsc::UnboundedReceiver<Outgoing>,
    shared: &SharedConnection,
) {
    // Frames are queued under this lock.
    let mut state = shared.state.lock();
    if queue.is_empty() {
        match writing.take() {
            Some(Writing::Tcp(socket)) => state.idle_socket = Some(socket),
            other => *writing = other,
        }
    }
}

/// Writes requests until the connection closes.
pub(super) async fn write_frames(
    writing: Writing,
    mut queue: mpsc::UnboundedReceiver<Outgoing>,
    shared: Arc<SharedConnection>,
) {
    let _guard = IdleSocketGuard(Arc::clone(&shared));
    // None while the socket is idle. The next frame in the queue contains it then.
    let mut writing = Some(writing);
    let mut frames: Vec<Outgoing> = Vec::new();
    let mut to_notify: Vec<oneshot::Sender<()>> = Vec::new();
    let mut slices: VecDeque<Bytes> = VecDeque::new();
    loop {
        release_socket(&mut writing, &queue, &shared);
        let received = tokio::select! {
            biased;
            received = queue.recv_many(&mut frames, WRITE_SLICES_MAX) => received,
            () = shared.closed() => 0,
        };
        if received == 0 {
            break;
        }
        for frame in frames.drain(..) {
            slices.extend(frame.pieces);
            to_notify.extend(frame.written);
            writing = writing.or(frame.socket.map(Writing::Tcp));
        }
        let socket = writing.as_mut().expect("the frame after an idle time contains the socket");
        let written = tokio::select! {
            biased;
            written = socket.write_all(&mut slices) => written,
            () = shared.closed() => break,
        };
        if let Err(error) = written {
            shared.fail("write", &error);
            break;
        }
        for written in to_notify.drain(..) {
            // The caller may have stopped waiting.
            let _ = written.send(());
        }
    }
    // The peer sees the end of what was written; whether it still answers no longer matters.
    shared.close("the connection was closed");
    if let Some(mut writing) = writing {
        writing.finish().await;
    }
}

/// Reads responses and hands them to the callers until the connection closes.
pub(super) async fn read_frames(
    reading: Reading,
    shared: Arc<SharedConnection>,
    frame_bytes_max: usize,
) {
    let mut socket = BufReader::with_capacity(READ_AHEAD_BYTES, reading);
    loop {
        if shared.is_closed() {
            return;
        }
        let frame = tokio::select! {
            biased;
            frame = read_frame(&mut socket, frame_bytes_max) => frame,
            () = shared.closed() => return,
            () = shared.abandoned_request_timeout() => return shared.close("a request timed out"),
        };
        let frame = match frame {
            Ok(Some(frame)) => frame,
            Ok(None) => return shared.close("closed by the broker"),
            Err(error) => {
                return shared.fail("read", &error);
            }
        };
        // `read_frame` refuses frames of less than these four bytes.
        let correlation_id = (&frame[..4]).get_i32();
        tracing::trace!(
            address = %shared.address, correlation_id, bytes = frame.len(),
            "response received"
        );
        let waiting = shared.state.lock().waiting.pop_front();
        match waiting {
            Some(waiting) if waiting.correlation_id == correlation_id => {
                // The caller may have stopped waiting.
                let _ = waiting.answer.send(Ok(frame));
            }
            Some(waiting) => {
                let reason = format!(
                    "response with correlation id {correlation_id}, expected {}",
                    waiting.correlation_id
                );
                let _ = waiting.answer.send(Err(shared.disconnected(&reason)));
                return shared.close(&reason);
            }
            None => {
                return shared
                    .close(&format!("unexpected response with correlation id {correlation_id}"));
            }
        }
    }
}

/// One frame without its size, or `None` at the end of the stream.
async fn read_frame(
    socket: &mut BufReader<Reading>,
    frame_bytes_max: usize,
) -> io::Result<Option<Bytes>> {
    let mut size = [0u8; 4];
    if socket.read(&mut size[..1]).await? == 0 {
        return Ok(None);
    }
    socket.read_exact(&mut size[1..]).await?;
    let size = i32::from_be_bytes(size);
    let wrong = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    let size = usize::try_from(size).map_err(|_| wrong(format!("invalid frame size {size}")))?;
    if size < 4 {
        return Err(wrong(format!("invalid frame size {size}: no room for a correlation id")));
    }
    if size > frame_bytes_max {
        return Err(wrong(format!(
            "the frame has {size} bytes, more than response_bytes_max of {frame_bytes_max}"
        )));
    }
    // Reserved but untouched pages cost nothing, so a false size costs address space only.
    let mut frame = BytesMut::with_capacity(size);
    while frame.len() < size {
        let mut rest = (&mut *socket).take((size - frame.len()) as u64);
        if rest.read_buf(&mut frame).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(Some(frame.freeze()))
}

#[cfg(test)]
mod tests {
    use super::super::Connection;
    use super::*;
    use crate::config::ClientConfig;
    use crate::net::address::Address;
    use crate::net::transport::Halves;
    use std::io::Read;
    use std::time::Duration;
    use tokio::net::{TcpListener, TcpStream};
    use varve_protocol::messages::ApiVersionsRequest;

    fn connection(reading: Reading, writing: Writing) -> Connection {
        let address = Address { host: "broker".to_owned(), port: 9092 };
        Connection::new(Halves { reading, writing }, &address, None, &ClientConfig::default())
    }

    /// A connection to a broker that accepts requests and does not respond.
    fn silent() -> (Connection, tokio::io::DuplexStream) {
        let (near, far) = tokio::io::duplex(1 << 10);
        let (reading, writing) = tokio::io::split(near);
        (connection(Box::new(reading), Writing::Stream(Box::new(writing))), far)
    }

    /// A connection over TCP, and the broker's end of it.
    async fn over_tcp() -> (Connection, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (reading, writing) = near.into_split();
        (connection(Box::new(reading), Writing::Tcp(writing)), listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_small_request_on_an_idle_connection_needs_no_writer() {
        let (connection, far) = over_tcp().await;
        while connection.shared.state.lock().idle_socket.is_none() {
            tokio::task::yield_now().await;
        }
        let mut far = far.into_std().unwrap();
        far.set_nonblocking(false).unwrap();
        for _ in 0..2 {
            let _pending = connection.submit(0, &ApiVersionsRequest::default()).unwrap();
            // No other task runs before the request arrives.
            let mut size = [0; 4];
            far.read_exact(&mut size).unwrap();
            far.read_exact(&mut vec![0; u32::from_be_bytes(size) as usize]).unwrap();
        }
    }

    #[tokio::test]
    async fn requests_keep_their_order_whoever_writes_them() {
        let (connection, mut far) = over_tcp().await;
        let mut pending = Vec::new();
        for index in 0..1000 {
            // The large ones fill the socket, and are written by the writer.
            let length = if index % 3 == 0 { 30_000 } else { 1 };
            let client_software_name = "n".repeat(length);
            let request = ApiVersionsRequest { client_software_name, ..Default::default() };
            pending.push(connection.submit(3, &request).unwrap());
            if index % 5 == 0 {
                tokio::task::yield_now().await;
            }
        }
        for index in 0..1000_i32 {
            let size = far.read_u32().await.unwrap();
            let mut frame = vec![0; size as usize];
            far.read_exact(&mut frame).await.unwrap();
            // After the API key and the version.
            assert_eq!(frame[4..8], index.to_be_bytes());
        }
        while connection.shared.state.lock().idle_socket.is_none() {
            tokio::task::yield_now().await;
        }
        drop(connection);
        assert_eq!(far.read(&mut [0]).await.unwrap(), 0, "the idle socket is closed, too");
    }

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_request_without_a_response_closes_the_connection() {
        let (connection, _far) = silent();
        let request = ApiVersionsRequest::default();
        let asking = connection.request(0, &request, Duration::from_secs(5));
        assert!(tokio::time::timeout(Duration::from_secs(1), asking).await.is_err());
        assert!(connection.has_abandoned_request());
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert!(!connection.is_closed());
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(connection.is_closed());
    }
}
