//! `varve group`: lists, describes and deletes consumer groups, and changes their committed
//! offsets.

mod describe;
mod seek;

use clap::Subcommand;
use regex::Regex;
use varve_client::{Admin, TopicPartition};

use super::connection::ConnectionArgs;
use super::exit::{CliError, EXIT_FAILED};
use super::output::{OutputArgs, confirm};
use super::table::{Cell, Table};

/// The commands about consumer groups.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Describe groups: state, members, committed offsets and lag
    #[command(visible_alias = "info")]
    Describe(describe::DescribeArgs),
    /// Change the committed offsets of a group without members
    Seek(seek::SeekArgs),
    /// Delete groups and their committed offsets
    Delete(DeleteArgs),
    /// Delete the committed offsets of a group for some topics
    OffsetDelete(OffsetDeleteArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Only groups in these states, such as Stable,Empty
    #[arg(short, long, value_delimiter = ',', value_name = "LIST")]
    states: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// Group ids
    #[arg(required = true, value_name = "GROUP")]
    groups: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct OffsetDeleteArgs {
    /// Group id
    #[arg(value_name = "GROUP")]
    group: String,
    /// Topic, or partitions of it as TOPIC:PARTITION,PARTITION
    #[arg(short, long = "topic", required = true, value_name = "TOPIC[:LIST]")]
    topics: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(
    connection: &ConnectionArgs,
    command: &GroupCommand,
) -> Result<(), CliError> {
    match command {
        GroupCommand::List(arguments) => list(connection, arguments).await,
        GroupCommand::Describe(arguments) => describe::describe(connection, arguments).await,
        GroupCommand::Seek(arguments) => seek::seek(connection, arguments).await,
        GroupCommand::Delete(arguments) => delete(connection, arguments).await,
        GroupCommand::OffsetDelete(arguments) => offset_delete(connection, arguments).await,
    }
}

async fn list(connection: &ConnectionArgs, arguments: &ListArgs) -> Result<(), CliError> {
    let admin = connection.connect_within(describe::API_TIMEOUT).await?.admin();
    let states: Vec<&str> = arguments.states.iter().map(String::as_str).collect();
    let coordinators = coordinators(&admin).await;
    let mut groups = admin.list_groups(&states, &[]).await?;
    let completeness = check_complete(&admin, &coordinators).await;
    groups.sort_by(|left, right| left.group.cmp(&right.group));
    let mut table = Table::new(["BROKER", "GROUP", "STATE"]);
    for group in groups {
        table.row([group.coordinator.into(), group.group.into(), group.state.into()]);
    }
    table.print(&arguments.output).and(completeness)
}

/// The leaders of the partitions that store groups. Empty if the user may not describe them.
async fn coordinators(admin: &Admin) -> Vec<Option<i32>> {
    let described = admin.describe_topic("__consumer_offsets").await.into_iter();
    described.flat_map(|topic| topic.partitions).map(|partition| partition.leader).collect()
}

/// Each broker lists only the groups that it coordinates. So a list is complete only if each
/// partition had the same leader before and after it.
async fn check_complete(admin: &Admin, before: &[Option<i32>]) -> Result<(), CliError> {
    if before.is_empty() || (!before.contains(&None) && coordinators(admin).await == before) {
        return Ok(());
    }
    Err(CliError::failed("groups may be missing, because coordinators are down or have just moved")
        .help("try again, or run varve why slow"))
}

async fn delete(connection: &ConnectionArgs, arguments: &DeleteArgs) -> Result<(), CliError> {
    let question = format!(
        "Delete these groups and their committed offsets: {}?",
        arguments.groups.join(", ")
    );
    confirm(&question, arguments.yes, false)?;
    let admin = connection.admin().await?;
    let groups: Vec<&str> = arguments.groups.iter().map(String::as_str).collect();
    let mut table = Table::new(["GROUP", "STATUS"]);
    let mut has_failed = false;
    for (group, result) in admin.delete_groups(&groups).await? {
        has_failed |= result.is_err();
        table.row([group.into(), Cell::status(result)]);
    }
    table.print(&arguments.output)?;
    if has_failed { Err(CliError::reported(EXIT_FAILED)) } else { Ok(()) }
}

async fn offset_delete(
    connection: &ConnectionArgs,
    arguments: &OffsetDeleteArgs,
) -> Result<(), CliError> {
    let form = Regex::new(r"^([^:]+)(?::([0-9,]+))?$").map_err(CliError::failed)?;
    let admin = connection.admin().await?;
    let committed = admin.list_group_offsets(&arguments.group, None).await?;
    let mut partitions = Vec::new();
    for word in &arguments.topics {
        let parts = form.captures(word).ok_or_else(|| {
            CliError::usage(format!(
                "{word:?}: invalid format, expected TOPIC or TOPIC:PARTITION,…"
            ))
        })?;
        let topic = &parts[1];
        match parts.get(2) {
            Some(list) => {
                for number in list.as_str().split(',').filter(|number| !number.is_empty()) {
                    let number = number
                        .parse()
                        .map_err(|_| CliError::usage(format!("invalid partition {number}")))?;
                    partitions.push(TopicPartition::new(topic, number));
                }
            }
            None => partitions.extend(
                committed.iter().map(|(at, _)| at).filter(|at| *at.topic == *topic).cloned(),
            ),
        }
    }
    let mut table = Table::new(["TOPIC", "PARTITION", "STATUS"]);
    let mut has_failed = false;
    let results = admin.delete_group_offsets(&arguments.group, &partitions).await?;
    for (at, result) in results {
        has_failed |= result.is_err();
        table.row([at.topic.to_string().into(), at.partition.into(), Cell::status(result)]);
    }
    table.print(&arguments.output)?;
    if has_failed { Err(CliError::reported(EXIT_FAILED)) } else { Ok(()) }
}
