//! `varve cluster backup` and `varve cluster restore`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};
use varve_client::backups::{BackupDamage, BackupDescription, BackupTopic, RestoreProgress};
use varve_client::history::OperationState;
use varve_client::{
    Admin, BackupSource, ErrorCode, IsolationLevel, OffsetSpec, RestoreOptions, TopicPartition,
};
use varve_inspect::ask_each;
use varve_inspect::history::{self, last_removal};
use varve_inspect::timestamp::readable;
use varve_inspect::units::{plural, size, span};
use varve_metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use varve_protocol::vocabulary::TopicId;

use super::bucket_repair;
use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::history::print_new_readers;
use crate::output::{OutputArgs, print_json, print_note, print_text};
use crate::progress::Progress;
use crate::style::{Style, one_line};
use crate::table::Table;

/// After this time, a command says what it waits for.
const NOTICE_DELAY: Duration = Duration::from_secs(4);
/// A restore stops waiting for partitions after so many notices about a failure.
const FAILURES_MAX: u32 = 3;
/// The topics that a warning names.
const NAMED_MAX: usize = 5;
/// The operations of a topic among which a restore looks for one that has removed records.
const REMOVALS_SEARCHED_MAX: u32 = 1_000;
/// The exit code for a damaged backup, as for an unhealthy cluster.
pub(super) const DAMAGED: u8 = 10;

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Upload everything that is acknowledged so far, and write a backup; exit with 10 if it lacks objects
    Now {
        /// How long to wait for the uploads, in seconds; an open transaction can delay them until its timeout
        #[arg(long, value_name = "SECONDS", default_value_t = 1_000)]
        wait: u32,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// List the backups that can be restored
    List {
        /// Bucket, if it is not remote.storage.url of the cluster; the brokers need its credentials
        #[arg(long, value_name = "URL")]
        url: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show what a backup contains, and how old it is
    Describe {
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Download and check all objects of a backup; exit with 10 if one is missing or corrupt
    Verify {
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Repair a damaged bucket; shows its plan and what is lost, and asks first
    Repair(bucket_repair::RepairArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct SourceArgs {
    /// Bucket, if it is not remote.storage.url of the cluster; the brokers need its credentials
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    /// Number of the backup [default: the newest]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    backup: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// Copy the backup to this empty bucket or prefix, which the restored cluster then uses; the backup's cluster can keep running
    #[arg(long, value_name = "URL", conflicts_with = "topic")]
    to: Option<String>,
    /// Restore only this topic, into a running cluster; TOPIC@ID restores it as it was before that operation in varve history
    #[arg(long, value_name = "TOPIC", conflicts_with = "ignore_damaged_offsets")]
    topic: Option<String>,
    /// Name of the restored topic [default: its name in the backup]
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    new_name: Option<String>,
    /// Only print what would be restored
    #[arg(long)]
    dry_run: bool,
    /// Continue if offsets of groups cannot be read; those groups get older offsets, or none
    #[arg(long)]
    ignore_damaged_offsets: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl SourceArgs {
    fn parse(&self) -> BackupSource {
        BackupSource { url: self.url.clone(), number: self.backup }
    }
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    command: &BackupCommand,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let (backup, output) = match command {
        BackupCommand::List { url, output } => return list(&admin, url.as_deref(), output).await,
        BackupCommand::Repair(arguments) => {
            return bucket_repair::run(connection, &admin, arguments).await;
        }
        BackupCommand::Now { wait, output } => {
            (back_up(&admin, Duration::from_secs((*wait).into())).await?, output)
        }
        BackupCommand::Describe { source, output } => {
            (admin.describe_backup(&source.parse()).await?, output)
        }
        BackupCommand::Verify { source, output } => {
            return verify(&admin, &source.parse(), output).await;
        }
    };
    if output.is_json() {
        print_json(&to_json(&backup))?;
    } else {
        print_text(&describe(&backup, None))?;
    }
    left_out(&backup).iter().for_each(|warning| print_note(&format!("warning: {warning}")));
    if let Some(pending) = pending_partitions(&backup) {
        print_note(&format!("the next offsets of groups wait for {pending}"));
    }
    match matches!(command, BackupCommand::Now { .. }) && backup.topics.iter().any(is_damaged) {
        true => Err(CliError::reported(DAMAGED)),
        false => Ok(()),
    }
}

async fn list(admin: &Admin, url: Option<&str>, output: &OutputArgs) -> Result<(), CliError> {
    let mut table =
        Table::new(["BACKUP", "WRITTEN", "COMPLETE-UNTIL", "TOPICS", "BYTES", "CLUSTER"]);
    let time = |time_ms| if time_ms > 0 { readable(time_ms) } else { "-".to_owned() };
    let backups = admin.list_backups(url).await?;
    if backups.is_empty() {
        return Err(CliError::failed("the bucket has no backup")
            .help("check the URL, and the endpoint or the mount of the brokers"));
    }
    for backup in backups.into_iter().filter(|backup| backup.is_kept) {
        if backup.is_corrupt {
            print_note(&format!("warning: backup {} is corrupt", backup.number));
            continue;
        }
        table.row([
            backup.number.cast_signed().into(),
            time(backup.written_at_ms).into(),
            time(backup.cut_at_ms).into(),
            backup.topic_count.into(),
            backup.size_bytes.cast_signed().into(),
            backup.cluster_id.into(),
        ]);
    }
    match output.is_json() {
        true => print_json(&table.json()),
        false => print_text(&table.text(Style::of_stdout())),
    }
}

/// The partitions that hold the running cut back.
fn pending_partitions(backup: &BackupDescription) -> Option<String> {
    let named = backup.cut.pending.iter().take(NAMED_MAX);
    let names: Vec<_> = named.map(|at| format!("{}/{}", at.topic, at.partition)).collect();
    let more =
        match usize::try_from(backup.cut.pending_count).unwrap_or(0).saturating_sub(names.len()) {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
    (!names.is_empty()).then(|| format!("the upload of {}{more}", names.join(", ")))
}

fn is_damaged(topic: &BackupTopic) -> bool {
    topic.partitions.iter().any(|partition| !partition.lost().is_empty())
}

pub(super) async fn back_up(
    admin: &Admin,
    timeout: Duration,
) -> Result<BackupDescription, CliError> {
    let mut writing = std::pin::pin!(admin.back_up(timeout));
    let written = match tokio::time::timeout(NOTICE_DELAY, &mut writing).await {
        Ok(written) => written,
        Err(_) => {
            let pending = admin.preview_backup().await.ok().as_ref().and_then(pending_partitions);
            let pending = pending.map(|pending| format!("for {pending}"));
            let cause = first_failure(admin).await.or(pending);
            print_note(&format!(
                "still waiting: {}",
                cause
                    .as_deref()
                    .unwrap_or("for uploads, or for the transactions in varve txn list")
            ));
            writing.await
        }
    };
    written.map_err(|error| {
        match (
            error.code(),
            error.context().and_then(|context| context.topic.clone().zip(context.partition)),
        ) {
            (Some(ErrorCode::TopicAuthorizationFailed), _) => {
                CliError::from(error).help("this command needs the right Describe on all topics")
            }
            (_, Some((topic, partition))) => CliError::from(error)
                .help(format!("varve why partition {topic}/{partition} names the cause")),
            _ => error.into(),
        }
    })
}

/// What some broker fails to do with the bucket.
pub(super) async fn first_failure(admin: &Admin) -> Option<String> {
    let brokers: Vec<_> =
        admin.describe_cluster().await.ok()?.brokers.iter().map(|broker| broker.id).collect();
    let described = ask_each(&brokers, |id| admin.describe_tiering(Some(id), None, false)).await;
    described
        .iter()
        .find_map(|(id, tiering)| Some(format!("broker {id} {}", tiering.failures.first()?)))
}

fn topics(backup: &BackupDescription, broker_count: Option<i32>) -> Table {
    let mut table = Table::new(["TOPIC", "PARTITIONS", "REPLICAS", "RECORDS", "OFFSETS", "BYTES"]);
    for topic in backup.topics.iter().filter(|topic| topic.name != TRANSACTION_STATE) {
        let replicas = i32::from(topic.replication_factor).min(broker_count.unwrap_or(i32::MAX));
        let offsets: i64 =
            topic.partitions.iter().map(|partition| partition.end.0 - partition.log_start.0).sum();
        table.row([
            topic.name.clone().into(),
            topic.partitions.len().into(),
            replicas.into(),
            match (topic.is_tiered, topic.is_backed_up) {
                (true, _) => "tiered",
                (false, true) => "copied",
                (false, false) => "excluded",
            }
            .into(),
            offsets.into(),
            size_of(topic).cast_signed().into(),
        ]);
    }
    table
}

fn size_of(topic: &BackupTopic) -> u64 {
    topic.partitions.iter().map(|partition| partition.size_bytes).sum()
}

fn to_json(backup: &BackupDescription) -> Value {
    json!({
        "backup": backup.number,
        "oldest_backup": backup.oldest_number,
        "newest_backup": backup.newest_number,
        "url": backup.url,
        "cluster_id": backup.cluster_id,
        "written_at_ms": backup.written_at_ms,
        "complete_until_ms": backup.cut.began_at_ms,
        "users": backup.user_count,
        "acls": backup.acl_count,
        "topics": topics(backup, None).json(),
    })
}

fn describe(backup: &BackupDescription, broker_count: Option<i32>) -> String {
    let BackupDescription {
        number,
        oldest_number,
        newest_number,
        url,
        cluster_id,
        user_count,
        acl_count,
        ..
    } = backup;
    let origin = if backup.copy_of > 0 {
        format!(", a copy of {} that a restore has made", backup.copy_of)
    } else {
        String::new()
    };
    let complete = match backup.cut.began_at_ms {
        0 => "not yet".to_owned(),
        time_ms => format!("until {}", readable(time_ms)),
    };
    format!(
        "BACKUP   {number}{origin} (kept: {oldest_number} to {newest_number})\nBUCKET   {url}\nCLUSTER  {cluster_id}\n\
         WRITTEN  {}, {} ago\nCOMPLETE {complete}\nUSERS    {user_count}\nACLS     {acl_count}\n\n{}",
        readable(backup.written_at_ms),
        span(backup.age_ms.max(0)),
        topics(backup, broker_count).text(Style::of_stdout()),
    )
}

/// What a restore of this backup lacks.
fn left_out(backup: &BackupDescription) -> Vec<String> {
    let about = |text: &str, is_affected: fn(&BackupTopic) -> bool| {
        let names: Vec<_> = backup
            .topics
            .iter()
            .filter(|topic| is_affected(topic))
            .map(|topic| topic.name.as_str())
            .collect();
        let more = if names.len() > NAMED_MAX {
            format!(" and {} more", names.len() - NAMED_MAX)
        } else {
            String::new()
        };
        (!names.is_empty())
            .then(|| format!("{text}: {}{more}", names[..names.len().min(NAMED_MAX)].join(", ")))
    };
    let warnings = [
        about("the backup has no records of topics with backup.enable=false", |topic| !topic.is_tiered && !topic.is_backed_up && !topic.is_internal),
        (backup.cut.began_at_ms == 0).then(|| {
            "the backup precedes the first complete upload, so it can lack any records and offsets".to_owned()
        }),
        about(
            "the backup has no offsets of groups, because this topic lacks remote.storage.enable=true",
            |topic| !topic.is_tiered && topic.name == CONSUMER_OFFSETS,
        ),
        about(
            "the backup lacks the newer records of topics with remote.log.copy.disable=true",
            |topic| topic.is_tiered && topic.is_upload_disabled,
        ),
        about("objects of these topics are missing or corrupt", is_damaged),
    ];
    warnings.into_iter().flatten().collect()
}

struct Damage {
    topic: String,
    topic_id: TopicId,
    partition: i32,
    range: BackupDamage,
}

async fn find_damage(
    admin: &Admin,
    backup: &BackupDescription,
    is_wanted: impl Fn(&BackupTopic) -> bool,
) -> Result<Vec<Damage>, CliError> {
    let topics = || backup.topics.iter().filter(|topic| is_wanted(topic));
    let progress = Progress::of_bytes("verifying");
    progress.set_left(topics().map(size_of).sum());
    let partitions: Vec<_> = topics()
        .flat_map(|topic| (0..).zip(&topic.partitions).map(move |(index, _)| (topic, index)))
        .collect();
    let results = admin.verify_partitions(backup, &partitions, |bytes| progress.add(bytes)).await;
    progress.finish();
    let mut found = Vec::new();
    for ((topic, partition), ranges) in partitions.into_iter().zip(results?) {
        let topic_id = topic.topic_id;
        let name = |range| Damage { topic: topic.name.clone(), topic_id, partition, range };
        found.extend(ranges.into_iter().map(name));
    }
    Ok(found)
}

async fn verify(admin: &Admin, source: &BackupSource, output: &OutputArgs) -> Result<(), CliError> {
    let backup = admin.describe_whole_backup(source).await?;
    let total = backup.topics.iter().map(size_of).sum();
    let mut damage = find_damage(admin, &backup, |_| true).await?;
    // The cluster deletes the objects of a backup that has expired during a long check.
    let newest =
        admin.describe_whole_backup(&BackupSource { number: None, ..source.clone() }).await;
    let newest = newest.ok().filter(|newest| newest.oldest_number > backup.number);
    if let Some(newest) = &newest {
        let suspects: BTreeSet<_> = damage.iter().map(|found| found.topic_id).collect();
        damage = find_damage(admin, newest, |topic| suspects.contains(&topic.topic_id)).await?;
    }
    let count = damage.len();
    let mut table = Table::new(["TOPIC", "PARTITION", "FIRST-OFFSET", "LAST-OFFSET", "PROBLEM"]);
    for Damage { topic, partition, range, .. } in damage {
        table.row([
            topic.into(),
            partition.into(),
            range.start.0.into(),
            (range.end.0 - 1).into(),
            range.reason.into(),
        ]);
    }
    if output.is_json() {
        print_json(
            &json!({ "backup": backup.number, "bytes": total, "complete_until_ms": backup.cut.began_at_ms, "damage": table.json() }),
        )?;
    } else if count == 0 && newest.is_some() {
        print_text(&format!(
            "backup {} expired during the check; the objects that newer backups still use are intact",
            backup.number
        ))?;
    } else if count == 0 {
        print_text(&format!(
            "backup {} is intact: {} of records, {}",
            backup.number,
            size(total),
            match backup.cut.began_at_ms {
                0 => "but not complete yet".to_owned(),
                time_ms => format!("complete until {}", readable(time_ms)),
            }
        ))?;
    } else {
        print_text(&table.text(Style::of_stdout()))?;
        print_note(&format!(
            "backup {} has {}; if a new backup has that too, run varve cluster backup repair",
            backup.number,
            plural(count, "damaged range")
        ));
    }
    if count == 0 { Ok(()) } else { Err(CliError::reported(DAMAGED)) }
}

pub(super) async fn restore(
    connection: &ConnectionArgs,
    arguments: &RestoreArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    if let Some(topic) = &arguments.topic {
        return restore_topic(connection, &admin, topic, arguments).await;
    }
    let options = RestoreOptions {
        destination: arguments.to.clone(),
        ignores_damaged_offsets: arguments.ignore_damaged_offsets,
    };
    let backup = admin.plan_restore_with(&arguments.source.parse(), &options).await?;
    print_plan(&backup, &consequences(&backup, &options))?;
    let question = match &options.destination {
        Some(url) => format!("Restore backup {}, and copy it to {url}?", backup.number),
        None => format!("Restore backup {}, and take over its bucket?", backup.number),
    };
    let confirm = ConfirmArgs { yes: arguments.yes, dry_run: arguments.dry_run };
    Confirmation::new(question, Risk::Wide).ask(connection, &admin, confirm).await?;
    if options.destination.is_none() {
        print_note("checking that no cluster uses the bucket, which takes about half a minute");
    }
    print_note("the restore continues if you interrupt this");
    let progress = Progress::of_bytes("copying");
    let restored = admin.restore_with(&backup, &options, |copy| show(&progress, copy)).await;
    progress.finish();
    let topics = restored.map_err(|error| match error.code() {
        // The message of a refusal has its own advice.
        Some(ErrorCode::InvalidRequest) => error.into(),
        _ => CliError::from(error).help(
            "check with varve topic list whether the topics exist; if not, repeat the command",
        ),
    })?;
    print_paused(&topics);
    if arguments.ignore_damaged_offsets {
        print_note(
            "the log of the controller names damaged offsets; check your groups with varve group describe",
        );
    }
    print_note(
        "the metadata is restored; waiting for the partitions, which continue to load if you interrupt this",
    );
    wait_for_leaders(&admin, &backup.topics).await?;
    if let Some(note) = fewer_replicas(&backup) {
        print_note(&note);
    }
    let damaged: Vec<_> =
        topics.iter().filter(|topic| is_damaged(topic)).map(|topic| topic.name.as_str()).collect();
    if !damaged.is_empty() {
        print_text(&format!(
            "restored backup {}, but objects of {} are missing or corrupt; run varve cluster backup repair",
            backup.number,
            damaged.join(", ")
        ))?;
        return Err(CliError::reported(DAMAGED));
    }
    print_text(&format!("restored backup {}; all partitions are available", backup.number))
}

async fn restore_topic(
    connection: &ConnectionArgs,
    admin: &Admin,
    name: &str,
    arguments: &RestoreArgs,
) -> Result<(), CliError> {
    let former_name = name.split_once('@').map_or(name, |(name, _)| name);
    let new_name = arguments.new_name.as_deref().unwrap_or(former_name);
    let planned = admin.plan_topic_restore(&arguments.source.parse(), name, new_name).await;
    let mut backup = planned.map_err(|error| match error.code() {
        Some(ErrorCode::TopicAlreadyExists) => {
            CliError::from(error).help("choose another name with --as")
        }
        _ => error.into(),
    })?;
    let mut notes =
        vec!["Records keep their offsets. No offsets of groups are restored.".to_owned()];
    notes.extend(left_out(&backup).iter().map(|warning| sentence(warning)));
    print_plan(&backup, &notes)?;
    // A name with an ID has no history.
    let events = admin.history(Some(name), 0, REMOVALS_SEARCHED_MAX).await.unwrap_or_default();
    if let Some(removal) = last_removal(&events, name)
        && let Some(operation) = removal
            .operation
            .as_ref()
            .filter(|operation| operation.state != OperationState::Undone && !operation.is_routine)
    {
        print_note(&format!(
            "For the topic as it was before operation {0} ({1}), use --topic {name}@{0}.",
            operation.id,
            history::describe(removal)
        ));
    }
    let question = format!("Create the topic {new_name} from backup {}?", backup.number);
    let confirm = ConfirmArgs { yes: arguments.yes, dry_run: arguments.dry_run };
    let readers = &backup.new_readers;
    print_new_readers(readers);
    let risk = Risk::wide_if(!readers.is_empty());
    Confirmation::new(question, risk).ask(connection, admin, confirm).await?;
    let progress = Progress::of_bytes("copying");
    let restoring =
        admin.restore_topic_for(&backup, name, new_name, readers, |copy| show(&progress, copy));
    let restored = restoring.await;
    progress.finish();
    let mut topics = restored.map_err(|error| {
        CliError::from(error).help(
            "check with varve topic list whether the topic exists; if not, repeat the command",
        )
    })?;
    topics.retain(|topic| topic.name == new_name);
    print_paused(&topics);
    backup.topics.iter_mut().for_each(|topic| new_name.clone_into(&mut topic.name));
    wait_for_leaders(admin, &backup.topics).await?;
    print_text(&format!("restored topic {new_name} from backup {}", backup.number))
}

fn print_plan(backup: &BackupDescription, notes: &[String]) -> Result<(), CliError> {
    let notes: String = notes.iter().map(|note| format!("\n- {}", one_line(note))).collect();
    let description = describe(backup, Some(backup.broker_count));
    print_text(&format!("{description}\n\nBefore you restore:{notes}"))
}

fn show(progress: &Progress, RestoreProgress { copied_bytes, total_bytes, .. }: RestoreProgress) {
    if total_bytes > 0 {
        progress.set_left(total_bytes.saturating_sub(copied_bytes));
    }
}

fn print_paused(topics: &[BackupTopic]) {
    for BackupTopic { name, .. } in topics.iter().filter(|topic| topic.is_retention_paused) {
        print_note(&format!(
            "retention is paused for {name}, which would lose records; varve topic alter-config {name} --delete retention.paused ends that"
        ));
    }
}

fn sentence(warning: &str) -> String {
    format!("{}{}.", warning[..1].to_uppercase(), &warning[1..])
}

fn consequences(backup: &BackupDescription, options: &RestoreOptions) -> Vec<String> {
    let mut notes = vec![
        match backup.cut.began_at_ms {
            0 => format!(
                "Everything after the backup is lost. Unless a successful varve cluster backup now has written it, so are up to {} of \
                 records and group offsets before it, and more if uploads were behind or a transaction was open.",
                span(backup.upload_interval_ms)
            ),
            time_ms => format!(
                "Records and group offsets after {} can be lost. Groups may process some input again, but skip none.",
                readable(time_ms)
            ),
        },
        "Transactions are not atomic across a restore: it can have only some records of a committed one.".to_owned(),
        "Clients must start again. Groups resume at their offsets in the backup, at most at the restored ends.".to_owned(),
    ];
    let content = if backup.copy_of > 0 { backup.copy_of + 1 } else { backup.number };
    match &options.destination {
        Some(url) => notes.push(format!("The bucket is only read. This cluster will use {url}.")),
        None if content < backup.newest_number => notes.push(
            "Other backups have newer data, which is deleted from the bucket later. --backup chooses one.".to_owned(),
        ),
        None => {}
    }
    if !backup.administrators.is_empty() {
        notes.push(format!(
            "These users become administrators: {}.",
            backup.administrators.join(", ")
        ));
    }
    let revoked = backup.revoked_rights.iter();
    notes.extend(revoked.map(|right| format!("This was revoked later, and comes back: {right}.")));
    notes.extend(fewer_replicas(backup));
    notes.extend(left_out(backup).iter().map(|warning| sentence(warning)));
    notes
}

fn fewer_replicas(backup: &BackupDescription) -> Option<String> {
    backup.topics.iter().any(|topic| i32::from(topic.replication_factor) > backup.broker_count).then(|| {
        format!(
            "Topics get fewer replicas than they had, because this cluster has only {}. Lower default.replication.factor and min.insync.replicas where they are higher, or producers and groups wait.",
            plural(backup.broker_count, "broker")
        )
    })
}

/// Fails if a broker keeps failing to load a partition.
async fn wait_for_leaders(admin: &Admin, topics: &[BackupTopic]) -> Result<(), CliError> {
    let topics = topics.iter().filter(|topic| topic.name != TRANSACTION_STATE);
    let partitions = topics.flat_map(|topic| {
        (0..).zip(&topic.partitions).map(|(index, _)| TopicPartition::new(&topic.name, index))
    });
    let wanted: Vec<_> = partitions.map(|partition| (partition, OffsetSpec::Latest)).collect();
    let mut listing = std::pin::pin!(async {
        loop {
            let listed = admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await?;
            let mut errors = listed.into_iter().filter_map(|(_, result)| result.err()).peekable();
            if errors.peek().is_none() {
                return Ok(());
            }
            // The restored ACLs apply to this user too.
            if let Some(error) =
                errors.find(|error| error.code() == Some(ErrorCode::TopicAuthorizationFailed))
            {
                return Err(CliError::from(error)
                    .help("the restore is complete, but this user cannot check it"));
            }
            tokio::time::sleep(NOTICE_DELAY / 4).await;
        }
    });
    let mut failures = 0;
    loop {
        if let Ok(result) = tokio::time::timeout(NOTICE_DELAY, &mut listing).await {
            return result;
        }
        let failure = first_failure(admin).await;
        failures = if failure.is_some() { failures + 1 } else { 0 };
        match failure {
            Some(failure) if failures == FAILURES_MAX => {
                return Err(CliError::failed(failure).help(
                    "the metadata is restored, and the partitions load when the cause is gone",
                ));
            }
            Some(failure) if failures == 1 => print_note(&format!("still waiting: {failure}")),
            _ => {}
        }
    }
}
