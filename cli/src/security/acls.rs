//! `varve security grant` and `varve security acl`.

use std::net::Ipv4Addr;

use varve_client::Admin;
use varve_client::acl::{
    ANONYMOUS, ANY_USER, Acl, AclFilter, Operation, PatternFilter, PatternType, Permission,
    Resource, ResourceType, WILDCARD,
};
use varve_metadata::covers_host;

use super::names::{self, Pattern};
use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_note, print_text};
use crate::table::Table;

#[derive(Debug, clap::Args)]
pub(crate) struct GrantArgs {
    /// A user, or role:NAME
    #[arg(value_parser = names::principal)]
    principal: String,
    #[command(flatten)]
    rights: Rights,
}

/// What an application needs.
#[derive(Debug, clap::Args)]
pub(crate) struct Rights {
    /// May write to these topics; a * at the end stands for any ending
    #[arg(long, value_name = "TOPIC", value_delimiter = ',')]
    produce: Vec<String>,
    /// May read these topics, in the groups NAME and NAME.* (its own name)
    #[arg(long, value_name = "TOPIC", value_delimiter = ',')]
    consume: Vec<String>,
    /// May use this consumer group instead
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// May use the transactional ids NAME and NAME.*
    #[arg(long)]
    transactions: bool,
    /// May describe the cluster, all topics and all groups, as Prometheus needs
    #[arg(long)]
    monitor: bool,
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum AclCommand {
    /// Allow operations
    Allow(RuleArgs),
    /// Deny operations, whatever other ACLs allow
    Deny(RuleArgs),
    /// List ACLs
    List {
        /// Only those of this user, or of role:NAME
        #[arg(value_parser = names::principal)]
        principal: Option<String>,
        /// Only those that cover this resource, such as topic:orders
        #[arg(long, value_parser = Pattern::parse)]
        resource: Option<Pattern>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Delete the ACLs of a user or a role, allowing and denying ones
    Delete {
        /// A user, or role:NAME
        #[arg(value_parser = names::principal)]
        principal: String,
        /// Only those with this operation
        #[arg(value_parser = names::operation)]
        operation: Option<Operation>,
        /// Only those with exactly this resource or pattern
        #[arg(value_parser = Pattern::parse)]
        resource: Option<Pattern>,
        /// Only those that deny
        #[arg(long)]
        deny: bool,
        /// Only those with exactly this address or range
        #[arg(long, value_name = "ADDRESS")]
        host: Option<String>,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct RuleArgs {
    /// A user, role:NAME, or * for all users and anonymous clients
    #[arg(value_parser = names::principal)]
    principal: String,
    /// Operations, separated by commas, such as read,describe-configs
    #[arg(value_parser = parse_operations)]
    operations: Box<[Operation]>,
    /// topic:NAME, group:NAME, transactional-id:NAME or cluster; a * at the end stands for any ending
    #[arg(value_parser = Pattern::parse)]
    resource: Pattern,
    /// Only from this IP address, or from a range such as 10.0.0.0/8
    #[arg(long, value_name = "ADDRESS", default_value = WILDCARD)]
    host: String,
}

impl Rights {
    pub(super) fn acls(&self, principal: &str) -> Result<Vec<Acl>, CliError> {
        let name = principal.split_once(':').unwrap_or_default().1;
        let needs_groups = self.group.is_empty() && !self.consume.is_empty();
        if (needs_groups || self.transactions) && name.ends_with(WILDCARD) {
            return Err(CliError::usage(format!(
                "{principal} has no groups or transactional ids of its own"
            ))
            .help("name them with --group, or use varve security acl allow"));
        }
        let own = [name.to_owned(), format!("{name}.*")];
        let monitored = |name: &str| Vec::from_iter(self.monitor.then(|| name.to_owned()));
        let cluster = monitored(Resource::CLUSTER.name);
        let all = monitored(WILDCARD);
        let rights = [
            (Operation::Write, ResourceType::Topic, &self.produce[..]),
            (Operation::Read, ResourceType::Topic, &self.consume),
            (Operation::Read, ResourceType::Group, if needs_groups { &own } else { &self.group }),
            (
                Operation::Write,
                ResourceType::TransactionalId,
                if self.transactions { &own } else { &[] },
            ),
            (Operation::Describe, ResourceType::Cluster, &cluster),
            (Operation::Describe, ResourceType::Topic, &all),
            (Operation::Describe, ResourceType::Group, &all),
        ];
        let acls = rights.into_iter().flat_map(|(operation, kind, names)| {
            names.iter().map(move |name| Pattern::new(kind, name).allow(principal, operation))
        });
        acls.map(checked).collect()
    }
}

pub(super) async fn grant(
    connection: &ConnectionArgs,
    arguments: &GrantArgs,
) -> Result<(), CliError> {
    let acls = arguments.rights.acls(&arguments.principal)?;
    if acls.is_empty() {
        return Err(CliError::usage("nothing to grant")
            .help("use --produce, --consume, --group, --transactions or --monitor"));
    }
    create_and_print(connection, &acls).await
}

pub(super) async fn run(connection: &ConnectionArgs, command: &AclCommand) -> Result<(), CliError> {
    match command {
        AclCommand::Allow(rule) => {
            create_and_print(connection, &rule.acls(Permission::Allow)?).await
        }
        AclCommand::Deny(rule) => create_and_print(connection, &rule.acls(Permission::Deny)?).await,
        AclCommand::List { principal, resource, output } => {
            let mut filter =
                AclFilter { principal: principal.clone(), ..filter_of(resource.as_ref()) };
            filter.pattern =
                if resource.is_some() { PatternFilter::Match } else { PatternFilter::Any };
            let mut table = Table::new([
                "PRINCIPAL",
                "PERMISSION",
                "OPERATION",
                "TYPE",
                "PATTERN",
                "NAME",
                "HOST",
            ]);
            let mut acls = connection.admin().await?.describe_acls(&filter).await?;
            acls.sort_by(|left, right| left.principal.cmp(&right.principal));
            for Acl { resource_type, pattern_type, name, principal, host, operation, permission } in
                acls
            {
                let kind = resource_type.name().into();
                let pattern = pattern_type.name().into();
                table.row([
                    principal.into(),
                    permission.name().into(),
                    operation.name().into(),
                    kind,
                    pattern,
                    name.into(),
                    host.into(),
                ]);
            }
            table.print(output)
        }
        AclCommand::Delete { principal, operation, resource, deny, host, confirm } => {
            let principal = Some(principal.clone());
            let permission = deny.then_some(Permission::Deny);
            let filter = AclFilter {
                principal,
                operation: *operation,
                permission,
                host: host.clone(),
                ..filter_of(resource.as_ref())
            };
            let admin = connection.admin().await?;
            let found = admin.describe_acls(&filter).await?;
            if found.is_empty() {
                return Err(
                    CliError::failed("no ACL matches").help("list them: varve security acl list")
                );
            }
            let question = format!("{}\nDelete these ACLs?", lines("", &found));
            Confirmation::new(question, Risk::wide_if(resource.is_none()))
                .ask(connection, &admin, *confirm)
                .await?;
            print_text(&lines("deleted: ", &admin.delete_acls(&[filter]).await?))
        }
    }
}

impl RuleArgs {
    fn acls(&self, permission: Permission) -> Result<Vec<Acl>, CliError> {
        let acl = |operation: &Operation| Acl {
            permission,
            host: self.host.clone(),
            ..self.resource.allow(&self.principal, *operation)
        };
        self.operations.iter().map(acl).map(checked).collect()
    }
}

/// Brokers accept ACLs that never match, as Kafka does. A denial of that kind would protect nothing.
fn checked(acl: Acl) -> Result<Acl, CliError> {
    let is_topic = |name: &str| {
        name.chars().all(|character| character.is_ascii_alphanumeric() || "._-".contains(character))
    };
    let is_wildcard = acl.pattern_type == PatternType::Literal && acl.name == WILDCARD;
    let problem = match () {
        () if acl.operation != Operation::All
            && !acl.resource_type.operations().contains(&acl.operation) =>
        {
            "this type of resource does not have the operation"
        }
        () if acl.name.is_empty() => "the name is empty",
        () if acl.host != WILDCARD
            && covers_host(&acl.host, Ipv4Addr::UNSPECIFIED.into()).is_none() =>
        {
            "the host must be an IP address or a range"
        }
        () if acl.resource_type == ResourceType::Topic && !is_wildcard && !is_topic(&acl.name) => {
            "no topic can have this name; a * can only be at the end"
        }
        () if acl.principal.contains(WILDCARD)
            && acl.principal != ANY_USER
            && !acl.principal.contains('=') =>
        {
            "principals have no patterns; use a role"
        }
        () => return Ok(acl),
    };
    Err(CliError::usage(format!("the ACL \"{acl}\" would never match: {problem}")))
}

async fn create_and_print(connection: &ConnectionArgs, acls: &[Acl]) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    admin.create_acls(acls).await?;
    print_text(&lines("created: ", acls))?;
    if acls.iter().any(|acl| {
        acl.permission == Permission::Allow && [ANY_USER, ANONYMOUS].contains(&&*acl.principal)
    }) {
        print_note("This also applies to the clients of listeners without authentication.");
    }
    note_missing_topics(&admin, acls).await;
    Ok(())
}

pub(super) async fn note_missing_topics(admin: &Admin, acls: &[Acl]) {
    let Ok(topics) = admin.list_topics().await else { return };
    let named = acls.iter().filter(|acl| {
        acl.resource_type == ResourceType::Topic && acl.pattern_type == PatternType::Literal
    });
    let mut missing: Vec<_> = named
        .filter(|acl| !topics.iter().any(|topic| acl.covers(&topic.name)) && acl.name != WILDCARD)
        .map(|acl| &*acl.name)
        .collect();
    missing.sort_unstable();
    missing.dedup();
    if !missing.is_empty() {
        print_note(&format!(
            "Not all topics exist yet. Create them: varve topic create {}",
            missing.join(" ")
        ));
    }
}

pub(super) fn lines(prefix: &str, acls: &[Acl]) -> String {
    acls.iter().map(|acl| format!("{prefix}{acl}")).collect::<Vec<_>>().join("\n")
}

fn filter_of(resource: Option<&Pattern>) -> AclFilter {
    resource.cloned().map_or_else(AclFilter::default, |Pattern { kind, pattern_type, name }| {
        AclFilter {
            resource_type: Some(kind),
            pattern: PatternFilter::Only(pattern_type),
            name: Some(name),
            ..AclFilter::default()
        }
    })
}

fn parse_operations(text: &str) -> Result<Box<[Operation]>, &'static str> {
    text.split(',').map(names::operation).collect()
}
