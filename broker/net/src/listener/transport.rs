//! The transport of a connection: plain TCP, TLS over TCP, or one stream of a QUIC connection.
//!
//! The connection uses a transport only through its two halves. Plain TCP sends records with
//! `sendfile`. The others encrypt records in user space, in pieces of [`PIECE_BYTES`], so that a
//! large response is never in memory as a whole.

use std::future::Future;
use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{
    AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest, ReadHalf, WriteHalf,
};
use tokio::net::TcpStream;
use varve_protocol::wire::{EncodedFrame, FramePiece, RecordSource};
use varve_runtime::memory::bytes_in_memory;
use varve_runtime::spawn;
use varve_storage::{AnyDisk, FileSlice};

use super::{OnSent, response_writer, wake_threshold};

/// How many bytes of a response are read and encrypted at once.
const PIECE_BYTES: usize = 128 << 10;
/// Smaller pieces of a response are written together up to this size, which is one TLS record.
const GATHERED_BYTES_MAX: usize = 16 << 10;

/// The receiving half of a connection.
pub trait Incoming: Send {
    /// Waits for bytes and appends as many as the buffer has room for. Returns 0 at the end of the
    /// stream. Cancel-safe: if it is dropped at an await, no bytes are lost.
    fn receive(&mut self, buffer: &mut BytesMut) -> impl Future<Output = io::Result<usize>> + Send;

    /// Allows [`Self::receive`] to wait until this many bytes have arrived. QUIC does not.
    fn set_wake_threshold(&mut self, _bytes: usize) -> io::Result<()> {
        Ok(())
    }
}

/// The sending half of a connection.
pub trait Outgoing: Send {
    /// Writes the whole frame.
    fn send(
        &mut self,
        frame: &EncodedFrame,
        on_sent: OnSent<'_>,
    ) -> impl Future<Output = io::Result<()>> + Send;

    /// The maximum memory that sending `frame` holds, in bytes. Records are read and encrypted
    /// piece by piece.
    fn bytes_held(&self, frame: &EncodedFrame) -> u64 {
        let in_memory = bytes_in_memory(frame);
        in_memory + (frame.len as u64 - in_memory).min(PIECE_BYTES as u64)
    }

    /// Signals the end of the stream to the peer.
    fn finish(&mut self) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
}

impl<T: Incoming> Incoming for &mut T {
    async fn receive(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        T::receive(self, buffer).await
    }

    fn set_wake_threshold(&mut self, bytes: usize) -> io::Result<()> {
        T::set_wake_threshold(self, bytes)
    }
}

impl<T: Outgoing> Outgoing for &mut T {
    fn send(
        &mut self,
        frame: &EncodedFrame,
        on_sent: OnSent<'_>,
    ) -> impl Future<Output = io::Result<()>> + Send {
        T::send(self, frame, on_sent)
    }

    fn bytes_held(&self, frame: &EncodedFrame) -> u64 {
        T::bytes_held(self, frame)
    }

    fn finish(&mut self) -> impl Future<Output = ()> + Send {
        T::finish(self)
    }
}

impl Incoming for &TcpStream {
    async fn receive(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        loop {
            self.readable().await?;
            match read_available(self, buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                received => return received,
            }
        }
    }

    fn set_wake_threshold(&mut self, bytes: usize) -> io::Result<()> {
        wake_threshold::set(self, bytes)
    }
}

/// Reads what has arrived. If that does not fill the buffer, the socket is empty, and the next read
/// waits for an event. Otherwise each message would cost a second read that returns nothing.
fn read_available(stream: &TcpStream, buffer: &mut BytesMut) -> io::Result<usize> {
    let room = buffer.chunk_mut().len();
    let mut last = None;
    let received = stream.try_io(Interest::READABLE, || match stream.try_read_buf(buffer) {
        Ok(count) if 0 < count && count < room => {
            last = Some(count);
            // tokio then waits for the next event. It keeps events that arrive during the read.
            Err(io::ErrorKind::WouldBlock.into())
        }
        received => received,
    });
    last.map_or(received, Ok)
}

