//! An operator who upgrades brokers to a next release, goes back, and finalizes at any time.

mod operator;

/// What the operator has done.
#[derive(Debug, Default)]
pub(crate) struct Upgrades {
    has_finalized: bool,
    /// The machines that have ever run the next release.
    upgraded: Vec<usize>,
    /// The machines whose old release has exited.
    rejected: Vec<usize>,
}
