//! Delays a request before it is read, while its user is far above a byte rate. Otherwise each
//! connection of a user could exceed the quota by one request.
//!
//! A client that times out sends its request again, and both would be written. So a request waits
//! only for a part of its timeout. It is then *overdue*: Produce writes nothing and Fetch reads
//! nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use varve_net::listener::FrameStart;
use varve_protocol::quota::QuotaKey;
use varve_protocol::wire::{ApiKey, Field, Reader, RequestHeader};
use varve_security::{Caller, QuotaReservation};

/// A request waits before it is read only if its user is further above a quota than this. Until
/// then, clients get a response that tells them to wait (KIP-219).
pub(super) const QUOTA_CREDIT: Duration = Duration::from_secs(10);
/// With a throttle of [`QUOTA_CREDIT`] before it, this is below the 30 s after which clients time
/// out.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(15);
/// Limits how fast a connection can send requests that no quota counts.
const PRODUCE_WAIT_MIN: Duration = Duration::from_secs(1);
/// librdkafka gives up after 60 s, whatever timeout its request has.
const PRODUCE_WAIT_MAX: Duration = Duration::from_secs(30);

/// How the next request of a connection waits.
#[derive(Debug, Default)]
pub(super) enum QuotaWait {
    #[default]
    NotWaiting,
    /// The quota is checked again when the connection is unmuted.
    Since(Instant),
    /// The quota counts the Produce request already, so it waits only once.
    Reserved { _reservation: QuotaReservation },
    /// The request has waited as long as it may, or its client has closed the connection.
    Overdue,
}

pub(super) struct WaitingRequest<'a> {
    pub(super) caller: &'a Arc<Caller>,
    /// Of the previous request.
    pub(super) client_id: &'a str,
    /// Whether the connection has logged in.
    pub(super) is_admitted: bool,
    pub(super) key: QuotaKey,
    pub(super) frame: FrameStart<'a>,
}

impl QuotaWait {
    /// Until when the request is not read.
    pub(super) fn mute_before(
        &mut self,
        request: &WaitingRequest<'_>,
        now: Instant,
    ) -> Option<Instant> {
        let WaitingRequest { caller, client_id, is_admitted, key, frame } = *request;
        let since = match self {
            Self::NotWaiting => now,
            Self::Since(since) => *since,
            Self::Reserved { .. } | Self::Overdue => return None,
        };
        let reservation = if key == QuotaKey::ProducerByteRate && is_admitted {
            QuotaReservation::take(caller, client_id, frame.size)
        } else {
            None
        };
        let over = match &reservation {
            Some(reservation) => reservation.ahead,
            None => caller.charge(client_id, key, 0.0),
        };
        let needed = over.saturating_sub(QUOTA_CREDIT);
        let limit = if needed.is_zero() { None } else { wait_max(frame) };
        let left = limit.map(|limit| (since + limit).saturating_duration_since(now));
        let wait = left.map_or(needed, |left| left.min(needed));
        *self = match reservation {
            Some(reservation) if wait == needed => Self::Reserved { _reservation: reservation },
            _ if needed.is_zero() => Self::NotWaiting,
            _ if wait.is_zero() => {
                caller.warn_of_overdue_request(key);
                Self::Overdue
            }
            _ => Self::Since(since),
        };
        (!wait.is_zero()).then(|| now + wait)
    }

    /// Ends the wait, because the request has arrived. Returns whether it is overdue.
    pub(super) fn finish(&mut self) -> bool {
        matches!(std::mem::take(self), Self::Overdue)
    }
}

/// The byte rate that counts a request.
pub(super) fn quota_of(frame: FrameStart<'_>) -> Option<QuotaKey> {
    match api_of(frame)? {
        ApiKey::Produce => Some(QuotaKey::ProducerByteRate),
        ApiKey::Fetch | ApiKey::ShareFetch => Some(QuotaKey::ConsumerByteRate),
        _ => None,
    }
}

fn api_of(frame: FrameStart<'_>) -> Option<ApiKey> {
    ApiKey::from_code(i16::from_be_bytes(*frame.head.first_chunk()?))
}

/// `None` if the request waits without a limit.
fn wait_max(frame: FrameStart<'_>) -> Option<Duration> {
    match api_of(frame)? {
        ApiKey::Produce => produce_wait_max(frame.head),
        ApiKey::Fetch => Some(FETCH_WAIT_MAX),
        _ => None,
    }
}

/// `None` for `acks=0`, because a rejection would lose the records, and if `head` is too short.
fn produce_wait_max(head: &[u8]) -> Option<Duration> {
    let mut reader = Reader::new(Bytes::copy_from_slice(head));
    let version = RequestHeader::decode(&mut reader).ok()?.api_version;
    let is_flexible = ApiKey::Produce.request_header_version(version) >= 2;
    let _transactional_id = Option::<String>::decode(&mut reader, version, is_flexible).ok()?;
    let acks = i16::decode(&mut reader, version, is_flexible).ok()?;
    let timeout_ms = i32::decode(&mut reader, version, is_flexible).ok()?;
    let timeout = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
    (acks != 0).then(|| (timeout / 2).clamp(PRODUCE_WAIT_MIN, PRODUCE_WAIT_MAX))
}
