//! `varve cluster brokers` and `varve cluster maintenance`.

use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use varve_client::{Admin, ConfigChange, ConfigResource, TopicPartition};
use varve_metadata::topic_config::MAINTENANCE;
use varve_server::overview::PartitionOverview;

use super::gather::{Gathered, gather};
use super::health::unknown_broker;
use super::relocate::relocations;
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, confirm, print_json, print_text};
use crate::progress::Progress;
use crate::style::Style;
use crate::table::{Cell, Table};

/// How often a command checks whether the cluster has reached the expected state.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct BrokersArgs {
    #[command(subcommand)]
    command: Option<BrokersCommand>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Subcommand)]
enum BrokersCommand {
    /// Move all replicas of a broker to other brokers
    Drain(DrainArgs),
    /// Remove a stopped broker without replicas from the cluster, and from the voters of the
    /// metadata quorum
    Remove(RemoveArgs),
}

#[derive(Debug, clap::Args)]
struct DrainArgs {
    /// Broker id
    #[arg(value_name = "BROKER")]
    broker: i32,
    /// Print the reassignments without starting them
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the reassignments to finish; varve cluster partitions move-status shows
    /// their progress
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct RemoveArgs {
    /// Broker id
    #[arg(value_name = "BROKER")]
    broker: i32,
    /// Allow an even number of voters, on the way to another odd number
    #[arg(long)]
    allow_even: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// Move the leaderships of a broker to other brokers; its replicas stay in sync, and it gets no
    /// new ones
    #[command(visible_alias = "enable")]
    Enter(EnterArgs),
    /// End the maintenance of a broker; it leads its partitions again within half a minute
    #[command(visible_alias = "disable")]
    Leave(MaintenanceArgs),
    /// Show brokers in maintenance, and the partitions that they still lead
    Status(StatusArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct EnterArgs {
    /// Broker id
    #[arg(value_name = "BROKER")]
    broker: i32,
    /// Do not wait until other brokers lead the partitions
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct MaintenanceArgs {
    /// Broker id
    #[arg(value_name = "BROKER")]
    broker: i32,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// Broker id [default: all brokers]
    #[arg(value_name = "BROKER")]
    broker: Option<i32>,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    arguments: &BrokersArgs,
) -> Result<(), CliError> {
    match &arguments.command {
        None => list(connection, &arguments.output).await,
        Some(BrokersCommand::Drain(arguments)) => drain(connection, arguments).await,
        Some(BrokersCommand::Remove(arguments)) => remove(connection, arguments).await,
    }
}

async fn list(connection: &ConnectionArgs, output: &OutputArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let Gathered { overview, cluster } = gather(&admin).await?;
    let mut table = Table::new([
        "ID",
        "HOST",
        "PORT",
        "RACK",
        "STATE",
        "CONTROLLER",
        "VOTER",
        "LEADS",
        "REPLICAS",
        "IN-SYNC",
        "RELEASE",
    ]);
    let yes = |is: bool| if is { "yes" } else { "no" };
    for (broker, at) in overview.brokers.iter().zip(&cluster.brokers) {
        let count = |is: fn(&PartitionOverview, i32) -> bool| {
            overview.partitions.iter().filter(|one| is(one, broker.id)).count()
        };
        table.row([
            broker.id.into(),
            at.host.clone().into(),
            at.port.into(),
            broker.rack.clone().into(),
            broker.state().into(),
            yes(overview.controller == Some(broker.id)).into(),
            yes(overview.voters.contains(&broker.id)).into(),
            count(|one, id| one.leader == Some(id)).into(),
            count(|one, id| one.replicas.contains(&id)).into(),
            count(|one, id| one.isr.contains(&id)).into(),
            at.release.clone().into(),
        ]);
    }
    table.print(output)
}

async fn drain(connection: &ConnectionArgs, arguments: &DrainArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let id = arguments.broker;
    let overview = gather(&admin).await?.overview;
    if !overview.brokers.iter().any(|broker| broker.id == id) {
        return Err(unknown_broker(id));
    }
    let moves = relocations(&overview, id).map_err(CliError::failed)?;
    let mut table = Table::new(["TOPIC", "PARTITION", "FROM", "TO"]);
    for (partition, to) in &moves {
        table.row([
            partition.topic.clone().into(),
            partition.partition.into(),
            Cell::list(&partition.replicas),
            Cell::list(to),
        ]);
    }
    if arguments.dry_run {
        return table.print(&arguments.output);
    }
    if !arguments.output.is_json() && table.is_empty() {
        return print_text(&format!("broker {id} has no replicas"));
    }
    let reassignments: Vec<_> = moves
        .iter()
        .map(|(from, to)| {
            (TopicPartition::new(from.topic.as_str(), from.partition), Some(to.clone()))
        })
        .collect();
    let results = admin.alter_reassignments(&reassignments).await?;
    table.print(&arguments.output)?;
    let rejected: Vec<String> = results
        .iter()
        .filter_map(|(at, result)| Some(format!("{at}: {}", result.as_ref().err()?)))
        .collect();
    if !rejected.is_empty() {
        return Err(CliError::failed(rejected.join("\n")));
    }
    if arguments.no_wait {
        return Ok(());
    }
    until_moved(&admin, &reassignments).await
}

/// Waits until these reassignments have completed.
pub(super) async fn until_moved(
    admin: &Admin,
    reassignments: &[(TopicPartition, Option<Vec<i32>>)],
) -> Result<(), CliError> {
    let progress = Progress::new("moved", Some(reassignments.len() as u64));
    let mut done = 0;
    loop {
        let moves = admin.list_reassignments().await?;
        let is_moving =
            |(at, _): &&(TopicPartition, _)| moves.iter().any(|one| one.partition == *at);
        let now_done = reassignments.len() - reassignments.iter().filter(is_moving).count();
        progress.add(now_done.saturating_sub(done) as u64);
        done = done.max(now_done);
        if done == reassignments.len() {
            progress.finish();
            return Ok(());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn remove(connection: &ConnectionArgs, arguments: &RemoveArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let id = arguments.broker;
    let question = format!("Remove broker {id} from the cluster? Its id can be used again.");
    confirm(&question, arguments.yes, false)?;
    let overview = gather(&admin).await?.overview;
    let is_dead = overview.brokers.iter().any(|broker| broker.id == id && broker.is_fenced);
    let is_empty = overview.partitions.iter().all(|partition| !partition.replicas.contains(&id));
    // If the broker is alive or has replicas, the request to unregister it fails. In this case, the
    // broker must remain a voter.
    if is_dead && is_empty && overview.voters.contains(&id) {
        admin.remove_voter(id, arguments.allow_even).await?;
        print_text(&format!("broker {id} is no longer a voter of the metadata quorum"))?;
    }
    admin.unregister_broker(id).await?;
    print_text(&format!("broker {id} is removed from the cluster"))
}

pub(super) async fn maintenance(
    connection: &ConnectionArgs,
    command: &MaintenanceCommand,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    match command {
        MaintenanceCommand::Enter(arguments) => enter(&admin, arguments).await,
        MaintenanceCommand::Leave(arguments) => {
            let id = arguments.broker;
            set_maintenance(&admin, id, ConfigChange::delete(MAINTENANCE)).await?;
            print_text(&format!(
                "broker {id} is no longer in maintenance; it leads its partitions again when the \
                 cluster has been stable for a while"
            ))
        }
        MaintenanceCommand::Status(arguments) => status(&admin, arguments).await,
    }
}

async fn set_maintenance(admin: &Admin, id: i32, change: ConfigChange) -> Result<(), CliError> {
    let cluster = admin.describe_all_brokers().await?;
    match cluster.brokers.iter().find(|broker| broker.id == id) {
        None => return Err(unknown_broker(id)),
        Some(broker) if broker.is_fenced => {
            return Err(CliError::failed(format!("broker {id} is down and leads no partitions"))
                .help("start the broker first; it keeps its maintenance mode across restarts"));
        }
        Some(_) => {}
    }
    let changes = [change];
    Ok(admin.alter_config(&ConfigResource::Broker(id), &changes, false).await?)
}

async fn enter(admin: &Admin, arguments: &EnterArgs) -> Result<(), CliError> {
    let id = arguments.broker;
    set_maintenance(admin, id, ConfigChange::set(MAINTENANCE, "true")).await?;
    loop {
        let overview = gather(admin).await?.overview;
        let led: Vec<_> = overview.partitions.iter().filter(|one| one.leader == Some(id)).collect();
        // A partition can move only if it has another in-sync replica. The command does not wait
        // for other partitions.
        let can_move = |one: &&&PartitionOverview| one.isr.iter().any(|member| *member != id);
        let waits = led.iter().filter(can_move).count();
        if waits == 0 || arguments.no_wait {
            let kept = match led.len() - waits {
                0 => String::new(),
                count => {
                    format!("; it still leads {count} partitions without another in-sync replica")
                }
            };
            let still = match waits {
                0 => String::new(),
                count => format!("; {count} partitions are still to be moved"),
            };
            return print_text(&format!("broker {id} is in maintenance{still}{kept}"));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn status(admin: &Admin, arguments: &StatusArgs) -> Result<(), CliError> {
    let overview = gather(admin).await?.overview;
    let wanted = |id: i32| arguments.broker.is_none_or(|wanted| wanted == id);
    if let Some(id) = arguments.broker.filter(|id| overview.brokers.iter().all(|one| one.id != *id))
    {
        return Err(unknown_broker(id));
    }
    let mut table = Table::new(["ID", "MAINTENANCE", "STATE", "LEADS", "SAFE-TO-STOP"]);
    for broker in overview.brokers.iter().filter(|broker| wanted(broker.id)) {
        let leads = overview.partitions.iter().filter(|one| one.leader == Some(broker.id)).count();
        let is_safe = overview.safe_to_stop(broker.id).is_some_and(|verdict| verdict.is_safe());
        // A broker that is down cannot return its configuration.
        let in_maintenance =
            (!broker.is_fenced).then_some(if broker.in_maintenance { "yes" } else { "no" });
        table.row([
            broker.id.into(),
            in_maintenance.into(),
            broker.state().into(),
            leads.into(),
            if is_safe { "yes" } else { "no" }.into(),
        ]);
    }
    if arguments.output.is_json() {
        return print_json(&json!({ "brokers": table.json() }));
    }
    print_text(&table.text(Style::of_stdout()))
}
