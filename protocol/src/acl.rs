//! Access control lists, as Kafka defines them (KIP-140, KIP-290).

use std::fmt;

use crate::codec::{NEVER, coded, message};
use crate::error_code::ErrorCode;
use crate::messages::create_acls::AclCreation;
use crate::messages::delete_acls::DeleteAclsFilter;

/// The name of the one resource of type [`ResourceType::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// As a literal name or a host, it matches all.
pub const WILDCARD: &str = "*";
/// The start of the principal of a user.
pub const USER_PREFIX: &str = "User:";
/// The start of the principal of a role. Roles are an extension of varve.
pub const ROLE_PREFIX: &str = "Group:";
/// The principal that matches every user.
pub const ANY_USER: &str = "User:*";
/// The principal of clients that have not logged in.
pub const ANONYMOUS: &str = "User:ANONYMOUS";
/// The members of this role may do everything.
pub const ADMINISTRATORS: &str = "administrators";

/// In a filter, this code matches every value.
const ANY: i8 = 1;
/// The code of [`PatternFilter::Match`].
const MATCH: i8 = 2;

coded! {
    /// The kind of a resource.
    ResourceType { Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7, }
    /// Whether the name in an ACL is a whole name or a prefix.
    PatternType { Literal = 3, Prefixed = 4, }
    /// What a client does with a resource.
    Operation {
        All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8, ClusterAction = 9,
        DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12, CreateTokens = 13,
        DescribeTokens = 14, TwoPhaseCommit = 15,
    }
    /// Whether an ACL denies or allows. Any matching denial wins.
    Permission { Deny = 2, Allow = 3, }
}

impl ResourceType {
    /// The operations that apply to resources of this type (KIP-430).
    #[must_use]
    pub fn operations(self) -> &'static [Operation] {
        use Operation::*;
        match self {
            Self::Topic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }

    /// The error for a client that may not use a resource of this type.
    #[must_use]
    pub fn denial(self) -> ErrorCode {
        match self {
            Self::Topic => ErrorCode::TopicAuthorizationFailed,
            Self::Group => ErrorCode::GroupAuthorizationFailed,
            Self::Cluster => ErrorCode::ClusterAuthorizationFailed,
            Self::TransactionalId => ErrorCode::TransactionalIdAuthorizationFailed,
            Self::DelegationToken | Self::User => ErrorCode::DelegationTokenAuthorizationFailed,
        }
    }
}

/// The object of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resource<'a> {
    /// Its kind.
    pub kind: ResourceType,
    /// Its name. It need not exist.
    pub name: &'a str,
}

impl<'a> Resource<'a> {
    /// The cluster as a whole.
    pub const CLUSTER: Self = Self { kind: ResourceType::Cluster, name: CLUSTER_NAME };

    /// A topic.
    #[must_use]
    pub fn topic(name: &'a str) -> Self {
        Self { kind: ResourceType::Topic, name }
    }

    /// A consumer group.
    #[must_use]
    pub fn group(name: &'a str) -> Self {
        Self { kind: ResourceType::Group, name }
    }

    /// A transactional ID.
    #[must_use]
    pub fn transactional_id(name: &'a str) -> Self {
        Self { kind: ResourceType::TransactionalId, name }
    }
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

message! {
    /// One rule: a principal at a host may, or may not, do an operation on the matching resources.
    #[derive(Eq, PartialOrd, Ord, Hash)]
    pub struct Acl, versions 0..=0, flexible NEVER {
        /// The kind of the resources.
        resource_type: ResourceType = ResourceType::Topic, 0..;
        /// How `name` is compared.
        pattern_type: PatternType = PatternType::Literal, 0..;
        /// A name, a prefix, or the literal [`WILDCARD`].
        name: String = String::new(), 0..;
        /// Such as `User:billing`, `Group:analysts` or [`ANY_USER`].
        principal: String = String::new(), 0..;
        /// An IP address, a range such as `10.0.0.0/8` (KIP-1276), or [`WILDCARD`].
        host: String = WILDCARD.to_owned(), 0..;
        /// What is allowed or denied.
        operation: Operation = Operation::Read, 0..;
        /// Whether it is allowed or denied.
        permission: Permission = Permission::Allow, 0..;
    }
}

impl Acl {
    /// Allows one operation on one resource, from all hosts.
    #[must_use]
    pub fn allow(principal: &str, operation: Operation, resource: Resource<'_>) -> Self {
        let name = resource.name.to_owned();
        let principal = principal.to_owned();
        Self { resource_type: resource.kind, name, principal, operation, ..Self::default() }
    }

    /// Reads an ACL from the wire. `None` if one of its codes is unknown, or only for filters.
    #[must_use]
    pub fn from_wire(wire: AclCreation) -> Option<Self> {
        Some(Self {
            resource_type: ResourceType::from_code(wire.resource_type)?,
            pattern_type: PatternType::from_code(wire.resource_pattern_type)?,
            name: wire.resource_name,
            principal: wire.principal,
            host: wire.host,
            operation: Operation::from_code(wire.operation)?,
            permission: Permission::from_code(wire.permission_type)?,
        })
    }

