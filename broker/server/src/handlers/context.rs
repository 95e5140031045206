//! The context of a request: its client, its version, and what is recorded while it is handled.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI16, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use varve_cluster::metadata_log::MetadataHandle;
use varve_coordinator::groups::ConnectionId;
use varve_coordinator::transactions::ConnectionOrder;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::Actor;
use varve_protocol::quota::QuotaKey;
use varve_runtime::clock;
use varve_runtime::memory::{Memory, RequestCharge, ResponseReservation, Share};
use varve_security::{CONSOLE_LISTENER, Denial, Gate, SHORT_THROTTLE_MAX};

use super::quota_wait::QUOTA_CREDIT;
use crate::broker::Broker;
use crate::broker::connections::ClientConnection;

/// How often a long poll that holds memory checks whether other requests need it.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The history has only this much of a longer name.
const PRINCIPAL_BYTES_MAX: usize = 256;

/// The client and the version of a request, and its measurements.
#[derive(Debug)]
pub(crate) struct RequestContext {
    /// The API version of the request and its response.
    pub(crate) api_version: i16,
    /// The client ID. Empty if the client has none.
    pub(crate) client_id: String,
    /// Who the client is, and what it may do.
    pub(crate) gate: Gate,
    /// `None` for a request without a connection to this broker.
    pub(crate) connection: Option<Arc<ClientConnection>>,
    /// When the session of the client ends. No request waits beyond that.
    pub(crate) expires_at: Option<Instant>,
    /// Whether this Metadata request repeats one of the same connection at once.
    pub(crate) is_repeated: bool,
    /// Whether the request could not wait longer for its quota. It then moves no records.
    pub(crate) is_overdue: bool,
    /// Whether the batches of this Produce request are passed on if another broker leads.
    pub(crate) is_relayable: bool,
    /// The first error code in the response, for the metrics.
    first_error: AtomicI16,
    /// Whether the connection is closed instead of sending a response.
    closes_connection: AtomicBool,
    /// How long the client is throttled, in milliseconds.
    throttle_time_ms: AtomicU32,
    /// How long the request waited before processing.
    queued_ns: AtomicU64,
    /// How long the request waited for other brokers, the disk or other clients.
    remote_ns: AtomicU64,
    /// Lasts until the request ends. Locked while it is replaced.
    request: Mutex<RequestCharge>,
    /// Locked while it grows.
    response: Mutex<ResponseReservation>,
}

impl RequestContext {
    pub(crate) fn new(api_version: i16, client_id: Option<String>, gate: Gate) -> Self {
        Self {
            api_version,
            client_id: client_id.unwrap_or_default(),
            gate,
            connection: None,
            expires_at: None,
            is_repeated: false,
            is_overdue: false,
            is_relayable: false,
            first_error: AtomicI16::new(0),
            closes_connection: AtomicBool::new(false),
            throttle_time_ms: AtomicU32::new(0),
            queued_ns: AtomicU64::new(0),
            remote_ns: AtomicU64::new(0),
            request: Mutex::default(),
            response: Mutex::default(),
        }
    }

    /// Reports the end of the connection to the member's group. Returns the ID of the connection.
    pub(crate) fn watch_member(&self, group_id: &str, member_id: &str) -> ConnectionId {
        self.connection.iter().for_each(|connection| connection.note_member(group_id, member_id));
        self.connection.as_ref().map(|connection| connection.id).unwrap_or_default()
    }

    pub(crate) fn connection_order(&self) -> Option<ConnectionOrder> {
        self.connection.as_deref().map(ClientConnection::order)
    }

    /// The client, as the history names it.
    pub(crate) fn actor(&self) -> Actor {
        let caller = &self.gate.caller;
        if let Some(client) = &caller.caused_by {
            return Actor::clone(client);
        }
        let principal = caller.principal.as_str();
        Actor {
            principal: principal[..principal.floor_char_boundary(PRINCIPAL_BYTES_MAX)].to_owned(),
            address: caller.host.to_string(),
        }
    }

