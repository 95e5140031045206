//! Users, roles, ACLs and quotas in the metadata image.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;
use varve_protocol::acl::{
    ADMINISTRATORS, ANY_USER, Acl, Operation, Permission, ROLE_PREFIX, Resource, ResourceType,
    USER_PREFIX, WILDCARD,
};
use varve_protocol::codec::{Float64, NEVER, Secret, message};
use varve_protocol::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_protocol::scram::{Credential, ScramMechanism};

use crate::acls::Acls;

/// Who may log in, and what they may do. Each part is copied only when it changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SecurityImage {
    pub acls: Arc<Acls>,
    /// Those of `acls` that follow their originals in a source of mirrors, with its name.
    pub copied_acls: OrdMap<Acl, String>,
    /// By name. Invariant: each has a credential.
    pub users: Arc<BTreeMap<String, Arc<User>>>,
    /// The roles of each user, without prefixes. Invariant: no set is empty.
    pub roles: Arc<BTreeMap<String, BTreeSet<String>>>,
    pub quotas: Arc<BTreeMap<(QuotaKey, QuotaEntity), Float64>>,
    /// Hides which users exist. It is created with the first user.
    pub secret: Secret,
}

message! {
    /// A user with a password, and the record of its creation, change or deletion.
    #[derive(Eq)]
    pub struct User, versions 0..=0, flexible NEVER {
        name: String = String::new(), 0..;
        /// Random. It tells this user from a deleted one with the same name.
        id: i64 = 0, 0..;
        /// At most one for each mechanism, the newest last. A record without any deletes the user.
        credentials: Vec<Credential> = Vec::new(), 0..;
    }
}

impl User {
    #[must_use]
    pub fn credential(&self, mechanism: ScramMechanism) -> Option<&Credential> {
        self.credentials.iter().find(|credential| credential.mechanism == mechanism)
    }
}

/// Who asks for an operation.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    /// `User:` and the name.
    pub principal: &'a str,
    /// The roles from its token, without a prefix. None of them makes it an administrator.
    pub token_roles: &'a [String],
    pub host: IpAddr,
    /// The principals that the file of the broker allows everything.
    pub super_users: &'a [String],
}

/// What decides about an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    SuperUser,
    Acl(&'a Acl),
    NoAcl,
}

impl Decision<'_> {
    #[must_use]
    pub fn is_allowed(self) -> bool {
        matches!(self, Self::SuperUser | Self::Acl(Acl { permission: Permission::Allow, .. }))
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SuperUser => f.write_str("administrator or super user"),
            Self::Acl(acl) => acl.fmt(f),
            Self::NoAcl => f.write_str("no ACL allows it"),
        }
    }
}

