//! The connections of raw clients. They have no latency, because the clients add it themselves. So
//! a response is checked at the moment at which the broker sends it.

mod requests;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};
use varve_protocol::ErrorCode;
use varve_protocol::messages::produce::ProduceResponse;
use varve_protocol::vocabulary::Offset;
use varve_protocol::wire::{Message, Reader, Request, ResponseHeader};
use varve_test::invariants::CheckResult;
use varve_test::simulation::MemoryStream;

/// Where a request goes, and how.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) machine: usize,
    /// Requests with the same number share a connection. Others get one that is idle.
    pipeline: Option<usize>,
    /// By default, the newest.
    version: Option<i16>,
}

impl Route {
    pub(crate) fn to(machine: usize) -> Self {
        Self { machine, pipeline: None, version: None }
    }

    pub(crate) fn pipeline(self, number: usize) -> Self {
        Self { pipeline: Some(number), ..self }
    }

    pub(crate) fn version(self, version: i16) -> Self {
        Self { version: Some(version), ..self }
    }
}

/// Receives a response, or `None` if the connection was refused or has broken.
type Callback<W> = Box<dyn FnOnce(&mut W, Option<Bytes>) -> CheckResult>;

struct Connection<W> {
    route: Route,
    stream: MemoryStream,
    received: BytesMut,
    pending: VecDeque<Callback<W>>,
}

/// `W` is what the callbacks change.
pub(crate) struct Connections<W> {
    open: Vec<Connection<W>>,
    /// Callbacks that are due.
    done: VecDeque<(Callback<W>, Option<Bytes>)>,
    readable: Arc<Readable>,
}

/// Set when a connection has received something.
#[derive(Default)]
struct Readable(AtomicBool);

impl Wake for Readable {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<W> Connections<W> {
    pub(crate) fn new() -> Self {
        Self { open: Vec::new(), done: VecDeque::new(), readable: Arc::default() }
    }

    /// Whether the connection of a pipeline exists. Other routes can use any connection.
    pub(crate) fn is_open(&self, route: Route) -> bool {
        route.pipeline.is_none()
            || self.open.iter().any(|open| {
                (open.route.machine, open.route.pipeline) == (route.machine, route.pipeline)
            })
    }

    fn read(&mut self) {
        if !self.readable.0.swap(false, Ordering::Relaxed) {
            return;
        }
        let waker = Waker::from(Arc::clone(&self.readable));
        let mut idle = Vec::new();
        for index in (0..self.open.len()).rev() {
            let connection = &mut self.open[index];
            let is_open = connection.receive(&mut Context::from_waker(&waker));
            while let Some(frame) = connection.next_frame() {
                let callback = connection.pending.pop_front().expect("a response has a request");
                self.done.push_back((callback, Some(frame)));
            }
            // One idle connection to each machine is enough.
            let is_idle = connection.route.pipeline.is_none() && connection.pending.is_empty();
            let is_spare = is_idle && idle.contains(&connection.route.machine);
            idle.extend(is_idle.then_some(connection.route.machine));
            if !is_open || is_spare {
                self.close(index);
            }
        }
    }

    fn close(&mut self, index: usize) {
        self.done.extend(self.open.remove(index).pending.into_iter().map(|it| (it, None)));
    }
}

impl<W> Connection<W> {
    /// Returns whether the connection is still open.
    fn receive(&mut self, context: &mut Context<'_>) -> bool {
        let mut bytes = [std::mem::MaybeUninit::uninit(); 16 << 10];
        loop {
            let mut buffer = ReadBuf::uninit(&mut bytes);
            match Pin::new(&mut self.stream).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) if !buffer.filled().is_empty() => {
                    self.received.extend_from_slice(buffer.filled());
                }
                polled => return polled.is_pending(),
            }
        }
    }

    fn next_frame(&mut self) -> Option<Bytes> {
        let size = 4 + u32::from_be_bytes(*self.received.first_chunk()?) as usize;
        (size <= self.received.len()).then(|| self.received.split_to(size).freeze().slice(4..))
    }
}

pub(crate) fn decode_response<R: Request>(frame: Bytes, version: i16) -> R::Response {
    let mut reader = Reader::new(frame);
    ResponseHeader::decode(&mut reader, R::API, version).expect("a response has a header");
    Message::decode(&mut reader, version).expect("a broker sends valid responses")
}

/// Converts an error code in a response.
pub(crate) fn result(code: i16) -> Result<(), ErrorCode> {
    if code == 0 { Ok(()) } else { Err(ErrorCode::from_code(code)) }
}

/// The result of the only batch of a request.
pub(crate) fn produced(response: &ProduceResponse) -> Result<Offset, ErrorCode> {
    let partition = &response.responses[0].partition_responses[0];
    result(partition.error_code).map(|()| Offset(partition.base_offset))
}
