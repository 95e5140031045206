//! Who sends a request, and from where.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use varve_budget::Owner;
use varve_metadata::{Decision, MetadataImage, Requester};
use varve_protocol::acl::{ADMINISTRATORS, ANONYMOUS, Operation, Resource, USER_PREFIX};
use varve_protocol::history::Actor;
use varve_protocol::messages::ForwardRequest;
use varve_protocol::messages::describe_activity::IncidentKind;
use varve_protocol::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_runtime::clock;
use varve_sabotage::{self as sabotage, Sabotage};

use super::audit::{Event, Outcome};
use super::authority::{AclMode, Proof, Refusal, Security};
use super::tenants::Tenant;

/// Stands for the listener of a console user. No listener can have this name.
pub const CONSOLE_LISTENER: &str = "/ui";

/// No name can make a client a broker, or anonymous.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// A broker that sends a request of its own.
    Broker,
    Anonymous,
    /// `User:` and the name.
    User(Arc<str>),
}

impl Principal {
    /// As ACLs write it.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Broker => "Broker",
            Self::Anonymous => ANONYMOUS,
            Self::User(principal) => principal,
        }
    }
}

/// It belongs to a connection, or to a request that another broker has forwarded.
#[derive(Debug)]
pub struct Caller {
    pub security: Arc<Security>,
    pub principal: Principal,
    /// From a verified token, without a prefix.
    roles: Vec<String>,
    pub host: IpAddr,
    pub listener: Arc<str>,
    /// The mode of the broker that has forwarded the request.
    mode_min: AclMode,
    /// `None` for a forwarded request, which the limits of another broker have admitted.
    pub tenant: Option<Arc<Tenant>>,
    /// The client for which another broker sends a request of its own.
    pub caused_by: Option<Arc<Actor>>,
    /// Another broker has passed these batches on, and has applied the ACLs and the quotas.
    pub is_relayed: bool,
}

impl Caller {
    pub fn anonymous(security: &Arc<Security>, listener: Arc<str>, host: IpAddr) -> Self {
        let security = Arc::clone(security);
        let host = host.to_canonical();
        let principal = Principal::Anonymous;
        let tenant = Some(Arc::clone(&security.tenants.anonymous));
        Self {
            security,
            principal,
            roles: Vec::new(),
            caused_by: None,
            is_relayed: false,
            host,
            listener,
            mode_min: AclMode::Off,
            tenant,
        }
    }

    /// The client of a new connection to a listener. If no listener has logins, its address takes the
    /// place of the user.
    pub fn connected(security: &Arc<Security>, listener: Arc<str>, host: IpAddr) -> Self {
        let mut caller = Self::anonymous(security, listener, host);
        if !security.config.listeners.authenticate() {
            caller.tenant = Some(security.tenants.of_address(host));
        }
        caller
    }

    /// The same client after a login with `method`. Adds the login to the audit log.
    pub(super) fn log_in(&self, method: &'static str, proof: &Proof) -> Self {
        let principal = Principal::User(format!("{USER_PREFIX}{}", proof.user).into());
        let anonymous = Self::anonymous(&self.security, Arc::clone(&self.listener), self.host);
        let tenant = Some(self.security.tenants.of(&proof.user));
        let caller = Self { principal, roles: proof.roles.clone(), tenant, ..anonymous };
        self.security.audit.record(caller.event(method, Outcome::LoggedIn, "", ""));
        caller
    }

    /// Adds a failed login to the audit log.
    pub fn on_refused(&self, method: &'static str, refusal: &Refusal) {
        let principal = Event::cut(&format!("{USER_PREFIX}{}", refusal.user));
        let event = self.event(method, Outcome::Failed, "", &refusal.reason);
        self.security.audit.record(Event { principal, ..event });
    }

    /// The client of a forwarded request. The stricter mode of the two brokers applies.
    pub fn of_forwarded(security: &Arc<Security>, request: &ForwardRequest) -> Self {
        let host = request.peer_host.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let own = Self::anonymous(security, request.listener.as_str().into(), host);
        let principal = match request.principal.as_str() {
            _ if request.peer_host.is_empty() || sabotage::is_on(Sabotage::TrustForwarded) => {
                Principal::Broker
            }
            user if user != ANONYMOUS && user.starts_with(USER_PREFIX) => {
                Principal::User(user.into())
            }
            _ => Principal::Anonymous,
        };
        let theirs = [AclMode::Off, AclMode::Report]
            .into_iter()
            .find(|mode| *mode as i8 == request.acl_mode);
        let mode_min = theirs.unwrap_or(AclMode::Enforce);
        let has_cause = request.peer_host.is_empty() && !request.caused_by.principal.is_empty();
        let caused_by = has_cause.then(|| Arc::new(request.caused_by.clone()));
        let roles = request.roles.clone();
        let is_relayed = request.is_relayed;
        Self { principal, roles, mode_min, tenant: None, caused_by, is_relayed, ..own }
    }

    /// Whom the state and the work of its requests are charged to.
    pub fn owner(&self) -> Owner {
        match &self.principal {
            Principal::Broker => Owner::Unknown,
            Principal::Anonymous => Owner::of_address(self.host),
            Principal::User(principal) => Owner::Principal(Arc::clone(principal)),
        }
    }

    pub fn mode(&self) -> AclMode {
        if self.is_relayed { AclMode::Off } else { self.mode_min.max(self.security.acl_mode()) }
    }

    /// Whether this is the administrator `user`.
    pub fn is_administrator(&self, user: &str) -> bool {
        self.principal.as_str().strip_prefix(USER_PREFIX) == Some(user)
            && self.security.metadata.load().security().has_role(user, ADMINISTRATORS)
    }

