//! One connection to one broker: a reader task, a writer task, and the requests in flight.
//!
//! Kafka responds in the order of the requests, so pending requests form a queue, and the
//! correlation ID only confirms the order. If a response is late, the connection is closed, because
//! all later responses would wait for it. That also holds for an abandoned request, whose caller
//! has stopped waiting.

mod frames;
mod shared;

use super::address::Address;
use super::transport::Halves;
use super::versions::{BrokerVersions, highest_version};
use crate::clock::{self, Instant};
use crate::config::ClientConfig;
use crate::error::RequestError;
use crate::spawn::spawn;
use bytes::Bytes;
use frames::{Outgoing, read_frames, write_frames};
use parking_lot::Mutex;
use shared::{SharedConnection, State, Waiting};
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use varve_protocol::wire::{
    ApiKey, DecodeError, EncodeError, EncodedFrame, FramePiece, Message, Reader, Request,
    RequestHeader, ResponseHeader, encode_request,
};

/// An open connection whose versions are negotiated. Closes when the last handle is dropped.
#[derive(Debug)]
pub(crate) struct Connection {
    shared: Arc<SharedConnection>,
    /// Bounded by `permits` for [`request`](Self::request), and by the caller for
    /// [`submit`](Self::submit).
    outgoing: mpsc::UnboundedSender<Outgoing>,
    permits: Semaphore,
    correlation: AtomicI32,
    client_id: String,
    versions: BrokerVersions,
    broker: Option<i32>,
    request_timeout: Duration,
    /// The requests that wait for a login. Locked after the shared state.
    held: Mutex<Option<Held>>,
}

#[derive(Debug, Default)]
struct Held {
    frames: Vec<Outgoing>,
    /// How many of them have a response. They are the last ones in [`State::waiting`].
    response_count: usize,
    has_frames: Arc<Notify>,
}

/// A response that has not arrived yet.
#[derive(Debug)]
pub(crate) struct PendingResponse {
    correlation_id: i32,
    /// Its timeout begins here.
    submitted_at: Instant,
    answer: oneshot::Receiver<Result<Bytes, RequestError>>,
}

/// A request without a response that is not written yet.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    /// Its timeout begins here.
    submitted_at: Instant,
    written: oneshot::Receiver<()>,
}

impl Connection {
    /// A connection over this stream. The versions are not negotiated yet: see [`Self::open`].
    pub(super) fn new(
        halves: Halves,
        address: &Address,
        broker: Option<i32>,
        config: &ClientConfig,
    ) -> Self {
        let shared = Arc::new(SharedConnection::new(address.clone()));
        let (outgoing, queue) = mpsc::unbounded_channel();
        spawn(write_frames(halves.writing, queue, Arc::clone(&shared)));
        spawn(read_frames(halves.reading, Arc::clone(&shared), config.response_bytes_max));
        Connection {
            shared,
            outgoing,
            permits: Semaphore::new(config.requests_in_flight_max),
            correlation: AtomicI32::new(0),
            client_id: config.client_id.clone(),
            versions: BrokerVersions::default(),
            broker,
            request_timeout: config.request_timeout,
            held: Mutex::default(),
        }
    }

    pub(super) fn set_versions(&mut self, versions: BrokerVersions) {
        self.versions = versions;
    }

    /// The broker's number; `None` on a connection to a bootstrap address.
    pub(crate) fn broker(&self) -> Option<i32> {
        self.broker
    }

    pub(crate) fn address(&self) -> &Address {
        &self.shared.address
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.shared.state.lock().closed.is_some()
    }

