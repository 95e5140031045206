//! Who may read what on the HTTP port. It has the users, tokens and ACLs of the Kafka listeners.

use std::net::IpAddr;
use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode, header};
use base64::Engine as _;
use varve_config::BrokerConfig;
use varve_net::listener::PeerCertificate;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::codec::Secret;
use varve_security::{
    AuthPolicy, Authentication, Caller, Gate, Principal, Proof, Refusal, Security,
};

const NEEDS: &str = "Describe Cluster. Shows the names with Describe Topic and Describe Group";

/// What a request has about its client.
#[derive(Clone, Debug)]
pub struct Visitor {
    pub(super) address: IpAddr,
    pub(super) certificate: PeerCertificate,
    pub(super) authorization: Option<Secret>,
}

/// A visitor that may enter. The proof is empty without a login.
pub(super) struct Admitted {
    pub(super) caller: Caller,
    pub(super) proof: Proof,
}

impl Visitor {
    pub(super) fn auth_policy(&self, config: &BrokerConfig) -> AuthPolicy {
        AuthPolicy::of_http(config, self.address, self.certificate.is_some())
    }

    /// Admits this visitor by the credentials of a form, by its header `Authorization`, by its
    /// certificate, or as the anonymous `client`. `None` if it has to log in.
    pub(super) async fn enter(
        &self,
        auth_policy: AuthPolicy,
        client: &Caller,
        form: Option<Credentials>,
    ) -> Result<Option<Admitted>, Refusal> {
        let security = &client.security;
        let admit = |authentication: Authentication<'_>, proof: &Proof| {
            let caller = auth_policy.admit(client, "HTTP", authentication)?;
            Some(Admitted { caller, proof: proof.clone() })
        };
        let header = || self.authorization.as_ref().map(Credentials::parse);
        let chain = self.certificate.as_ref().filter(|_| auth_policy.accepts_certificates);
        let admitted = match form.map(Ok).or_else(header) {
            Some(Ok(Credentials::Password { user, password })) if auth_policy.accepts_passwords => {
                let checked = security.check_password(&user, password, self.address).await;
                checked.map(|proof| admit(Authentication::Password(&proof), &proof))
            }
            Some(Ok(Credentials::Token(token))) if auth_policy.accepts_tokens => {
                let checked = security.check_token(&String::from_utf8_lossy(token.expose())).await;
                checked.map(|proof| admit(Authentication::Token(&proof), &proof))
            }
            Some(Ok(_)) => Err(Refusal::new("", "no listener accepts such a login")),
            Some(Err(refusal)) => Err(refusal),
            None => match chain {
                Some(chain) => {
                    let checked = security.check_certificate(chain);
                    checked.map(|proof| admit(Authentication::Certificate(&proof), &proof))
                }
                None => Ok(admit(Authentication::None, &Proof::default())),
            },
        };
        admitted.inspect_err(|refusal| client.on_refused("HTTP", refusal))
    }
}

/// A client that may describe the cluster. The default may see everything.
#[derive(Clone, Debug, Default)]
pub struct Viewer(Option<Arc<Gate>>);

/// The status and the text of the response to a client that may not.
pub type Rejection = (StatusCode, String);

impl Viewer {
    pub(crate) async fn admit(
        security: Arc<Security>,
        visitor: Visitor,
    ) -> Result<Self, Rejection> {
        let client = Caller::anonymous(&security, "http".into(), visitor.address);
        // `http.tls.client_ca` lets monitoring use certificates, also if no listener accepts them.
        let auth_policy =
            AuthPolicy { accepts_certificates: true, ..visitor.auth_policy(&security.config) };
        match visitor.enter(auth_policy, &client, None).await {
            Ok(Some(admitted)) => Self::of(Arc::new(admitted.caller)),
            Ok(None) => Err(login_required()),
            Err(refusal) => Err((StatusCode::UNAUTHORIZED, refusal.reason)),
        }
    }

    pub(super) fn of(caller: Arc<Caller>) -> Result<Self, Rejection> {
        let is_anonymous = caller.principal == Principal::Anonymous;
        let gate = Gate::new(caller, "HTTP", NEEDS);
        match gate.check(Operation::Describe, Resource::CLUSTER) {
            Ok(()) => Ok(Self((!gate.allows_everything()).then(|| Arc::new(gate)))),
            Err(_) if is_anonymous => Err(login_required()),
            Err(denial) => Err((StatusCode::FORBIDDEN, denial.message.unwrap_or_default())),
        }
    }

    pub(super) fn sees(&self, resource: Resource<'_>) -> bool {
        self.0.as_ref().is_none_or(|gate| gate.shows(Operation::Describe, resource))
    }
}

/// A password or a token.
#[derive(Debug)]
pub enum Credentials {
    Password { user: String, password: Secret },
    Token(Secret),
}

impl Credentials {
    /// Reads the header `Authorization`.
    fn parse(header: &Secret) -> Result<Self, Refusal> {
        let parse = || {
            let (scheme, value) = std::str::from_utf8(header.expose()).ok()?.split_once(' ')?;
            if scheme.eq_ignore_ascii_case("bearer") {
                return Some(Self::Token(Secret::new(value)));
            }
            let pair = base64::engine::general_purpose::STANDARD.decode(value).ok();
            let pair =
                String::from_utf8(pair.filter(|_| scheme.eq_ignore_ascii_case("basic"))?).ok()?;
            let (user, password) = pair.split_once(':')?;
            Some(Self::Password { user: user.to_owned(), password: Secret::new(password) })
        };
        let reason = "the header Authorization must have the scheme Basic or Bearer";
        parse().ok_or_else(|| Refusal::new("", reason))
    }
}

fn login_required() -> Rejection {
    (StatusCode::UNAUTHORIZED, "log in with a password, a token or a certificate".to_owned())
}

/// The names at which the port may be reached. A web page cannot read it through a name of its own
/// that resolves to this machine (DNS rebinding).
#[derive(Debug, Default)]
pub struct Hosts(Vec<String>);

impl Hosts {
    #[must_use]
    pub fn of(config: &BrokerConfig) -> Self {
        let advertised = config.listeners.for_clients().map(|(_, listener)| &listener.advertised);
        let advertised = advertised.chain([&config.listeners.internal.advertised]).flatten();
        Self(
            advertised
                .chain(&config.http.hosts)
                .map(|address| without_port(address).to_owned())
                .collect(),
        )
    }

    pub(super) fn allow(&self, headers: &HeaderMap) -> bool {
        // Browsers always send the header.
        let Some(host) = headers.get(header::HOST) else { return true };
        let host = without_port(host.to_str().unwrap_or_default());
        let mut names = self.0.iter().map(String::as_str).chain(["localhost"]);
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || names.any(|name| name == "*" || name.eq_ignore_ascii_case(host))
    }
}

fn without_port(authority: &str) -> &str {
    authority
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(authority, |(host, _)| host)
}
