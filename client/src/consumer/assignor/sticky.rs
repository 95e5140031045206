//! Sticky (KIP-54) and cooperative sticky (KIP-429): balanced, with as few moves as balance allows.

use super::{Group, Shares};
use crate::record::TopicPartition;
use std::collections::BTreeMap;
use varve_protocol::assignor;

pub(super) fn assign(group: &Group) -> Shares {
    group.assign_with(assignor::Group::uniform, &kept(group))
}

/// Like [`assign`], but without partitions that another member still owns. They are assigned in the
/// next generation, after their owner has revoked them.
pub(super) fn assign_cooperatively(group: &Group) -> Shares {
    let mut owners: BTreeMap<&TopicPartition, Vec<&String>> = BTreeMap::new();
    for (id, member) in &group.members {
        for at in &member.owned {
            owners.entry(at).or_default().push(id);
        }
    }
    let mut shares = assign(group);
    for (id, share) in &mut shares {
        share.retain(|at| {
            owners.get(at).is_none_or(|owners| owners.iter().all(|owner| *owner == id))
        });
    }
    shares
}

/// The partitions that members keep. If two members claim a partition, the one of the later
/// generation keeps it; within one generation, neither does (KIP-792).
fn kept(group: &Group) -> Shares {
    let mut claims: BTreeMap<&TopicPartition, (i32, Option<&String>)> = BTreeMap::new();
    for (id, member) in &group.members {
        for at in &member.owned {
            let exists = group
                .partition_counts
                .get(&at.topic)
                .is_some_and(|c| (0..*c).contains(&at.partition));
            if !exists || !member.topics.contains(&at.topic) {
                continue;
            }
            let claim = claims.entry(at).or_insert((member.generation, Some(id)));
            if claim.1 == Some(id) || claim.0 > member.generation {
                continue;
            }
            *claim = match claim.0 < member.generation {
                true => (member.generation, Some(id)),
                false => (member.generation, None),
            };
        }
    }
    let mut shares = group.no_shares();
    for (at, (_, id)) in claims {
        if let Some(id) = id {
            shares.get_mut(id).expect("every member has a share").push(at.clone());
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::super::tests::{carry, check, group};
    use super::*;
    use crate::config::AssignmentStrategy::Sticky;

    #[test]
    fn a_first_assignment_is_balanced() {
        check(Sticky, "a=3 b=2", &["m1: a,b", "m2: a,b"], &["m1: a-0 a-2 b-1", "m2: a-1 b-0"]);
    }

    #[test]
    fn a_newcomer_takes_only_its_part() {
        let mut before = group("a=6", &["m1: a", "m2: a"]);
        let first = assign(&before);
        carry(&mut before, &first, 1);
        let topics = before.members["m1"].topics.clone();
        before
            .members
            .insert("m3".to_owned(), super::super::Member { topics, ..Default::default() });
        let second = assign(&before);
        assert!(second.values().all(|share| share.len() == 2));
        for id in ["m1", "m2"] {
            assert!(second[id].iter().all(|at| first[id].contains(at)), "{id} only gives");
        }
        let cooperative = assign_cooperatively(&before);
        assert!(cooperative["m3"].is_empty(), "its part is still with the others");
        assert_eq!(cooperative["m1"], second["m1"]);
    }

    #[test]
    fn a_stale_claim_loses_and_conflicting_claims_cancel() {
        let mut group = group("a=2", &["m1: a", "m2: a"]);
        let at = TopicPartition::new("a", 0);
        for (id, generation) in [("m1", 4), ("m2", 5)] {
            let member = group.members.get_mut(id).unwrap();
            member.owned = vec![at.clone()];
            member.generation = generation;
        }
        assert_eq!(kept(&group)["m2"], std::slice::from_ref(&at));
        assert!(kept(&group)["m1"].is_empty());
        group.members.get_mut("m1").unwrap().generation = 5;
        assert!(kept(&group).values().all(Vec::is_empty));
    }
}
