//! A committed offset is a register. Members never commit less than the offset that they
//! fetched. Acknowledged values therefore never go back: neither in later acknowledgements, nor in
//! the state and the responses of the current coordinator.

use std::collections::BTreeMap;

use varve_groups::coordinator::groups::partition_of;
use varve_protocol::vocabulary::BrokerId;

use super::{CheckResult, violated};
use crate::process::CoordinatorView;

const NAME: &str = "committed offsets never decrease";

/// The acknowledged offset of each partition.
pub(super) type Floor = BTreeMap<i32, i64>;

#[derive(Debug, Default)]
pub(super) struct CommittedOffsets {
    acknowledged: BTreeMap<String, Floor>,
}

impl CommittedOffsets {
    /// The acknowledged offsets of a group.
    pub(super) fn of(&self, group: &str) -> Floor {
        self.acknowledged.get(group).cloned().unwrap_or_default()
    }

    /// A commit is acknowledged. `floor` has the acknowledged offsets at the time of its request.
    pub(super) fn on_acknowledged(
        &mut self,
        group: &str,
        offsets: &[(i32, i64)],
        floor: &Floor,
    ) -> CheckResult {
        let known = self.acknowledged.entry(group.to_owned()).or_default();
        for (partition, offset) in offsets {
            let before = floor.get(partition).copied().unwrap_or(0);
            if *offset < before {
                let what = format!("{group} commits {offsets:?} after {before}");
                return violated(NAME, what);
            }
            let highest = known.entry(*partition).or_insert(0);
            *highest = (*highest).max(*offset);
        }
        Ok(())
    }

    /// The current coordinator returns committed offsets.
    pub(super) fn on_fetched(
        &self,
        group: &str,
        found: &[(i32, i64)],
        floor: &Floor,
    ) -> CheckResult {
        for (partition, offset) in found {
            let before = floor.get(partition).copied().unwrap_or(-1);
            if *offset < before {
                let what = format!("{group}, partition {partition}: {offset} after {before}");
                return violated(NAME, what);
            }
        }
        Ok(())
    }

    /// Checks the state of the current coordinator of a partition.
    pub(super) fn on_coordinator(
        &self,
        id: BrokerId,
        coordinator: &CoordinatorView,
        partitions: i32,
    ) -> CheckResult {
        for (group, floor) in &self.acknowledged {
            if partition_of(group, partitions) != coordinator.partition.partition.0 {
                continue;
            }

            for (partition, before) in floor {
                let offset = coordinator.offsets.get(&(group.clone(), *partition));
                if offset.is_none_or(|offset| offset < before) {
                    let what = format!(
                        "{group}, partition {partition}: {id} has {offset:?}, {before} was \
                         acknowledged"
                    );
                    return violated(NAME, what);
                }
            }
        }
        Ok(())
    }
}
