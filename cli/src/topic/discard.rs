//! `varve topic discard-corrupt`: gives up records that no replica can repair, with a trim.

use std::ops::Range;
use std::time::Duration;

use varve_client::{
    Admin, AdminError, Client, ConfigChange, ConfigEntry, ConfigResource, ConfigSource, ErrorCode,
    IsolationLevel, OffsetSpec, TopicPartition,
};
use varve_inspect::impact::Offsets;

use super::explain_refused_trim;
use crate::confirmation::{ConfirmArgs, Confirmation, Risk, preview};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::history::print_hint;
use crate::output::print_text;
use crate::positions;
use crate::progress::Progress;

const READ_BYTES: i32 = 8 << 20;
const TRIM_ATTEMPTS: u32 = 10;
const TRIM_BACKOFF: Duration = Duration::from_millis(300);
/// A trim needs the policy `delete`. Without limits, that policy deletes nothing by itself.
const DURING_TRIM: [(&str, &str); 3] =
    [("cleanup.policy", "compact,delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")];

#[derive(Debug, clap::Args)]
pub(crate) struct DiscardArgs {
    /// Topic name
    #[arg(value_name = "TOPIC")]
    topic: String,
    /// The partition with the corrupt records
    #[arg(short, long, value_name = "N")]
    partition: i32,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    arguments: &DiscardArgs,
) -> Result<(), CliError> {
    let client = connection.connect().await?;
    let admin = client.admin();
    let at = TopicPartition::new(arguments.topic.as_str(), arguments.partition);
    let name = format!("{}/{}", at.topic, at.partition);
    let resource = ConfigResource::Topic(arguments.topic.clone());
    let configs = admin.describe_config(&resource).await?;
    check_remedy(&admin, &at, &configs).await?;
    let Some(last_corrupt) = find_last_corrupt(&client, &at).await? else {
        return print_text(&format!("{name} has no corrupt records"));
    };
    let start = Offsets::from([(at.clone(), last_corrupt + 1)]);
    let question =
        format!("Delete the records of {name} up to the corrupt one at offset {last_corrupt}?");
    Confirmation::new(question, Risk::Wide)
        .with(preview(&admin).trim(&start).await)
        .ask(connection, &admin, arguments.confirm)
        .await?;
    if read(&client, &at, last_corrupt).await?.is_some() {
        return Err(CliError::failed(
            "nothing was deleted, because the broker has repaired that record",
        )
        .help("run the command again to check the others"));
    }
    let is_only_compacted = value(&configs, "cleanup.policy") == Some("compact");
    if is_only_compacted {
        let changes = DURING_TRIM.map(|(name, value)| ConfigChange::set(name, value));
        admin.alter_config(&resource, &changes, false).await?;
    }
    let trimmed = trim(&admin, &at, last_corrupt + 1).await;
    if is_only_compacted {
        admin.alter_config(&resource, &earlier_settings(&configs), false).await.map_err(
            |error| {
                let topic = &at.topic;
                CliError::failed(format!("failed to restore the settings of {topic}: {error}"))
                    .help(format!(
                        "run varve topic alter-config {topic} --set cleanup.policy=compact"
                    ))
            },
        )?;
    }
    let start = trimmed.map_err(|error| CliError::failed(explain_refused_trim(&error)))?;
    print_text(&format!("{name} now starts at offset {start}"))?;
    print_hint(&admin, &[&arguments.topic]).await;
    Ok(())
}

/// Fails if the partition has a remedy that loses less, or if a trim cannot help.
async fn check_remedy(
    admin: &Admin,
    at: &TopicPartition,
    configs: &[ConfigEntry],
) -> Result<(), CliError> {
    let topic = admin.describe_topic(&at.topic).await?;
    let numbers: Vec<_> = topic.partitions.iter().map(|partition| partition.partition).collect();
    positions::check_partitions(&at.topic, &numbers, &[at.partition])?;
    let brokers = admin.describe_all_brokers().await?.brokers;
    let partition = topic.partitions.iter().filter(|partition| partition.partition == at.partition);
    let mut replicas = partition.flat_map(|partition| &partition.replicas);
    let is_running = |id: i32| brokers.iter().any(|broker| broker.id == id && !broker.is_fenced);
    let (reason, help) = if let Some(id) = replicas.find(|id| !is_running(**id)) {
        (
            format!("broker {id} is down, and may have the records"),
            "start it; if its disk is lost, start it with an empty one, or decommission it",
        )
    } else if value(configs, "remote.storage.enable") == Some("true") {
        (
            "a trim would also delete the history of this tiered topic in the bucket".to_owned(),
            "see \"Corrupt records\" in docs/tasks/tiering.md",
        )
    } else if value(configs, "deletion.protection") == Some("true") {
        ("the topic is protected".to_owned(), "set deletion.protection=false first")
    } else if topic.is_internal {
        (
            "an internal topic cannot be trimmed".to_owned(),
            "see docs/tasks/recovery/corrupt-data.md",
        )
    } else {
        return Ok(());
    };
    Err(CliError::failed(format!("nothing was deleted, because {reason}")).help(help))
}

