//! Requests that concern users, roles, ACLs and quotas. The items of a request become visible
//! together, so replacing ACLs in one request never interrupts access.

use std::collections::{BTreeMap, BTreeSet};

use varve_metadata::User;
use varve_metadata::record::{AclRecord, QuotaRecord, RoleMemberRecord, SecretRecord};
use varve_protocol::acl::{
    ADMINISTRATORS, ANONYMOUS, Acl, AclFilter, CLUSTER_NAME, ResourceType, USER_PREFIX, WILDCARD,
};
use varve_protocol::codec::Secret;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::history::{Action, QuotaChange};
use varve_protocol::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_protocol::scram::{Credential, ITERATIONS, ScramMechanism};

use crate::change::{Change, ChangeError, check_item_count};
use crate::planning::Planning;

/// The ACLs, the users, the members of roles, and the quotas of a cluster, each.
const ENTRIES_MAX: usize = 100_000;
/// The length of a name, a principal, a host or a salt.
pub const NAME_BYTES_MAX: usize = 1_024;
/// The comparisons of filters with ACLs for one request, because the controller sends no heartbeats
/// while it plans.
const COMPARISONS_MAX: usize = 10_000_000;

/// Why one item of a request was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecurityError {
    #[error("{0}")]
    Invalid(&'static str),
    #[error("{0}")]
    Unacceptable(&'static str),
    #[error("the user has no such credential")]
    UnknownCredential,
    #[error("the cluster has {ENTRIES_MAX} {0}; delete some first")]
    TooMany(&'static str),
    #[error(
        "this would remove the last administrator; add another user to the role {ADMINISTRATORS} first"
    )]
    LastAdministrator,
}

impl SecurityError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid(_) => ErrorCode::InvalidRequest,
            Self::Unacceptable(_) => ErrorCode::UnacceptableCredential,
            Self::UnknownCredential => ErrorCode::ResourceNotFound,
            Self::TooMany(_) | Self::LastAdministrator => ErrorCode::PolicyViolation,
        }
    }
}

fn plan_each<T, O>(
    planning: &mut Planning<'_>,
    items: Vec<T>,
    plan: impl Fn(&mut Planning<'_>, T) -> O,
) -> Result<Vec<O>, ChangeError> {
    check_item_count(planning.image, items.len())?;
    Ok(items.into_iter().map(|item| plan(planning, item)).collect())
}

fn require(condition: bool, error: SecurityError) -> Result<(), SecurityError> {
    condition.then_some(()).ok_or(error)
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
}

/// Whether a client may have this name. The others have a meaning of their own in ACLs.
#[must_use]
pub fn is_user_name(name: &str) -> bool {
    is_name(name) && name != WILDCARD && name != &ANONYMOUS[USER_PREFIX.len()..]
}

/// Creating an ACL that exists succeeds.
#[derive(Debug)]
pub struct CreateAcls(pub Vec<Acl>);

impl Change for CreateAcls {
    type Outcome = Vec<Result<(), SecurityError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        check_item_count(planning.image, self.0.len())?;
        Ok(self.plan_unlimited(planning))
    }
}

impl CreateAcls {
    pub(super) fn plan_unlimited(
        self,
        planning: &mut Planning<'_>,
    ) -> Vec<Result<(), SecurityError>> {
        let mut created = Vec::new();
        let create = |acl: Acl| {
            let invalid = SecurityError::Invalid;
            let is_named = acl.resource_type != ResourceType::Cluster || acl.name == CLUSTER_NAME;
            require(is_named, invalid("the name of the cluster resource must be kafka-cluster"))?;
            require(is_name(&acl.name), invalid("the resource name must have 1 to 1024 bytes"))?;
            let is_principal = is_name(&acl.principal) && acl.principal.contains(':');
            require(is_principal, invalid("the principal must have the form TYPE:NAME"))?;
            require(acl.host.len() <= NAME_BYTES_MAX, invalid("the host is too long"))?;
            let acls = &planning.image.security().acls;
            if !acls.contains(&acl) {
                require(acls.len() < ENTRIES_MAX, SecurityError::TooMany("ACLs"))?;
                planning.apply(vec![AclRecord { acl: acl.clone(), is_present: true }.into()]);
                created.push(acl);
            } else if planning.image.security().copied_acls.contains_key(&acl) {
                // It now stays when the source of a mirror deletes its original.
                planning.apply(vec![AclRecord { acl, is_present: true }.into()]);
            }
            Ok(())
        };
        let results = self.0.into_iter().map(create).collect();
        if !created.is_empty() {
            planning.record(Action::ChangeAcls { acls: created, are_created: true });
        }
        results
    }
}

