//! Range: each topic's partitions in order, cut into neighbouring stretches, one for each member.

use super::{Group, Shares};
use varve_protocol::assignor;

pub(super) fn assign(group: &Group) -> Shares {
    group.assign_with(assignor::Group::range, &group.no_shares())
}

#[cfg(test)]
mod tests {
    use super::super::tests::check;
    use crate::config::AssignmentStrategy::Range;

    #[test]
    fn the_first_members_get_the_rest() {
        check(Range, "a=3 b=3", &["m1: a,b", "m2: a,b"], &["m1: a-0 a-1 b-0 b-1", "m2: a-2 b-2"]);
        check(Range, "a=2", &["m1: a", "m2: a", "m3: a"], &["m1: a-0", "m2: a-1", "m3:"]);
        check(Range, "a=2 b=2", &["m1: a", "m2: a,b"], &["m1: a-0", "m2: a-1 b-0 b-1"]);
    }
}
