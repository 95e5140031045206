//! DeleteUnused (API key 31009, varve's own). Lists or deletes the unused groups or transactional
//! IDs of one owner.

use crate::codec::message;

message! {
    /// The broker that receives it handles what it coordinates.
    pub struct DeleteUnusedRequest, versions 0..=0, flexible 0 {
        /// Transactional IDs instead of groups.
        is_transactional: bool = false, 0..;
        /// A principal such as `User:ann`, the address of clients without a login, or `unknown`.
        owner: String = String::new(), 0..;
        /// What was used within this time is in use.
        idle_ms: i64 = 0, 0..;
        /// Whether to delete `names`. Otherwise the response lists all that can be deleted.
        deletes: bool = false, 0..;
        /// A name stays if it is in use or has another owner.
        names: Vec<String> = Vec::new(), 0..;
    }
}

message! {
    /// The response to [`DeleteUnusedRequest`].
    pub struct DeleteUnusedResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        results: Vec<UnusedResult> = Vec::new(), 0..;
    }

    /// Part of [`DeleteUnusedResponse`].
    pub struct UnusedResult, versions 0..=0, flexible 0 {
        name: String = String::new(), 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
    }
}