    /// A request to forward, without its frame.
    pub fn envelope(&self) -> ForwardRequest {
        ForwardRequest {
            listener: self.listener.to_string(),
            principal: self.principal.as_str().to_owned(),
            peer_host: self.host.to_string(),
            roles: self.roles.clone(),
            acl_mode: self.mode() as i8,
            ..ForwardRequest::default()
        }
    }

    /// `None` if no ACL applies to this caller.
    pub(super) fn requester(&self) -> Option<Requester<'_>> {
        if self.mode() == AclMode::Off || self.principal == Principal::Broker {
            return None;
        }
        let principal = self.principal.as_str();
        let super_users = &self.security.config.security.super_users;
        Some(Requester { principal, token_roles: &self.roles, host: self.host, super_users })
    }

    /// Whether this client has no login, and could not administer a cluster with the ACLs of `image`.
    pub fn is_locked_out_by(&self, image: &MetadataImage) -> bool {
        let super_users = &self.security.config.security.super_users;
        let requester =
            Requester { principal: ANONYMOUS, token_roles: &[], host: self.host, super_users };
        self.principal == Principal::Anonymous
            && !image.security().acls.is_empty()
            && !image
                .security()
                .decide(&requester, Operation::Alter, Resource::CLUSTER)
                .is_allowed()
    }

    pub(super) fn decide<'a>(
        &self,
        image: &'a MetadataImage,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'a> {
        let requester = self.requester();
        requester.map_or(Decision::SuperUser, |requester| {
            image.security().decide(&requester, operation, resource)
        })
    }

    /// Counts `amount` against a quota. Returns how long the client is over it afterwards.
    pub fn charge(&self, client_id: &str, key: QuotaKey, amount: f64) -> Duration {
        let image = self.security.metadata.load();
        // The first broker has counted the bytes of a relayed batch. Each broker counts its own time.
        if !image.security().has_quota(key)
            || self.principal == Principal::Broker
            || (self.is_relayed && key != QuotaKey::RequestPercentage)
        {
            return Duration::ZERO;
        }
        let client = self.quota_entity(client_id);
        let over = self.security.quotas.charge(
            image.security(),
            (key, &client),
            amount,
            clock::monotonic(),
        );
        if !over.is_zero() {
            let kind = IncidentKind::Throttled {
                principal: self.principal.as_str().to_owned(),
                client_id: Event::cut(client_id),
                quota: key,
            };
            self.security.incidents.record(kind, 1, clock::wall());
        }
        over
    }

    pub fn warn_of_overdue_request(&self, key: QuotaKey) {
        if let Some(suppressed) = self.security.quota_log_limit.check(&key, clock::monotonic()) {
            tracing::warn!(
                principal = self.principal.as_str(),
                quota = key.name(),
                suppressed,
                "rejected a request that cannot wait longer for its quota; raise the quota, or use \
                 fewer clients"
            );
        }
    }

    pub fn quota(&self, client_id: &str, key: QuotaKey) -> Option<f64> {
        let image = self.security.metadata.load();
        let security = Some(image.security()).filter(|security| security.has_quota(key))?;
        security.quota(key, &self.quota_entity(client_id)).map(|(rate, _)| rate)
    }

    fn quota_entity(&self, client_id: &str) -> QuotaEntity {
        let user = self.principal.as_str().strip_prefix(USER_PREFIX).unwrap_or_default();
        let client_id = quota_client_id(client_id);
        QuotaEntity { client_id: EntityName::Named(client_id.into()), ..QuotaEntity::user(user) }
    }

    pub(super) fn event(
        &self,
        api: &'static str,
        outcome: Outcome,
        action: &str,
        reason: &str,
    ) -> Event {
        Event {
            outcome,
            principal: Event::cut(self.principal.as_str()),
            host: self.host,
            listener: Arc::clone(&self.listener),
            api,
            action: Event::cut(action),
            denied: None,
            reason: Event::cut(reason),
        }
    }
}

/// The part of a client ID that selects its quota. No quota has a longer name.
pub fn quota_client_id(client_id: &str) -> &str {
    &client_id[..client_id.ceil_char_boundary(varve_controller::NAME_BYTES_MAX + 1)]
}

/// Counts a Produce request against its user's quota before it is read, until this is dropped. So
/// its connections wait behind each other, and do not all pass at the same moment.
#[derive(Debug)]
pub struct QuotaReservation {
    caller: Arc<Caller>,
    client_id: String,
    bytes: f64,
    /// How long the user was over its quota without this request.
    pub ahead: Duration,
}

impl QuotaReservation {
    const KEY: QuotaKey = QuotaKey::ProducerByteRate;

    /// `None` unless the quota is for the whole user. The request may have another client ID.
    pub fn take(caller: &Arc<Caller>, client_id: &str, bytes: usize) -> Option<Self> {
        let image = caller.security.metadata.load();
        let (rate, entity) = image.security().quota(Self::KEY, &caller.quota_entity(client_id))?;
        (entity.client_id == EntityName::Absent).then(|| {
            let bytes = bytes as f64;
            let own = Duration::try_from_secs_f64(bytes / rate).unwrap_or(Duration::MAX);
            let ahead = caller.charge(client_id, Self::KEY, bytes).saturating_sub(own);
            Self { caller: Arc::clone(caller), client_id: client_id.to_owned(), bytes, ahead }
        })
    }
}

impl Drop for QuotaReservation {
    fn drop(&mut self) {
        self.caller.charge(&self.client_id, Self::KEY, -self.bytes);
    }
}
