//! DescribeSecurity (API key 31004, varve's own). Returns what decides about access besides ACLs,
//! and what one broker has recently denied.

use crate::acl::{Operation, Resource, ResourceType};
use crate::codec::{coded, message};

coded! {
    /// How ACLs apply to a request. The codes are also those of `ForwardRequest::acl_mode`.
    AclMode {
        /// Neither this broker nor the cluster uses logins.
        Off = 0 => "off",
        Report = 1 => "report",
        Enforce = 2 => "enforce",
    }

    /// The result of an event in the audit log.
    AuditOutcome {
        LoggedIn = 0 => "logged in",
        /// A login has failed.
        Failed = 1 => "failed",
        Denied = 2 => "denied",
        /// It would have been denied, but the mode is `report`.
        Reported = 3 => "reported",
        /// An administrative operation was allowed. It may still have failed.
        Allowed = 4 => "allowed",
        Changed = 5 => "changed",
    }
}

message! {
    /// Asks one broker.
    pub struct DescribeSecurityRequest, versions 0..=0, flexible 0 {}

    /// The response to [`DescribeSecurityRequest`].
    pub struct DescribeSecurityResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        acl_mode: AclMode = AclMode::Off, 0..;
        /// Principals, from the file of the broker.
        super_users: Vec<String> = Vec::new(), 0..;
        members: Vec<RoleMember> = Vec::new(), 0..;
        denials: Vec<DescribedDenial> = Vec::new(), 0..;
    }

    /// A user in a role. The names have no prefix.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct RoleMember, versions 0..=0, flexible 0 {
        role: String = String::new(), 0..;
        user: String = String::new(), 0..;
    }

    /// Equal denials, or equal failed logins.
    pub struct DescribedDenial, versions 0..=0, flexible 0 {
        /// When the last one happened.
        time_ms: i64 = 0, 0..;
        count: i64 = 0, 0..;
        principal: String = String::new(), 0..;
        host: String = String::new(), 0..;
        api: String = String::new(), 0..;
        /// `None` for a login.
        access: Option<DeniedAccess> = None, 0..;
        result: AuditOutcome = AuditOutcome::Denied, 0..;
        reason: String = String::new(), 0..;
    }

    /// An operation on a resource.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct DeniedAccess, versions 0..=0, flexible 0 {
        operation: Operation = Operation::All, 0..;
        resource_type: ResourceType = ResourceType::Cluster, 0..;
        name: String = String::new(), 0..;
    }
}

impl DescribedDenial {
    /// Such as "Write on Topic:orders". Empty for a login.
    #[must_use]
    pub fn action(&self) -> String {
        self.access
            .as_ref()
            .map(|access| format!("{} on {}", access.operation, access.resource()))
            .unwrap_or_default()
    }
}

impl DeniedAccess {
    /// The object of the operation. A very long name is cut.
    #[must_use]
    pub fn resource(&self) -> Resource<'_> {
        Resource { kind: self.resource_type, name: &self.name }
    }
}
