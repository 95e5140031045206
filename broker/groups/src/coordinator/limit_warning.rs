//! Logs the remedy when a coordinator has reached a limit. Most responses have no field for it.

use std::sync::Arc;

use varve_budget::{Budget, Owner};
use varve_protocol::error_code::ErrorCode;
use varve_runtime::clock;
use varve_runtime::log_rate_limit::LogRateLimit;

/// A rate-limited warning. Clones share the limit.
#[derive(Clone, Debug)]
pub(super) struct LimitWarning {
    remedy: &'static str,
    bytes: Budget,
    count: Budget,
    log_limit: Arc<LogRateLimit<ErrorCode>>,
}

impl LimitWarning {
    pub(super) fn new(remedy: &'static str, bytes: Budget, count: Budget) -> Self {
        Self { remedy, bytes, count, log_limit: Arc::new(LogRateLimit::new(1)) }
    }

    /// Logs the warning if `error` means that a request for the group or transactional ID `id` has met a limit.
    pub(super) fn on_error(&self, id: &str, error: ErrorCode) {
        if error == ErrorCode::PolicyViolation
            && let Some(suppressed) = self.log_limit.check(&error, clock::monotonic())
        {
            let remedy = self.remedy;
            tracing::warn!(
                id,
                largest_owner_by_bytes = %largest_owner(&self.bytes),
                largest_owner_by_count = %largest_owner(&self.count),
                suppressed,
                "rejected a request because a limit is reached; {remedy}"
            );
        }
    }
}

fn largest_owner(budget: &Budget) -> Owner {
    budget.usage().largest.into_iter().next().map_or(Owner::Unknown, |(owner, _)| owner)
}
