//! Reads frames from a transport. A frame is a 4-byte size, followed by that many bytes.
//!
//! The first bytes of a frame go into a small buffer that every connection has. A larger frame
//! takes memory from the budget in steps. Each step is a multiple of the bytes that have arrived,
//! so a peer that announces a large frame and sends little holds little memory. A frame of up to
//! [`ServerLimits::reserved_at_once`] bytes gets its full buffer once [`SMALL_BYTES`] have arrived,
//! so that its records are copied only once, by the kernel.
//!
//! The memory of a frame returns to the budget when the last reference to its bytes is dropped.
//! Large buffers are then used for other frames. They have fixed sizes, and the budget counts the
//! whole buffer.
//!
//! A frame that would have to wait takes all its memory from the share of its user, if it fits.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;
use tokio::time::{Instant, Sleep};
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::clock;
use varve_runtime::memory::{
    MemoryBudget, MemoryPermit, RequestReservation, Share, buffer_capacity,
};
use varve_runtime::metrics::Counter;

use super::FrameStart;
use super::ServerLimits;
use super::transfer_progress::{CHECK_INTERVAL, TransferError, TransferProgress, Transferred};
use super::transport::Incoming;
use super::wake_threshold::{self, EVERY_BYTE};

/// The size of the buffer that every connection has for the next frame.
const FIRST_BYTES: usize = 2 << 10;
/// Bytes of a larger frame that must have arrived before it gets a larger buffer.
const SMALL_BYTES: usize = 16 << 10;
/// The size of the next buffer, as a multiple of the bytes that have arrived.
const STEP_FACTOR: usize = 4;
/// Memory that a request needs in addition to its frame: the state of its task and a small
/// response.
const REQUEST_BYTES: usize = 4 << 10;
/// A request up to this size does not wait for memory if it is the only one of its connection.
/// Heartbeats and offset commits therefore continue when memory is short. The number of connections
/// is limited separately.
const TINY_BYTES: usize = 1 << 10;
const SIZE_BYTES: usize = 4;
/// The service sees this much of a frame before the frame is read. It fits into the first buffer.
const HEAD_BYTES: usize = 1 << 10;

/// A request and the memory that it holds.
#[derive(Debug)]
pub struct Frame {
    /// The frame without its size field. For frames that are not tiny, the memory returns to the
    /// budget when the last slice is dropped.
    pub bytes: Bytes,
    /// The memory for handling the request, and for the frame itself if it is tiny.
    pub(crate) permit: MemoryPermit,
}

/// Why the next frame cannot be read.
#[derive(Debug, Error)]
pub enum FrameError {
    /// The client closed the connection between two frames.
    #[error("closed by the client")]
    Closed,
    /// The client closed the connection in the middle of a frame.
    #[error("closed by the client in the middle of a request")]
    UnexpectedEof,
    /// The frame size is below the minimum or above the limit.
    #[error(
        "invalid request size {size}, must be from 8 to {size_max} bytes; before the login, use a \
         smaller token, and after it, see limits.request_bytes_max"
    )]
    Size { size: i32, size_max: usize },
    /// The client does not use the Kafka protocol.
    #[error("the client uses {0}, but this port expects the Kafka protocol without TLS")]
    OtherProtocol(&'static str),
    /// A frame has begun, and no more bytes arrived for this long.
    #[error("received no more bytes of a request for {} s; see limits.request_transfer_ms", .0.as_secs_f32())]
    Stalled(Duration),
    /// A frame arrives too slowly while other requests wait for memory.
    #[error(
        "a request arrived too slowly while other requests waited for memory ({arrived} of {size} \
         bytes); raise memory.request_bytes_max"
    )]
    TooSlow { arrived: usize, size: usize },
    /// The socket failed.
    #[error("{}", varve_protocol::tls::explain(.0))]
    Io(#[from] io::Error),
}

/// The memory of an arriving frame.
enum Arrival {
    Budget(RequestReservation),
    /// For the whole frame.
    Share(MemoryPermit),
}

