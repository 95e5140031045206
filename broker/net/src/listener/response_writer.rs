//! Writes a response to a TCP socket. Small pieces are gathered into one write. Records are sent
//! with `sendfile` or from the memory map, and are never copied in user space.

use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::Interest;
use tokio::net::TcpStream;
use varve_protocol::wire::{EncodedFrame, FramePiece, RecordSource};
use varve_runtime::memory::bytes_in_memory;
use varve_storage::{AnyDisk, DiskFile, FileSlice};

/// Receives the number of bytes of each write.
pub type OnSent<'a> = &'a (dyn Fn(u64) + Sync);

/// Records of at least this size are sent with `sendfile`. For smaller ones, a single gathered
/// write of the header and the mapped records costs less than two system calls.
const SENDFILE_BYTES_MIN: usize = 32 << 10;
/// The maximum number of pieces in one gathered write.
const GATHERED_MAX: usize = 64;
/// The maximum size of one gathered write. It limits the memory that small record sets of a
/// connection can hold.
const GATHERED_BYTES_MAX: usize = 256 << 10;
/// The maximum size of one `sendfile` call. A socket accepts less than that at once.
const SENDFILE_BYTES_MAX: usize = 1 << 20;
/// How often a write to a full socket is retried without a notification. The system reports the
/// socket as writable only when a third of its buffer is free, and half of the limit for unsent
/// bytes. With a slow but steady reader, that can take minutes, in which the peer would seem to
/// read nothing.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(250);

/// Writes the whole frame to the socket.
///
/// # Errors
/// The error of the socket, or of the disk if records cannot be read. Part of the frame may have
/// been sent by then, so the connection must be closed.
pub(crate) async fn write(
    stream: &TcpStream,
    frame: &EncodedFrame,
    on_sent: OnSent<'_>,
) -> io::Result<()> {
    let mut gathered: Vec<Bytes> = Vec::with_capacity(frame.pieces.len().min(GATHERED_MAX));
    let mut gathered_bytes = 0;
    for piece in &frame.pieces {
        match piece {
            FramePiece::Bytes(bytes) => gathered.push(bytes.clone()),
            FramePiece::Source(source) => match file_range(source.as_ref()) {
                Some((slice, position)) if source.len() >= SENDFILE_BYTES_MIN => {
                    write_gathered(stream, &mut gathered, on_sent).await?;
                    gathered_bytes = 0;
                    send_file(stream, slice, position, on_sent).await?;
                }
                _ => {
                    gathered_bytes += source.len();
                    gathered.push(source.to_bytes()?);
                }
            },
        }
        if gathered.len() == GATHERED_MAX || gathered_bytes >= GATHERED_BYTES_MAX {
            write_gathered(stream, &mut gathered, on_sent).await?;
            gathered_bytes = 0;
        }
    }
    write_gathered(stream, &mut gathered, on_sent).await
}

/// The maximum memory that writing `frame` holds, in bytes.
pub(super) fn bytes_held(frame: &EncodedFrame) -> u64 {
    let small = frame.pieces.iter().map(|piece| match piece {
        FramePiece::Source(source) if source.len() < SENDFILE_BYTES_MIN => source.len(),
        _ => 0,
    });
    bytes_in_memory(frame) + small.sum::<usize>().min(GATHERED_BYTES_MAX) as u64
}

fn file_range(source: &dyn RecordSource) -> Option<(&FileSlice<AnyDisk>, u64)> {
    let slice = source.as_any().downcast_ref::<FileSlice<AnyDisk>>()?;
    Some((slice, slice.file_position()))
}

async fn write_gathered(
    stream: &TcpStream,
    pieces: &mut Vec<Bytes>,
    on_sent: OnSent<'_>,
) -> io::Result<()> {
    pieces.retain(|piece| !piece.is_empty());
    let mut first = 0;
    while first < pieces.len() {
        let slices: Vec<IoSlice<'_>> =
            pieces[first..].iter().map(|piece| IoSlice::new(piece)).collect();
        let mut written = write_some(stream, || Ok(rustix::io::writev(stream, &slices)?)).await?;
        on_sent(written as u64);
        while first < pieces.len() && written >= pieces[first].len() {
            written -= pieces[first].len();
            first += 1;
        }
        if first < pieces.len() {
            pieces[first].advance(written);
        }
    }
    pieces.clear();
    Ok(())
}

async fn send_file(
    stream: &TcpStream,
    slice: &FileSlice<AnyDisk>,
    mut position: u64,
    on_sent: OnSent<'_>,
) -> io::Result<()> {
    let mut left = slice.len_bytes();
    while left > 0 {
        let count = left.min(SENDFILE_BYTES_MAX);
        let written = write_some(stream, || {
            let file = slice.file()?;
            let file = file.as_std().expect("a file of the real disk has a descriptor");
            Ok(rustix::fs::sendfile(stream, file, Some(&mut position), count)?)
        });
        match written.await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            written => {
                on_sent(written as u64);
                left -= written;
                if left > 0 {
                    // A fast reader could otherwise delay the other tasks of this thread until it
                    // has the whole response.
                    tokio::task::yield_now().await;
                }
            }
        }
    }
    Ok(())
}

/// Calls `write` as soon as the socket is writable. Returns the bytes written.
async fn write_some(
    stream: &TcpStream,
    mut write: impl FnMut() -> io::Result<usize>,
) -> io::Result<usize> {
    let mut written = stream.try_io(Interest::WRITABLE, &mut write);
    loop {
        match written {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            written => return written,
        }
        written = tokio::select! {
            biased;
            ready = stream.writable() => {
                ready?;
                stream.try_io(Interest::WRITABLE, &mut write)
            }
            () = tokio::time::sleep(RETRY_BACKOFF) => write(),
        };
    }
}
