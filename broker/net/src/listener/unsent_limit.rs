//! Limits the bytes that the kernel keeps for a client that does not read.
//!
//! A send buffer grows to several MiB, which count towards the memory limit of a container. The
//! socket option `TCP_NOTSENT_LOWAT` limits only the bytes that are not sent yet (`tcp(7)`). So
//! unlike `SO_SNDBUF`, it does not slow down a distant client.

use nix::sys::socket::setsockopt;
use tokio::net::TcpStream;

/// The kernel wakes the writer when half of this is left.
const UNSENT_BYTES_MAX: usize = 128 << 10;

mod option {
    use nix::{libc, setsockopt_impl, sockopt_impl};

    sockopt_impl!(
        /// `TCP_NOTSENT_LOWAT`.
        NotSentLowat,
        SetOnly,
        libc::IPPROTO_TCP,
        libc::TCP_NOTSENT_LOWAT,
        usize
    );
}

/// Limits the unsent bytes of a client's socket. A kernel without the option, as in some sandboxes,
/// still serves the client.
pub fn limit_unsent_bytes(stream: &TcpStream) {
    let _ = setsockopt(stream, option::NotSentLowat, &UNSENT_BYTES_MAX);
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Regression: each client that did not read held 4 MiB in the kernel.
    #[tokio::test]
    async fn a_socket_takes_little_for_a_client_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        limit_unsent_bytes(&stream);
        let piece = vec![0; 64 << 10];
        let written: usize = std::iter::from_fn(|| rustix::io::write(&stream, &piece).ok()).sum();
        // The client's receive buffer has a part of it.
        assert!((UNSENT_BYTES_MAX..1 << 20).contains(&written), "{written}");
    }
}
