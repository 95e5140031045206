//! How a partition uses the bucket.

/// Follows from `remote.storage.enable`, `remote.log.copy.disable` and `cleanup.policy`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Tiering {
    /// The replicas keep all records, and upload none.
    #[default]
    Off,
    /// The leader uploads records. Each replica deletes them by the local retention settings.
    Tiered,
    /// The bucket may have older records, but gets no more. The retention of the whole log applies.
    ReadOnly,
    /// The replicas keep the whole compacted log. The leader uploads a copy for restores.
    Copied,
}

impl Tiering {
    /// Whether records may exist only in the bucket. Each replica then has its own log start.
    #[must_use]
    pub fn is_tiered(self) -> bool {
        matches!(self, Self::Tiered | Self::ReadOnly)
    }
}
