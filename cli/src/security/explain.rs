//! `varve security explain` and `varve security denials`.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use varve_client::AclMode;
use varve_client::acl::{AclFilter, Operation, Resource, ResourceType, USER_PREFIX, WILDCARD};
use varve_inspect::timestamp;
use varve_metadata::{Decision, Requester, SecurityImage};

use super::names::{self, Pattern, quoted};
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_note, print_text};
use crate::table::Table;

#[derive(Debug, clap::Args)]
pub(crate) struct ExplainArgs {
    /// The name of a user, or ANONYMOUS
    #[arg(value_name = "USER", value_parser = names::user)]
    name: String,
    /// Such as read or write
    #[arg(value_parser = names::operation)]
    operation: Operation,
    /// topic:NAME, group:NAME, transactional-id:NAME or cluster
    #[arg(value_parser = Pattern::parse)]
    resource: Pattern,
    /// The IP address of the client
    #[arg(long, value_name = "ADDRESS")]
    host: Option<IpAddr>,
    /// A role that the token of the client names
    #[arg(long, value_name = "ROLE")]
    role: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DenialsArgs {
    /// Only those of this user
    #[arg(value_name = "USER", value_parser = names::principal)]
    principal: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Decides with the code of the brokers.
pub(super) async fn explain(
    connection: &ConnectionArgs,
    arguments: &ExplainArgs,
) -> Result<(), CliError> {
    let ExplainArgs { name, operation, resource, host, role } = arguments;
    let admin = connection.admin().await?;
    let described = admin.describe_security(None).await?;
    if described.acl_mode == AclMode::Off {
        return print_text(
            "allowed: ACLs are off, because no listener authenticates or the upgrade is not finalized",
        );
    }
    let mut image = SecurityImage::default();
    for acl in admin.describe_acls(&AclFilter::default()).await? {
        Arc::make_mut(&mut image.acls).set(&acl, true);
    }
    for member in described.members {
        Arc::make_mut(&mut image.roles).entry(member.user).or_default().insert(member.role);
    }
    let principal = format!("{USER_PREFIX}{name}");
    let resource = Resource { kind: resource.kind, name: &resource.name };
    if host.is_none()
        && image.acls.iter().any(|acl| acl.host != WILDCARD && acl.covers(resource.name))
    {
        print_note("Some ACLs apply only to certain addresses. Use --host to include them.");
    }
    let host = host.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let requester = Requester {
        principal: &principal,
        token_roles: role,
        host,
        super_users: &described.super_users,
    };
    let decision = image.decide(&requester, *operation, resource);
    if decision.is_allowed() {
        return print_text(&format!("allowed: {decision}"));
    }
    let words = |principal: &str, operation: Operation, kind: ResourceType, name: &str| {
        format!("{} {operation} {}", quoted(principal), quoted(&format!("{kind}:{name}")))
    };
    let advice = match decision {
        Decision::Acl(acl) => {
            let name = if acl.covers(&format!("{} ", acl.name)) && acl.name != WILDCARD {
                format!("{}*", acl.name)
            } else {
                acl.name.clone()
            };
            format!(
                "to delete this ACL: varve security acl delete --deny {}",
                words(&acl.principal, acl.operation, acl.resource_type, &name)
            )
        }
        // A consumer is denied Describe first, and Read next.
        _ if resource.kind == ResourceType::Group && *operation == Operation::Describe => format!(
            "to allow it: varve security acl allow {}\nto let it consume too: varve security acl allow {}",
            words(&principal, Operation::Describe, resource.kind, resource.name),
            words(&principal, Operation::Read, resource.kind, resource.name)
        ),
        _ => format!(
            "to allow it: varve security acl allow {}",
            words(&principal, *operation, resource.kind, resource.name)
        ),
    };
    print_text(&format!("denied: {decision}\n{advice}"))?;
    if described.acl_mode == AclMode::Report {
        print_note(
            "The broker serves such requests all the same, because security.mode is \"report\".",
        );
    }
    Err(CliError::reported(EXIT_UNHEALTHY))
}

pub(super) async fn denials(
    connection: &ConnectionArgs,
    arguments: &DenialsArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let mut all = Vec::new();
    let mut failure = None;
    for broker in
        admin.describe_cluster().await?.brokers.into_iter().filter(|broker| !broker.is_fenced)
    {
        match admin.describe_security(Some(broker.id)).await {
            Ok(described) => {
                all.extend(described.denials.into_iter().map(|denial| (denial, broker.id)))
            }
            Err(error) => failure = Some(error),
        }
    }
    all.retain(|(denial, _)| {
        arguments.principal.as_ref().is_none_or(|principal| *principal == denial.principal)
    });
    all.sort_by_key(|(denial, _)| denial.time_ms);
    let mut table = Table::new([
        "LAST",
        "COUNT",
        "BROKER",
        "PRINCIPAL",
        "HOST",
        "API",
        "RESULT",
        "ACTION",
        "REASON",
    ]);
    for (denial, broker) in all {
        let time = timestamp::format("%Y-%m-%dT%H:%M:%SZ", denial.time_ms).ok().into();
        let action = denial.action();
        table.row([
            time,
            denial.count.into(),
            broker.into(),
            denial.principal.into(),
            denial.host.into(),
            denial.api.into(),
            denial.result.name().into(),
            action.into(),
            denial.reason.into(),
        ]);
    }
    if failure.is_none() || !table.is_empty() {
        table.print(&arguments.output)?;
    }
    failure.map_or(Ok(()), |error| Err(error.into()))
}