    /// Returns once the connection is closed. The future does not keep the connection open.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + use<> {
        let shared = Arc::clone(&self.shared);
        async move { shared.closed().await }
    }

    /// Whether the broker has not responded to an abandoned request yet, which delays all later
    /// responses.
    pub(super) fn has_abandoned_request(&self) -> bool {
        let state = self.shared.state.lock();
        state.waiting.iter().any(|waiting| waiting.abandoned_until.is_some())
    }

    /// Ends the connection; all requests in flight fail with `reason`.
    pub(crate) fn close(&self, reason: &str) {
        self.shared.close(reason);
    }

    /// The highest version of `R` that both sides support.
    pub(crate) fn version<R: Request>(&self) -> Result<i16, RequestError> {
        self.version_up_to::<R>(highest_version(R::API))
    }

    /// The highest version of `R` that both sides support, up to `version_max`.
    pub(crate) fn version_up_to<R: Request>(&self, version_max: i16) -> Result<i16, RequestError> {
        self.choose_version(R::API, R::VERSIONS, version_max)
    }

    fn choose_version(
        &self,
        api: ApiKey,
        client: RangeInclusive<i16>,
        version_max: i16,
    ) -> Result<i16, RequestError> {
        let client_max = version_max.min(highest_version(api)).min(*client.end());
        self.versions.choose(api, *client.start(), client_max).ok_or_else(|| {
            RequestError::Unsupported {
                address: self.address().to_string(),
                api: api.name().to_owned(),
                client_min: *client.start(),
                client_max,
                broker: self.versions.describe(api),
            }
        })
    }

    /// Sends a request and waits for its answer, at most `timeout`. Then the connection is closed,
    /// also if the caller has stopped waiting before.
    pub(crate) async fn request<R: Request>(
        &self,
        version: i16,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, RequestError> {
        let bytes = self.exchange(R::API, &|| self.submit(version, request), timeout).await?;
        self.decode::<R>(version, bytes)
    }

    /// Calls `submit` when another request may be in flight, and waits for the response.
    pub(super) async fn exchange(
        &self,
        api: ApiKey,
        submit: &(dyn Fn() -> Result<PendingResponse, RequestError> + Sync),
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let _permit = self.permits.acquire().await.map_err(|_| RequestError::Closed)?;
        self.response_bytes(api, submit()?, timeout).await
    }

    /// The timeout for one response.
    pub(crate) fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    /// Queues a request without waiting. Requests go out in the order of these calls.
    pub(crate) fn submit<R: Request>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<PendingResponse, RequestError> {
        let (correlation_id, pieces) = self.encode(version, request)?;
        self.submit_encoded(correlation_id, pieces)
    }

    fn submit_encoded(
        &self,
        correlation_id: i32,
        pieces: Vec<Bytes>,
    ) -> Result<PendingResponse, RequestError> {
        let (answer, receiver) = oneshot::channel();
        let mut state = self.shared.state.lock();
        if let Some(error) = &state.closed {
            return Err(error.clone());
        }
        state.waiting.push_back(Waiting { correlation_id, answer, abandoned_until: None });
        if let Err(error) = self.send(&mut state, Outgoing::new(pieces, None)) {
            state.waiting.pop_back();
            return Err(error);
        }
        drop(state);
        Ok(PendingResponse { correlation_id, submitted_at: clock::now(), answer: receiver })
    }

    /// Queues a request to which the broker sends no answer (Produce with `acks=0`).
    pub(crate) fn submit_without_response<R: Request>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<PendingWrite, RequestError> {
        let (_, pieces) = self.encode(version, request)?;
        let mut state = self.shared.state.lock();
        if let Some(error) = &state.closed {
            return Err(error.clone());
        }
        let (notify, written) = oneshot::channel();
        self.send(&mut state, Outgoing::new(pieces, Some(notify)))?;
        Ok(PendingWrite { submitted_at: clock::now(), written })
    }

    /// Keeps further requests back, because a login allows no others. The future ends with the first one.
    pub(super) fn hold_requests(&self) -> impl Future<Output = ()> + use<> {
        let has_frames = Arc::clone(&self.held.lock().insert(Held::default()).has_frames);
        async move { has_frames.notified().await }
    }

    pub(super) fn release_requests(&self) {
        let mut state = self.shared.state.lock();
        for frame in self.held.lock().take().into_iter().flat_map(|held| held.frames) {
            // On a closed connection, the callers have got their errors.
            let _ = self.write_or_queue(&mut state, frame);
        }
    }

    /// Sends a request ahead of those that are held, and waits for its response.
    pub(super) async fn request_login<R: Request>(
        &self,
        request: &R,
    ) -> Result<R::Response, RequestError> {
        let version = self.version::<R>()?;
        let (correlation_id, pieces) = self.encode(version, request)?;
        let (answer, receiver) = oneshot::channel();
        {
            let mut state = self.shared.state.lock();
            if let Some(error) = &state.closed {
                return Err(error.clone());
            }
            let position = state
                .waiting
                .len()
                .saturating_sub(self.held.lock().as_ref().map_or(0, |held| held.response_count));
            state
                .waiting
                .insert(position, Waiting { correlation_id, answer, abandoned_until: None });
            self.write_or_queue(&mut state, Outgoing::new(pieces, None))?;
        }
        let pending =
            PendingResponse { correlation_id, submitted_at: clock::now(), answer: receiver };
        self.answer::<R>(version, pending, self.request_timeout).await
    }

    fn send(&self, state: &mut State, frame: Outgoing) -> Result<(), RequestError> {
        let mut held = self.held.lock();
        let Some(held) = held.as_mut() else { return self.write_or_queue(state, frame) };
        held.response_count += usize::from(frame.has_response());
        held.frames.push(frame);
        held.has_frames.notify_one();
        Ok(())
    }

    /// Writes a small frame at once if the writer is idle: waking it would cost more. Queues others.
    fn write_or_queue(&self, state: &mut State, mut frame: Outgoing) -> Result<(), RequestError> {
        if let Some(socket) = state.idle_socket.take() {
            if frame.is_small() && frame.write_now(&socket) {
                state.idle_socket = Some(socket);
                return Ok(());
            }
            frame.socket = Some(socket);
        }
        self.outgoing.send(frame).map_err(|_| self.shared.disconnected("the connection was closed"))
    }

    /// Waits until the operating system has accepted all bytes of a submitted request, at most
    /// `timeout` after it was submitted.
    pub(crate) async fn written(
        &self,
        api: ApiKey,
        pending: PendingWrite,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        match tokio::time::timeout_at(pending.submitted_at + timeout, pending.written).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(self.shared.disconnected("closed before the request was written")),
            Err(_) => Err(self.timed_out(api, timeout)),
        }
    }

    /// Waits for the answer to a submitted request, at most `timeout` after it was submitted.
    pub(crate) async fn answer<R: Request>(
        &self,
        version: i16,
        pending: PendingResponse,
        timeout: Duration,
    ) -> Result<R::Response, RequestError> {
        let bytes = self.response_bytes(R::API, pending, timeout).await?;
        self.decode::<R>(version, bytes)
    }

    /// Decodes a response: its header, then its body.
    pub(super) fn decode<R: Request>(
        &self,
        version: i16,
        bytes: Bytes,
    ) -> Result<R::Response, RequestError> {
        let mut reader = Reader::new(bytes);
        ResponseHeader::decode(&mut reader, R::API, version)
            .and_then(|_| Message::decode(&mut reader, version))
            .map_err(|error| self.malformed(R::API, version, &error))
    }

    fn malformed(&self, api: ApiKey, version: i16, error: &DecodeError) -> RequestError {
        RequestError::Malformed {
            address: self.address().to_string(),
            api: api.name().to_owned(),
            version,
            reason: error.to_string(),
        }
    }

    /// Waits for the bytes of an answer, from the correlation id on.
    pub(super) async fn response_bytes(
        &self,
        api: ApiKey,
        pending: PendingResponse,
        timeout: Duration,
    ) -> Result<Bytes, RequestError> {
        let deadline = pending.submitted_at + timeout;
        let mut wait = ResponseWait {
            shared: &self.shared,
            correlation_id: pending.correlation_id,
            deadline,
            has_ended: false,
        };
        let answered = tokio::time::timeout_at(deadline, pending.answer).await;
        wait.has_ended = true;
        match answered {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(self.shared.disconnected("the connection was closed")),
            Err(_) => Err(self.timed_out(api, timeout)),
        }
    }

    /// Closes the connection, because all later responses would wait for the late one.
    fn timed_out(&self, api: ApiKey, timeout: Duration) -> RequestError {
        self.close("a request timed out");
        RequestError::TimedOut {
            address: self.address().to_string(),
            api: api.name().to_owned(),
            timeout,
        }
    }

    fn encode<R: Request>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<(i32, Vec<Bytes>), RequestError> {
        self.encode_with(R::API, version, &|header| encode_request(header, request))
    }

    fn encode_with(
        &self,
        api: ApiKey,
        version: i16,
        encode: &dyn Fn(&RequestHeader) -> Result<EncodedFrame, EncodeError>,
    ) -> Result<(i32, Vec<Bytes>), RequestError> {
        let correlation_id = self.correlation.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        tracing::trace!(
            address = %self.shared.address, api = api.name(), version, correlation_id,
            "sending request"
        );
        let header = RequestHeader {
            api_key: api.code(),
            api_version: version,
            correlation_id,
            client_id: Some(self.client_id.clone()),
        };
        let unwritable = |reason: String| RequestError::Unwritable {
            api: api.name().to_owned(),
            version,
            reason,
        };
        let frame = encode(&header).map_err(|error| unwritable(error.to_string()))?;
        let slices = frame.pieces.iter().map(FramePiece::to_bytes).collect::<io::Result<_>>();
        Ok((correlation_id, slices.map_err(|error| unwritable(error.to_string()))?))
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.close("no longer used");
    }
}

/// A caller that waits for a response. If it is dropped before the end, the request is abandoned.
struct ResponseWait<'a> {
    shared: &'a SharedConnection,
    correlation_id: i32,
    deadline: Instant,
    has_ended: bool,
}

impl Drop for ResponseWait<'_> {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let mut state = self.shared.state.lock();
        let mut waiting = state.waiting.iter_mut();
        if let Some(waiting) = waiting.find(|one| one.correlation_id == self.correlation_id) {
            waiting.abandoned_until = Some(self.deadline);
            self.shared.abandoned.notify_one();
        }
    }
}