/// Returns what each filter has deleted.
#[derive(Debug)]
pub struct DeleteAcls(pub Vec<AclFilter>);

impl Change for DeleteAcls {
    type Outcome = Vec<Vec<Acl>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let filters_max = COMPARISONS_MAX / planning.image.security().acls.len().max(1);
        if self.0.len() > filters_max {
            return Err(ChangeError::TooManyItems(filters_max));
        }
        check_item_count(planning.image, self.0.len())?;
        let mut found = BTreeSet::new();
        let mut matching = |filter: &AclFilter| {
            let all = planning.image.security().acls.iter();
            all.filter(|acl| filter.matches(acl) && found.insert(*acl)).cloned().collect()
        };
        let deleted: Vec<Vec<Acl>> = self.0.iter().map(&mut matching).collect();
        delete_acls(planning, deleted.concat());
        Ok(deleted)
    }
}

/// Deletes ACLs that exist.
pub(super) fn delete_acls(planning: &mut Planning<'_>, acls: Vec<Acl>) {
    let records = acls.iter().rev().cloned().map(|acl| AclRecord { acl, is_present: false });
    planning.apply(records.map(Into::into).collect());
    if !acls.is_empty() {
        planning.record(Action::ChangeAcls { acls, are_created: false });
    }
}

/// A change of one credential of a user.
#[derive(Debug)]
pub enum CredentialChange {
    Set(Credential),
    Delete(ScramMechanism),
}

/// A user exists while it has a credential. A deleted user is no longer an administrator.
#[derive(Debug)]
pub struct AlterCredentials(pub Vec<(String, CredentialChange)>);

impl Change for AlterCredentials {
    type Outcome = Vec<Result<(), SecurityError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        plan_each(planning, self.0, |planning, (name, change)| {
            let problem = "a user name must have 1 to 1024 bytes, and cannot be * or ANONYMOUS";
            require(is_user_name(&name), SecurityError::Unacceptable(problem))?;
            match change {
                CredentialChange::Set(credential) => set_credential(planning, name, credential),
                CredentialChange::Delete(mechanism) => delete_credential(planning, name, mechanism),
            }
        })
    }
}

fn set_credential(
    planning: &mut Planning<'_>,
    name: String,
    credential: Credential,
) -> Result<(), SecurityError> {
    let unacceptable = SecurityError::Unacceptable;
    let is_costly = ITERATIONS.contains(&credential.iterations);
    require(is_costly, unacceptable("the iterations must be from 4096 to 16384"))?;
    let is_salted = (1..=NAME_BYTES_MAX).contains(&credential.salt.expose().len());
    require(is_salted, unacceptable("the salt must have 1 to 1024 bytes"))?;
    let users = &planning.image.security().users;
    let mut user = match users.get(&name) {
        Some(user) => User::clone(user),
        None if users.len() >= ENTRIES_MAX => return Err(SecurityError::TooMany("users")),
        None => User { name, id: (planning.ids)() as i64, credentials: Vec::new() },
    };
    if planning.image.security().secret.expose().is_empty() {
        let secret = Secret::new((planning.ids)().to_be_bytes());
        planning.apply(vec![SecretRecord { secret }.into()]);
    }
    user.credentials.retain(|old| old.mechanism != credential.mechanism);
    user.credentials.push(credential);
    planning.apply(vec![user.into()]);
    Ok(())
}

fn delete_credential(
    planning: &mut Planning<'_>,
    name: String,
    mechanism: ScramMechanism,
) -> Result<(), SecurityError> {
    let security = planning.image.security();
    let found = security.users.get(&name).filter(|user| user.credential(mechanism).is_some());
    let mut user = User::clone(found.ok_or(SecurityError::UnknownCredential)?);
    user.credentials.retain(|old| old.mechanism != mechanism);
    if user.credentials.is_empty() && security.has_role(&name, ADMINISTRATORS) {
        let role = ADMINISTRATORS.to_owned();
        AlterRole { role, added: Vec::new(), removed: vec![name] }.plan_members(planning)?;
    }
    planning.apply(vec![user.into()]);
    Ok(())
}

/// A role exists while it has a member. The names have no prefix.
#[derive(Debug)]
pub struct AlterRole {
    pub role: String,
    pub added: Vec<String>,
    pub removed: Vec<String>,
}

impl Change for AlterRole {
    type Outcome = Result<(), SecurityError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        check_item_count(planning.image, self.added.len() + self.removed.len())?;
        Ok(self.plan_members(planning))
    }
}

