//! All ACLs of a cluster, and the decision whether they allow an operation.
//!
//! The rules are those of Kafka's `StandardAuthorizer` (KIP-801). A decision takes a few binary
//! searches for each principal of the client, however many ACLs there are.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use varve_protocol::acl::{
    Acl, Operation, PatternType, Permission, Resource, ResourceType, WILDCARD,
};

/// A set of ACLs. Copies share the ACLs of unchanged principals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    /// Invariant: each list is sorted, and not empty.
    by_principal: BTreeMap<Arc<str>, Arc<Vec<Arc<Acl>>>>,
    len: usize,
}

impl Acls {
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// All ACLs, by principal.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.by_principal.values().flat_map(|acls| acls.iter().map(Arc::as_ref))
    }

    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        self.of(&acl.principal).binary_search_by(|other| (**other).cmp(acl)).is_ok()
    }

    /// Adds or removes an ACL.
    pub fn set(&mut self, acl: &Acl, is_present: bool) {
        let acls =
            Arc::make_mut(self.by_principal.entry(acl.principal.as_str().into()).or_default());
        match (acls.binary_search_by(|other| (**other).cmp(acl)), is_present) {
            (Err(index), true) => {
                acls.insert(index, Arc::new(acl.clone()));
                self.len += 1;
            }
            (Ok(index), false) => {
                acls.remove(index);
                self.len -= 1;
            }
            _ => {}
        }
        if acls.is_empty() {
            self.by_principal.remove(acl.principal.as_str());
        }
    }

    /// The ACL that decides for a client with these principals: any that denies, otherwise any that
    /// allows. Without one, the operation is denied.
    pub fn decide<'a>(
        &self,
        principals: impl IntoIterator<Item = &'a str>,
        host: IpAddr,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Option<&Acl> {
        let mut allowing = None;
        for principal in principals {
            for acl in covering(self.of(principal), resource) {
                if !applies(acl, host, operation) {
                    continue;
                }
                if acl.permission == Permission::Deny {
                    return Some(acl);
                }
                allowing = allowing.or(Some(acl));
            }
        }
        allowing
    }

    /// Whether the operation is allowed on at least one name of this type (KIP-679).
    pub fn allow_any<'a>(
        &self,
        principals: impl Iterator<Item = &'a str> + Clone,
        host: IpAddr,
        operation: Operation,
        kind: ResourceType,
    ) -> bool {
        let mut own = principals.clone().flat_map(|principal| self.of(principal));
        own.any(|acl| {
            // Only a denial of the whole pattern covers this name.
            let is_pattern = acl.pattern_type == PatternType::Prefixed || acl.name == WILDCARD;
            let name = &format!("{}{}", acl.name, if is_pattern { "\0" } else { "" });
            let decided = self.decide(principals.clone(), host, operation, Resource { kind, name });
            decided.is_some_and(|acl| acl.permission == Permission::Allow)
        })
    }

    /// The ACLs of all principals that cover a resource, and that allow or deny Read on it.
    pub(crate) fn on_reading<'a>(
        &'a self,
        resource: Resource<'a>,
    ) -> impl Iterator<Item = &'a Acl> {
        let all = self.by_principal.values().flat_map(move |acls| covering(acls, resource));
        all.filter(|acl| matches!(acl.operation, Operation::Read | Operation::All))
    }

    fn of(&self, principal: &str) -> &[Arc<Acl>] {
        self.by_principal.get(principal).map_or(&[], |acls| acls)
    }
}

/// The ACLs of a sorted list whose pattern covers the resource.
fn covering<'a>(acls: &'a [Arc<Acl>], resource: Resource<'_>) -> impl Iterator<Item = &'a Acl> {
    let kind = resource.kind;
    // The ACLs with the last name of this pattern type that is not after `name`.
    let at_or_before = move |pattern_type, name: &[u8]| {
        let end = acls.partition_point(|acl| {
            (acl.resource_type, acl.pattern_type, acl.name.as_bytes()) <= (kind, pattern_type, name)
        });
        let has_type =
            move |acl: &&Arc<Acl>| (acl.resource_type, acl.pattern_type) == (kind, pattern_type);
        let last = acls[..end].last().filter(has_type)?;
        let same =
            acls[..end].iter().rev().take_while(|acl| has_type(acl) && acl.name == last.name);
        Some((last.name.as_bytes(), &acls[end - same.count()..end]))
    };
    let literals = [resource.name, WILDCARD].into_iter().filter_map(move |name| {
        let (found, same) = at_or_before(PatternType::Literal, name.as_bytes())?;
        (found == name.as_bytes()).then_some(same)
    });
    // Other names can stand between the prefixes of a name (KAFKA-14265). Each step shortens `rest`.
    let mut rest = Some(resource.name.as_bytes());
    let prefixes = std::iter::from_fn(move || {
        let name = rest?;
        let (found, same) = at_or_before(PatternType::Prefixed, name)?;
        let common = found.iter().zip(name).take_while(|(left, right)| left == right).count();
        let is_prefix = common == found.len();
        rest = common.checked_sub(usize::from(is_prefix)).map(|length| &name[..length]);
        Some(if is_prefix { same } else { &[] })
    });
    literals.chain(prefixes).flatten().map(Arc::as_ref)
}

