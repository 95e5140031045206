//! The result of checking an invariant.

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    /// What was observed.
    pub what: String,
}

/// The result of an invariant.
pub type CheckResult = Result<(), Violation>;

/// Whether a violation shows that the quorum has two histories.
pub(crate) fn is_about_quorum(violation: &Violation) -> bool {
    ["leader completeness", "election safety", "log matching", "the quorum has one history"]
        .contains(&violation.invariant)
}

/// Creates a violation of `invariant`.
pub(crate) fn violated(invariant: &'static str, what: String) -> CheckResult {
    Err(Violation { invariant, what })
}
