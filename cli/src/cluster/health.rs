//! `varve cluster health`, `safe-to-stop` and `quorum`.

use std::time::Duration;

use serde_json::json;
use varve_client::{Admin, Client, ConnectError, FaultyBroker, QuorumMember};
use varve_controller::overview::{ClusterHealth, ClusterOverview, STOP_PERMIT_MS};
use varve_inspect::gather::{RESPONSE_TIMEOUT, describe_brokers, gather};
use varve_inspect::units::span;

use super::voters::{self, VoterCommand};
use crate::connection::{ConnectionArgs, connect_failed};
use crate::exit::{CliError, EXIT_UNHEALTHY};
use crate::output::{OutputArgs, print_json, print_text};
use crate::style::Style;
use crate::table::{Table, list_of};

/// How often `--watch` checks the cluster.
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// Timeout for the response of each broker when the quorum has no leader.
const LOST_QUORUM_TIMEOUT: Duration = Duration::from_millis(400);
/// Maximum number of partition names in a list. Further names are omitted.
const NAMES_MAX: usize = 8;

#[derive(Debug, clap::Args)]
pub(crate) struct HealthArgs {
    /// Check every second, and print changes
    #[arg(short, long)]
    watch: bool,
    /// With --watch: exit as soon as the cluster is healthy
    #[arg(short, long)]
    exit_when_healthy: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SafeToStopArgs {
    /// Broker id
    #[arg(value_name = "BROKER")]
    broker: i32,
    /// If it is safe, take a permit. Until the broker restarts, but for ten minutes at most, other
    /// brokers are checked as if this one were down, and those in other racks get no permit
    #[arg(long)]
    permit: bool,
    /// Return the permit without stopping the broker
    #[arg(long, conflicts_with = "permit")]
    release: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct QuorumArgs {
    #[command(flatten)]
    output: OutputArgs,
    #[command(subcommand)]
    command: Option<VoterCommand>,
}

/// Prints the health of the cluster. Exits with 10 if there is a problem, unless an option says to
/// wait.
pub(super) async fn health(
    connection: &ConnectionArgs,
    arguments: &HealthArgs,
) -> Result<(), CliError> {
    let admin = connect_for_health(connection, arguments).await?;
    let mut printed: Option<ClusterHealth> = None;
    loop {
        let health = gather(&admin).await?.overview.health();
        if printed.as_ref() != Some(&health) {
            print_health(&health, &arguments.output)?;
        }
        let is_healthy = health.is_healthy();
        printed = Some(health);
        if is_healthy && (arguments.exit_when_healthy || !arguments.watch) {
            return Ok(());
        }
        if !arguments.watch && !arguments.exit_when_healthy {
            return Err(CliError::reported(EXIT_UNHEALTHY));
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

/// Brokers that serve no clients are a result of the check, not its failure.
async fn connect_for_health(
    connection: &ConnectionArgs,
    arguments: &HealthArgs,
) -> Result<Admin, CliError> {
    let target = connection.target()?;
    let mut printed = None;
    loop {
        match Client::with_config(target.config.clone()).await {
            Ok(client) => return Ok(client.admin()),
            Err(ConnectError::BrokerFaults { faulty, .. }) => {
                if printed.as_ref() != Some(&faulty) {
                    print_faults(&faulty, &arguments.output)?;
                }
                printed = Some(faulty);
            }
            // The operator restarts the brokers.
            Err(error) if printed.is_some() && error.is_retriable() => {}
            Err(error) => return Err(connect_failed(&error, &target)),
        }
        if !arguments.watch && !arguments.exit_when_healthy {
            return Err(CliError::reported(EXIT_UNHEALTHY));
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

/// The controller and the partitions are unknown, so it omits them.
fn print_faults(faulty: &[FaultyBroker], output: &OutputArgs) -> Result<(), CliError> {
    const WARNING: &str = "nothing else was checked, because none of the given brokers serves \
                           clients; repair their disks and restart them, or give other brokers";
    let reasons: Vec<_> = faulty.iter().map(ToString::to_string).collect();
    if output.is_json() {
        return print_json(&json!({"healthy": false, "reasons": reasons, "warnings": [WARNING]}));
    }
    let style = Style::of_stdout();
    print_text(&format!(
        "{}\nHEALTHY           {}\nREASONS           {}\nWARNING           {WARNING}",
        style.bold("CLUSTER HEALTH"),
        style.error("no"),
        reasons.join("; "),
    ))
}

fn print_health(health: &ClusterHealth, output: &OutputArgs) -> Result<(), CliError> {
    if output.is_json() {
        return print_json(&health.json());
    }
    let style = Style::of_stdout();
    let verdict = if health.is_healthy() { style.success("yes") } else { style.error("no") };
    let controller = health.controller.map_or("-".to_owned(), |id| id.to_string());
    let mut text = format!(
        "{}\nHEALTHY           {verdict}\nREASONS           {}\nCONTROLLER        {controller}\n\
         NODES-DOWN        {}\nIN-MAINTENANCE    {}\nLEADERLESS        {}\nUNAVAILABLE       {}\n\
         UNDER-REPLICATED  {}\nUNDER-MIN-ISR     {}",
        style.bold("CLUSTER HEALTH"),
        if health.is_healthy() { "-".to_owned() } else { health.reasons().join("; ") },
        list_of(&health.nodes_down),
        list_of(&health.in_maintenance),
        names(&health.leaderless),
        names(&health.unavailable),
        names(&health.under_replicated),
        names(&health.under_min_isr),
    );
    for warning in &health.warnings {
        text.push_str(&format!("\nWARNING           {warning}"));
    }
    if health.leaderless.len().max(health.under_replicated.len()) > NAMES_MAX {
        text.push_str(
            "\n\nTo list all of them: varve cluster partitions --leaderless (--under-replicated)",
        );
    }
    print_text(&text)
}

fn names(partitions: &[String]) -> String {
    let names = partitions.iter().take(NAMES_MAX).cloned().collect::<Vec<_>>().join(" ");
    match partitions.len() {
        0..=NAMES_MAX => format!("[{names}]"),
        count => format!("[{names} …] ({count})"),
    }
}

/// Prints whether a broker can be stopped safely. Exits with 10 if not.
pub(super) async fn safe_to_stop(
    connection: &ConnectionArgs,
    arguments: &SafeToStopArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let id = arguments.broker;
    if arguments.release {
        admin.alter_stop_permit(id, false).await?;
        return print_text(&format!("broker {id} has no permit to stop"));
    }
    // For a permit, the controller checks all partitions.
    let overview = match arguments.permit {
        true => gather(&admin).await?.overview,
        false => complete_overview(&admin).await?,
    };
    let Some(mut verdict) = overview.safe_to_stop(id) else {
        return Err(unknown_broker(id));
    };
    if arguments.permit && verdict.is_safe() {
        // Only the controller knows about permits that others have requested at the same time.
        verdict.reasons = admin.alter_stop_permit(id, true).await?;
    }
    if arguments.output.is_json() {
        print_json(&verdict.json())?;
    } else if verdict.is_safe() && arguments.permit {
        print_text(&format!("broker {id} has a permit to stop, for {}", span(STOP_PERMIT_MS)))?;
    } else if verdict.is_safe() {
        print_text(&format!(
            "broker {id} can be stopped: all its partitions keep enough in-sync replicas"
        ))?;
    } else {
        let mut text =
            format!("broker {id} cannot be stopped safely: {}", verdict.reasons.join("; "));
        if !verdict.partitions.is_empty() {
            text.push_str(&format!("\n  {}", names(&verdict.partitions)));
        }
        print_text(&text)?;
    }
    if verdict.is_safe() { Ok(()) } else { Err(CliError::reported(EXIT_UNHEALTHY)) }
}

/// For a statement about all partitions of a broker, such as that it can be stopped.
pub(super) async fn complete_overview(admin: &Admin) -> Result<ClusterOverview, CliError> {
    let overview = gather(admin).await?.overview;
    if overview.has_hidden_topics() {
        let error = CliError::failed(
            "failed to check all partitions, because you may not describe some topics or their settings",
        );
        return Err(error.help(
            "ask an administrator for Describe and DescribeConfigs on all topics, or use \
             `varve cluster safe-to-stop --permit`; a drain or maintenance continues",
        ));
    }
    Ok(overview)
}

pub(super) fn unknown_broker(id: i32) -> CliError {
    CliError::failed(format!("broker {id} is not registered"))
        .help("list the registered brokers: varve cluster brokers")
}

/// Returns an error for a quorum without a leader. It names the brokers that do not respond, because
/// the operator has to start them.
async fn leaderless(admin: &Admin) -> CliError {
    let silent = async {
        let cluster = admin.describe_all_brokers().await.ok()?;
        let brokers = describe_brokers(admin, &cluster, LOST_QUORUM_TIMEOUT).await.ok()?;
        let silent = brokers.iter().filter(|broker| broker.is_fenced);
        Some(silent.map(|broker| broker.id.to_string()).collect::<Vec<_>>())
    };
    let silent = tokio::time::timeout(2 * RESPONSE_TIMEOUT, silent).await;
    let who = match silent.ok().flatten().unwrap_or_default() {
        silent if silent.is_empty() => String::new(),
        silent => format!("; brokers {} do not respond", silent.join(", ")),
    };
    CliError::failed(format!("the metadata quorum has no leader, so nothing can be changed{who}"))
        .help(
            "start brokers until a majority of the voters runs; partitions with a leader stay \
             available",
        )
}

pub(super) async fn quorum(
    connection: &ConnectionArgs,
    arguments: &QuorumArgs,
) -> Result<(), CliError> {
    if let Some(command) = &arguments.command {
        return voters::run(connection, command).await;
    }
    let admin: Admin = connection.admin().await?;
    let quorum = match tokio::time::timeout(RESPONSE_TIMEOUT, admin.describe_quorum()).await {
        Ok(quorum) => quorum?,
        Err(_) => return Err(leaderless(&admin).await),
    };
    let mut members = Table::new(["ID", "STATUS", "LOG-END", "LAG"]);
    let mut add = |member: &QuorumMember, status: &'static str| {
        let status = if member.id == quorum.leader { "leader" } else { status };
        members.row([
            member.id.into(),
            status.into(),
            member.log_end.into(),
            quorum.lag(member).into(),
        ]);
    };
    quorum.voters.iter().for_each(|voter| add(voter, "voter"));
    quorum.observers.iter().for_each(|observer| add(observer, "observer"));
    if arguments.output.is_json() {
        return print_json(&json!({
            "leader": quorum.leader,
            "epoch": quorum.epoch,
            "high_watermark": quorum.high_watermark,
            "members": members.json(),
        }));
    }
    let style = Style::of_stdout();
    print_text(&format!(
        "{}\nLEADER          {}\nEPOCH           {}\nHIGH-WATERMARK  {}\n\n{}\n{}",
        style.bold("METADATA QUORUM"),
        quorum.leader,
        quorum.epoch,
        quorum.high_watermark,
        style.bold("MEMBERS"),
        members.text(style),
    ))
}
