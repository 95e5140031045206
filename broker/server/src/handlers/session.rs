//! The state of a client's connection, and the SASL requests that change it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use varve_net::listener::{FrameStart, Handled, Response};
use varve_protocol::codec::Secret;
use varve_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use varve_protocol::quota::QuotaKey;
use varve_protocol::wire::ApiKey;
use varve_runtime::clock;
use varve_runtime::metrics::NamedConnection;

use super::leader_wait::Repetitions;
use crate::connections::ClientConnection;
use crate::forward::framed;
use crate::security::{Login, QuotaReservation, SaslReply, Security};

/// A request waits before it is read only if its user is further above a quota than this. Until then,
/// clients get a response that tells them to wait (KIP-219).
const QUOTA_CREDIT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Session {
    /// Shared with the SASL message that is being handled. Never held across an await.
    pub(super) login: Arc<Mutex<Login>>,
    /// The client library and its version, once the client has reported them.
    pub(super) software: Option<NamedConnection>,
    pub(super) metadata_requests: Repetitions,
    /// Of the last request.
    pub(super) client_id: String,
    pub(super) muted_until: Option<Instant>,
    /// For the next Produce request, until it has arrived.
    pub(super) reservation: Option<QuotaReservation>,
    /// `None` for a request of the console.
    pub(super) connection: Option<Arc<ClientConnection>>,
}

impl Session {
    pub(super) fn new(login: Login) -> Self {
        let login = Arc::new(Mutex::new(login));
        let metadata_requests = Repetitions::default();
        Self {
            login,
            software: None,
            metadata_requests,
            client_id: String::new(),
            muted_until: None,
            reservation: None,
            connection: None,
        }
    }

    /// Until when the next request waits for the quota that counts it. Otherwise each connection of a
    /// user could exceed the quota by one request.
    pub(super) fn mute_before(
        &mut self,
        security: &Security,
        frame: FrameStart,
    ) -> Option<Instant> {
        let key = match ApiKey::from_code(frame.api_key)? {
            ApiKey::Produce => QuotaKey::ProducerByteRate,
            ApiKey::Fetch | ApiKey::ShareFetch => QuotaKey::ConsumerByteRate,
            _ => return None,
        };
        // A request with a reservation has been given its time already.
        if self.reservation.is_some() || !security.metadata.load().security().has_quota(key) {
            return None;
        }
        let login = self.login.lock();
        let caller = login.caller();
        if key == QuotaKey::ProducerByteRate && login.is_admitted() {
            self.reservation = QuotaReservation::take(caller, &self.client_id, frame.size);
        }
        let over = match &self.reservation {
            Some(reservation) => reservation.ahead,
            None => caller.charge(&self.client_id, key, 0.0),
        };
        (over > QUOTA_CREDIT).then(|| clock::now() + (over - QUOTA_CREDIT))
    }

    pub(super) fn on_handshake(
        &self,
        request: &SaslHandshakeRequest,
        version: i16,
    ) -> SaslHandshakeResponse {
        let mut login = self.login.lock();
        let error_code = login.on_handshake(&request.mechanism, version == 0, clock::now()).code();
        SaslHandshakeResponse {
            error_code,
            mechanisms: login
                .mechanisms()
                .iter()
                .map(|mechanism| mechanism.name().to_owned())
                .collect(),
        }
    }

    pub(super) fn on_authenticate(
        &self,
        request: SaslAuthenticateRequest,
    ) -> impl Future<Output = SaslAuthenticateResponse> + use<> {
        let login = Arc::clone(&self.login);
        async move {
            match Login::on_message(&login, request.auth_bytes).await {
                Ok(SaslReply { message, lifetime }) => {
                    let session_lifetime_ms = lifetime.map_or(0, |time| time.as_millis() as i64);
                    SaslAuthenticateResponse {
                        auth_bytes: message,
                        session_lifetime_ms,
                        ..Default::default()
                    }
                }
                Err((code, reason)) => SaslAuthenticateResponse {
                    error_code: code.code(),
                    error_message: Some(reason),
                    ..Default::default()
                },
            }
        }
    }

    /// After a handshake of version 0. A failure has no response.
    pub(super) fn on_bare_message(&self, frame: &[u8]) -> Handled {
        let login = Arc::clone(&self.login);
        let message = Secret::new(frame);
        Handled::Blocking(Box::pin(async move {
            let reply = Login::on_message(&login, message).await.ok()?;
            Some(Response::from(framed(Bytes::copy_from_slice(reply.message.expose()))))
        }))
    }
}
