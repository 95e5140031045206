//! The budgets for state that clients leave on this broker.

use varve_budget::{Budget, BudgetUsage};
use varve_config::BrokerConfig;
use varve_protocol::condition::{Condition, OwnerUsage, StateKind};
use varve_runtime::metrics::{Exposition, Kind};

const TRANSACTION_BYTES_KEY: &str = "memory.transaction_bytes_max";

/// Clones share the budgets.
#[derive(Clone, Debug)]
pub struct StateBudgets {
    /// The bytes of groups, with their members, offsets and timers.
    pub groups: Budget,
    pub group_count: Budget,
    /// The bytes of transactional IDs, with their partitions.
    pub transactions: Budget,
    pub(crate) transactional_id_count: Budget,
    /// The bytes of the state of idempotent producers, in all logs.
    pub producers: Budget,
    /// The bytes of fetch sessions.
    pub fetch_sessions: Budget,
    pub(crate) share_session_count: Budget,
    /// The bytes of share sessions, and of the share partitions that they have started.
    pub(crate) share_sessions: Budget,
    /// The bytes of QUIC windows, and of the buffers into which TLS reads ahead.
    pub windows: Budget,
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
            share_sessions: Budget::new(memory.share_session_bytes_max.0),
            windows: Budget::new(memory.window_bytes_max.0),
        }
    }

    /// The budgets that are nearly full, with their largest owners.
    pub fn conditions(&self) -> Vec<Condition> {
        self.list().iter().filter_map(NamedBudget::condition).collect()
    }

    pub fn write_metrics(&self, out: &mut Exposition) {
        type Read = fn(&NamedBudget<'_>, &BudgetUsage) -> u64;
        let families: [(&str, &str, Read); 3] = [
            (
                "varve_budget_used",
                "Bytes or entries that clients hold of the budget with this configuration `key`.",
                |_, usage| usage.held,
            ),
            ("varve_budget_limit", "Bytes or entries that the budget allows.", |_, usage| {
                usage.limit
            }),
            (
                "varve_budget_nearly_full",
                "1 if the largest owner holds 80 % of what the budget allows it.",
                |named, usage| named.is_nearly_full(usage).into(),
            ),
        ];
        let list = self.list();
        let usages: Vec<_> = list.iter().map(|named| (named, named.budget.usage())).collect();
        for (name, help, read) in families {
            out.family(name, Kind::Gauge, help);
            for (named, usage) in &usages {
                out.count(name, &[("key", named.key)], read(named, usage));
            }
        }
    }

    fn list(&self) -> Vec<NamedBudget<'_>> {
        // Without `..`, a new budget does not compile until it is listed.
        let Self {
            groups,
            group_count,
            transactions,
            transactional_id_count,
            producers,
            fetch_sessions,
            share_session_count,
            share_sessions,
            windows,
        } = self;
        let table = [
            ("memory.group_bytes_max", StateKind::Groups, groups),
            ("groups.groups_max", StateKind::Groups, group_count),
            (TRANSACTION_BYTES_KEY, StateKind::Transactions, transactions),
            ("transactions.ids_max", StateKind::Transactions, transactional_id_count),
            ("memory.fetch_session_bytes_max", StateKind::Sessions, fetch_sessions),
            ("groups.share_sessions_max", StateKind::Sessions, share_session_count),
            ("memory.share_session_bytes_max", StateKind::Sessions, share_sessions),
            ("memory.producer_bytes_max", StateKind::Producers, producers),
        ];
        let stored =
            table.map(|(key, state, budget)| NamedBudget { key, state: Some(state), budget });
        let windows = NamedBudget { key: "memory.window_bytes_max", state: None, budget: windows };
        stored.into_iter().chain([windows]).collect()
    }
}

struct NamedBudget<'a> {
    /// The configuration key of its limit. It contains `bytes` unless the budget counts entries.
    key: &'static str,
    /// `None` if the budget rejects no client. It then never counts as nearly full.
    state: Option<StateKind>,
    budget: &'a Budget,
}

impl NamedBudget<'_> {
    /// An owner gets a new transactional ID only if it can still double its bytes.
    fn is_nearly_full(&self, usage: &BudgetUsage) -> bool {
        match self.key {
            TRANSACTION_BYTES_KEY => usage.is_nearly_full_after_growth(2),
            _ => self.state.is_some() && usage.is_nearly_full(),
        }
    }

    fn condition(&self) -> Option<Condition> {
        let usage = Some(self.budget.usage()).filter(|usage| self.is_nearly_full(usage))?;
        let owners = usage.largest.iter().map(|(owner, amount)| OwnerUsage::new(owner, *amount));
        Some(Condition::BudgetNearlyFull {
            state: self.state?,
            key: self.key.to_owned(),
            held: usage.held,
            limit: usage.limit,
            owners: owners.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use varve_budget::Owner;

    use super::*;

    #[test]
    fn a_budget_is_reported_before_it_rejects() {
        let mut config = BrokerConfig::default();
        config.groups.groups_max = 100;
        let budgets = StateBudgets::new(&config);
        assert_eq!(budgets.conditions(), []);

        let owner = Owner::Principal("User:ann".into());
        let _charge = budgets.group_count.take(&owner, 60).unwrap();
        let expected = Condition::BudgetNearlyFull {
            state: StateKind::Groups,
            key: "groups.groups_max".to_owned(),
            held: 60,
            limit: 100,
            owners: vec![OwnerUsage::new("User:ann", 60)],
        };
        assert_eq!(budgets.conditions(), [expected]);
    }

    /// Regression: IDs stop at three eighths of the bytes, which was below the threshold.
    #[test]
    fn transactional_ids_are_reported_before_they_are_displaced() {
        let budgets = StateBudgets::new(&BrokerConfig::default());
        let owner = Owner::Principal("User:ann".into());
        let limit = budgets.transactions.limit();
        let mut charge = budgets.transactions.hold(&owner, limit / 4);
        assert_eq!(budgets.conditions(), []);
        charge.set(limit / 3);
        assert_eq!(budgets.conditions().len(), 1);
    }

    #[test]
    fn connections_may_use_all_windows_without_a_warning() {
        let budgets = StateBudgets::new(&BrokerConfig::default());
        let _charge = budgets.windows.hold(&Owner::Unknown, budgets.windows.limit());
        assert_eq!(budgets.conditions(), []);
    }

    #[test]
    fn each_budget_names_a_configuration_key() {
        let keys = BrokerConfig::keys();
        let budgets = StateBudgets::new(&BrokerConfig::default());
        for named in budgets.list() {
            assert!(keys.iter().any(|key| key.name == named.key), "{}", named.key);
        }
    }
}