/// The receiving side of a connection. [`FrameReader::next`] is cancel-safe: the reader keeps the
/// bytes that have arrived.
pub struct FrameReader<'a, R> {
    incoming: R,
    budget: &'a MemoryBudget,
    /// A frame that is not tiny is returned only while this has room.
    decoded: Option<&'a MemoryBudget>,
    share: Share,
    limits: ServerLimits,
    received: &'a Counter,
    buffer: BytesMut,
    /// The memory of the arriving frame, if it needs more than the first buffer.
    arrival: Option<Arrival>,
    transfer_progress: TransferProgress,
    /// When the reader began to wait for memory.
    waits_since: Option<MonotonicMs>,
    /// The timer of the next progress check. Set while a frame is arriving.
    check_timer: Option<Pin<Box<Sleep>>>,
    /// How many bytes must arrive before the transport wakes the reader. Never more than the rest
    /// of the frame, and [`EVERY_BYTE`] between frames.
    wake_threshold: usize,
    has_had_frame: bool,
}

impl<'a, R: Incoming> FrameReader<'a, R> {
    pub fn new(
        incoming: R,
        budget: &'a MemoryBudget,
        limits: &ServerLimits,
        received: &'a Counter,
    ) -> Self {
        Self {
            incoming,
            budget,
            decoded: None,
            share: Share::default(),
            limits: *limits,
            received,
            buffer: BytesMut::new(),
            arrival: None,
            transfer_progress: TransferProgress::begin(MonotonicMs(0)),
            waits_since: None,
            check_timer: None,
            wake_threshold: EVERY_BYTE,
            has_had_frame: false,
        }
    }

    /// Changes the limits between two frames.
    pub(super) fn set_limits(
        &mut self,
        budget: &'a MemoryBudget,
        decoded: &'a MemoryBudget,
        share: Share,
        limits: &ServerLimits,
    ) {
        assert!(self.arrival.is_none(), "no frame holds memory of the previous budget");
        self.budget = budget;
        self.decoded = Some(decoded);
        self.share = share;
        self.limits = *limits;
    }

    /// Returns when the peer has closed the connection. It reads only into the first buffer, so it
    /// does not notice a close behind further requests.
    pub(super) async fn closed(&mut self) -> FrameError {
        while self.arrival.is_none() && self.buffer.len() < FIRST_BYTES {
            self.make_room(FIRST_BYTES).await;
            match self.incoming.receive(&mut self.buffer).await {
                Ok(0) => return FrameError::Closed,
                Ok(count) => self.received.add(count as u64),
                Err(error) => return error.into(),
            }
            self.transfer_progress = TransferProgress::begin(clock::monotonic());
        }
        std::future::pending().await
    }

    /// The connection is read again. The time of a frame that has waited for that begins now.
    pub(super) fn on_unmuted(&mut self) {
        if self.arrival.is_none() {
            self.transfer_progress = TransferProgress::begin(clock::monotonic());
            self.check_timer = None;
        }
    }

    /// Whether a frame has begun to arrive.
    pub fn is_within_frame(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Whether an incomplete frame holds memory that other requests wait for.
    pub(super) fn holds_contended_memory(&self) -> bool {
        self.limits.closes_slow_peers && self.arrival.is_some() && self.budget.is_short()
    }

    /// Whether a part of a frame has arrived.
    pub(super) fn has_partial_frame(&self) -> bool {
        self.arrival.is_some()
    }

    pub async fn next(&mut self) -> Result<Frame, FrameError> {
        self.next_of(false).await
    }

    /// Returns the next frame. `is_only` means that the connection has no pending request.
    pub(super) async fn next_of(&mut self, is_only: bool) -> Result<Frame, FrameError> {
        loop {
            let size = self.parse_size()?;
            let wanted = size.map_or(SIZE_BYTES, |size| SIZE_BYTES + size);
            if size.is_some() && self.buffer.len() >= wanted {
                self.set_wake_threshold(EVERY_BYTE)?;
                self.room_to_decode(wanted - SIZE_BYTES).await;
                let permit = self.take_whole(wanted, is_only).await;
                return Ok(self.split(wanted, permit));
            }
            self.receive_more(wanted).await?;
        }
    }

    /// Returns the start of the next frame, and takes no memory of a budget for it.
    pub(super) async fn peek(&mut self) -> Result<FrameStart<'_>, FrameError> {
        loop {
            let size = self.parse_size()?;
            let wanted = SIZE_BYTES + size.map_or(0, |size| size.min(HEAD_BYTES));
            if let Some(size) = size
                && self.buffer.len() >= wanted
            {
                return Ok(FrameStart { head: &self.buffer[SIZE_BYTES..wanted], size });
            }
            self.receive_more(wanted).await?;
        }
    }

