//! The login of one connection (KIP-43, KIP-152), and its renewal (KIP-368).

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use varve_config::KafkaListenerConfig;
use varve_net::listener::{LOGIN_FRAME_BYTES_MAX, PeerCertificate};
use varve_protocol::codec::Secret;
use varve_protocol::error_code::ErrorCode;
use varve_runtime::clock;
use varve_sabotage::{self as sabotage, Sabotage};

use super::auth_policy::{AuthPolicy, Authentication};
use super::authority::{Proof, Refusal};
use super::caller::Caller;
use super::mechanism::{Mechanism, Progress, Step};

/// A failure is reported after this time, as in Kafka. That slows down guessing.
const FAILURE_DELAY: Duration = Duration::from_millis(100);
/// The time between two renewals of a session.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Login {
    auth_policy: AuthPolicy,
    mechanisms: Vec<Mechanism>,
    certificate: PeerCertificate,
    /// Anonymous until the client has proven a name.
    caller: Arc<Caller>,
    /// Whether the listener asks for no more proof.
    is_admitted: bool,
    session: Option<SaslSession>,
    stage: Stage,
}

/// ```text
/// Start ── SaslHandshake ─► Exchange ── SaslAuthenticate × n ─► Ready
///   │                        │    ▲                               │
///   │                        ▼    └──────── SaslHandshake ────────┤
///   │                      Failed                                 │
///   └───────── another request, if admitted without SASL ─────────┘
/// ```
#[derive(Debug)]
enum Stage {
    Start,
    /// `step` is `None` while it is handled. After a handshake of version 0, messages have no header.
    Exchange {
        mechanism: Mechanism,
        step: Option<Step>,
        is_bare: bool,
    },
    Ready,
    /// The connection closes after the response.
    Failed(String),
}

#[derive(Debug)]
struct SaslSession {
    mechanism: Mechanism,
    proof: Proof,
    expires_at: Option<Instant>,
    renewed_at: Option<Instant>,
}

/// The response to a SASL message.
#[derive(Debug, Default)]
pub struct SaslReply {
    pub message: Secret,
    /// After the last message: how long the session lasts. `None` is unlimited.
    pub lifetime: Option<Duration>,
}

impl Login {
    pub fn new(
        listener: &KafkaListenerConfig,
        anonymous: Caller,
        certificate: PeerCertificate,
    ) -> Self {
        let auth_policy = AuthPolicy::of_listener(listener);
        let chain = certificate.as_ref().filter(|_| auth_policy.accepts_certificates);
        let mut stage = Stage::Start;
        let admitted =
            match chain.map(|chain| anonymous.security.check_certificate(chain)).transpose() {
                Ok(proof) => {
                    let authentication =
                        proof.as_ref().map_or(Authentication::None, Authentication::Certificate);
                    auth_policy.admit(&anonymous, "certificate", authentication)
                }
                Err(refusal) => {
                    anonymous.on_refused("certificate", &refusal);
                    stage = Stage::Failed(refusal.reason);
                    None
                }
            };
        Self {
            auth_policy,
            mechanisms: Mechanism::of_listener(listener),
            certificate,
            is_admitted: admitted.is_some(),
            caller: Arc::new(admitted.unwrap_or(anonymous)),
            session: None,
            stage,
        }
    }

    /// The login of a console user, which another broker may have checked.
    pub fn of_console(caller: Arc<Caller>) -> Self {
        Self {
            auth_policy: AuthPolicy::default(),
            mechanisms: Vec::new(),
            certificate: None,
            caller,
            is_admitted: true,
            session: None,
            stage: Stage::Ready,
        }
    }

    pub fn caller(&self) -> &Arc<Caller> {
        &self.caller
    }

    pub fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    pub fn mechanisms(&self) -> &[Mechanism] {
        &self.mechanisms
    }

    pub fn expires_at(&self) -> Option<Instant> {
        self.session.as_ref()?.expires_at
    }

    /// Whether the next frame is a SASL message without a header.
    pub fn expects_bare_message(&self) -> bool {
        matches!(self.stage, Stage::Exchange { is_bare: true, .. })
    }

    /// A request other than those of SASL has arrived. The error is the reason to close the connection.
    pub fn on_request(&mut self, is_api_versions: bool, now: Instant) -> Result<(), String> {
        let reason = match &self.stage {
            Stage::Start if is_api_versions => return Ok(()),
            Stage::Failed(reason) => return Err(reason.clone()),
            Stage::Ready if self.expires_at().is_some_and(|at| at <= now) => {
                "the session has expired, and the client has not logged in again"
            }
            Stage::Start | Stage::Ready if self.is_admitted => {
                self.stage = Stage::Ready;
                return Ok(());
            }
            _ => {
                "a request before the login; set security.protocol to SASL_SSL or SASL_PLAINTEXT, and \
                 sasl.mechanism, in the client"
            }
        };
        self.stage = Stage::Failed(reason.to_owned());
        Err(reason.to_owned())
    }

