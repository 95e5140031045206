//! What the coordinators of one kind have, for logs and for the interval of heartbeats.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Groups, or transactional IDs.
    pub entries: usize,
    /// The members whose heartbeat interval the coordinators choose.
    pub members: usize,
}

impl Usage {
    /// This sum after one of its parts has changed.
    #[must_use]
    pub fn replacing(self, old: Self, new: Self) -> Self {
        Self {
            entries: self.entries + new.entries - old.entries,
            members: self.members + new.members - old.members,
        }
    }
}
