//! A TCP stream that detects every progress of a slow reader. For transports that encrypt.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep};
use varve_runtime::clock;

use super::response_writer::RETRY_BACKOFF;

/// Like a [`TcpStream`], but a blocked write is also retried every [`RETRY_BACKOFF`].
#[derive(Debug)]
pub(super) struct RetryingStream {
    stream: TcpStream,
    /// The timer of the next retry. Set while a write is blocked.
    retry: Option<Pin<Box<Sleep>>>,
}

impl RetryingStream {
    pub(super) fn new(stream: TcpStream) -> RetryingStream {
        RetryingStream { stream, retry: None }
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
        Pin::new(&mut self.get_mut().stream).poll_read(context, buffer)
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