    pub fn on_handshake(&mut self, name: &str, is_bare: bool, now: Instant) -> ErrorCode {
        let renewed = match (&self.stage, &mut self.session) {
            (Stage::Start, _) => None,
            (Stage::Ready, Some(session))
                if !is_bare
                    && session.expires_at.is_some()
                    && session.renewed_at.is_none_or(|at| now - at >= RENEWAL_INTERVAL_MIN) =>
            {
                session.renewed_at = Some(now);
                Some(session.mechanism)
            }
            (Stage::Ready, _) => return ErrorCode::IllegalSaslState,
            _ => return self.fail("a second SaslHandshake", ErrorCode::IllegalSaslState),
        };
        let mut mechanisms = self
            .mechanisms
            .iter()
            .copied()
            .filter(|mechanism| renewed.is_none_or(|old| old == *mechanism));
        let Some(mechanism) = mechanisms.find(|mechanism| mechanism.name() == name) else {
            return self.fail(
                "the listener or the session has another SASL mechanism",
                ErrorCode::UnsupportedSaslMechanism,
            );
        };
        self.stage = Stage::Exchange { mechanism, step: Some(Step::First), is_bare };
        ErrorCode::None
    }

    /// Handles a SASL message. No other request of the connection may be read meanwhile.
    pub async fn on_message(
        login: &Mutex<Self>,
        message: Secret,
    ) -> Result<SaslReply, (ErrorCode, String)> {
        let (mechanism, step, caller) = login.lock().take_step()?;
        let progress = match message.expose() {
            long if long.len() > LOGIN_FRAME_BYTES_MAX => {
                Err(Refusal::new("", "the SASL message is too long"))
            }
            message => mechanism.advance(&caller, step, message).await,
        };
        let reply = progress.and_then(|progress| login.lock().on_progress(mechanism, progress));
        let refusal = match reply {
            Ok(reply) => return Ok(reply),
            Err(refusal) => refusal,
        };
        caller.on_refused(mechanism.name(), &refusal);
        let reason = format!(
            "Authentication failed with SASL mechanism {}: {}",
            mechanism.name(),
            refusal.reason
        );
        let code = login.lock().fail(&reason, ErrorCode::SaslAuthenticationFailed);
        tokio::time::sleep(FAILURE_DELAY).await;
        Err((code, reason))
    }

    /// Whether the connection may stay open. An expired session may, because it can be renewed.
    pub fn check(&mut self, has_responded: bool) -> Result<(), String> {
        if let (Stage::Failed(reason), true) = (&self.stage, has_responded) {
            return Err(reason.clone());
        }
        if self
            .session
            .as_ref()
            .is_some_and(|session| self.caller.security.is_deleted(&session.proof))
            && !sabotage::is_on(Sabotage::KeepDeletedUsers)
        {
            return Err("the user was deleted".to_owned());
        }
        self.certificate.as_mut().map_or(Ok(()), |chain| chain.check())
    }

    fn take_step(&mut self) -> Result<(Mechanism, Step, Arc<Caller>), (ErrorCode, String)> {
        if let Stage::Exchange { mechanism, step, .. } = &mut self.stage
            && let Some(step) = step.take()
        {
            return Ok((*mechanism, step, Arc::clone(&self.caller)));
        }
        let reason = "SaslAuthenticate without a SaslHandshake";
        if !matches!(self.stage, Stage::Ready) {
            self.fail(reason, ErrorCode::IllegalSaslState);
        }
        Err((ErrorCode::IllegalSaslState, reason.to_owned()))
    }

    fn on_progress(
        &mut self,
        mechanism: Mechanism,
        progress: Progress,
    ) -> Result<SaslReply, Refusal> {
        let (proof, message) = match progress {
            Progress::Proven(proof, message) => (proof, Secret::new(message)),
            Progress::Continues(next, message) => {
                if let Stage::Exchange { step, .. } = &mut self.stage {
                    *step = Some(next);
                }
                return Ok(SaslReply { message: Secret::new(message), lifetime: None });
            }
        };
        if self.session.as_ref().is_some_and(|old| old.proof.user != proof.user) {
            return Err(Refusal::new(&proof.user, "a connection cannot change its user"));
        }
        let lifetime = self.caller.security.lifetime(&proof);
        let authentication = match mechanism {
            Mechanism::Plain | Mechanism::Scram(_) => Authentication::Password(&proof),
            Mechanism::OAuthBearer => Authentication::Token(&proof),
        };
        let admitted = self.auth_policy.admit(&self.caller, mechanism.name(), authentication);
        let refuse = || Refusal::new(&proof.user, "the listener does not accept such a login");
        self.caller = Arc::new(admitted.ok_or_else(refuse)?);
        let renewed_at = self.session.take().and_then(|old| old.renewed_at);
        let expires_at = lifetime.map(|lifetime| clock::now() + lifetime);
        self.session = Some(SaslSession { mechanism, proof, expires_at, renewed_at });
        self.is_admitted = true;
        self.stage = Stage::Ready;
        Ok(SaslReply { message, lifetime })
    }

    fn fail(&mut self, reason: &str, code: ErrorCode) -> ErrorCode {
        self.stage = Stage::Failed(reason.to_owned());
        code
    }
}
