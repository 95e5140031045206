//! `varve topic`: creates, lists, describes, configures, trims and deletes topics.

use clap::Subcommand;
use varve_client::{
    AdminError, ConfigChange, ConfigResource, ErrorCode, NewPartitions, NewTopic, PlacementChange,
    PurgeTarget, TopicPartition,
};
use varve_inspect::impact::Offsets;
use varve_inspect::units::{plural, setting_value};

use super::confirmation::{ConfirmArgs, Confirmation, Risk, preview};
use super::connection::ConnectionArgs;
use super::exit::CliError;
use super::history::print_hint;
use super::moves::{MoveOptions, follow};
use super::name_filter::{NameFilter, matching};
use super::offsets::Position;
use super::output::OutputArgs;
use super::table::{Cell, Table};
use super::{positions, purge};

mod describe;
mod discard;

/// The commands about topics.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create topics
    Create(CreateArgs),
    /// List topics
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Describe topics: summary, configuration, partitions with their offsets
    #[command(visible_alias = "info")]
    Describe(describe::DescribeArgs),
    /// Change the number of replicas of a topic
    Alter(AlterArgs),
    /// Set or delete configuration keys of topics
    AlterConfig(AlterConfigArgs),
    /// Add partitions to topics
    AddPartitions(AddPartitionsArgs),
    /// Delete topics with all their records
    Delete(DeleteArgs),
    /// Delete the oldest records of a topic, up to an offset or a time
    TrimPrefix(TrimPrefixArgs),
    /// Delete the records up to the last corrupt one, in a partition with one replica
    DiscardCorrupt(discard::DiscardArgs),
    /// Produce records (same as varve produce)
    Produce(super::produce::ProduceArgs),
    /// Consume records (same as varve consume)
    Consume(super::consume::ConsumeArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Topic names
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Number of partitions; -1 for the broker's default
    #[arg(short, long, default_value_t = -1, value_name = "N", allow_negative_numbers = true)]
    partitions: i32,
    /// Number of replicas; -1 for the broker's default
    #[arg(short, long, default_value_t = -1, value_name = "N", allow_negative_numbers = true)]
    replicas: i16,
    /// Topic configuration, such as -c cleanup.policy=compact
    #[arg(short = 'c', long = "topic-config", value_name = "KEY=VALUE")]
    configs: Vec<String>,
    /// Validate the request without creating the topics
    #[arg(short, long)]
    dry_run: bool,
    /// Succeed if the topic already exists
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Only topics with these names, or matching these regular expressions with -r
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Treat topics as regular expressions
    #[arg(short = 'r', long)]
    regex: bool,
    /// Include internal topics
    #[arg(short, long)]
    internal: bool,
    /// Print one line per partition
    #[arg(short, long)]
    detailed: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct AlterArgs {
    /// Topic name
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Number of replicas of each partition
    #[arg(short, long, visible_alias = "replicas", value_name = "N")]
    replication_factor: i16,
    #[command(flatten)]
    options: MoveOptions,
}

#[derive(Debug, clap::Args)]
pub(crate) struct AlterConfigArgs {
    /// Topic names
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Set a key, such as retention.ms=7d or retention.bytes=10GiB
    #[arg(short, long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
    /// Reset a key to its default
    #[arg(short, long = "delete", value_name = "KEY")]
    deletes: Vec<String>,
    /// Add a value to a list
    #[arg(long = "append", value_name = "KEY=VALUE")]
    appends: Vec<String>,
    /// Remove a value from a list
    #[arg(long = "subtract", value_name = "KEY=VALUE")]
    subtracts: Vec<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct AddPartitionsArgs {
    /// Topic names
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Number of partitions to add to each topic
    #[arg(short = 'n', long = "num", value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    count: i32,
    /// Validate the request without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    /// Topic names, or regular expressions with -r
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Treat topics as regular expressions
    #[arg(short = 'r', long)]
    regex: bool,
    /// Also erase them from all disks and backups, with earlier topics of these names; no undo is possible
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TrimPrefixArgs {
    /// Topic name
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// Delete records before this position: an offset, end, or @time
    #[arg(short, long, value_name = "OFFSET")]
    offset: String,
    /// Only these partitions
    #[arg(short, long, value_delimiter = ',', value_name = "LIST")]
    partitions: Vec<i32>,
    /// Also erase the records from all disks and backups; no undo is possible
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(
    connection: &ConnectionArgs,
    command: &TopicCommand,
) -> Result<(), CliError> {
    match command {
        TopicCommand::Create(arguments) => create(connection, arguments).await,
        TopicCommand::List(arguments) => list(connection, arguments).await,
        TopicCommand::Describe(arguments) => describe::describe(connection, arguments).await,
        TopicCommand::Alter(arguments) => alter(connection, arguments).await,
        TopicCommand::AlterConfig(arguments) => alter_config(connection, arguments).await,
        TopicCommand::AddPartitions(arguments) => add_partitions(connection, arguments).await,
        TopicCommand::Delete(arguments) => delete(connection, arguments).await,
        TopicCommand::TrimPrefix(arguments) => trim_prefix(connection, arguments).await,
        TopicCommand::DiscardCorrupt(arguments) => discard::run(connection, arguments).await,
        TopicCommand::Produce(arguments) => super::produce::run(connection, arguments).await,
        TopicCommand::Consume(arguments) => super::consume::run(connection, arguments).await,
    }
}

async fn create(connection: &ConnectionArgs, arguments: &CreateArgs) -> Result<(), CliError> {
    let configs = key_values("-c", &arguments.configs)?;
    let topics: Vec<NewTopic> = arguments
        .topics
        .iter()
        .map(|name| {
            let mut topic = NewTopic::new(name);
            if arguments.partitions != -1 {
                topic = topic.partitions(arguments.partitions);
            }
            if arguments.replicas != -1 {
                topic = topic.replication_factor(arguments.replicas);
            }
            configs.iter().fold(topic, |topic, (key, value)| topic.config(key, value))
        })
        .collect();
    let admin = connection.admin().await?;
    let results = admin.create_topics(&topics, arguments.dry_run).await?;
    let mut statuses = Statuses::new();
    for (name, result) in results {
        match result {
            Ok(_) if arguments.dry_run => statuses.ok(name, "WOULD BE CREATED"),
            Ok(_) => statuses.ok(name, "OK"),
            Err(error) if arguments.if_not_exists && is_existing(&error) => {
                statuses.ok(name, "EXISTS");
            }
            Err(error) => statuses.failed(name, &error),
        }
    }
    statuses.print(&arguments.output)
}

fn is_existing(error: &AdminError) -> bool {
    // TOPIC_ALREADY_EXISTS
    error.code().is_some_and(|code| code.code() == 36)
}

async fn list(connection: &ConnectionArgs, arguments: &ListArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let filter = NameFilter::new(&arguments.topics, arguments.regex)?;
    let mut topics = admin.list_topics().await?;
    topics.retain(|topic| {
        filter.accepts(&topic.name)
            && (arguments.internal || !topic.is_internal || arguments.topics.contains(&topic.name))
    });
    if !arguments.detailed {
        let mut table = Table::new(["NAME", "PARTITIONS", "REPLICAS"]);
        for topic in topics {
            table.row([
                topic.name.into(),
                topic.partitions.into(),
                topic.replication_factor.into(),
            ]);
        }
        return table.print(&arguments.output);
    }
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let mut table =
        Table::new(["NAME", "TOPIC-ID", "PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR"]);
    for (name, described) in admin.describe_topics(&names).await? {
        let described = described?;
        for partition in &described.partitions {
            table.row([
                name.clone().into(),
                described.topic_id.to_string().into(),
                partition.partition.into(),
                partition.leader.into(),
                partition.leader_epoch.into(),
                Cell::list(&partition.replicas),
                Cell::list(&partition.isr),
            ]);
        }
    }
    table.print(&arguments.output)
}

async fn alter(connection: &ConnectionArgs, arguments: &AlterArgs) -> Result<(), CliError> {
    let AlterArgs { topic, replication_factor, options } = arguments;
    let admin = connection.admin().await?;
    let change =
        PlacementChange::ReplicationFactor { topic: topic.clone(), factor: *replication_factor };
    if !options.request(&admin, change).await? {
        return Ok(());
    }
    follow(&admin, |at, _| *at.topic == *topic, async |running, _| Ok(running == 0)).await
}

async fn alter_config(
    connection: &ConnectionArgs,
    arguments: &AlterConfigArgs,
) -> Result<(), CliError> {
    use varve_client::ConfigOperation as Operation;
    let mut changes = Vec::new();
    let groups: [(&str, &[String], MakeOperation); 3] = [
        ("--set", &arguments.sets, Operation::Set),
        ("--append", &arguments.appends, Operation::Append),
        ("--subtract", &arguments.subtracts, Operation::Subtract),
    ];
    for (option, words, operation) in groups {
        for (name, value) in key_values(option, words)? {
            changes.push(ConfigChange { name, operation: operation(value) });
        }
    }
    changes.extend(arguments.deletes.iter().map(ConfigChange::delete));
    if changes.is_empty() {
        return Err(CliError::usage("no changes given").help("use --set KEY=VALUE or --delete KEY"));
    }
    let admin = connection.admin().await?;
    let all: Vec<_> = arguments
        .topics
        .iter()
        .map(|name| (ConfigResource::Topic(name.clone()), changes.clone()))
        .collect();
    let dry_run = arguments.confirm.dry_run;
    // A change that the cluster rejects removes nothing.
    let mut results = admin.alter_configs(&all, true).await?;
    let valid = results.iter().filter(|(_, result)| result.is_ok());
    let valid: Vec<_> = valid.map(|(resource, _)| resource.clone()).collect();
    let impact = preview(&admin).configure(&valid, &changes).await;
    let is_destructive = impact.may_lose_records();
    Confirmation::of_settings(impact)
        .ask_unless_dry_run(connection, &admin, arguments.confirm)
        .await?;
    if !dry_run {
        for (resource, result) in results.iter_mut().filter(|(_, result)| result.is_ok()) {
            *result = admin.alter_config(resource, &changes, false).await;
        }
        let changed = arguments.topics.iter().zip(&results);
        let changed = changed.filter(|(_, (_, result))| is_destructive && result.is_ok());
        print_hint(&admin, &Vec::from_iter(changed.map(|(name, _)| name.as_str()))).await;
    }
    let mut statuses = Statuses::new();
    for (name, (_, result)) in arguments.topics.iter().zip(results) {
        match result {
            Ok(()) if dry_run => statuses.ok(name.clone(), "WOULD BE CHANGED"),
            Ok(()) => statuses.ok(name.clone(), "OK"),
            Err(error) => statuses.failed(name.clone(), &error),
        }
    }
    statuses.print(&arguments.output)
}

async fn add_partitions(
    connection: &ConnectionArgs,
    arguments: &AddPartitionsArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let names: Vec<&str> = arguments.topics.iter().map(String::as_str).collect();
    let mut statuses = Statuses::new();
    let mut wanted = Vec::new();
    for (name, described) in admin.describe_topics(&names).await? {
        match described {
            Ok(topic) => {
                let present = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
                wanted.push(NewPartitions::up_to(name, present.saturating_add(arguments.count)));
            }
            Err(error) => statuses.failed(name, &error),
        }
    }
    if !wanted.is_empty() {
        let results = admin.create_partitions(&wanted, arguments.dry_run).await?;
        for (name, result) in results {
            match result {
                Ok(()) if arguments.dry_run => statuses.ok(name, "WOULD BE ENLARGED"),
                Ok(()) => statuses.ok(name, "OK"),
                Err(error) => statuses.failed(name, &error),
            }
        }
    }
    statuses.print(&arguments.output)
}

async fn delete(connection: &ConnectionArgs, arguments: &DeleteArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let names = matching(&admin, &arguments.topics, arguments.regex).await?;
    let question = format!(
        "{} these topics and all their records: {}?",
        verb(arguments.purge),
        names.join(", ")
    );
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut impact = preview(&admin).delete_topics(&names).await;
    if arguments.purge {
        preview(&admin).add_purge(&mut impact, &names, true).await;
    }
    Confirmation::new(
        question,
        Risk::wide_if(arguments.regex || impact.affects_other_operations()),
    )
    .with(impact)
    .ask(connection, &admin, arguments.confirm)
    .await?;
    let mut statuses = Statuses::new();
    let mut purged = Vec::new();
    for (name, result) in admin.delete_topics(&names).await? {
        if result.is_ok() && arguments.purge {
            purged.push(PurgeTarget::Topic(name.clone()));
        }
        match result {
            Ok(()) => statuses.ok(name, "OK"),
            Err(error) => statuses.failed(name, &error),
        }
    }
    // Whoever has seen the result may end the command.
    let purges = purge::begin(&admin, &purged).await;
    let printed = statuses.print(&arguments.output);
    purge::finish(&admin, purges?).await?;
    printed?;
    print_hint(&admin, &names).await;
    Ok(())
}

fn verb(purges: bool) -> &'static str {
    if purges { "Irreversibly erase" } else { "Delete" }
}

async fn trim_prefix(
    connection: &ConnectionArgs,
    arguments: &TrimPrefixArgs,
) -> Result<(), CliError> {
    let range: super::offsets::OffsetRange = arguments.offset.parse().map_err(CliError::usage)?;
    let is_absolute = matches!(range.from, Position::Exact(_) | Position::End | Position::Time(_));
    if range.to.is_some() || !is_absolute {
        return Err(CliError::usage(format!(
            "-o {}: expected one position, not a range or a relative offset",
            arguments.offset
        ))
        .help("use -o OFFSET, -o end or -o @TIME"));
    }
    let admin = connection.admin().await?;
    let topic = admin.describe_topic(&arguments.topic).await?;
    let mut partitions: Vec<i32> =
        topic.partitions.iter().map(|partition| partition.partition).collect();
    if !arguments.partitions.is_empty() {
        positions::check_partitions(&arguments.topic, &partitions, &arguments.partitions)?;
        partitions.clone_from(&arguments.partitions);
    }
    let resolved = positions::resolve(&admin, &arguments.topic, &partitions, &range.from).await?;
    let question = format!(
        "{} the records of {} before {} in {}?",
        verb(arguments.purge),
        arguments.topic,
        arguments.offset,
        plural(partitions.len(), "partition")
    );
    let before: Offsets = resolved
        .into_iter()
        .map(|(partition, offset)| {
            (TopicPartition::new(arguments.topic.as_str(), partition), offset)
        })
        .collect();
    let mut impact = preview(&admin).trim(&before).await;
    if arguments.purge {
        preview(&admin).add_purge(&mut impact, &[&arguments.topic], false).await;
    }
    let has_all = arguments.partitions.is_empty() && before.len() > 1;
    Confirmation::new(question, Risk::wide_if(has_all || impact.affects_other_operations()))
        .with(impact)
        .ask(connection, &admin, arguments.confirm)
        .await?;
    let mut table = Table::new(["TOPIC", "PARTITION", "NEW-START-OFFSET", "ERROR"]);
    let mut has_failed = false;
    let mut ends = Vec::new();
    for (at, result) in admin.delete_records(&Vec::from_iter(before.clone())).await? {
        ends.extend(before.get(&at).filter(|_| result.is_ok()).map(|end| (at.partition, *end)));
        has_failed |= result.is_err();
        let (start, error) = match result {
            Ok(start) => (Cell::Number(start), Cell::None),
            Err(error) => (Cell::None, explain_refused_trim(&error).into()),
        };
        table.row([at.topic.to_string().into(), at.partition.into(), start, error]);
    }
    if !has_failed {
        table.drop_last_column();
    }
    let purged = (arguments.purge && !ends.is_empty())
        .then(|| PurgeTarget::Prefix { topic: arguments.topic.clone(), ends });
    let purges = purge::begin(&admin, purged.as_slice()).await;
    let printed = table.print(&arguments.output);
    purge::finish(&admin, purges?).await?;
    printed?;
    if has_failed {
        return Err(CliError::reported(super::exit::EXIT_FAILED));
    }
    print_hint(&admin, &[&arguments.topic]).await;
    Ok(())
}

/// DeleteRecords has no message for an error.
fn explain_refused_trim(error: &AdminError) -> String {
    let reason = match error.code() {
        Some(ErrorCode::PolicyViolation) => {
            "a trim needs delete in cleanup.policy, and deletion.protection=false; a mirror is trimmed only by its source"
        }
        Some(ErrorCode::InvalidTopicException) => {
            "an internal topic cannot be trimmed, and a corrupt partition is emptied only if all its replicas run and none can repair it"
        }
        _ => return error.to_string(),
    };
    format!("{reason}; if records are corrupt, see docs/tasks/recovery/corrupt-data.md")
}

/// Creates an operation from a value.
type MakeOperation = fn(String) -> varve_client::ConfigOperation;

/// The status of each topic, and whether an operation failed.
struct Statuses {
    table: Table,
    has_failed: bool,
}

impl Statuses {
    fn new() -> Self {
        Self { table: Table::new(["TOPIC", "STATUS"]), has_failed: false }
    }

    fn ok(&mut self, name: String, status: &str) {
        self.table.row([name.into(), status.into()]);
    }

    fn failed(&mut self, name: String, error: &AdminError) {
        self.table.row([name.into(), error.to_string().into()]);
        self.has_failed = true;
    }

    fn print(self, output: &OutputArgs) -> Result<(), CliError> {
        self.table.print(output)?;
        if self.has_failed { Err(CliError::reported(super::exit::EXIT_FAILED)) } else { Ok(()) }
    }
}

/// Parses options such as `-c KEY=VALUE`. Durations and sizes can have units.
pub(crate) fn key_values(
    option: &str,
    words: &[String],
) -> Result<Vec<(String, String)>, CliError> {
    words
        .iter()
        .map(|word| {
            let (key, value) = word.split_once('=').ok_or_else(|| {
                CliError::usage(format!("{option} {word}: invalid format, expected KEY=VALUE"))
            })?;
            Ok((key.trim().to_owned(), setting_value(key.trim(), value)))
        })
        .collect()
}