impl Outgoing for &TcpStream {
    async fn send(&mut self, frame: &EncodedFrame, on_sent: OnSent<'_>) -> io::Result<()> {
        response_writer::write(self, frame, on_sent).await
    }

    fn bytes_held(&self, frame: &EncodedFrame) -> u64 {
        response_writer::bytes_held(frame)
    }
}

impl Incoming for quinn::RecvStream {
    async fn receive(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.read_buf(buffer).await
    }
}

impl Outgoing for quinn::SendStream {
    async fn send(&mut self, frame: &EncodedFrame, on_sent: OnSent<'_>) -> io::Result<()> {
        for piece in &frame.pieces {
            let mut rest = Pieces::new(piece);
            while let Some(bytes) = rest.next().await? {
                on_sent(bytes.len() as u64);
                // The bytes stay in memory until the peer has acknowledged them. The send window
                // limits them.
                self.write_chunk(bytes).await?;
            }
        }
        Ok(())
    }

    async fn finish(&mut self) {
        // An error means that the stream is finished already, or that its connection is closed.
        let _ = quinn::SendStream::finish(self);
    }
}

impl<T: AsyncRead + AsyncWrite + Send> Incoming for ReadHalf<T> {
    async fn receive(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        self.read_buf(buffer).await
    }
}

impl<T: AsyncRead + AsyncWrite + Send> Outgoing for WriteHalf<T> {
    async fn send(&mut self, frame: &EncodedFrame, on_sent: OnSent<'_>) -> io::Result<()> {
        let mut gathered = BytesMut::with_capacity(frame.len.min(GATHERED_BYTES_MAX));
        for piece in &frame.pieces {
            let mut rest = Pieces::new(piece);
            while let Some(bytes) = rest.next().await? {
                on_sent(bytes.len() as u64);
                if gathered.len() + bytes.len() <= GATHERED_BYTES_MAX {
                    gathered.extend_from_slice(&bytes);
                    continue;
                }
                if !gathered.is_empty() {
                    self.write_all(&gathered).await?;
                    gathered.clear();
                }
                self.write_all(&bytes).await?;
            }
        }
        if !gathered.is_empty() {
            self.write_all(&gathered).await?;
        }
        self.flush().await
    }

    async fn finish(&mut self) {
        // An error means that the peer has disconnected already.
        let _ = self.shutdown().await;
    }
}

/// Splits one piece of a frame into chunks in memory, of at most [`PIECE_BYTES`] each.
struct Pieces<'a> {
    source: Source<'a>,
}

enum Source<'a> {
    Memory(Bytes),
    /// Records of a log. If they are not in the page cache, a thread that may block reads them.
    File {
        slice: &'a FileSlice<AnyDisk>,
        done: usize,
    },
    Unread(&'a dyn RecordSource),
}

