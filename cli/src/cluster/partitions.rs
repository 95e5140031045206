//! `varve cluster partitions`: lists partitions by state, elects leaders and moves replicas.

use clap::Subcommand;
use varve_client::{
    Admin, AdminError, ElectionType, ErrorCode, PartitionDescription, PlacementChange,
    TopicPartition,
};
use varve_controller::overview::{PartitionOverview, PartitionState};
use varve_inspect::gather::gather;

use super::health::unknown_broker;
use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::moves::{MoveOptions, follow, log_sizes, print_plan, print_status};
use crate::name_filter::NameFilter;
use crate::output::{OutputArgs, print_text};
use crate::table::{Cell, Table, list_of};

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct PartitionsArgs {
    #[command(subcommand)]
    command: Option<PartitionsCommand>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Subcommand)]
enum PartitionsCommand {
    /// List partitions (same as without a subcommand)
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Move partitions to other replicas, and pin them there
    Move(MoveArgs),
    /// Cancel running moves, and pin their partitions where they were
    Cancel(CancelArgs),
    /// Let the balancer move pinned partitions again
    Release(ReleaseArgs),
    /// Show running moves, with the bytes and the time left
    MoveStatus(StatusArgs),
    /// Show the moves that the controller plans, and what holds them up
    Plan(PlanArgs),
    /// Elect the preferred leaders, or, with --unclean, any live replica for partitions without a
    /// leader
    Elect(ElectArgs),
    /// Elect a given broker as leader, make it the preferred leader, and pin the partition
    TransferLeadership(TransferArgs),
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    /// Only partitions of these topics, or of topics matching these regular expressions with -r
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Treat topics as regular expressions
    #[arg(short = 'r', long)]
    regex: bool,
    /// Partitions without a leader
    #[arg(long)]
    leaderless: bool,
    /// Partitions with out-of-sync replicas
    #[arg(long)]
    under_replicated: bool,
    /// Partitions with too few in-sync replicas for acks=all
    #[arg(long)]
    under_min_isr: bool,
    /// Partitions with exactly as many in-sync replicas as acks=all needs
    #[arg(long)]
    at_min_isr: bool,
    /// Partitions with a reassignment in progress
    #[arg(long)]
    reassigning: bool,
    /// Partitions that their preferred leader does not lead
    #[arg(long)]
    not_preferred: bool,
    /// Partitions that a user has placed, which the balancer leaves alone
    #[arg(long)]
    pinned: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct MoveArgs {
    /// Topic name
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Partition and its new replicas, the preferred leader first, such as -p 0:1,2,3
    #[arg(short, long = "partition", required = true, value_name = "PARTITION:BROKERS")]
    partitions: Vec<String>,
    #[command(flatten)]
    options: MoveOptions,
}

#[derive(Debug, clap::Args)]
struct ReleaseArgs {
    /// Topic name
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Only these partitions
    #[arg(short, long, value_delimiter = ',', value_name = "LIST")]
    partitions: Vec<i32>,
}

#[derive(Debug, clap::Args)]
struct PlanArgs {
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct CancelArgs {
    /// Only these topics
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct StatusArgs {
    /// Wait until no move is running or planned, with a progress bar on a terminal
    #[arg(short, long)]
    watch: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct ElectArgs {
    /// Topic names [default: all topics]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Only these partitions
    #[arg(short, long, value_delimiter = ',', value_name = "LIST", requires = "topics")]
    partitions: Vec<i32>,
    /// Elect any live replica for partitions without a leader; acknowledged records can be lost
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct TransferArgs {
    /// Topic name
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Partition and its new leader, such as -p 0:2
    #[arg(short, long = "partition", required = true, value_name = "PARTITION:BROKER")]
    partitions: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    arguments: &PartitionsArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    match &arguments.command {
        None => list(&admin, &arguments.list).await,
        Some(PartitionsCommand::List(arguments)) => list(&admin, arguments).await,
        Some(PartitionsCommand::Move(arguments)) => move_replicas(&admin, arguments).await,
        Some(PartitionsCommand::Cancel(arguments)) => cancel(connection, &admin, arguments).await,
        Some(PartitionsCommand::MoveStatus(arguments)) => status(&admin, arguments).await,
        Some(PartitionsCommand::Plan(PlanArgs { output })) => {
            print_plan(&admin.describe_placement().await?, output)
        }
        Some(PartitionsCommand::Release(ReleaseArgs { topic, partitions })) => {
            let change =
                PlacementChange::Release { topic: topic.clone(), partitions: partitions.clone() };
            admin.alter_placement(change, false).await?;
            print_text(&format!("the balancer may move these partitions of {topic} again"))
        }
        Some(PartitionsCommand::Elect(arguments)) => elect(connection, &admin, arguments).await,
        Some(PartitionsCommand::TransferLeadership(arguments)) => transfer(&admin, arguments).await,
    }
}

impl ListArgs {
    /// Whether the partition has one of the selected states. Without a selection, every partition
    /// matches.
    fn accepts(&self, partition: &PartitionOverview) -> bool {
        let asked = [
            (self.leaderless, PartitionState::Leaderless),
            (self.under_replicated, PartitionState::UnderReplicated),
            (self.under_min_isr, PartitionState::UnderMinIsr),
            (self.at_min_isr, PartitionState::AtMinIsr),
            (self.reassigning, PartitionState::Reassigning),
            (self.not_preferred, PartitionState::NotPreferred),
            (self.pinned, PartitionState::Pinned),
        ];
        let mut states = asked.iter().filter(|(is_asked, _)| *is_asked).peekable();
        states.peek().is_none() || states.any(|(_, state)| partition.is(*state))
    }
}

async fn list(admin: &Admin, arguments: &ListArgs) -> Result<(), CliError> {
    let filter = NameFilter::new(&arguments.topics, arguments.regex)?;
    let overview = gather(admin).await?.overview;
    let mut table = Table::new([
        "TOPIC",
        "PARTITION",
        "LEADER",
        "REPLICAS",
        "ISR",
        "ELIGIBLE",
        "MIN-ISR",
        "STATE",
    ]);
    let wanted = overview.partitions.iter();
    for one in wanted.filter(|one| filter.accepts(&one.topic) && arguments.accepts(one)) {
        let states = PartitionState::ALL.iter().filter(|(state, _)| one.is(*state));
        let states: Vec<String> = states.map(|(_, name)| name.replace('_', "-")).collect();
        table.row([
            one.topic.clone().into(),
            one.partition.into(),
            one.leader.into(),
            Cell::list(&one.replicas),
            Cell::list(&one.isr),
            Cell::list(&one.eligible),
            one.min_insync_replicas.into(),
            if states.is_empty() { "ok".to_owned() } else { states.join(",") }.into(),
        ]);
    }
    table.print(&arguments.output)
}

async fn move_replicas(admin: &Admin, arguments: &MoveArgs) -> Result<(), CliError> {
    let mut reassignments = Vec::new();
    for word in &arguments.partitions {
        let (partition, brokers) = numbers(word)?;
        let at = TopicPartition::new(arguments.topic.as_str(), partition);
        reassignments.push((at, Some(brokers)));
    }
    let MoveOptions { dry_run, no_wait, output } = &arguments.options;
    if *dry_run {
        return print_moves(admin, &reassignments, output).await;
    }
    print_results(admin.alter_reassignments(&reassignments).await?, "MOVING", output)?;
    if *no_wait {
        return Ok(());
    }
    let is_wanted =
        |at: &TopicPartition, _: &[i32]| reassignments.iter().any(|(partition, _)| partition == at);
    follow(admin, is_wanted, async |running, _| Ok(running == 0)).await
}

/// Prints what reassignments would copy.
async fn print_moves(
    admin: &Admin,
    reassignments: &[(TopicPartition, Option<Vec<i32>>)],
    output: &OutputArgs,
) -> Result<(), CliError> {
    let overview = gather(admin).await?.overview;
    let sizes = log_sizes(admin).await?;
    let mut table = Table::new(["TOPIC", "PARTITION", "FROM", "TO", "BYTES"]);
    for (at, to) in reassignments {
        let to = to.as_deref().unwrap_or_default();
        let mut partitions = overview.partitions.iter();
        let found = partitions
            .find(|partition| partition.topic == *at.topic && partition.partition == at.partition);
        let found =
            found.ok_or_else(|| CliError::failed(format!("partition {at} does not exist")))?;
        if let Some(id) =
            to.iter().find(|id| overview.brokers.iter().all(|broker| broker.id != **id))
        {
            return Err(unknown_broker(*id));
        }
        let size = found.leader.and_then(|id| sizes.get(&(at.clone(), id)));
        let added = to.iter().filter(|id| !found.replicas.contains(id));
        let bytes = size.map(|size| added.map(|_| size).sum::<i64>());
        table.row([
            found.topic.clone().into(),
            at.partition.into(),
            Cell::list(&found.replicas),
            Cell::list(to),
            bytes.into(),
        ]);
    }
    table.print(output)
}

async fn cancel(
    connection: &ConnectionArgs,
    admin: &Admin,
    arguments: &CancelArgs,
) -> Result<(), CliError> {
    let moves = admin.list_reassignments().await?;
    let is_wanted = |topic: &str| {
        arguments.topics.is_empty() || arguments.topics.iter().any(|wanted| wanted == topic)
    };
    let reassignments: Vec<_> = moves
        .into_iter()
        .filter(|one| is_wanted(&one.partition.topic))
        .map(|one| (one.partition, None))
        .collect();
    if reassignments.is_empty() {
        return Err(CliError::failed("no reassignments are in progress"));
    }
    let question = format!("Cancel {} reassignments?", reassignments.len());
    Confirmation::new(question, Risk::Named).ask(connection, admin, arguments.confirm).await?;
    let results = admin.alter_reassignments(&reassignments).await?;
    print_results(results, "CANCELLED", &arguments.output)
}

async fn status(admin: &Admin, arguments: &StatusArgs) -> Result<(), CliError> {
    if arguments.watch {
        follow(admin, |_, _| true, async |running, planned| Ok(running + planned == 0)).await?;
    }
    print_status(admin, &arguments.output).await
}

async fn elect(
    connection: &ConnectionArgs,
    admin: &Admin,
    arguments: &ElectArgs,
) -> Result<(), CliError> {
    let election = match arguments.unclean {
        true => ElectionType::Unclean,
        false => ElectionType::Preferred,
    };
    let confirmation = match arguments.unclean {
        true => Confirmation::new(
            "An unclean election can lose acknowledged records. Continue?",
            Risk::Wide,
        ),
        false => Confirmation::new("Elect the preferred leaders?", Risk::None),
    };
    confirmation.ask(connection, admin, arguments.confirm).await?;
    let mut partitions = Vec::new();
    let names: Vec<&str> = arguments.topics.iter().map(String::as_str).collect();
    for (name, described) in admin.describe_topic_partitions(&names).await? {
        let described = described?;
        let is_wanted =
            |number: &i32| arguments.partitions.is_empty() || arguments.partitions.contains(number);
        let numbers = described.partitions.iter().map(|one| one.partition).filter(is_wanted);
        partitions.extend(numbers.map(|number| TopicPartition::new(name.as_str(), number)));
    }
    let asked = (!names.is_empty()).then_some(partitions.as_slice());
    let results = admin.elect_leaders(election, asked).await?;
    print_results(results, "ELECTED", &arguments.output)
}

async fn transfer(admin: &Admin, arguments: &TransferArgs) -> Result<(), CliError> {
    let name = arguments.topic.as_str();
    let mut before = Vec::new();
    for (_, described) in admin.describe_topic_partitions(&[name]).await? {
        before.extend(described?.partitions);
    }
    let mut reassignments = Vec::new();
    for word in &arguments.partitions {
        let (number, brokers) = numbers(word)?;
        let (Some(partition), &[leader]) =
            (before.iter().find(|one| one.partition == number), &brokers[..])
        else {
            return Err(CliError::usage(format!(
                "-p {word}: unknown partition, or more than one broker"
            )));
        };
        if !partition.replicas.contains(&leader) {
            let replicas = list_of(&partition.replicas);
            return Err(CliError::usage(format!(
                "{name}/{number} has replicas only on {replicas}"
            ))
            .help("reassign the partition first: varve cluster partitions move"));
        }
        let others = partition.replicas.iter().copied().filter(|id| *id != leader);
        let replicas: Vec<i32> = std::iter::once(leader).chain(others).collect();
        reassignments.push((TopicPartition::new(name, number), Some(replicas)));
    }
    let mut results = admin.alter_reassignments(&reassignments).await?;
    let reordered = results.extract_if(.., |(_, result)| result.is_ok());
    let reordered: Vec<_> = reordered.map(|(at, _)| at).collect();
    if reordered.is_empty() {
        return print_results(results, "ELECTED", &arguments.output);
    }
    for (at, result) in admin.elect_leaders(ElectionType::Preferred, Some(&reordered)).await? {
        // After a timeout, the handover continues, and needs the new order.
        let code = result.as_ref().err().and_then(AdminError::code);
        if code == Some(ErrorCode::PreferredLeaderNotAvailable)
            && let Some(partition) = before.iter().find(|one| one.partition == at.partition)
        {
            undo_transfer(admin, &at, partition).await?;
        }
        results.push((at, result));
    }
    print_results(results, "ELECTED", &arguments.output)
}

/// Restores the preferred leader and the pin of a partition.
async fn undo_transfer(
    admin: &Admin,
    at: &TopicPartition,
    before: &PartitionDescription,
) -> Result<(), AdminError> {
    let results = admin.alter_reassignments(&[(at.clone(), Some(before.replicas.clone()))]).await?;
    results.into_iter().try_for_each(|(_, result)| result)?;
    if !before.is_pinned {
        let release = PlacementChange::Release {
            topic: at.topic.to_string(),
            partitions: vec![at.partition],
        };
        admin.alter_placement(release, false).await?;
    }
    Ok(())
}

/// Parses a partition and its brokers, such as `0:1,2,3`.
fn numbers(word: &str) -> Result<(i32, Vec<i32>), CliError> {
    let parse = || {
        let (partition, brokers) = word.split_once(':')?;
        let brokers = brokers.split(',').map(|broker| broker.trim().parse().ok());
        Some((partition.trim().parse().ok()?, brokers.collect::<Option<Vec<i32>>>()?))
    };
    parse().ok_or_else(|| {
        CliError::usage(format!(
            "-p {word}: invalid format, expected PARTITION:BROKER,BROKER such as 0:1,2,3"
        ))
    })
}

fn print_results(
    results: Vec<(TopicPartition, Result<(), AdminError>)>,
    done: &str,
    output: &OutputArgs,
) -> Result<(), CliError> {
    let mut table = Table::new(["TOPIC", "PARTITION", "STATUS"]);
    let mut has_failed = false;
    for (at, result) in results {
        // ELECTION_NOT_NEEDED
        let is_needless = |error: &AdminError| error.code().is_some_and(|code| code.code() == 84);
        let status = match result {
            Ok(()) => done.to_owned(),
            Err(error) if is_needless(&error) => "NOT NEEDED".to_owned(),
            Err(error) => {
                has_failed = true;
                error.to_string()
            }
        };
        table.row([at.topic.to_string().into(), at.partition.into(), status.into()]);
    }
    table.print(output)?;
    if has_failed { Err(CliError::reported(crate::exit::EXIT_FAILED)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_with_their_brokers() {
        assert_eq!(numbers("0:1,2,3").unwrap(), (0, vec![1, 2, 3]));
        assert_eq!(numbers("7: 4").unwrap(), (7, vec![4]));
        for wrong in ["0", "0:", "a:1", "0:1,,2", ":1"] {
            assert!(numbers(wrong).is_err(), "{wrong}");
        }
    }
}
