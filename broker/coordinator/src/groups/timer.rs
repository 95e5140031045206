//! The timers of groups.

use super::ids::{GroupId, MemberId};

/// What happens at a deadline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// The session timeout of a member, pending or not.
    Session(GroupId, MemberId),
    /// The join phase ends.
    Join(GroupId),
    /// The sync phase ends.
    Sync(GroupId),
    /// A member must have revoked its partitions.
    Revocation(GroupId, MemberId),
    /// A failed append of a modern group is repeated.
    Write(GroupId),
}

impl Timer {
    pub(super) fn group(&self) -> &GroupId {
        match self {
            Self::Session(group, _) | Self::Revocation(group, _) => group,
            Self::Join(group) | Self::Sync(group) | Self::Write(group) => group,
        }
    }
}