    /// The metadata, for changes that this client requests.
    pub(crate) fn metadata(&self, broker: &Broker) -> MetadataHandle {
        broker.metadata.acting_for(self.actor())
    }

    /// The client's address, in Kafka's spelling.
    pub(crate) fn client_host(&self) -> String {
        format!("/{}", self.gate.caller.host)
    }

    /// How long a fetch waits, if it asks for this long.
    pub(crate) fn fetch_wait(&self, wanted_ms: i32) -> Duration {
        const WAIT_MAX: Duration = Duration::from_secs(60);
        let wait = Duration::from_millis(u64::try_from(wanted_ms).unwrap_or(0)).min(WAIT_MAX);
        self.expires_at.map_or(wait, |at| wait.min(at.saturating_duration_since(clock::now())))
    }

    /// The size of a fetch's records, if it asks for this many bytes. The first batch is returned
    /// whatever its size, so every quota allows progress (KAFKA-9677).
    pub(crate) fn fetch_bytes_max(&self, wanted: i32) -> usize {
        let limit = self.gate.caller.security.config.limits.fetch_bytes_max.as_usize();
        let limit =
            self.quota(QuotaKey::ConsumerByteRate).map_or(limit, |rate| limit.min(rate as usize));
        usize::try_from(wanted).unwrap_or(0).min(limit)
    }

    /// Counts the decoded request until it ends, however long its handler waits.
    pub(super) fn hold_decoded(&mut self, memory: &Memory, bytes: usize) {
        let charge = RequestCharge::for_decoded(bytes as u64, memory, self.share());
        *self.request.get_mut() = charge;
    }

    /// Counts `bytes` instead of the decoded request. Call it only after the request is dropped.
    /// `bytes` must cover all that the handler still holds and that no session or group is charged
    /// for.
    pub(crate) fn hold_only(&self, memory: &Memory, bytes: usize) {
        let bytes = (bytes + self.client_id.len()) as u64;
        let charge = RequestCharge::for_rest(bytes, memory, self.share());
        *self.request.lock() = charge;
    }

    fn share(&self) -> Option<&Share> {
        self.gate.caller.tenant.as_ref().map(|tenant| &tenant.share)
    }

