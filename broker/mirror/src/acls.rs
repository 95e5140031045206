//! The ACLs that a cluster takes from the source of its mirrors.

use std::collections::BTreeSet;

use varve_protocol::acl::{Acl, PatternType, ResourceType, WILDCARD};

use crate::fence::fence_acl;
use crate::source::Failure;

/// A cluster stores no more.
const ACLS_MAX: usize = 100_000;

/// Chooses the ACLs of `topics`, and all of groups and transactional IDs. It leaves out those of the
/// cluster, and the fence.
///
/// A pattern is replaced with an ACL for each of `topics` that it covers. Otherwise it would also cover
/// local topics.
///
/// # Errors
/// They are too many.
pub fn choose_acls(originals: &[Acl], topics: &BTreeSet<&str>) -> Result<BTreeSet<Acl>, Failure> {
    let mut chosen = BTreeSet::new();
    for acl in originals {
        match acl.resource_type {
            ResourceType::Group | ResourceType::TransactionalId => drop(chosen.insert(acl.clone())),
            ResourceType::Topic if acl.name != WILDCARD && *acl == fence_acl(&acl.name) => {}
            ResourceType::Topic => chosen.extend(covered(acl, topics).map(|name| Acl {
                pattern_type: PatternType::Literal,
                name: name.to_owned(),
                ..acl.clone()
            })),
            ResourceType::Cluster | ResourceType::DelegationToken | ResourceType::User => {}
        }
        if chosen.len() > ACLS_MAX {
            return Err(Failure::Request(format!(
                "the mirrors would need more than {ACLS_MAX} ACLs; create patterns here instead of using --acls"
            )));
        }
    }
    Ok(chosen)
}

/// The names that a pattern covers are adjacent.
fn covered<'a>(acl: &'a Acl, names: &'a BTreeSet<&'a str>) -> impl Iterator<Item = &'a str> {
    let is_wildcard = acl.pattern_type == PatternType::Literal && acl.name == WILDCARD;
    let first = if is_wildcard { "" } else { &acl.name };
    names.range(first..).copied().take_while(|name| acl.covers(name))
}

#[cfg(test)]
mod tests {
    use varve_protocol::acl::{Operation, Resource};

    use super::*;

    /// A final `+` marks a prefix.
    fn reading(name: &str) -> Acl {
        let acl =
            Acl::allow("User:ann", Operation::Read, Resource::topic(name.trim_end_matches('+')));
        Acl { pattern_type: PatternType::ALL[usize::from(name.ends_with('+'))], ..acl }
    }

    #[track_caller]
    fn check(original: Acl, expected: &[Acl]) {
        let chosen = choose_acls(&[original], &["ab", "ac", "b"].into()).unwrap();
        assert_eq!(Vec::from_iter(chosen), expected);
    }

    #[test]
    fn no_copy_covers_another_topic() {
        check(reading("a+"), &[reading("ab"), reading("ac")]);
        check(reading("*"), &[reading("ab"), reading("ac"), reading("b")]);
        check(reading("ac"), &[reading("ac")]);
        check(reading("a"), &[]);
        check(reading("x+"), &[]);
    }

    #[test]
    fn the_fence_and_the_cluster_are_left_out() {
        check(fence_acl("ab"), &[]);
        check(Acl::allow("User:ann", Operation::Alter, Resource::CLUSTER), &[]);
        let group = Acl::allow("User:ann", Operation::Read, Resource::group("billing"));
        check(group.clone(), &[group]);
    }
}