impl SecurityImage {
    #[must_use]
    pub fn decide(
        &self,
        requester: &Requester<'_>,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Decision<'_> {
        if self.is_super_user(requester) {
            return Decision::SuperUser;
        }
        let roles = self.role_principals(requester);
        let principals =
            [requester.principal, ANY_USER].into_iter().chain(roles.iter().map(String::as_str));
        self.acls
            .decide(principals, requester.host, operation, resource)
            .map_or(Decision::NoAcl, Decision::Acl)
    }

    /// Whether the operation is allowed on at least one name of this type.
    #[must_use]
    pub fn allows_any(
        &self,
        requester: &Requester<'_>,
        operation: Operation,
        kind: ResourceType,
    ) -> bool {
        let roles = self.role_principals(requester);
        let principals =
            [requester.principal, ANY_USER].into_iter().chain(roles.iter().map(String::as_str));
        self.is_super_user(requester)
            || self.acls.allow_any(principals, requester.host, operation, kind)
    }

    /// A principal who would gain access if the records of the topic `source` were copied to `target` now.
    #[must_use]
    pub fn unauthorized_reader(&self, target: &str, source: &str) -> Option<String> {
        self.new_readers(target, self, source).into_iter().next()
    }

    /// The principals who may read the topic `target`, but whom the `former` rights did not allow to read `source`.
    ///
    /// A token can have any role, so the members of a role are unknown. In doubt, the role is returned.
    #[must_use]
    pub fn new_readers(&self, target: &str, former: &Self, source: &str) -> BTreeSet<String> {
        let on_target: Vec<_> = self.acls.on_reading(Resource::topic(target)).collect();
        let on_source: Vec<_> = former.acls.on_reading(Resource::topic(source)).collect();
        let is_denied = |clients: &Acl| {
            on_target
                .iter()
                .any(|acl| acl.permission == Permission::Deny && self.includes(acl, clients))
        };
        let was_allowed = |clients: &Acl| {
            (clients.covers(source) && former.acls.contains(clients))
                || on_source
                    .iter()
                    .any(|acl| acl.permission == Permission::Allow && former.includes(acl, clients))
        };
        let is_one_user =
            |acl: &Acl| acl.principal.starts_with(USER_PREFIX) && acl.principal != ANY_USER;
        let may_overlap = |left: &Acl, right: &Acl| {
            left.principal == right.principal || !is_one_user(left) || !is_one_user(right)
        };
        let former_denials = on_source.iter().filter(|acl| acl.permission == Permission::Deny);
        let lifted_denials: Vec<_> = former_denials.filter(|acl| !is_denied(acl)).collect();
        let is_authorized = |reader: &Acl| {
            let user = reader.principal.strip_prefix(USER_PREFIX).unwrap_or_default();
            (was_allowed(reader)
                && !lifted_denials.iter().any(|denied| may_overlap(denied, reader)))
                || self.has_role(user, ADMINISTRATORS)
                || is_denied(reader)
        };
        let allowed = on_target.iter().filter(|acl| acl.permission == Permission::Allow);
        let readers = allowed.clone().filter(|reader| !is_authorized(reader));
        let mut readers: BTreeSet<_> = readers.map(|reader| reader.principal.clone()).collect();
        let roles = allowed.filter_map(|acl| acl.principal.strip_prefix(ROLE_PREFIX));
        for role in roles.filter(|_| self.roles != former.roles) {
            let users = self.roles.keys().filter(|user| self.has_role(user, role));
            let joined = users.filter(|user| !former.has_role(user, role));
            readers.extend(joined.map(|user| format!("{USER_PREFIX}{user}")));
        }
        readers
    }

    /// The users and rights that `later` no longer has, and the denials that only `later` has, in words.
    #[must_use]
    pub fn revoked_in(&self, later: &Self) -> Vec<String> {
        let users = self.users.keys().filter(|user| !later.users.contains_key(*user));
        let mut revoked: Vec<_> = users.map(|user| format!("the login of {user}")).collect();
        for (user, roles) in self.roles.iter() {
            let left = roles.iter().filter(|role| !later.has_role(user, role));
            revoked.extend(left.map(|role| format!("the role {role} of {user}")));
        }
        let deleted = self.acls.iter().filter(|acl| !later.acls.contains(acl));
        let allowing = deleted.filter(|acl| acl.permission == Permission::Allow);
        revoked.extend(allowing.map(Acl::to_string));
        let created = later.acls.iter().filter(|acl| !self.acls.contains(acl));
        let denying = created.filter(|acl| acl.permission == Permission::Deny);
        revoked.extend(denying.map(|acl| format!("what this ACL forbids: {acl}")));
        revoked
    }

    /// Whether `outer` applies to every client that `inner` applies to.
    fn includes(&self, outer: &Acl, inner: &Acl) -> bool {
        let user = inner.principal.strip_prefix(USER_PREFIX);
        let role = outer.principal.strip_prefix(ROLE_PREFIX);
        let is_member = user.zip(role).is_some_and(|(user, role)| self.has_role(user, role));
        (outer.host == WILDCARD || outer.host == inner.host)
            && (outer.principal == ANY_USER || outer.principal == inner.principal || is_member)
    }

    /// No ACL applies to a super user, not even one that denies.
    #[must_use]
    pub fn is_super_user(&self, requester: &Requester<'_>) -> bool {
        let user = requester.principal.strip_prefix(USER_PREFIX).unwrap_or_default();
        let is_own = |principal: &String| match principal.strip_prefix(ROLE_PREFIX) {
            Some(role) => {
                self.has_role(user, role)
                    || requester.token_roles.iter().any(|token_role| token_role == role)
            }
            None => principal == requester.principal,
        };
        self.has_role(user, ADMINISTRATORS) || requester.super_users.iter().any(is_own)
    }

    fn role_principals(&self, requester: &Requester<'_>) -> Vec<String> {
        let stored =
            requester.principal.strip_prefix(USER_PREFIX).and_then(|user| self.roles.get(user));
        let roles = stored.into_iter().flatten().chain(requester.token_roles);
        roles.map(|role| [ROLE_PREFIX, role].concat()).collect()
    }

    #[must_use]
    pub fn has_role(&self, user: &str, role: &str) -> bool {
        self.roles.get(user).is_some_and(|roles| roles.contains(role))
    }

    /// The names of the users that may do everything.
    pub fn administrators(&self) -> impl Iterator<Item = &str> {
        let members = self.roles.iter().filter(|(_, roles)| roles.contains(ADMINISTRATORS));
        members.map(|(user, _)| user.as_str())
    }

    /// Whether any entity has a quota with this key.
    #[must_use]
    pub fn has_quota(&self, key: QuotaKey) -> bool {
        let first = self.quotas.range((key, QuotaEntity::default())..).next();
        first.is_some_and(|((found, _), _)| *found == key)
    }

    /// The quota of a client that has the names in `client`. Also returns the entity that shares it:
    /// the names of the client in those parts that the matching entity has (KIP-55).
    #[must_use]
    pub fn quota(&self, key: QuotaKey, client: &QuotaEntity) -> Option<(f64, QuotaEntity)> {
        let choices = |own: &EntityName| {
            let skipped = if *own == EntityName::Absent { 2 } else { 0 };
            [own.clone(), EntityName::Default, EntityName::Absent].into_iter().skip(skipped)
        };
        let shared = |found: &EntityName, own: &EntityName| match found {
            EntityName::Absent => EntityName::Absent,
            _ => own.clone(),
        };
        for user in choices(&client.user) {
            for client_id in choices(&client.client_id) {
                for ip in choices(&client.ip) {
                    let entity =
                        QuotaEntity { user: user.clone(), client_id: client_id.clone(), ip };
                    let Some(((_, found), value)) = self.quotas.get_key_value(&(key, entity))
                    else {
                        continue;
                    };
                    let sharing = QuotaEntity {
                        user: shared(&found.user, &client.user),
                        client_id: shared(&found.client_id, &client.client_id),
                        ip: shared(&found.ip, &client.ip),
                    };
                    return Some((value.get(), sharing));
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_copied_only_for_those_who_may_read_them() {
        let allow = |who, topic| Acl::allow(who, Operation::Read, Resource::topic(topic));
        let deny = |who, topic| Acl { permission: Permission::Deny, ..allow(who, topic) };
        let local = Acl { host: "127.0.0.1".to_owned(), ..allow("User:a", "source") };
        for (acls, expected) in [
            (vec![], true),
            (vec![allow("User:a", "*")], true),
            (vec![allow("User:a", "copy"), allow("User:*", "source")], true),
            (vec![allow("User:a", "copy"), allow("Group:r", "source")], true),
            (vec![allow("User:a", "*"), deny("User:b", "source")], true),
            (vec![allow("User:*", "*"), deny("User:b", "*")], true),
            (vec![allow("User:a", "copy"), allow("User:b", "source")], false),
            (vec![allow("User:a", "copy"), local], false),
            (vec![allow("Group:r", "copy"), allow("User:a", "source")], false),
            (vec![allow("User:*", "*"), deny("User:b", "source")], false),
        ] {
            let mut image = SecurityImage::default();
            Arc::make_mut(&mut image.roles).insert("a".to_owned(), ["r".to_owned()].into());
            acls.iter().for_each(|acl| Arc::make_mut(&mut image.acls).set(acl, true));
            let reader = (!expected).then(|| acls[0].principal.clone());
            assert_eq!(image.unauthorized_reader("copy", "source"), reader, "{acls:?}");
        }
    }

    #[test]
    fn a_name_that_has_changed_hands_gives_its_new_owner_no_former_rights() {
        let with_acls = |acls: &[(&str, &str)]| {
            let mut image = SecurityImage::default();
            for (who, topic) in acls {
                let acl = Acl::allow(who, Operation::Read, Resource::topic(topic));
                Arc::make_mut(&mut image.acls).set(&acl, true);
            }
            image
        };
        let former = with_acls(&[("User:ann", "shared"), ("Group:r", "shared")]);
        let mut now =
            with_acls(&[("User:bob", "shared"), ("User:ann", "old"), ("Group:r", "shared")]);
        assert!(now.new_readers("old", &former, "shared").is_empty());
        assert_eq!(Vec::from_iter(now.new_readers("shared", &former, "shared")), ["User:bob"]);
        Arc::make_mut(&mut now.roles).insert("eve".to_owned(), ["r".to_owned()].into());
        assert!(now.new_readers("shared", &former, "shared").contains("User:eve"));
        assert_eq!(former.revoked_in(&now), ["Allow User:ann Read on Topic:shared"]);
    }

    #[test]
    fn the_most_specific_quota_applies() {
        use EntityName::{Absent, Default as Any, Named};
        let user = || Named("u".into());
        let id = || Named("".into());
        let entity = |(user, client_id)| QuotaEntity { user, client_id, ip: Absent };
        let order = [
            ((user(), id()), (user(), id())),
            ((user(), Any), (user(), id())),
            ((user(), Absent), (user(), Absent)),
            ((Any, id()), (user(), id())),
            ((Any, Any), (user(), id())),
            ((Any, Absent), (user(), Absent)),
            ((Absent, id()), (Absent, id())),
            ((Absent, Any), (Absent, id())),
        ];
        let mut image = SecurityImage::default();
        let key = QuotaKey::ProducerByteRate;
        for (rank, (stored, sharing)) in (1..).map(f64::from).zip(order.into_iter().rev()) {
            Arc::make_mut(&mut image.quotas).insert((key, entity(stored)), rank.into());
            assert_eq!(image.quota(key, &entity((user(), id()))), Some((rank, entity(sharing))));
        }
        assert!(image.has_quota(key) && !image.has_quota(QuotaKey::ConsumerByteRate));
    }
}
