//! `varve txn find-hanging`: open transactions of partitions that their coordinator does not have any more. Consumers
//! with `read_committed` read no record after the start of such a transaction.

use varve_client::{Admin, ProducerDescription, TopicPartition};
use varve_inspect::timestamp;
use varve_inspect::units::span;

use crate::clock;
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, EXIT_UNHEALTHY};
use crate::output::OutputArgs;
use crate::table::Table;

#[derive(Debug, clap::Args)]
pub(crate) struct FindHangingArgs {
    /// Topics [default: all]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Only transactions without a record since this time
    #[arg(long, value_name = "TIME", default_value = "-15m", allow_hyphen_values = true)]
    before: String,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn find(
    connection: &ConnectionArgs,
    arguments: &FindHangingArgs,
) -> Result<(), CliError> {
    let now_ms = clock::unix_ms();
    let before_ms = timestamp::parse(&arguments.before, now_ms).ok_or_else(|| {
        CliError::usage(format!(
            "--before {}: invalid time, expected for example -15m or 2026-01-31T12:00:00",
            arguments.before
        ))
    })?;
    let admin = connection.admin().await?;
    let mut table =
        Table::new(["TOPIC", "PARTITION", "START-OFFSET", "PRODUCER-ID", "EPOCH", "LAST-RECORD"]);
    // The coordinators of a mirror are in its source. Kafka and older releases reject the request.
    let mirrors = admin.describe_mirrors().await.unwrap_or_default().mirrors;
    for at in partitions(&admin, &arguments.topics).await? {
        if mirrors
            .iter()
            .any(|mirror| mirror.name == *at.topic && mirror.source.promotion.is_none())
        {
            continue;
        }
        for producer in admin.describe_producers(&at).await? {
            let Some(start_offset) = producer.transaction_start else { continue };
            let is_old = producer.last_timestamp_ms < before_ms;
            if !is_old || has_coordinator(&admin, &at, &producer).await? {
                continue;
            }
            let age_ms = now_ms.saturating_sub(producer.last_timestamp_ms).max(0);
            table.row([
                at.topic.to_string().into(),
                at.partition.into(),
                start_offset.into(),
                producer.producer_id.into(),
                producer.producer_epoch.into(),
                format!("{} ago", span(age_ms)).into(),
            ]);
        }
    }
    table.print(&arguments.output)?;
    if table.is_empty() { Ok(()) } else { Err(CliError::reported(EXIT_UNHEALTHY)) }
}

async fn partitions(admin: &Admin, topics: &[String]) -> Result<Vec<TopicPartition>, CliError> {
    let mut partitions = Vec::new();
    for topic in admin.list_topics().await? {
        if topics.is_empty() || topics.contains(&topic.name) {
            let numbers = 0..topic.partitions;
            partitions
                .extend(numbers.map(|number| TopicPartition::new(topic.name.as_str(), number)));
        }
    }
    if let Some(missing) =
        topics.iter().find(|name| partitions.iter().all(|at| *at.topic != ***name))
    {
        return Err(CliError::failed(format!("topic {missing} does not exist"))
            .help("list the topics: varve topic list"));
    }
    Ok(partitions)
}

/// Whether a coordinator will end the open transaction of a producer in this partition.
async fn has_coordinator(
    admin: &Admin,
    at: &TopicPartition,
    producer: &ProducerDescription,
) -> Result<bool, CliError> {
    for listed in admin.list_transactions(&[], &[producer.producer_id]).await? {
        let described = admin.describe_transaction(&listed.transactional_id).await?;
        let is_open = matches!(&*described.state, "Ongoing" | "PrepareCommit" | "PrepareAbort");
        if is_open && described.partitions.contains(at) {
            return Ok(true);
        }
    }
    Ok(false)
}
