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
pub fn is_about_quorum(violation: &Violation) -> bool {
    ["leader completeness", "election safety", "log matching", "the quorum has one history"]
        .contains(&violation.invariant)
}

/// Whether a violation is the first sign of a leader that lacks committed records or a deletion.
pub fn is_about_lost_records(violation: &Violation) -> bool {
    [
        "in-sync and eligible replicas have all committed records",
        "committed records never change",
        "committed records are never truncated",
        "deleted records do not reappear",
        // A leader has committed records alone that it cannot read.
        "a follower's high watermark covers only committed records",
    ]
    .contains(&violation.invariant)
}

/// Creates a violation of `invariant`.
pub fn violated(invariant: &'static str, what: String) -> CheckResult {
    Err(Violation { invariant, what })
}
