//! What all connections of a broker share to authenticate and authorize their clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use varve_budget::Owner;
use varve_cluster::metadata_log::MetadataHandle;
use varve_config::BrokerConfig;
use varve_controller::is_user_name;
use varve_metadata::Requester;
use varve_net::listener::{Certificate, PeerChain};
use varve_protocol::acl::USER_PREFIX;
use varve_protocol::codec::{Secret, Text};
use varve_protocol::condition::{Condition, SetupRisk};
pub use varve_protocol::messages::describe_security::AclMode;
use varve_protocol::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_protocol::scram::{Credential, ScramError, ScramMechanism};
use varve_protocol::vocabulary::TimestampMs;
use varve_runtime::fair_semaphore::FairSemaphore;
use varve_runtime::log_rate_limit::LogRateLimit;
use varve_runtime::{clock, spawn};

use super::audit::Audit;
use super::provider::Provider;
use super::quotas::{Quotas, SHORT_THROTTLE_MAX};
use super::subject::{PrincipalRules, is_subject};
use super::tenants::Tenants;
use crate::incidents::Incidents;

/// Health warns this long before a certificate expires.
const EXPIRY_WARNING_MS: i64 = 14 * 86_400_000;

/// What the broker has read from files at its start.
#[derive(Clone, Debug, Default)]
pub struct SecurityFiles {
    pub rules: PrincipalRules,
    pub provider: Option<Arc<Provider>>,
    pub admin_password: Option<Secret>,
    /// Of all listeners.
    pub certificates: Vec<Arc<Certificate>>,
}

#[derive(Debug)]
pub struct Security {
    pub config: Arc<BrokerConfig>,
    pub metadata: MetadataHandle,
    pub files: SecurityFiles,
    pub audit: Arc<Audit>,
    pub quotas: Quotas,
    pub(super) quota_log_limit: LogRateLimit<QuotaKey>,
    pub incidents: Incidents,
    pub tenants: Tenants,
    /// `None` if the configuration has neither a login nor the mode `report`.
    configured_mode: Option<AclMode>,
    /// One check of a password takes milliseconds of processor time.
    password_checks: FairSemaphore,
}

/// What a client has proven.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Proof {
    pub user: String,
    /// The ID of the user, if the proof was a password.
    pub(super) user_id: Option<i64>,
    /// From a token, without a prefix.
    pub(super) roles: Vec<String>,
    /// The remaining time of a token.
    pub(super) lifetime: Option<Duration>,
}

/// Why a login has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The name that the client has claimed, if any.
    pub(super) user: String,
    /// For the client and the log. It contains nothing that the client has sent.
    pub reason: String,
}

impl Refusal {
    pub fn new(user: &str, reason: impl ToString) -> Self {
        Self { user: user.to_owned(), reason: reason.to_string() }
    }
}

impl Security {
    pub fn new(
        config: Arc<BrokerConfig>,
        metadata: MetadataHandle,
        files: SecurityFiles,
        processors: usize,
    ) -> Self {
        let password_checks = FairSemaphore::new(processors / 2);
        let audit = Arc::default();
        metadata.events().attach(Arc::clone(&audit) as _);
        Self {
            configured_mode: match config.security.mode.as_str() {
                "report" => Some(AclMode::Report),
                _ => config.listeners.authenticate().then_some(AclMode::Enforce),
            },
            tenants: Tenants::new(config.memory.request_bytes_max.0, processors),
            config,
            metadata,
            files,
            audit,
            quotas: Quotas::default(),
            quota_log_limit: LogRateLimit::new(3),
            incidents: Incidents::default(),
            password_checks,
        }
    }

    /// A broker without a login follows the cluster, so that an old configuration file opens nothing.
    /// An administrator alone means that a rolling restart is turning logins on.
    pub fn acl_mode(&self) -> AclMode {
        self.configured_mode.unwrap_or_else(|| match self.metadata.load().security() {
            security if !security.acls.is_empty() => AclMode::Enforce,
            security if !security.roles.is_empty() => AclMode::Report,
            _ => AclMode::Off,
        })
    }

    /// When the certificates of all listeners expire, by file.
    pub fn expiries(&self) -> BTreeMap<&Path, TimestampMs> {
        self.files.certificates.iter().flat_map(|certificate| certificate.expiries()).collect()
    }

    /// What an operator should see in the health of the cluster.
    pub fn conditions(&self) -> Vec<Condition> {
        let mut conditions = Vec::new();
        for (file, at) in self.expiries() {
            let left_ms = at.0 - clock::wall().0;
            let file = Text::new(file.display());
            conditions.push(match left_ms {
                ..0 => Condition::CertificateExpired { file },
                0..EXPIRY_WARNING_MS => {
                    Condition::CertificateExpires { file, hours_left: left_ms / 3_600_000 }
                }
                _ => continue,
            });
        }
        let failed =
            self.files.certificates.iter().filter_map(|certificate| certificate.failed_reload());
        for file in failed.collect::<BTreeSet<_>>() {
            conditions.push(Condition::CertificateUnreadable { file: Text::new(file.display()) });
        }
        if let Some(error) = self.files.provider.as_ref().and_then(|provider| provider.error()) {
            conditions.push(Condition::TokenKeysUnavailable { error: Text::new(error) });
        }
        if let Some(error) = self.audit.error() {
            conditions.push(Condition::AuditLogUnwritable { error: Text::new(error) });
        }
        let security = &self.config.security;
        let image = self.metadata.load();
        let risk = match () {
            () if self.configured_mode.is_none() => {
                (self.acl_mode() != AclMode::Off).then_some(SetupRisk::NoLogin)
            }
            () if self.configured_mode == Some(AclMode::Report) => {
                Some(SetupRisk::AclsOnlyReported)
            }
            () if security.reset_admin => Some(SetupRisk::ResetsAdmin),
            () => (security.super_users.is_empty()
                && image.security().administrators().next().is_none())
            .then_some(SetupRisk::NoAdministrator),
        };
        conditions.extend(risk.map(|risk| Condition::RiskySetup { risk }));
        conditions
    }