    /// Returns when a long poll must respond: after `wait`, or earlier if it holds memory that
    /// other requests need.
    pub(crate) async fn long_poll_over(&self, memory: &Memory, began: Instant, wait: Duration) {
        let shortage = async {
            if self.request.lock().is_empty() {
                return std::future::pending().await;
            }
            tokio::time::sleep_until((began + MEMORY_CHECK_INTERVAL).into()).await;
            while !memory.requests.is_full() && !memory.requests.is_short() {
                tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout_at((began + wait).into(), shortage).await;
    }

    /// Reserves memory for an item of the response that can be far larger than its name in the
    /// request. Call it before the item is added, and before the next await. `bytes` is the size of the
    /// item with its allocations.
    ///
    /// # Errors
    /// The item gets an error instead. Clients of coordinators repeat it after this one.
    pub(crate) fn reserve(&self, broker: &Broker, bytes: usize) -> Result<(), ErrorCode> {
        let none = Share::default();
        let share = self.share().unwrap_or(&none);
        let fits = self.response.lock().grow(bytes as u64, &broker.memory.responses, share);
        if fits { Ok(()) } else { Err(ErrorCode::CoordinatorLoadInProgress) }
    }

    /// The listener whose addresses the client gets.
    pub(crate) fn listener(&self) -> &str {
        match &*self.gate.caller.listener {
            CONSOLE_LISTENER => varve_config::KAFKA_LISTENER,
            name => name,
        }
    }

    /// The client's quota, per second.
    pub(crate) fn quota(&self, key: QuotaKey) -> Option<f64> {
        self.gate.caller.quota(&self.client_id, key)
    }

    /// Counts `amount` against a quota, and throttles the client while it is over it.
    pub(crate) fn charge(&self, key: QuotaKey, amount: f64) -> Duration {
        let over = self.gate.caller.charge(&self.client_id, key, amount);
        let time = match key {
            QuotaKey::RequestPercentage => over.min(SHORT_THROTTLE_MAX),
            // The next fetch waits for the rest, and gets a response before it times out.
            QuotaKey::ConsumerByteRate => over.min(QUOTA_CREDIT),
            _ => over,
        };
        self.throttle(time);
        time
    }

    /// Counts partitions that are about to be created or deleted (KIP-599). Clients that do not know
    /// the error are only throttled.
    pub(crate) fn admit_mutations(&self, count: i64, knows_error: bool) -> Result<(), Denial> {
        if self.gate.is_trial() {
            return Ok(());
        }
        let key = QuotaKey::ControllerMutationRate;
        if knows_error && !self.charge(key, 0.0).is_zero() {
            let message = Some("the client exceeds its quota controller_mutation_rate".to_owned());
            return Err(Denial { code: ErrorCode::ThrottlingQuotaExceeded, message });
        }
        // The controller rejects a count that no cluster could hold.
        let possible = 0..=i64::from(self.gate.caller.security.config.limits.partitions_max);
        self.charge(key, if possible.contains(&count) { count as f64 } else { 0.0 });
        Ok(())
    }

    /// Closes the connection instead of sending a response. To the client, it looks as if this
    /// broker had failed.
    pub(crate) fn close_connection(&self) {
        self.closes_connection.store(true, Ordering::Relaxed);
    }

    pub(crate) fn closes_connection(&self) -> bool {
        self.closes_connection.load(Ordering::Relaxed)
    }

    /// Throttles the client for this long (KIP-219). The response reports it, and the connection
    /// reads no further request in this time. If it is called several times, the longest time
    /// counts. If another broker has forwarded the request, that broker mutes the connection.
    pub(super) fn throttle(&self, time: Duration) {
        let time_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        self.throttle_time_ms.fetch_max(time_ms, Ordering::Relaxed);
    }

    pub(super) fn throttle_time(&self) -> Duration {
        Duration::from_millis(self.throttle_time_ms.load(Ordering::Relaxed).into())
    }

    /// Adds time that the request waited before processing.
    pub(crate) fn note_queued(&self, waited: Duration) {
        add(&self.queued_ns, waited);
    }

    /// Adds time that the request waited for another broker, the disk or another client.
    pub(crate) fn note_remote(&self, waited: Duration) {
        add(&self.remote_ns, waited);
    }

    /// Awaits `waiting`, and records the time as remote.
    pub(crate) async fn remotely<T>(&self, waiting: impl Future<Output = T>) -> T {
        let began = clock::now();
        let outcome = waiting.await;
        self.note_remote(clock::since(began));
        outcome
    }

    /// Returns how long the request waited before processing, and for others.
    pub(crate) fn waited(&self) -> (Duration, Duration) {
        let read = |counter: &AtomicU64| Duration::from_nanos(counter.load(Ordering::Relaxed));
        (read(&self.queued_ns), read(&self.remote_ns))
    }

    /// Records an error in the response. Only the first one is counted.
    pub(crate) fn note_error(&self, error: ErrorCode) {
        let first = &self.first_error;
        let _ = first.compare_exchange(0, error.code(), Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Records an error code unless it is `None`.
    pub(crate) fn note_error_or_none(&self, error: ErrorCode) {
        self.note_codes([error.code()]);
    }

    /// Records the first error among the codes in the response.
    pub(crate) fn note_codes(&self, codes: impl IntoIterator<Item = i16>) {
        if let Some(code) = codes.into_iter().find(|code| *code != ErrorCode::None.code()) {
            self.note_error(ErrorCode::from_code(code));
        }
    }

    pub(crate) fn first_error(&self) -> i16 {
        match self.first_error.load(Ordering::Relaxed) {
            0 => self.gate.first_code(),
            code => code,
        }
    }
}

fn add(counter: &AtomicU64, waited: Duration) {
    let waited = u64::try_from(waited.as_nanos()).unwrap_or(u64::MAX);
    counter.fetch_add(waited, Ordering::Relaxed);
}
