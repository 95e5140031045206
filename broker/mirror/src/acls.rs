//! The ACLs that a cluster takes from the source of its mirrors.

use std::collections::BTreeSet;

use varve_protocol::acl::{Acl, PatternType, ResourceType, WILDCARD};

use crate::fence::fence_acl;

/// The topics of this cluster, as far as the ACLs of one source concern them.
#[derive(Clone, Debug, Default)]
pub struct AclTopics<'a> {
    /// The mirrors that take the ACLs of this source.
    pub mirrored: BTreeSet<&'a str>,
    /// The topics to which the source must neither grant nor deny access.
    pub others: BTreeSet<&'a str>,
}

/// Chooses the ACLs of the mirrored topics, and all of groups and transactional IDs. It leaves out
/// those of the cluster, and the fence.
///
/// A pattern that also covers another topic is replaced with an ACL for each mirror that it covers.
#[must_use]
pub fn choose_acls(originals: &[Acl], topics: &AclTopics<'_>) -> BTreeSet<Acl> {
    let mut chosen = BTreeSet::new();
    for acl in originals {
        match acl.resource_type {
            ResourceType::Group | ResourceType::TransactionalId => drop(chosen.insert(acl.clone())),
            ResourceType::Topic if acl.name != WILDCARD && *acl == fence_acl(&acl.name) => {}
            ResourceType::Topic if covered(acl, &topics.others).next().is_none() => {
                chosen.extend(covered(acl, &topics.mirrored).next().map(|_| acl.clone()));
            }
            ResourceType::Topic => chosen.extend(covered(acl, &topics.mirrored).map(|name| Acl {
                pattern_type: PatternType::Literal,
                name: name.to_owned(),
                ..acl.clone()
            })),
            ResourceType::Cluster | ResourceType::DelegationToken | ResourceType::User => {}
        }
    }
    chosen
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
    fn check(original: Acl, others: &[&str], expected: &[Acl]) {
        let topics =
            AclTopics { mirrored: ["ab", "ac"].into(), others: others.iter().copied().collect() };
        assert_eq!(Vec::from_iter(choose_acls(&[original], &topics)), expected);
    }

    #[test]
    fn no_copy_covers_another_topic() {
        check(reading("a+"), &["b"], &[reading("a+")]);
        check(reading("*"), &[], &[reading("*")]);
        check(reading("a+"), &["aa"], &[reading("ab"), reading("ac")]);
        check(reading("*"), &["b"], &[reading("ab"), reading("ac")]);
        check(reading("b"), &["b"], &[]);
        check(reading("x+"), &[], &[]);
    }

    #[test]
    fn the_fence_and_the_cluster_are_left_out() {
        check(fence_acl("ab"), &[], &[]);
        check(Acl::allow("User:ann", Operation::Alter, Resource::CLUSTER), &[], &[]);
        let group = Acl::allow("User:ann", Operation::Read, Resource::group("billing"));
        check(group.clone(), &[], &[group]);
    }
}