fn applies(acl: &Acl, host: IpAddr, operation: Operation) -> bool {
    use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    let is_implied = acl.permission == Permission::Allow
        && matches!(
            (acl.operation, operation),
            (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs)
        );
    (is_implied || acl.operation == operation || acl.operation == All)
        && (acl.host == WILDCARD || covers_host(&acl.host, host) == Some(true))
}

/// Whether an address, or a range such as `10.0.0.0/8`, includes `host`. `None` if it is neither.
#[must_use]
pub fn covers_host(range: &str, host: IpAddr) -> Option<bool> {
    let bits = |address| match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    };
    let (first, length) =
        range.split_once('/').map_or((range, None), |(network, n)| (network, Some(n)));
    let first: IpAddr = first.parse().ok()?;
    let width: u32 = if first.is_ipv4() { 32 } else { 128 };
    let free_bits = width.checked_sub(length.map_or(Ok(width), str::parse).ok()?)?;
    Some((bits(first) ^ bits(host)).checked_shr(free_bits).unwrap_or(0) == 0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 2, 3));

    fn any_acl() -> impl Strategy<Value = Acl> {
        let pattern = (select(&ResourceType::ALL[..2]), select(PatternType::ALL), "[ab*]{1,3}");
        let who = (select(&["User:a", "User:b", "User:*"]), select(&["*", "*", "10.1.2.3", "::1"]));
        let what = (select(&Operation::ALL[..8]), select(Permission::ALL));
        (pattern, who, what).prop_map(|(pattern, (principal, host), (operation, permission))| {
            let (resource_type, pattern_type, name) = pattern;
            let principal = principal.to_owned();
            let host = host.to_owned();
            Acl { resource_type, pattern_type, name, principal, host, operation, permission }
        })
    }

    proptest! {
        #[test]
        fn the_index_decides_like_a_scan(
            all in proptest::collection::vec(any_acl(), 0..150),
            name in "[ab*]{0,4}",
            operation in select(&Operation::ALL[1..8]),
        ) {
            let mut acls = Acls::default();
            all.iter().for_each(|acl| acls.set(acl, true));
            let matching = all.iter().filter(|acl| {
                acl.resource_type == ResourceType::Topic && acl.principal != "User:b" && acl.covers(&name)
                    && applies(acl, HOST, operation)
            });
            let decided = acls.decide(["User:a", "User:*"], HOST, operation, Resource::topic(&name));
            prop_assert_eq!(decided.map(|acl| acl.permission), matching.map(|acl| acl.permission).min());
            all.iter().for_each(|acl| acls.set(acl, false));
            prop_assert_eq!(acls, Acls::default());
        }
    }

    /// Each line is a permission, an operation and a topic. A final `+` marks a prefix.
    fn acls(lines: &[(Permission, Operation, &str)]) -> Acls {
        let mut acls = Acls::default();
        for (permission, operation, name) in lines.iter().copied() {
            let mut acl =
                Acl::allow("User:a", operation, Resource::topic(name.trim_end_matches('+')));
            acl.permission = permission;
            acl.pattern_type = PatternType::ALL[usize::from(name.ends_with('+'))];
            acls.set(&acl, true);
        }
        acls
    }

    #[test]
    fn all_prefixes_count_and_only_allowing_implies_describe() {
        use {Operation::*, Permission::*};
        let acls = acls(&[(Deny, Write, "f+"), (Allow, Alter, "fooa+"), (Allow, Write, "foobar+")]);
        let decide =
            |operation| acls.decide(["User:a"], HOST, operation, Resource::topic("foobar"));
        let decided =
            [Write, Describe, Alter].map(|operation| decide(operation).map(|acl| acl.permission));
        assert_eq!(decided, [Some(Deny), Some(Allow), None]);
    }

    #[test]
    fn some_topic_is_allowed_unless_denials_cover_all_patterns() {
        use {Operation::*, Permission::*};
        let check = |allowed, denied| {
            let acls = acls(&[(Allow, Write, allowed), (Deny, All, denied)]);
            acls.allow_any(["User:a"].into_iter(), HOST, Write, ResourceType::Topic)
        };
        assert!(check("ab", "abc+") && check("ab+", "ab") && check("*", "a+"));
        assert!(!check("ab", "ab") && !check("ab+", "a+") && !check("*", "*"));
    }

    #[test]
    fn hosts_are_compared_as_addresses() {
        let mapped = "::ffff:10.1.2.3".parse().unwrap();
        for range in ["10.1.2.3", "10.0.0.0/8", "0.0.0.0/0", "::ffff:a01:203", "::/0"] {
            assert_eq!([HOST, mapped].map(|host| covers_host(range, host)), [Some(true); 2]);
        }
        let others = ["10.1.2.4", "10.2.0.0/16", "10.0.0.0/33", "broker"];
        assert_eq!(
            others.map(|range| covers_host(range, HOST)),
            [Some(false), Some(false), None, None]
        );
    }
}
