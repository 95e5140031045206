//! The state of a client's connection, and the SASL requests that change it.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_cluster::forward::framed;
use varve_net::listener::{FrameStart, Handled, Response};
use varve_protocol::codec::Secret;
use varve_protocol::condition::BrokerFault;
use varve_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use varve_runtime::clock;
use varve_runtime::metrics::NamedConnection;
use varve_security::{Login, SaslReply, Security};

use super::leader_wait::Repetitions;
use super::quota_wait::{QuotaWait, WaitingRequest, quota_of};
use super::records::relay::Routes;
use crate::broker::connections::ClientConnection;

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
    /// Of the next request, until it has arrived.
    pub(super) quota_wait: QuotaWait,
    /// `None` for a request of the console.
    pub(super) connection: Option<Arc<ClientConnection>>,
    /// `None` until the client has sent relayable batches.
    pub(super) routes: Option<Routes>,
    /// Why the broker served no clients when this connection opened. Its first request then ends it.
    pub(super) suspension: Option<BrokerFault>,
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
            quota_wait: QuotaWait::default(),
            connection: None,
            routes: None,
            suspension: None,
        }
    }

    /// Until when the next request waits for the quota that counts it.
    pub(super) fn mute_before(
        &mut self,
        security: &Security,
        frame: FrameStart<'_>,
    ) -> Option<Instant> {
        let key = quota_of(frame)?;
        if !security.metadata.load().security().has_quota(key) {
            return None;
        }
        let login = self.login.lock();
        let request = WaitingRequest {
            caller: login.caller(),
            client_id: &self.client_id,
            is_admitted: login.is_admitted(),
            key,
            frame,
        };
        self.quota_wait.mute_before(&request, clock::now())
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
