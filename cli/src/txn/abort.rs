//! `varve txn abort`.

use varve_client::{Admin, AdminError, ProducerDescription, TopicPartition};

use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::{CliError, EXIT_FAILED};
use crate::output::OutputArgs;
use crate::table::{Cell, Table};

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("target").required(true)))]
pub(crate) struct AbortArgs {
    /// Transactional ids; their producers cannot continue
    #[arg(value_name = "TRANSACTIONAL_ID", group = "target")]
    ids: Vec<String>,
    /// Topic with a hanging transaction, as printed by find-hanging
    #[arg(long, value_name = "TOPIC", group = "target", requires_all = ["partition", "start_offset"])]
    topic: Option<String>,
    /// Partition with the hanging transaction
    #[arg(long, value_name = "NUMBER", requires = "topic")]
    partition: Option<i32>,
    /// First offset of the hanging transaction
    #[arg(long, value_name = "OFFSET", requires = "topic")]
    start_offset: Option<i64>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn abort(
    connection: &ConnectionArgs,
    arguments: &AbortArgs,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let hanging = arguments.topic.as_deref().zip(arguments.partition).zip(arguments.start_offset);
    if let Some(((topic, partition), start_offset)) = hanging {
        let at = TopicPartition::new(topic, partition);
        let question =
            format!("Abort the transaction of {at} that starts at offset {start_offset}?");
        Confirmation::new(question, Risk::Named).ask(connection, &admin, arguments.confirm).await?;
        return abort_hanging(&admin, &at, start_offset).await;
    }
    let question = format!(
        "Abort these transactions and fence their producers: {}?",
        arguments.ids.join(", ")
    );
    Confirmation::new(question, Risk::Named).ask(connection, &admin, arguments.confirm).await?;
    let mut table = Table::new(["TRANSACTIONAL-ID", "STATUS"]);
    let mut has_failed = false;
    for id in &arguments.ids {
        let result = fence(&admin, id).await;
        has_failed |= result.is_err();
        table.row([id.as_str().into(), Cell::status(result)]);
    }
    table.print(&arguments.output)?;
    if has_failed { Err(CliError::reported(EXIT_FAILED)) } else { Ok(()) }
}

async fn fence(admin: &Admin, id: &str) -> Result<(), AdminError> {
    // Fencing the producer of an unknown id would create the id.
    admin.describe_transaction(id).await?;
    admin.fence_producer(id).await
}

async fn abort_hanging(
    admin: &Admin,
    at: &TopicPartition,
    start_offset: i64,
) -> Result<(), CliError> {
    let producers = admin.describe_producers(at).await?;
    let starts_there =
        |producer: &&ProducerDescription| producer.transaction_start == Some(start_offset);
    let producer = producers.iter().find(starts_there).ok_or_else(|| {
        CliError::failed(format!("{at} has no open transaction that starts at {start_offset}"))
            .help("list hanging transactions: varve txn find-hanging")
    })?;
    Ok(admin.abort_hanging_transaction(at, producer).await?)
}
