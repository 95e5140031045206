//! AlterRole (API key 31003, varve's own). Adds and removes members of a role.

use crate::codec::message;

message! {
    /// All changes are made together, or none.
    pub struct AlterRoleRequest, versions 0..=0, flexible 0 {
        /// Without `Group:`.
        role: String = String::new(), 0..;
        /// Names of users, without `User:`.
        added: Vec<String> = Vec::new(), 0..;
        removed: Vec<String> = Vec::new(), 0..;
    }

    /// The response to [`AlterRoleRequest`].
    pub struct AlterRoleResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
    }
}
