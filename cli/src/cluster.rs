//! `varve cluster`: shows and manages a cluster.

mod backups;
mod brokers;
mod bucket_repair;
mod events;
mod health;
mod partitions;
mod upgrade;
mod voters;

pub(crate) use self::events::EventFilter;
use clap::Subcommand;
use serde_json::json;

use super::connection::ConnectionArgs;
use super::exit::CliError;
use super::output::{OutputArgs, print_json, print_text};
use super::style::Style;
use super::table::Table;

/// The commands about the cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the cluster id, the brokers, and the number of topics and partitions
    #[command(visible_alias = "metadata")]
    Info(InfoArgs),
    /// Check the health of the cluster; exit with 10 if there is a problem
    Health(health::HealthArgs),
    /// List the latest elections, changes of in-sync replicas, moves and other changes, with reasons
    Events(events::EventsArgs),
    /// Show the metadata quorum and the lag of its members; add and remove voters
    Quorum(health::QuorumArgs),
    /// Show the brokers with their states and loads; drain, decommission and remove brokers
    Brokers(brokers::BrokersArgs),
    /// List partitions, all or by state; elect leaders, move replicas, show planned moves
    Partitions(Box<partitions::PartitionsArgs>),
    /// Move the leaderships of a broker to other brokers during maintenance
    #[command(subcommand)]
    Maintenance(brokers::MaintenanceCommand),
    /// Check whether a broker can be stopped safely; exit with 10 if not
    SafeToStop(health::SafeToStopArgs),
    /// Show the releases of the brokers, and finalize an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Write, list, verify and repair the backups in the bucket
    #[command(subcommand)]
    Backup(backups::BackupCommand),
    /// Give an empty cluster the topics, records, settings, users and group offsets of a backup, or a running cluster one --topic
    Restore(backups::RestoreArgs),
    /// List, get, set and reset the configuration that all brokers share
    #[command(subcommand)]
    Config(super::config::ClusterConfigCommand),
}

#[derive(Debug, clap::Args)]
pub(crate) struct InfoArgs {
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(
    connection: &ConnectionArgs,
    command: &ClusterCommand,
) -> Result<(), CliError> {
    match command {
        ClusterCommand::Info(arguments) => info(connection, arguments).await,
        ClusterCommand::Health(arguments) => health::health(connection, arguments).await,
        ClusterCommand::Events(arguments) => events::run(connection, arguments).await,
        ClusterCommand::Quorum(arguments) => health::quorum(connection, arguments).await,
        ClusterCommand::Brokers(arguments) => brokers::run(connection, arguments).await,
        ClusterCommand::Partitions(arguments) => partitions::run(connection, arguments).await,
        ClusterCommand::Maintenance(command) => brokers::maintenance(connection, command).await,
        ClusterCommand::SafeToStop(arguments) => health::safe_to_stop(connection, arguments).await,
        ClusterCommand::Upgrade(command) => upgrade::run(connection, command).await,
        ClusterCommand::Backup(command) => backups::run(connection, command).await,
        ClusterCommand::Restore(arguments) => backups::restore(connection, arguments).await,
        ClusterCommand::Config(command) => super::config::run_cluster(connection, command).await,
    }
}

async fn info(connection: &ConnectionArgs, arguments: &InfoArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let cluster = admin.describe_cluster().await?;
    let topics = admin.list_topics().await?;
    let partitions: i32 = topics.iter().map(|topic| topic.partitions).sum();
    let mut brokers = Table::new(["ID", "HOST", "PORT", "RACK", "CONTROLLER"]);
    for broker in &cluster.brokers {
        let is_controller = cluster.controller == Some(broker.id);
        brokers.row([
            broker.id.into(),
            broker.host.clone().into(),
            broker.port.into(),
            broker.rack.clone().into(),
            if is_controller { "yes" } else { "no" }.into(),
        ]);
    }
    if arguments.output.is_json() {
        return print_json(&json!({
            "cluster_id": cluster.cluster_id,
            "controller": cluster.controller,
            "brokers": brokers.json(),
            "topics": topics.len(),
            "partitions": partitions,
        }));
    }
    let style = Style::of_stdout();
    print_text(&format!(
        "{}\nID          {}\nTOPICS      {}\nPARTITIONS  {partitions}\n\n{}\n{}",
        style.bold("CLUSTER"),
        cluster.cluster_id.as_deref().unwrap_or("-"),
        topics.len(),
        style.bold("BROKERS"),
        brokers.text(style),
    ))
}
