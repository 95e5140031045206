//! Each generation exists only once. It has one leader and one set of members, and no partition
//! is assigned to two members.

use std::collections::BTreeMap;

use varve_protocol::messages::join_group::JoinGroupResponse;

use super::{CheckResult, violated};

#[derive(Debug, Default)]
struct Generation {
    leader: String,
    members: Vec<String>,
    /// The owner of each partition.
    owners: BTreeMap<String, String>,
}

#[derive(Debug, Default)]
pub(super) struct Generations {
    known: BTreeMap<(String, i32), Generation>,
}

impl Generations {
    /// A member receives its generation.
    pub(super) fn on_joined(&mut self, group: &str, response: &JoinGroupResponse) -> CheckResult {
        let known = self.known.entry((group.to_owned(), response.generation_id)).or_default();
        if known.leader.is_empty() {
            known.leader.clone_from(&response.leader);
        }
        let mut members: Vec<_> =
            response.members.iter().map(|member| member.member_id.clone()).collect();
        members.sort_unstable();
        if known.members.is_empty() {
            known.members.clone_from(&members);
        }
        if known.leader != response.leader || (!members.is_empty() && known.members != members) {
            let what = format!("{group}: {known:?}, then {response:?}");
            return violated("each generation is assigned once", what);
        }
        Ok(())
    }

    /// A member receives its assignment.
    pub(super) fn on_assigned(
        &mut self,
        group: &str,
        generation: i32,
        member: &str,
        assignment: &str,
    ) -> CheckResult {
        let known = self.known.entry((group.to_owned(), generation)).or_default();
        for partition in assignment.split(',').filter(|partition| !partition.is_empty()) {
            let owner = known.owners.entry(partition.to_owned()).or_insert(member.to_owned());
            if owner != member {
                let what =
                    format!("{group}, {generation}: {owner} and {member} both own {partition}");
                return violated("a partition has one owner", what);
            }
        }
        Ok(())
    }
}