    /// How long a new connection waits for the quota of its address. `None` rejects it (KIP-612).
    pub fn connection_delay(&self, address: IpAddr) -> Option<Duration> {
        let image = self.metadata.load();
        let key = QuotaKey::ConnectionCreationRate;
        if !image.security().has_quota(key) {
            return Some(Duration::ZERO);
        }
        let ip = EntityName::Named(address.to_canonical().to_string().into());
        let client = QuotaEntity { ip, ..QuotaEntity::default() };
        let charge =
            |count| self.quotas.charge(image.security(), (key, &client), count, clock::monotonic());
        let delay = charge(1.0);
        if delay <= SHORT_THROTTLE_MAX {
            return Some(delay);
        }
        charge(-1.0);
        None
    }

    /// The credential of a user, with its ID. `None` stands for the newest credential. An unknown
    /// user gets a credential that no password matches.
    pub(super) fn credential(
        &self,
        name: &str,
        mechanism: Option<ScramMechanism>,
    ) -> (Credential, Option<i64>) {
        let image = self.metadata.load();
        let found = image.security().users.get(name).and_then(|user| {
            let credential = mechanism
                .map_or(user.credentials.last(), |mechanism| user.credential(mechanism))?;
            Some((credential.clone(), Some(user.id)))
        });
        let mechanism = mechanism.unwrap_or(ScramMechanism::Sha512);
        found
            .unwrap_or_else(|| (Credential::decoy(mechanism, name, &image.security().secret), None))
    }

    /// How long a login lasts. `None` is unlimited.
    pub fn lifetime(&self, proof: &Proof) -> Option<Duration> {
        let configured = self.config.security.session_max_ms;
        let configured = configured.map(|time| Duration::from_millis(time.0.min(u32::MAX.into())));
        proof.lifetime.into_iter().chain(configured).min()
    }

    /// Whether the user of a password was deleted after the login.
    pub fn is_deleted(&self, proof: &Proof) -> bool {
        proof.user_id.is_some_and(|id| {
            self.metadata.load().security().users.get(&proof.user).is_none_or(|user| user.id != id)
        })
    }

    /// The credentials that the user of a password has now. Empty for other proofs.
    pub fn credentials_of(&self, proof: &Proof) -> Vec<Credential> {
        let image = self.metadata.load();
        let user =
            image.security().users.get(&proof.user).filter(|user| Some(user.id) == proof.user_id);
        user.map(|user| user.credentials.clone()).unwrap_or_default()
    }

    /// Takes the same time for a user that does not exist. The addresses of clients take turns.
    pub async fn check_password(
        &self,
        user: &str,
        password: Secret,
        address: IpAddr,
    ) -> Result<Proof, Refusal> {
        let turn = self.password_checks.acquire(&Owner::of_address(address)).await;
        let (credential, user_id) = self.credential(user, None);
        let is_right = spawn::blocking(move || {
            let _turn = turn;
            credential.has_password(password.expose())
        });
        match is_right.await {
            true => Ok(Proof { user: user.to_owned(), user_id, ..Proof::default() }),
            false => Err(Refusal::new(user, ScramError::WrongProof)),
        }
    }

    pub async fn check_token(&self, token: &str) -> Result<Proof, Refusal> {
        let provider = self.files.provider.as_ref();
        let provider = provider.ok_or_else(|| Refusal::new("", "the broker accepts no tokens"))?;
        let verified = provider.verify(token).await.map_err(|error| Refusal::new("", error))?;
        let user = verified.user;
        let image = self.metadata.load();
        if image.cluster_id().is_empty() {
            return Err(Refusal::new(&user, "the broker does not know the cluster's users yet"));
        }
        // Users of a provider can often choose their names.
        let security = image.security();
        let principal = format!("{USER_PREFIX}{user}");
        let namesake = Requester {
            principal: &principal,
            token_roles: &[],
            host: Ipv4Addr::UNSPECIFIED.into(),
            super_users: &self.config.security.super_users,
        };
        let is_taken = security.users.contains_key(&user) && security.is_super_user(&namesake);
        if !is_user_name(&user) || is_subject(&user) || is_taken {
            let reason =
                "the name in the token is reserved, or that of a certificate or a super user";
            return Err(Refusal::new(&user, reason));
        }
        Ok(Proof { user, user_id: None, roles: verified.roles, lifetime: Some(verified.lifetime) })
    }

    /// The listener has verified the chain.
    pub fn check_certificate(&self, chain: &PeerChain) -> Result<Proof, Refusal> {
        let subject = super::subject::subject(chain.own());
        match self.files.rules.apply(&subject).filter(|user| is_user_name(user)) {
            Some(user) => Ok(Proof { user, ..Proof::default() }),
            None => Err(Refusal::new(
                &subject,
                "security.principal_rules maps the certificate to no user",
            )),
        }
    }
}