    async fn receive_more(&mut self, wanted: usize) -> Result<(), FrameError> {
        self.make_room(wanted).await;
        match self.receive(wanted).await? {
            0 if self.buffer.is_empty() => return Err(FrameError::Closed),
            0 => return Err(FrameError::UnexpectedEof),
            count => self.received.add(count as u64),
        }
        Ok(())
    }

    /// Waits until a frame of this size may be decoded.
    pub(super) async fn room_to_decode(&mut self, size: usize) {
        if let Some(decoded) = self.decoded.filter(|_| SIZE_BYTES + size > TINY_BYTES) {
            self.share.room_or(decoded).await;
        }
    }

    fn parse_size(&self) -> Result<Option<usize>, FrameError> {
        let Some(size) = self.buffer.first_chunk::<SIZE_BYTES>() else { return Ok(None) };
        let size = i32::from_be_bytes(*size);
        // Check this only for the first frame: a later frame between brokers may be so large that
        // its size looks like a TLS handshake.
        if !self.has_had_frame && self.buffer.starts_with(&[0x16, 0x03]) {
            return Err(self.guess_protocol(size));
        }
        let size_max = self.limits.frame_bytes_max;
        let allowed = self.limits.frame_bytes_min..=size_max;
        let usable = usize::try_from(size).ok().filter(|size| allowed.contains(size));
        match usable {
            Some(size) => Ok(Some(size)),
            None if !self.has_had_frame => Err(self.guess_protocol(size)),
            None => Err(FrameError::Size { size, size_max }),
        }
    }

    fn guess_protocol(&self, size: i32) -> FrameError {
        match &self.buffer[..SIZE_BYTES] {
            [0x16, 0x03, ..] => FrameError::OtherProtocol("TLS"),
            b"GET " | b"POST" | b"HEAD" | b"PUT " | b"OPTI" => FrameError::OtherProtocol("HTTP"),
            b"SSH-" => FrameError::OtherProtocol("SSH"),
            _ => FrameError::Size { size, size_max: self.limits.frame_bytes_max },
        }
    }

    /// Makes room for more bytes of a frame that ends `wanted` bytes after the start of the buffer.
    async fn make_room(&mut self, wanted: usize) {
        let have = self.buffer.len();
        if self.buffer.capacity() > have {
            return;
        }
        let room = match have {
            ..FIRST_BYTES => FIRST_BYTES,
            FIRST_BYTES..SMALL_BYTES => wanted.min(SMALL_BYTES),
            _ => wanted.min(self.limits.reserved_at_once.max(have.saturating_mul(STEP_FACTOR))),
        };
        if room > FIRST_BYTES {
            // So a frame that has its last buffer never waits again, and its memory soon returns.
            self.grow(wanted, buffer_capacity(room) + REQUEST_BYTES).await;
        }
        // Use a separate buffer with exactly this capacity, so that no frame shares memory with
        // another one.
        let mut buffer = self.budget.buffers().take(room);
        buffer.extend_from_slice(&self.buffer);
        let smaller = std::mem::replace(&mut self.buffer, buffer);
        self.budget.buffers().give_back(smaller);
    }

    /// Takes the memory of a frame that has arrived completely.
    async fn take_whole(&mut self, wanted: usize, is_only: bool) -> MemoryPermit {
        let bytes = buffer_capacity(wanted) + REQUEST_BYTES;
        if self.arrival.is_none() {
            if is_only && wanted <= TINY_BYTES {
                return self.budget.hold(bytes as u64);
            }
            if let Some(permit) = self.budget.try_take(bytes as u64) {
                return permit;
            }
        }
        self.grow(wanted, bytes).await;
        match self.arrival.take().expect("it has grown") {
            Arrival::Budget(reservation) => reservation.finish(),
            Arrival::Share(permit) => permit,
        }
    }

    /// Waits until the frame may hold `bytes` bytes of the budget.
    async fn grow(&mut self, wanted: usize, bytes: usize) {
        let size = (buffer_capacity(wanted) + REQUEST_BYTES) as u64;
        let arrival = self.arrival.get_or_insert_with(|| Arrival::Budget(self.budget.begin(size)));
        let Arrival::Budget(reservation) = arrival else { return };
        let since = *self.waits_since.get_or_insert_with(clock::monotonic);
        tokio::select! {
            biased;
            () = reservation.grow(bytes as u64) => {}
            permit = self.share.take(size) => *arrival = Arrival::Share(permit),
        }
        self.transfer_progress.exclude_own_delay(clock::monotonic() - since);
        self.waits_since = None;
    }

