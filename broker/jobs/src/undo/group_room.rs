//! Chooses the deleted topics whose offsets must leave the memory of groups.

use std::collections::BTreeMap;

use varve_budget::Owner;
use varve_controller::choose_excess_operations;
use varve_metadata::MetadataImage;
use varve_protocol::history::OperationId;

use super::scope::Undo;

/// Deleted topics stay if they have less than this fraction of the owner's offsets. Their end would not help.
const OFFSETS_DIVISOR: u64 = 4;

/// The deletions to drop if an owner is about to be rejected. They have the older half of its kept
/// offsets. A user who fills its budget ends no undo of another user.
pub(super) fn choose_for_groups(undo: &Undo, image: &MetadataImage) -> Vec<OperationId> {
    let usage = undo.budgets.groups.usage();
    let Some((owner, _)) = usage.largest.first() else { return Vec::new() };
    if !usage.is_nearly_full() {
        return Vec::new();
    }
    let mut held: BTreeMap<OperationId, u64> = BTreeMap::new();
    let mut offset_count = 0;
    undo.groups.each_active(|_, _, coordinator| {
        let own = coordinator.groups().filter(|group| group.owner() == owner);
        for (key, _, committed) in own.flat_map(|group| group.offsets().iter()) {
            offset_count += 1;
            if let Some(id) = committed.stored_topic(key, image).and_then(|topic| topic.deleted_by)
            {
                *held.entry(id).or_default() += 1;
            }
        }
    });
    if let Owner::Principal(user) = owner {
        let history = image.history();
        held.retain(|id, _| history.get(*id).is_some_and(|found| *found.actor.principal == **user));
    }
    let held_count: u64 = held.values().sum();
    if held_count < offset_count / OFFSETS_DIVISOR {
        return Vec::new();
    }
    choose_excess_operations(image, &held, held_count / 2)
}
