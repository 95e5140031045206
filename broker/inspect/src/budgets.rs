//! Budgets that are nearly full: who holds them, and how to free them.

use varve_client::condition::{Condition, StateKind};

use crate::facts::Facts;
use crate::finding::{Finding, quote};
use crate::units::{count, size};

/// How a broker names the owner of state that has none.
const UNKNOWN_OWNER: &str = "unknown";
const UNKNOWN_PRODUCERS: [&str; 3] = [
    "unknown stands for producers that the broker has copied from a leader, recovered at its start, \
     or created for the markers that end transactions, also empty ones",
    "to find the topic, look for the largest files p/*/*.snapshot and p/*/producers.changes in the \
     broker's data directory; the file `label` next to them contains its name",
    "if `varve txn list` shows very many IDs, their markers are a likely cause",
];

impl Facts {
    /// One finding for each wanted budget that a broker reports as nearly full.
    pub(crate) fn full_budgets(&self, is_wanted: impl Fn(StateKind) -> bool) -> Vec<Finding> {
        let mut findings = Vec::new();
        for broker in &self.overview.brokers {
            let conditions = broker.conditions.iter();
            findings.extend(
                conditions.filter_map(|condition| full_budget(broker.id, condition, &is_wanted)),
            );
        }
        findings
    }
}

fn full_budget(
    broker: i32,
    condition: &Condition,
    is_wanted: &dyn Fn(StateKind) -> bool,
) -> Option<Finding> {
    let Condition::BudgetNearlyFull { state, key, held, limit, owners } = condition else {
        return None;
    };
    if !is_wanted(*state) {
        return None;
    }
    let amount = |number: u64| if key.contains("bytes") { size(number) } else { count(number) };
    let cause = format!("broker {broker} is close to its limit for {state}, {key}");
    let mut finding = Finding::new("full-budget", cause).evidence(format!(
        "{} of {} are in use, and the largest owner reaches its limit first",
        amount(*held),
        amount(*limit)
    ));
    for usage in owners {
        finding = finding.evidence(format!("{} holds {}", usage.owner, amount(usage.amount)));
    }
    let has_unknown = owners.iter().any(|usage| usage.owner.to_string() == UNKNOWN_OWNER);
    if *state == StateKind::Producers && has_unknown {
        finding.evidence.extend(UNKNOWN_PRODUCERS.map(str::to_owned));
    }
    // The owners may be hidden. State without an owner belongs to all users.
    let largest = owners.first().map(|usage| usage.owner.to_string());
    let owner = largest
        .filter(|owner| owner != "unknown")
        .map_or("OWNER".to_owned(), |owner| quote(&owner));
    Some(match state {
        StateKind::Groups => finding.next(
            "list the owner's unused groups, and delete those that nobody needs, or raise the limit",
            format!("varve group delete --owner {owner} --dry-run"),
        ),
        StateKind::Transactions => finding.next(
            "list the owner's unused transactional IDs, and delete those that nobody needs, or raise \
             the limit; an open transaction must first end, by its timeout or with `varve txn abort ID`",
            format!("varve txn delete --owner {owner} --dry-run"),
        ),
        StateKind::Sessions => finding.next(
            "stop the consumers that nobody needs, or raise the limit",
            format!("varve config explain {key}"),
        ),
        StateKind::Producers => finding.next(
            "make the application reuse its producers, or raise the limit; at this size, the broker \
             forgets them after two idle minutes; the key belongs in the broker's file, and by default \
             follows from its memory.bytes_max, so this command may show another value",
            format!("varve config explain {key}"),
        ),
    })
}

#[cfg(test)]
mod tests {
    use varve_client::condition::OwnerUsage;

    use super::*;

    #[test]
    fn a_finding_names_the_owners_and_the_command() {
        let condition = Condition::BudgetNearlyFull {
            state: StateKind::Groups,
            key: "memory.group_bytes_max".to_owned(),
            held: 3 << 20,
            limit: 4 << 20,
            owners: vec![OwnerUsage::new("User:ann", 2 << 20)],
        };
        let finding = full_budget(1, &condition, &|_| true).unwrap();
        assert_eq!(finding.evidence[1..], ["User:ann holds 2 MiB"]);
        assert_eq!(finding.command, "varve group delete --owner User:ann --dry-run");
        assert_eq!(full_budget(1, &condition, &|state| state == StateKind::Sessions), None);
    }

    #[test]
    fn a_finding_explains_producers_without_an_owner() {
        let explains = |state, owner: &str| {
            let condition = Condition::BudgetNearlyFull {
                state,
                key: "memory.producer_bytes_max".to_owned(),
                held: 3 << 20,
                limit: 4 << 20,
                owners: vec![OwnerUsage::new(owner, 2 << 20)],
            };
            let finding = full_budget(1, &condition, &|_| true).unwrap();
            finding.evidence.iter().any(|line| line.contains("markers"))
        };
        assert!(explains(StateKind::Producers, "unknown"));
        assert!(!explains(StateKind::Producers, "User:unknown"));
        assert!(!explains(StateKind::Groups, "unknown"));
    }
}
