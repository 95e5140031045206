//! The users of the web console. They log in like the clients of a listener, and the console sends
//! Kafka requests in their name. So it has no rights of its own.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use tokio::io::DuplexStream;
use varve_budget::Owner;
use varve_config::KAFKA_LISTENER;
use varve_controller::overview::ClusterOverview;
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::scram::Credential;
use varve_runtime::clock;
use varve_security::{AuthPolicy, CONSOLE_LISTENER, Caller, Gate, Principal, Proof};

use super::access::{Admitted, Credentials, Viewer, Visitor};
use super::cluster::overview_with_reports;
use super::monitored_broker::MonitoredBroker;
use super::tunnel;
use crate::broker::Broker;

/// The broker, for one request to the console.
#[derive(Clone)]
pub struct ConsoleAccess {
    observed: Arc<dyn MonitoredBroker>,
    broker: Arc<Broker>,
    visitor: Visitor,
}

/// How a visitor can log in.
#[derive(Clone, Copy, Debug)]
pub struct LoginMethods {
    pub password: bool,
    pub token: bool,
}

/// Somebody who may use the console. Cheap to clone.
#[derive(Clone)]
pub struct ConsoleUser {
    observed: Arc<dyn MonitoredBroker>,
    broker: Arc<Broker>,
    caller: Arc<Caller>,
    proof: Proof,
    /// At the login. A new password ends the session.
    credentials: Arc<[Credential]>,
    expires_at: Option<Instant>,
}

impl ConsoleAccess {
    /// `None` while the broker starts.
    pub(super) fn new(observed: &Arc<dyn MonitoredBroker>, visitor: Visitor) -> Option<Self> {
        Some(Self { observed: Arc::clone(observed), broker: observed.broker()?, visitor })
    }

    #[must_use]
    pub fn broker_id(&self) -> i32 {
        self.broker.config.node.id
    }

    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.broker.config.http.tls.cert.is_some()
    }

    /// The console accepts what a listener would accept from this visitor.
    #[must_use]
    pub fn methods(&self) -> LoginMethods {
        let auth_policy = self.auth_policy();
        LoginMethods { password: auth_policy.accepts_passwords, token: auth_policy.accepts_tokens }
    }

    /// # Errors
    /// The reason, which contains nothing that the visitor has sent.
    pub async fn log_in(&self, credentials: Credentials) -> Result<ConsoleUser, String> {
        let user = self.enter(Some(credentials)).await?;
        user.ok_or_else(|| "no listener accepts such a login".to_owned())
    }

    /// The user of a request without a session: by its header `Authorization`, by its certificate,
    /// or anonymous. `None` if the visitor has to log in.
    ///
    /// # Errors
    /// As for [`Self::log_in`].
    pub async fn user(&self) -> Result<Option<ConsoleUser>, String> {
        self.enter(None).await
    }

    fn auth_policy(&self) -> AuthPolicy {
        let http = &self.broker.config.http;
        let is_wanted =
            http.console != "auto" || http.bind.is_some_and(|address| address.ip().is_loopback());
        let auth_policy = self.visitor.auth_policy(&self.broker.config);
        AuthPolicy { accepts_anonymous: auth_policy.accepts_anonymous && is_wanted, ..auth_policy }
    }

    async fn enter(&self, form: Option<Credentials>) -> Result<Option<ConsoleUser>, String> {
        let client =
            Caller::anonymous(&self.broker.security, CONSOLE_LISTENER.into(), self.visitor.address);
        match self.visitor.enter(self.auth_policy(), &client, form).await {
            Ok(admitted) => Ok(admitted.map(|admitted| self.user_of(admitted))),
            Err(refusal) => Err(refusal.reason),
        }
    }

    fn user_of(&self, Admitted { caller, proof }: Admitted) -> ConsoleUser {
        let expires_at = self.broker.security.lifetime(&proof).map(|time| clock::now() + time);
        let observed = Arc::clone(&self.observed);
        let broker = Arc::clone(&self.broker);
        let credentials = broker.security.credentials_of(&proof).into();
        ConsoleUser { observed, broker, caller: Arc::new(caller), proof, credentials, expires_at }
    }
}

impl ConsoleUser {
    /// The name without a prefix. `None` without a login.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        (self.caller.principal != Principal::Anonymous).then_some(&self.proof.user)
    }

    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.caller.host
    }

    /// Whom the pages of this user are counted for.
    #[must_use]
    pub fn owner(&self) -> Owner {
        self.caller.owner()
    }

    /// Whether the login still holds for a later request. ACLs can name addresses, so it holds only
    /// for the same address.
    #[must_use]
    pub fn is_valid_for(&self, access: &ConsoleAccess) -> bool {
        self.caller.host == access.visitor.address.to_canonical()
            && self.expires_at.is_none_or(|at| clock::now() < at)
            && !self.broker.security.is_deleted(&self.proof)
            && self.broker.security.credentials_of(&self.proof) == *self.credentials
    }

    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.broker.config.http.console == "read-only"
    }

    /// Whether the ACLs allow an operation. This only decides what a page offers.
    #[must_use]
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        Gate::new(Arc::clone(&self.caller), "HTTP", "").allows(operation, resource)
    }

    /// The state of the cluster, as in `/v1/cluster/health`. It needs no controller. `None` if the
    /// user may not describe the cluster.
    pub async fn overview(&self) -> Option<ClusterOverview> {
        if !self.allows(Operation::Describe, Resource::CLUSTER) {
            return None;
        }
        overview_with_reports(&self.observed, Viewer::of(Arc::clone(&self.caller)).ok()?).await
    }

    /// A `host:port` for [`Self::connect`] that stands for this broker.
    #[must_use]
    pub fn bootstrap_address(&self) -> &'static str {
        "this-broker:1"
    }

    /// Connects to the broker that advertises this address on `listeners.kafka`. The connection speaks
    /// the Kafka protocol, and is logged in as this user. It does not use that listener. If a broker closes
    /// it because of a quota, it sets `is_throttled`.
    ///
    /// # Errors
    /// If this broker is not connected to that broker.
    pub fn connect(
        &self,
        host: &str,
        port: u16,
        is_throttled: Arc<AtomicBool>,
    ) -> io::Result<DuplexStream> {
        let image = self.broker.metadata.load();
        let own = self.broker.metadata.broker_id();
        let mut brokers = image.brokers().filter(|broker| {
            let endpoint = broker.endpoint(KAFKA_LISTENER);
            !broker.is_fenced
                && endpoint.is_some_and(|endpoint| endpoint.host == host && endpoint.port == port)
        });
        let target = match self.bootstrap_address().strip_suffix(":1") == Some(host) {
            true => Some(own),
            false => brokers.next().map(|broker| broker.id),
        };
        let opened = target.and_then(|id| {
            tunnel::open(&self.broker, id, &self.caller, self.is_read_only(), is_throttled)
        });
        opened.ok_or_else(|| io::Error::other("the broker is down, or not reachable from this one"))
    }
}
