//! The timers of groups.

use super::ids::{GroupId, MemberId};

/// What happens at a deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    /// The session timeout of a member, pending or not.
    Session(GroupId, MemberId),
    /// The join phase ends.
    Join(GroupId),
    /// The sync phase ends.
    Sync(GroupId),
}