/// Reads the partition, up to its first open transaction.
async fn find_last_corrupt(client: &Client, at: &TopicPartition) -> Result<Option<i64>, CliError> {
    let Range { mut start, end } = bounds(&client.admin(), at).await?;
    let progress = Progress::new("reading", u64::try_from(end - start).ok());
    let mut last_corrupt = None;
    while start < end {
        let next = match read(client, at, start).await? {
            Some(next) => next.max(start + 1),
            None => {
                let next = find_readable(client, at, start..end).await?;
                last_corrupt = Some(next - 1);
                next
            }
        };
        progress.add(next.abs_diff(start));
        start = next;
    }
    progress.finish();
    Ok(last_corrupt)
}

/// An offset that follows a corrupt one, and is readable or the end. The start of `range` is corrupt.
/// It may pass readable records between two corrupt ranges, which the trim deletes anyway.
async fn find_readable(
    client: &Client,
    at: &TopicPartition,
    mut range: Range<i64>,
) -> Result<i64, AdminError> {
    while range.start + 1 < range.end {
        let middle = range.start.midpoint(range.end);
        match read(client, at, middle).await? {
            Some(_) => range.end = middle,
            None => range.start = middle,
        }
    }
    Ok(range.end)
}

/// The offset after the records that one request returns. `None` if the first of them is corrupt.
async fn read(
    client: &Client,
    at: &TopicPartition,
    offset: i64,
) -> Result<Option<i64>, AdminError> {
    match client.read_records(at, offset, READ_BYTES).await {
        Ok(mut page) => {
            while page.next_record()?.is_some() {}
            Ok(Some(page.next_offset()))
        }
        Err(error) if error.code() == Some(ErrorCode::CorruptMessage) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn bounds(admin: &Admin, at: &TopicPartition) -> Result<Range<i64>, AdminError> {
    let offset = async |spec| {
        let mut listed =
            admin.list_offsets(&[(at.clone(), spec)], IsolationLevel::ReadCommitted).await?;
        let (_, result) = listed.pop().expect("each partition has a result");
        result.map(|listed| listed.offset)
    };
    Ok(offset(OffsetSpec::Earliest).await?..offset(OffsetSpec::Latest).await?)
}

/// Returns the new start of the partition.
async fn trim(admin: &Admin, at: &TopicPartition, start: i64) -> Result<i64, AdminError> {
    let mut attempts_left = TRIM_ATTEMPTS;
    loop {
        let mut results = admin.delete_records(&[(at.clone(), start)]).await?;
        let (_, result) = results.pop().expect("each partition has a result");
        attempts_left -= 1;
        match result {
            // The leader may not have the new policy yet.
            Err(error) if error.code() == Some(ErrorCode::PolicyViolation) && attempts_left > 0 => {
                tokio::time::sleep(TRIM_BACKOFF).await;
            }
            other => return other,
        }
    }
}

/// The changes that take [`DURING_TRIM`] back.
fn earlier_settings(configs: &[ConfigEntry]) -> [ConfigChange; 3] {
    DURING_TRIM.map(|(name, _)| {
        let own =
            configs.iter().find(|entry| entry.name == name && entry.source == ConfigSource::Topic);
        match own.and_then(|entry| entry.value.as_deref()) {
            Some(value) => ConfigChange::set(name, value),
            None => ConfigChange::delete(name),
        }
    })
}

fn value<'a>(configs: &'a [ConfigEntry], name: &str) -> Option<&'a str> {
    configs.iter().find(|entry| entry.name == name)?.value.as_deref()
}
