//! DescribeSecurity (API key 31004, varve's own). Returns what decides about access besides ACLs,
//! and what one broker has recently denied.

use crate::codec::message;

message! {
    /// Asks one broker.
    pub struct DescribeSecurityRequest, versions 0..=0, flexible 0 {}

    /// The response to [`DescribeSecurityRequest`].
    pub struct DescribeSecurityResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        /// "off", "report" or "enforce".
        acl_mode: String = String::new(), 0..;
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
        /// Such as "Write on Topic:orders".
        action: String = String::new(), 0..;
        /// "denied", "failed", or "reported" if the request was served all the same.
        result: String = String::new(), 0..;
        reason: String = String::new(), 0..;
    }
}
