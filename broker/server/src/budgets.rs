//! The budgets for state that clients leave on this broker.

use varve_budget::Budget;
use varve_config::BrokerConfig;

/// The partitions of all share sessions. It allows 250 in each of Kafka's 2,000 sessions.
const SHARE_PARTITIONS_MAX: u64 = 500_000;

/// Clones share the budgets.
#[derive(Clone, Debug)]
pub struct StateBudgets {
    /// The bytes of groups, with their members, offsets and timers.
    pub groups: Budget,
    pub group_count: Budget,
    /// The bytes of transactional IDs, with their partitions.
    pub transactions: Budget,
    pub transactional_id_count: Budget,
    /// The bytes of the state of idempotent producers, in all logs.
    pub producers: Budget,
    /// The bytes of fetch sessions.
    pub fetch_sessions: Budget,
    pub share_session_count: Budget,
    /// The partitions of all share sessions.
    pub share_partition_count: Budget,
}

impl StateBudgets {
    #[must_use]
    pub fn new(config: &BrokerConfig) -> Self {
        let memory = &config.memory;
        Self {
            groups: Budget::new(memory.group_bytes_max.0),
            group_count: Budget::new(config.groups.groups_max.into()),
            transactions: Budget::new(memory.transaction_bytes_max.0),
            transactional_id_count: Budget::new(config.transactions.ids_max.into()),
            producers: Budget::new(memory.producer_bytes_max.0),
            fetch_sessions: Budget::new(memory.fetch_session_bytes_max.0),
            share_session_count: Budget::new(config.groups.share_sessions_max.into()),
            share_partition_count: Budget::new(SHARE_PARTITIONS_MAX),
        }
    }
}