    /// The ACL on the wire.
    #[must_use]
    pub fn into_wire(self) -> AclCreation {
        AclCreation {
            resource_type: self.resource_type as i8,
            resource_name: self.name,
            resource_pattern_type: self.pattern_type as i8,
            principal: self.principal,
            host: self.host,
            operation: self.operation as i8,
            permission_type: self.permission as i8,
        }
    }

    /// Whether the pattern covers a resource with this name.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }

    /// Whether its creation, or else its deletion, can give somebody a right on a topic.
    #[must_use]
    pub fn grants_on_topic(&self, is_created: bool) -> bool {
        self.resource_type == ResourceType::Topic
            && (self.permission == Permission::Allow) == is_created
    }

    /// As [`Self::grants_on_topic`], for the right to read.
    #[must_use]
    pub fn grants_reading(&self, is_created: bool) -> bool {
        self.grants_on_topic(is_created)
            && matches!(self.operation, Operation::Read | Operation::All)
    }
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource_type, pattern_type, name, principal, host, operation, permission } =
            self;
        let rest = if *pattern_type == PatternType::Prefixed { WILDCARD } else { "" };
        write!(f, "{permission} {principal} {operation} on {resource_type}:{name}{rest}")?;
        if host == WILDCARD { Ok(()) } else { write!(f, " from {host}") }
    }
}

/// How a filter compares its name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// With the stored name of an ACL of any pattern type.
    #[default]
    Any,
    /// Finds every pattern that covers the name.
    Match,
    /// With the stored name of an ACL of this pattern type.
    Only(PatternType),
}

/// Selects ACLs. `None` matches all values, so the default matches all ACLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of `Acl`")]
pub struct AclFilter {
    pub resource_type: Option<ResourceType>,
    pub pattern: PatternFilter,
    pub name: Option<String>,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl AclFilter {
    /// Reads a filter from the wire. `None` if one of its codes is unknown.
    #[must_use]
    pub fn from_wire(wire: DeleteAclsFilter) -> Option<Self> {
        fn read<T>(code: i8, from_code: fn(i8) -> Option<T>) -> Option<Option<T>> {
            if code == ANY { Some(None) } else { from_code(code).map(Some) }
        }
        Some(Self {
            resource_type: read(wire.resource_type_filter, ResourceType::from_code)?,
            pattern: match wire.pattern_type_filter {
                ANY => PatternFilter::Any,
                MATCH => PatternFilter::Match,
                code => PatternFilter::Only(PatternType::from_code(code)?),
            },
            name: wire.resource_name_filter,
            principal: wire.principal_filter,
            host: wire.host_filter,
            operation: read(wire.operation, Operation::from_code)?,
            permission: read(wire.permission_type, Permission::from_code)?,
        })
    }

    /// The filter on the wire.
    #[must_use]
    pub fn into_wire(self) -> DeleteAclsFilter {
        DeleteAclsFilter {
            resource_type_filter: self
                .resource_type
                .map_or(ANY, |resource_type| resource_type as i8),
            resource_name_filter: self.name,
            pattern_type_filter: match self.pattern {
                PatternFilter::Any => ANY,
                PatternFilter::Match => MATCH,
                PatternFilter::Only(pattern_type) => pattern_type as i8,
            },
            principal_filter: self.principal,
            host_filter: self.host,
            operation: self.operation.map_or(ANY, |operation| operation as i8),
            permission_type: self.permission.map_or(ANY, |permission| permission as i8),
        }
    }

    /// Whether the filter selects this ACL.
    #[must_use]
    pub fn matches(&self, acl: &Acl) -> bool {
        let is_named = self.name.as_ref().is_none_or(|name| match self.pattern {
            PatternFilter::Match => acl.covers(name),
            _ => acl.name == *name,
        });
        is_named
            && !matches!(self.pattern, PatternFilter::Only(only) if only != acl.pattern_type)
            && self.resource_type.is_none_or(|resource_type| resource_type == acl.resource_type)
            && self.principal.as_ref().is_none_or(|principal| *principal == acl.principal)
            && self.host.as_ref().is_none_or(|host| *host == acl.host)
            && self.operation.is_none_or(|operation| operation == acl.operation)
            && self.permission.is_none_or(|permission| permission == acl.permission)
    }
}

impl From<Acl> for AclFilter {
    /// Selects exactly this ACL.
    fn from(acl: Acl) -> Self {
        Self {
            resource_type: Some(acl.resource_type),
            pattern: PatternFilter::Only(acl.pattern_type),
            name: Some(acl.name),
            principal: Some(acl.principal),
            host: Some(acl.host),
            operation: Some(acl.operation),
            permission: Some(acl.permission),
        }
    }
}