impl AlterRole {
    fn plan_members(mut self, planning: &mut Planning<'_>) -> Result<(), SecurityError> {
        let mut users = self.added.iter().chain(&self.removed);
        let are_names = is_name(&self.role) && users.all(|user| is_user_name(user));
        let problem = "names must have 1 to 1024 bytes, and a member cannot be * or ANONYMOUS";
        require(are_names, SecurityError::Invalid(problem))?;
        let security = planning.image.security();
        let count: usize = security.roles.values().map(|roles| roles.len()).sum();
        require(
            count + self.added.len() <= ENTRIES_MAX,
            SecurityError::TooMany("members of roles"),
        )?;
        self.removed.retain(|user| security.has_role(user, &self.role));
        self.removed.sort_unstable();
        if self.role == ADMINISTRATORS && self.added.is_empty() && !self.removed.is_empty() {
            let stays =
                |user: &str| self.removed.binary_search_by(|name| name.as_str().cmp(user)).is_err();
            require(security.administrators().any(stays), SecurityError::LastAdministrator)?;
        }
        let record =
            |user, is_member| RoleMemberRecord { role: self.role.clone(), user, is_member };
        let removed = self.removed.into_iter().map(|user| record(user, false));
        let added = self.added.into_iter().map(|user| record(user, true));
        planning.apply(removed.chain(added).map(Into::into).collect());
        Ok(())
    }
}

/// The new values of one entity. `None` removes a quota.
pub type QuotaChanges = (QuotaEntity, Vec<(QuotaKey, Option<f64>)>);

#[derive(Debug)]
pub struct AlterQuotas {
    pub entities: Vec<QuotaChanges>,
    pub validate_only: bool,
}

impl Change for AlterQuotas {
    type Outcome = Vec<Result<(), SecurityError>>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        check_item_count(planning.image, self.entities.len())?;
        Ok(self.plan_unlimited(planning))
    }
}

impl AlterQuotas {
    pub(super) fn plan_unlimited(
        self,
        planning: &mut Planning<'_>,
    ) -> Vec<Result<(), SecurityError>> {
        // The first and the last value of each quota.
        let mut changed = BTreeMap::new();
        let alter = |(entity, values): QuotaChanges| {
            let invalid = SecurityError::Invalid;
            let mut names = entity.parts().filter_map(|(_, name)| name);
            let fit = names.all(|name| name.len() <= NAME_BYTES_MAX);
            drop(names);
            require(fit, invalid("a name must have at most 1024 bytes"))?;
            let quotas = &planning.image.security().quotas;
            let mut records = Vec::new();
            for (index, (key, value)) in values.iter().copied().enumerate() {
                let is_first = values[..index].iter().all(|(earlier, _)| *earlier != key);
                require(is_first, invalid("the request has a key twice"))?;
                check_quota(&entity, key, value)?;
                let fits = value.is_none() || quotas.len() < ENTRIES_MAX;
                require(fits, SecurityError::TooMany("quotas"))?;
                let value = value.unwrap_or(0.0).into();
                records.push(QuotaRecord { entity: entity.clone(), key, value });
            }
            for record in records.into_iter().filter(|_| !self.validate_only) {
                let key = (record.key, record.entity.clone());
                let old = planning.image.security().quotas.get(&key).copied().unwrap_or_default();
                changed.entry(key).or_insert((old, old)).1 = record.value;
                planning.apply(vec![record.into()]);
            }
            Ok(())
        };
        let results = self.entities.into_iter().map(alter).collect();
        let changed = changed.into_iter().filter(|(_, (old, new))| old != new);
        let changes: Vec<_> = changed
            .map(|((key, entity), (old, new))| QuotaChange { entity, key, old, new })
            .collect();
        if !changes.is_empty() {
            planning.record(Action::ChangeQuotas { changes });
        }
        results
    }
}

fn check_quota(
    entity: &QuotaEntity,
    key: QuotaKey,
    value: Option<f64>,
) -> Result<(), SecurityError> {
    let invalid = SecurityError::Invalid;
    let fits = (entity.ip != EntityName::Absent) == (key == QuotaKey::ConnectionCreationRate);
    require(
        fits,
        invalid("connection_creation_rate is the only quota of addresses, and only of them"),
    )?;
    let Some(value) = value else { return Ok(()) };
    require(value > 0.0 && value.is_finite(), invalid("a quota must be greater than 0"))?;
    let is_whole = matches!(key, QuotaKey::RequestPercentage | QuotaKey::ControllerMutationRate)
        || value.fract() == 0.0;
    require(is_whole, invalid("a rate of bytes or connections must be a whole number"))
}
