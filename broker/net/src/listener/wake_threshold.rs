//! Wakes the reader of a large frame only when a piece of it has arrived.
//!
//! TCP otherwise reports every packet, and waking a thread costs about as much as copying the packet.
//! The socket option `SO_RCVLOWAT` sets how many bytes must have arrived (`socket(7)`).

use nix::sys::socket::setsockopt;
use tokio::net::TcpStream;

/// The default of a socket: every byte wakes the reader.
pub(super) const EVERY_BYTE: usize = 1;
/// A smaller rest of a frame usually arrives at once.
const PIECE_BYTES_MIN: usize = 64 << 10;
/// Larger pieces saved no more time in measurements, and need larger buffers in the kernel.
const PIECE_BYTES_MAX: usize = 256 << 10;

mod option {
    use nix::{libc, setsockopt_impl, sockopt_impl};

    sockopt_impl!(
        /// `SO_RCVLOWAT`.
        RcvLowat,
        SetOnly,
        libc::SOL_SOCKET,
        libc::SO_RCVLOWAT,
        usize
    );
}

/// The number of bytes to wait for, if at least `expected` bytes of a frame are still to come.
pub(super) fn choose(expected: usize) -> usize {
    if expected < PIECE_BYTES_MIN { EVERY_BYTE } else { expected.min(PIECE_BYTES_MAX) }
}

/// Sets the option. If enough bytes have arrived already, the socket becomes readable. The end of
/// the stream always wakes the reader.
///
/// # Errors
/// The error of the socket.
pub(super) fn set(stream: &TcpStream, bytes: usize) -> std::io::Result<()> {
    Ok(setsockopt(stream, option::RcvLowat, &bytes)?)
}
