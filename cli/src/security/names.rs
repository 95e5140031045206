//! Principals, operations and resources, as the command line writes them.

use varve_client::acl::{
    Acl, CLUSTER_NAME, Operation, PatternType, ROLE_PREFIX, ResourceType, USER_PREFIX, WILDCARD,
};

/// The resources of an ACL, such as `topic:orders`, `group:billing.*` or `cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    pub(super) kind: ResourceType,
    pub(super) pattern_type: PatternType,
    pub(super) name: String,
}

impl Pattern {
    /// A `*` at the end makes the rest a prefix.
    pub(super) fn new(kind: ResourceType, name: &str) -> Self {
        match name.strip_suffix(WILDCARD).filter(|prefix| !prefix.is_empty()) {
            Some(prefix) => {
                Self { kind, pattern_type: PatternType::Prefixed, name: prefix.to_owned() }
            }
            None => Self { kind, pattern_type: PatternType::Literal, name: name.to_owned() },
        }
    }

    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let (kind, name) = text.split_once(':').unwrap_or((text, ""));
        match find(ResourceType::ALL, kind, ResourceType::name) {
            Some(ResourceType::Cluster) if ["", CLUSTER_NAME].contains(&name) => {
                Ok(Self::new(ResourceType::Cluster, CLUSTER_NAME))
            }
            Some(kind) if kind != ResourceType::Cluster && !name.is_empty() => {
                Ok(Self::new(kind, name))
            }
            _ => Err("expected topic:NAME, group:NAME, transactional-id:NAME or cluster"),
        }
    }

    pub(super) fn allow(&self, principal: &str, operation: Operation) -> Acl {
        let Self { kind, pattern_type, name } = self.clone();
        Acl {
            resource_type: kind,
            pattern_type,
            name,
            principal: principal.to_owned(),
            operation,
            ..Acl::default()
        }
    }
}

/// Reads `billing`, `User:billing`, `role:analysts` or `Group:analysts`.
pub(super) fn principal(text: &str) -> Result<String, &'static str> {
    let (prefix, name) = match text.split_once(':') {
        Some(("User" | "user", name)) => (USER_PREFIX, name),
        Some(("Group" | "group" | "Role" | "role", name)) => (ROLE_PREFIX, name),
        _ => (USER_PREFIX, text),
    };
    match name {
        "" => Err("the name is empty"),
        // The subject of a certificate has commas too.
        _ if name.contains(',') && !name.contains('=') => Err("expected one name, not a list"),
        _ => Ok([prefix, name].concat()),
    }
}

/// Reads `billing` or `User:billing`.
pub(super) fn user(text: &str) -> Result<String, &'static str> {
    principal(text)?
        .strip_prefix(USER_PREFIX)
        .map(str::to_owned)
        .ok_or("expected a user, not a role")
}

pub(super) fn operation(text: &str) -> Result<Operation, &'static str> {
    find(Operation::ALL, text, Operation::name).ok_or(
        "expected read, write, create, delete, alter, describe, describe-configs, alter-configs, \
         cluster-action, idempotent-write or all",
    )
}

/// Quotes a word for a shell, if it needs that.
pub(super) fn quoted(word: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "-_.,:/=@+".contains(character);
    if word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

/// Ignores case, `-` and `_`.
fn find<T: Copy>(all: &[T], text: &str, name: fn(T) -> &'static str) -> Option<T> {
    let text = text.replace(['-', '_'], "");
    all.iter().copied().find(|variant| name(*variant).eq_ignore_ascii_case(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acls_are_read_as_they_are_printed() {
        for (words, expected) in [
            (["ann", "read", "topic:a.*"], "Allow User:ann Read on Topic:a.*"),
            (
                ["role:ops", "alter-configs", "cluster"],
                "Allow Group:ops AlterConfigs on Cluster:kafka-cluster",
            ),
            (
                ["User:a:b", "Write", "TransactionalId:*"],
                "Allow User:a:b Write on TransactionalId:*",
            ),
        ] {
            let acl = Pattern::parse(words[2])
                .unwrap()
                .allow(&principal(words[0]).unwrap(), operation(words[1]).unwrap());
            assert_eq!(acl.to_string(), expected);
        }
        assert_eq!(Pattern::parse("topic:*").unwrap().pattern_type, PatternType::Literal);
        assert!(Pattern::parse("orders").is_err() && Pattern::parse("topic:").is_err());
    }
}
