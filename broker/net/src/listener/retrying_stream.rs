//! A TCP stream that detects every progress of a slow reader, and reads ahead. For transports that
//! encrypt.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use varve_runtime::clock;

use super::response_writer::RETRY_BACKOFF;
use super::transport::Incoming;
use super::wake_threshold::{self, EVERY_BYTE};

/// rustls asks for 4 KiB at a time, which would be too many system calls.
const AHEAD_BYTES_MAX: usize = 64 << 10;
/// rustls may hold an incomplete record of this size (RFC 5246, section 6.2.3).
const RECORD_BYTES_MAX: usize = (18 << 10) + 5;

/// Like a [`TcpStream`], but a blocked write is also retried every [`RETRY_BACKOFF`].
#[derive(Debug)]
pub(super) struct RetryingStream {
    stream: TcpStream,
    /// The timer of the next retry. Set while a write is blocked.
    retry: Option<Pin<Box<Sleep>>>,
    /// Bytes that were read ahead. `None` unless the peer sends faster than it is read.
    ahead: Option<BytesMut>,
    /// What the reader above TLS waits for, and what the socket was last told.
    pub(super) wake_threshold: Arc<AtomicUsize>,
    socket_threshold: usize,
}

impl RetryingStream {
    pub(super) fn new(stream: TcpStream) -> RetryingStream {
        let wake_threshold = Arc::new(AtomicUsize::new(EVERY_BYTE));
        RetryingStream {
            stream,
            retry: None,
            ahead: None,
            wake_threshold,
            socket_threshold: EVERY_BYTE,
        }
    }

    /// `written` is the result of the stream. If it is pending, calls `write` directly at each
    /// retry.
    fn or_retry(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
        write: impl Fn(&TcpStream) -> rustix::io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.retry = None;
            return written;
        }
        let retry = self.retry.get_or_insert_with(|| Box::pin(tokio::time::sleep(RETRY_BACKOFF)));
        loop {
            ready!(retry.as_mut().poll(context));
            match write(&self.stream) {
                Err(rustix::io::Errno::AGAIN) => {
                    retry.as_mut().reset(Instant::from(clock::now()) + RETRY_BACKOFF);
                }
                written => {
                    self.retry = None;
                    return Poll::Ready(written.map_err(io::Error::from));
                }
            }
        }
    }
}

impl AsyncRead for RetryingStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.ahead.as_ref().is_none_or(BytesMut::is_empty) {
            let wanted = this.wake_threshold.load(Ordering::Relaxed);
            let threshold = wanted.saturating_sub(RECORD_BYTES_MAX).max(EVERY_BYTE);
            if std::mem::replace(&mut this.socket_threshold, threshold) != threshold {
                wake_threshold::set(&this.stream, threshold)?;
            }
        }
        let Some(mut ahead) = this.ahead.take() else {
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            this.ahead = (buffer.remaining() == 0).then(BytesMut::new);
            return Poll::Ready(Ok(()));
        };
        if ahead.is_empty() {
            ahead.reserve(AHEAD_BYTES_MAX);
            // If nothing has arrived, the buffer is freed.
            ready!(pin!(this.stream.read_buf(&mut ahead)).poll(context))?;
        }
        let count = ahead.len().min(buffer.remaining());
        buffer.put_slice(&ahead[..count]);
        ahead.advance(count);
        this.ahead = Some(ahead);
        Poll::Ready(Ok(()))
    }
}

/// The receiving half of TLS, and the [`RetryingStream::wake_threshold`] below it.
pub(super) struct TlsIncoming<R>(pub(super) R, pub(super) Arc<AtomicUsize>);

impl<R: Incoming> Incoming for TlsIncoming<R> {
    async fn receive(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.0.receive(buffer).await
    }

    fn set_wake_threshold(&mut self, bytes: usize) -> io::Result<()> {
        self.1.store(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl AsyncWrite for RetryingStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.or_retry(context, written, |stream| rustix::io::write(stream, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(context, slices);
        this.or_retry(context, written, |stream| rustix::io::writev(stream, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_reader_wakes_for_the_rest_of_a_frame_and_for_a_small_one_after_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut stream = RetryingStream::new(listener.accept().await.unwrap().0);
        // rustls may already hold almost a record of the wanted bytes.
        for (wanted, count) in [(50_000, 50_000 - RECORD_BYTES_MAX), (EVERY_BYTE, 1)] {
            stream.wake_threshold.store(wanted, Ordering::Relaxed);
            let sent: Vec<_> = (0..count).map(|index| (index % 251) as u8).collect();
            let mut received = vec![0; count];
            let receive = async {
                for piece in received.chunks_mut(4 << 10) {
                    stream.read_exact(piece).await.unwrap();
                }
            };
            let receive = tokio::time::timeout(Duration::from_secs(10), receive);
            let (woken, written) = tokio::join!(biased; receive, sender.write_all(&sent));
            assert!(woken.is_ok() && written.is_ok() && received == sent);
        }
    }
}
