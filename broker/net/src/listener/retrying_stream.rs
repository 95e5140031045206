//! A TCP stream that detects every progress of a slow reader, and reads ahead. For transports that
//! encrypt.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use varve_budget::{Budget, Charge};
use varve_runtime::clock;

use super::response_writer::RETRY_BACKOFF;
use super::slots::TicketWatch;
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
    /// Bytes that were read ahead. `None` unless the peer sends faster than it is read, and the
    /// budget admits the buffer.
    ahead: Option<(BytesMut, Charge)>,
    /// The budget for `ahead`, and the ticket that names its owner. `None` during the handshake.
    windows: Option<(Budget, TicketWatch)>,
    /// Whether the last direct read filled its buffer. Only the first of such reads in a row asks
    /// the budget, because a rejection visits all owners.
    is_behind: bool,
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
            windows: None,
            is_behind: false,
            wake_threshold,
            socket_threshold: EVERY_BYTE,
        }
    }

    /// After its login, the connection reads ahead while `budget` admits it.
    pub(super) fn allow_read_ahead(&mut self, budget: Budget, ticket: TicketWatch) {
        self.windows = Some((budget, ticket));
    }

    /// Registers the socket with the runtime of the calling thread.
    pub(super) fn move_to_this_thread(&mut self) -> io::Result<()> {
        self.stream = TcpStream::from_std(self.stream.as_fd().try_clone_to_owned()?.into())?;
        self.retry = None;
        Ok(())
    }

    fn take_buffer(&self) -> Option<(BytesMut, Charge)> {
        let (budget, ticket) = self.windows.as_ref()?;
        let charge = budget.take(&ticket.current_owner()?, AHEAD_BYTES_MAX as u64).ok()?;
        Some((BytesMut::new(), charge))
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
        if this.ahead.as_ref().is_none_or(|(ahead, _)| ahead.is_empty()) {
            let wanted = this.wake_threshold.load(Ordering::Relaxed);
            let threshold = wanted.saturating_sub(RECORD_BYTES_MAX).max(EVERY_BYTE);
            if std::mem::replace(&mut this.socket_threshold, threshold) != threshold {
                wake_threshold::set(&this.stream, threshold)?;
            }
        }
        let Some((mut ahead, charge)) = this.ahead.take() else {
            let was_behind = std::mem::take(&mut this.is_behind);
            ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
            this.is_behind = buffer.remaining() == 0;
            if this.is_behind && !was_behind {
                this.ahead = this.take_buffer();
            }
            return Poll::Ready(Ok(()));
        };
        this.is_behind = false;
        if ahead.is_empty() {
            ahead.reserve(AHEAD_BYTES_MAX);
            // If nothing has arrived, the buffer is freed.
            ready!(pin!(this.stream.read_buf(&mut ahead)).poll(context))?;
        }
        let count = ahead.len().min(buffer.remaining());
        buffer.put_slice(&ahead[..count]);
        ahead.advance(count);
        this.ahead = Some((ahead, charge));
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
    use varve_budget::Owner;
    use varve_runtime::turns::Turns;

    use super::*;
    use crate::listener::Admission;

    /// Returns a sender, and the stream of a connection that has logged in.
    async fn connect(budget: &Budget) -> (TcpStream, RetryingStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, remote) = listener.accept().await.unwrap();
        let mut ticket = Admission::new(4, 4, Turns::new(1)).admit(remote.ip());
        assert!(ticket.log_in(Owner::of_address(remote.ip())));
        let mut stream = RetryingStream::new(stream);
        stream.allow_read_ahead(budget.clone(), ticket.watch());
        (sender, stream)
    }

    /// Regression: each connection could hold a buffer that no budget counted.
    #[tokio::test]
    async fn a_connection_reads_ahead_only_within_the_budget() {
        for (limit, held) in [(1 << 20, AHEAD_BYTES_MAX as u64), (1, 0)] {
            let budget = Budget::new(limit);
            let (mut sender, mut stream) = connect(&budget).await;
            sender.write_all(&[1, 2, 3]).await.unwrap();
            for byte in 1..=3 {
                assert_eq!(stream.read_u8().await.unwrap(), byte);
                assert_eq!(budget.held(), held);
            }
            assert!(futures_util::FutureExt::now_or_never(stream.read_u8()).is_none());
            assert_eq!(budget.held(), 0);
        }
    }

    #[tokio::test]
    async fn the_reader_wakes_for_the_rest_of_a_frame_and_for_a_small_one_after_it() {
        for limit in [1 << 20, 1] {
            let (mut sender, mut stream) = connect(&Budget::new(limit)).await;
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
}