impl<'a> Pieces<'a> {
    fn new(piece: &'a FramePiece) -> Pieces<'a> {
        let source = match piece {
            FramePiece::Bytes(bytes) => Source::Memory(bytes.clone()),
            FramePiece::Source(source) => {
                match source.as_any().downcast_ref::<FileSlice<AnyDisk>>() {
                    Some(slice) => Source::File { slice, done: 0 },
                    None => Source::Unread(source.as_ref()),
                }
            }
        };
        Pieces { source }
    }

    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if let Source::Unread(source) = &self.source {
            self.source = Source::Memory(source.to_bytes()?);
        }
        match &mut self.source {
            Source::Memory(bytes) if bytes.is_empty() => Ok(None),
            Source::Memory(bytes) => Ok(Some(bytes.split_to(bytes.len().min(PIECE_BYTES)))),
            Source::File { slice, done } => {
                let count = (slice.len_bytes() - *done).min(PIECE_BYTES);
                if count == 0 {
                    return Ok(None);
                }
                let part = slice.part(*done, count);
                *done += count;
                // The data may have left the page cache while earlier parts were sent.
                if part.is_hot() {
                    return part.bytes().map(Some);
                }
                spawn::blocking(move || part.bytes()).await.map(Some)
            }
            Source::Unread(_) => unreachable!("it was read into memory above"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::net::TcpListener;
    use varve_protocol::records::{
        BatchBuilder, Compression, NewRecord, ValidationLimits, validate_batch,
    };
    use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs, TopicIdPartition};
    use varve_storage::config::{LogConfig, ShardId, ShardOptions};
    use varve_storage::{AppendOrigin, LogShard};

    use super::*;

    /// Appends a record of 512 KiB, and releases old data from the page cache.
    fn append(shard: &mut LogShard<AnyDisk>, tp: &TopicIdPartition) {
        let now = TimestampMs(1_000);
        let value = vec![7_u8; 512 << 10];
        let mut builder = BatchBuilder::new(Compression::None);
        let record = NewRecord { timestamp: now, value: Some(&value), ..NewRecord::default() };
        builder.push(record).unwrap();
        let limits = ValidationLimits::default();
        let batch = validate_batch(builder.build().unwrap(), &limits).unwrap();
        let origin = AppendOrigin::Client;
        let _ = shard.append(tp, &batch, LeaderEpoch(0), origin, None, now).unwrap();
        let done = shard.take_flush().unwrap().run();
        let _ = shard.finish_flush(done).unwrap();
        while let Some(job) = shard.take_prompt_job() {
            shard.finish_maintenance(job.run()).unwrap();
        }
    }

    /// Regression: all records of a partition were mapped at once. If the client was slow, they
    /// left the page cache before they were sent. The network worker then waited for the disk, and
    /// an unreadable sector would have ended the process.
    #[tokio::test]
    async fn records_that_leave_the_page_cache_before_they_are_sent_are_not_mapped() {
        let dir = tempfile::tempdir().unwrap();
        let disk = AnyDisk::Real(varve_storage::RealDisk::open(dir.path()).unwrap());
        let options = ShardOptions {
            journal_file_bytes: 1 << 20,
            page_cache_bytes_max: 1 << 20,
            ..ShardOptions::default()
        };
        let (mut shard, _) = LogShard::open(disk, ShardId(0), options, TimestampMs(1_000)).unwrap();
        let tp = TopicIdPartition::default();
        let _ = shard.create_log(tp, LogConfig::default()).unwrap();
        let reader = shard.log(&tp).unwrap().reader();
        // A log without consumers would keep less than this record in the page cache.
        assert_eq!(reader.read(Offset(0), 1, reader.log_end(), true).unwrap().len, 0);
        append(&mut shard, &tp);
        let mut read = reader.read(Offset(0), 1 << 20, reader.log_end(), true).unwrap();
        let piece = FramePiece::Source(Arc::new(read.slices.remove(0)));
        let mut rest = Pieces::new(&piece);
        let name = dir.path().file_name().unwrap().to_str().unwrap();
        let is_mapped = || std::fs::read_to_string("/proc/self/maps").unwrap().contains(name);
        assert_eq!(rest.next().await.unwrap().unwrap().len(), PIECE_BYTES);
        assert!(is_mapped());
        for _ in 0..4 {
            append(&mut shard, &tp);
        }
        let second = rest.next().await.unwrap().unwrap();
        assert!(!is_mapped());
        assert!(second.len() == PIECE_BYTES && second.iter().all(|byte| *byte == 7));
    }

    #[tokio::test]
    async fn a_short_read_loses_neither_later_bytes_nor_the_end_of_the_stream() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let mut incoming = &stream;
        let mut buffer = BytesMut::with_capacity(64);
        for round in 1..=3 {
            sender.write_all(b"0123456789").await.unwrap();
            while buffer.len() < 10 * round {
                assert!(incoming.receive(&mut buffer).await.unwrap() > 0);
            }
            // tokio does not call the closure.
            let again = stream.try_io(Interest::READABLE, || Ok(()));
            assert_eq!(again.unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
        sender.write_all(b"last").await.unwrap();
        drop(sender);
        let mut rest = BytesMut::with_capacity(3);
        assert_eq!(incoming.receive(&mut rest).await.unwrap(), 3, "the buffer is full");
        rest.reserve(64);
        assert_eq!(incoming.receive(&mut rest).await.unwrap(), 1);
        assert_eq!(incoming.receive(&mut rest).await.unwrap(), 0);
        assert_eq!(&rest[..], b"last");
    }
}
