//! `varve cluster brokers` and `varve cluster maintenance`.

use std::time::Duration;

use clap::Subcommand;
use serde_json::json;
use varve_client::{Admin, ConfigChange, ConfigResource, PlacementChange};
use varve_controller::overview::PartitionOverview;
use varve_inspect::gather::{Gathered, gather};
use varve_metadata::topic_config::MAINTENANCE;

use super::health::{complete_overview, unknown_broker};
use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::moves::{MoveOptions, follow};
use crate::output::{OutputArgs, print_json, print_note, print_text};
use crate::style::Style;
use crate::table::Table;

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
    /// Move all replicas of a broker to other brokers, and give it no new ones
    Drain(DrainArgs),
    /// Drain a broker, replace its vote, stop it, and remove it from the cluster for good
    Decommission(DecommissionArgs),
    /// Take a drain or an unfinished decommission back
    Recommission(BrokerArgs),
    /// Remove a stopped broker without replicas from the cluster, and from the voters of the
    /// metadata quorum
    Remove(RemoveArgs),
}

#[derive(Debug, clap::Args)]
struct DrainArgs {
    /// Broker id
    #[arg(value_name = "BROKER")]
    broker: i32,
    /// Accept that partitions end up in fewer racks
    #[arg(long)]
    allow_fewer_racks: bool,
    #[command(flatten)]
    options: MoveOptions,
}

#[derive(Debug, clap::Args)]
struct DecommissionArgs {
    #[command(flatten)]
    drain: DrainArgs,
    /// Do not ask for confirmation on a terminal
    #[arg(short, long)]
    yes: bool,
}

#[derive(Debug, clap::Args)]
struct RemoveArgs {
    /// Broker id
    #[arg(value_name = "BROKER")]
    broker: i32,
    /// Allow an even number of voters, on the way to another odd number
    #[arg(long)]
    allow_even: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MaintenanceCommand {
    /// Move the leaderships of a broker to other brokers; its replicas stay in sync, and it gets no
    /// new ones
    #[command(visible_alias = "enable")]
    Enter(EnterArgs),
    /// End the maintenance of a broker; it leads its partitions again within half a minute
    #[command(visible_alias = "disable")]
    Leave(BrokerArgs),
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
pub(crate) struct BrokerArgs {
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
        Some(BrokersCommand::Decommission(arguments)) => decommission(connection, arguments).await,
        Some(BrokersCommand::Recommission(BrokerArgs { broker })) => {
            let change = PlacementChange::Recommission { broker: *broker };
            connection.admin().await?.alter_placement(change, false).await?;
            print_text(&format!("broker {broker} gets replicas again"))
        }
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
            let count = overview.partitions.iter().filter(|one| is(one, broker.id)).count();
            (!overview.has_hidden_topics()).then_some(count)
        };
        table.row([
            broker.id.into(),
            at.host.clone().into(),
            at.port.into(),
            broker.rack.clone().into(),
            broker.status().name().into(),
            yes(overview.controller == Some(broker.id)).into(),
            (!overview.voters.is_empty()).then(|| yes(overview.voters.contains(&broker.id))).into(),
            count(|one, id| one.leader == Some(id)).into(),
            count(|one, id| one.replicas.contains(&id)).into(),
            count(|one, id| one.isr.contains(&id)).into(),
            at.release.clone().into(),
        ]);
    }
    if overview.has_hidden_topics() {
        print_note("replicas are not counted, because you may not describe some topics");
    }
    table.print(output)
}

async fn drain(connection: &ConnectionArgs, arguments: &DrainArgs) -> Result<(), CliError> {
    let DrainArgs { broker, allow_fewer_racks, ref options } = *arguments;
    let admin = connection.admin().await?;
    if !options.request(&admin, PlacementChange::Drain { broker, allow_fewer_racks }).await? {
        return Ok(());
    }
    let is_done = async |running, planned| {
        if running + planned > 0 {
            return Ok(false);
        }
        let overview = complete_overview(&admin).await?;
        let is_empty = overview.partitions.iter().all(|one| !one.replicas.contains(&broker));
        Ok(!is_still_drained(&admin, broker).await? || is_empty)
    };
    follow(&admin, |_, replicas| replicas.contains(&broker), is_done).await?;
    print_result(&options.output, &format!("broker {broker} has no replicas"))
}

async fn decommission(
    connection: &ConnectionArgs,
    arguments: &DecommissionArgs,
) -> Result<(), CliError> {
    let DrainArgs { broker, allow_fewer_racks, ref options } = arguments.drain;
    let admin = connection.admin().await?;
    let question =
        format!("Decommission broker {broker}? Its data directory cannot be used again.");
    let confirm = ConfirmArgs { yes: arguments.yes, dry_run: options.dry_run };
    Confirmation::new(question, Risk::Named)
        .ask_unless_dry_run(connection, &admin, confirm)
        .await?;
    if !options.request(&admin, PlacementChange::Decommission { broker, allow_fewer_racks }).await?
    {
        return Ok(());
    }
    let is_done = async |_, _| Ok(!is_still_drained(&admin, broker).await?);
    follow(&admin, |_, replicas| replicas.contains(&broker), is_done).await?;
    print_result(&options.output, &format!("broker {broker} is removed from the cluster"))
}

/// False once the broker is removed. Fails if another command has taken the drain back.
async fn is_still_drained(admin: &Admin, id: i32) -> Result<bool, CliError> {
    match admin.describe_current_brokers().await?.brokers.iter().find(|broker| broker.id == id) {
        Some(broker) if !broker.is_drained => {
            Err(CliError::failed(format!("broker {id} was recommissioned in the meantime")))
        }
        found => Ok(found.is_some()),
    }
}

/// With JSON, the plan is the only output.
fn print_result(output: &OutputArgs, text: &str) -> Result<(), CliError> {
    if output.is_json() { Ok(()) } else { print_text(text) }
}

async fn remove(connection: &ConnectionArgs, arguments: &RemoveArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let id = arguments.broker;
    let question = format!("Remove broker {id} from the cluster? Its id can be used again.");
    Confirmation::new(question, Risk::Named).ask(connection, &admin, arguments.confirm).await?;
    let overview = complete_overview(&admin).await?;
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
    if arguments.no_wait && gather(admin).await?.overview.has_hidden_topics() {
        return print_text(&format!("broker {id} is in maintenance"));
    }
    loop {
        let overview = complete_overview(admin).await?;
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
    let overview = complete_overview(admin).await?;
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
            broker.status().name().into(),
            leads.into(),
            if is_safe { "yes" } else { "no" }.into(),
        ]);
    }
    if arguments.output.is_json() {
        return print_json(&json!({ "brokers": table.json() }));
    }
    print_text(&table.text(Style::of_stdout()))
}
