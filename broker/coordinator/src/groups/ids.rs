//! Names of groups and members.

use std::sync::Arc;

/// A group's id, as clients spell it.
pub type GroupId = Arc<str>;

/// A member's id: client id or instance id, and a suffix that the broker gave.
pub type MemberId = Arc<str>;

/// A client's connection. A broker process numbers them in the order in which it accepts them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConnectionId(pub u64);