    /// Waits for more bytes. Returns how many were received.
    async fn receive(&mut self, wanted: usize) -> Result<usize, FrameError> {
        if self.buffer.is_empty() {
            let count = self.incoming.receive(&mut self.buffer).await?;
            self.transfer_progress = TransferProgress::begin(clock::monotonic());
            return Ok(count);
        }
        let check_timer =
            self.check_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(CHECK_INTERVAL)));
        if check_timer.is_elapsed() {
            // This connection did not read in the meantime, so the delay is not the client's.
            let now = Instant::from(clock::now());
            let missed = now.saturating_duration_since(check_timer.deadline());
            self.transfer_progress
                .exclude_own_delay(i64::try_from(missed.as_millis()).unwrap_or(0));
            check_timer.as_mut().reset(now + CHECK_INTERVAL);
        }
        loop {
            // The checks of a slow peer must see every byte.
            let room = wanted.min(self.buffer.capacity()) - self.buffer.len();
            let is_slow = self.transfer_progress.is_slow();
            self.set_wake_threshold(if is_slow {
                EVERY_BYTE
            } else {
                wake_threshold::choose(room)
            })?;
            let check_timer = self.check_timer.as_mut().expect("it was set above");
            tokio::select! {
                biased;
                received = self.incoming.receive(&mut self.buffer) => return Ok(received?),
                () = check_timer.as_mut() => {}
            }
            check_timer.as_mut().reset(Instant::from(clock::now()) + CHECK_INTERVAL);
            let now = clock::monotonic();
            let arrived = self.buffer.len();
            let moved = Transferred { done: arrived as u64, whole: wanted as u64 };
            let transfer = self.limits.transfer;
            let is_short =
                self.limits.closes_slow_peers && self.arrival.is_some() && self.budget.is_short();
            match self.transfer_progress.check_progress(now, moved, transfer, is_short) {
                Ok(()) => {}
                Err(TransferError::Stalled) => return Err(FrameError::Stalled(transfer)),
                Err(TransferError::TooSlow) => {
                    return Err(FrameError::TooSlow { arrived, size: wanted });
                }
            }
            if self.transfer_progress.is_silent(now)
                && let Some(Arrival::Budget(reservation)) = &mut self.arrival
            {
                reservation.defer();
            }
        }
    }

    fn set_wake_threshold(&mut self, bytes: usize) -> io::Result<()> {
        if bytes != self.wake_threshold {
            self.incoming.set_wake_threshold(bytes)?;
            self.wake_threshold = bytes;
        }
        Ok(())
    }

    fn split(&mut self, wanted: usize, mut permit: MemoryPermit) -> Frame {
        self.has_had_frame = true;
        self.check_timer = None;
        let mut bytes = self.buffer.split_to(wanted).freeze();
        bytes.advance(SIZE_BYTES);
        if self.buffer.is_empty() {
            // An idle connection holds no buffer.
            self.buffer = BytesMut::new();
        } else {
            self.transfer_progress = TransferProgress::begin(clock::monotonic());
        }
        if wanted <= TINY_BYTES {
            return Frame { bytes, permit };
        }
        let request = permit.split(REQUEST_BYTES as u64);
        Frame { bytes: permit.with_bytes(bytes), permit: request }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Frames that have arrived already.
    struct Arrived(Bytes);

    impl Incoming for Arrived {
        async fn receive(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
            let count = self.0.len().min(buffer.capacity() - buffer.len());
            buffer.extend_from_slice(&self.0.split_to(count));
            Ok(count)
        }
    }

    /// Sends the first `count` bytes of a frame with 100,000 bytes.
    async fn start_large_frame(count: usize) -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut sender = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        sender.set_nodelay(true).unwrap();
        sender.write_u32(100_000).await.unwrap();
        sender.write_all(&vec![1; count]).await.unwrap();
        (sender, listener.accept().await.unwrap().0)
    }

    /// Reads until the reader has `count` bytes of the current frame.
    async fn read_until(reader: &mut FrameReader<'_, &TcpStream>, count: usize) {
        for _ in 0..5_000 {
            let next = tokio::time::timeout(Duration::from_millis(1), reader.next()).await;
            assert!(next.is_err(), "the frame is incomplete");
            if reader.buffer.len() == SIZE_BYTES + count {
                return;
            }
        }
        panic!("{} of {count} bytes were read", reader.buffer.len());
    }

    #[tokio::test]
    async fn a_small_frame_after_a_large_one_wakes_the_reader() {
        let (mut sender, stream) = start_large_frame(20_000).await;
        let budget = MemoryBudget::new(64 << 20);
        let received = Counter::default();
        let limits = ServerLimits::BETWEEN_BROKERS;
        let mut reader = FrameReader::new(&stream, &budget, &limits, &received);
        read_until(&mut reader, 20_000).await;
        let rest = vec![1; 80_000];
        let (sent, frame) = tokio::join!(sender.write_all(&rest), reader.next());
        assert!(sent.is_ok() && frame.unwrap().bytes.len() == 100_000);
        // A connection that moves to another thread gets a new reader.
        let mut reader = FrameReader::new(&stream, &budget, &limits, &received);
        let send = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            sender.write_all(b"\0\0\0\x08abcdefgh").await.unwrap();
        };
        let next = tokio::time::timeout(Duration::from_secs(10), reader.next());
        let ((), frame) = tokio::join!(send, next);
        assert_eq!(frame.expect("the reader was woken").unwrap().bytes, "abcdefgh");
    }

    /// Regression: after a pause, complete frames waited behind newer ones for their last 4 KiB.
    /// They filled the budget, and the broker received one request at a time.
    #[tokio::test]
    async fn a_frame_that_has_its_buffer_waits_for_no_other() {
        let (mut sender, stream) = start_large_frame(20_000).await;
        let budget = MemoryBudget::new(1 << 20);
        let received = Counter::default();
        let limits = ServerLimits::BETWEEN_BROKERS;
        let mut reader = FrameReader::new(&stream, &budget, &limits, &received);
        let mut older = budget.begin(500_000);
        let _handled = budget.try_take(600_000).unwrap();
        read_until(&mut reader, 20_000).await;
        sender.write_all(&vec![1; 80_000]).await.unwrap();
        tokio::select! {
            biased;
            () = older.grow(500_000) => panic!("the budget has no room for it"),
            frame = tokio::time::timeout(Duration::from_secs(10), reader.next()) => {
                assert_eq!(frame.expect("it needs no more memory").unwrap().bytes.len(), 100_000);
            }
        }
    }

    #[tokio::test]
    async fn every_byte_of_a_slow_frame_is_read() {
        let (mut sender, stream) = start_large_frame(20_000).await;
        let budget = MemoryBudget::new(64 << 20);
        let received = Counter::default();
        let limits = ServerLimits::BETWEEN_BROKERS;
        let mut reader = FrameReader::new(&stream, &budget, &limits, &received);
        read_until(&mut reader, 20_000).await;
        assert!(reader.wake_threshold == 80_000 || reader.transfer_progress.is_slow());
        sender.write_all(&[1]).await.unwrap();
        read_until(&mut reader, 20_001).await;
    }

    #[tokio::test]
    async fn large_frames_use_the_same_buffer_one_after_the_other() {
        let frames: [(u8, usize); 3] = [(1, 1_000_000), (2, 1_100_000), (3, 600_000)];
        let mut sent = Vec::new();
        for (content, size) in frames {
            sent.extend_from_slice(&(size as u32).to_be_bytes());
            sent.resize(sent.len() + size, content);
        }
        let budget = MemoryBudget::new(64 << 20);
        let received = Counter::default();
        let limits = ServerLimits::BETWEEN_BROKERS;
        let mut reader = FrameReader::new(Arrived(sent.into()), &budget, &limits, &received);
        for (content, size) in frames {
            let frame = reader.next().await.expect("the whole frame has arrived");
            assert!(frame.bytes.len() == size && frame.bytes.iter().all(|byte| *byte == content));
            assert!(budget.held_bytes() >= buffer_capacity(size) as u64);
            drop(frame);
            assert_eq!(budget.buffers().waiting_bytes(), buffer_capacity(1_000_000));
            assert_eq!(budget.held_bytes(), 0);
        }
    }
}
