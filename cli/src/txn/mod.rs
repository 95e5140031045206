//! `varve txn`: lists, describes and aborts transactions, and deletes unused transactional IDs.

mod abort;
mod hanging;

use clap::Subcommand;
use varve_client::{AdminError, TransactionDescription, UnusedKind};
use varve_inspect::units::span;

use super::clock;
use super::confirmation::ConfirmArgs;
use super::connection::ConnectionArgs;
use super::exit::{CliError, EXIT_FAILED};
use super::output::OutputArgs;
use super::table::{Cell, Table};
use super::unused::UnusedArgs;

/// The commands about transactions.
#[derive(Debug, Subcommand)]
pub(crate) enum TxnCommand {
    /// List transactional ids with the state of their last transaction
    #[command(visible_alias = "ls")]
    List(ListArgs),
    /// Describe the last transaction of transactional ids: producer, state, age and partitions
    #[command(visible_alias = "info")]
    Describe(DescribeArgs),
    /// Abort open transactions and fence their producers
    Abort(abort::AbortArgs),
    /// Delete the unused transactional ids of one owner
    Delete(DeleteArgs),
    /// Find open transactions that no coordinator will end
    FindHanging(hanging::FindHangingArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ListArgs {
    /// Only transactions in these states, such as Ongoing,PrepareCommit
    #[arg(short, long, value_delimiter = ',', value_name = "LIST")]
    states: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DescribeArgs {
    /// Transactional ids
    #[arg(required = true, value_name = "TRANSACTIONAL_ID")]
    ids: Vec<String>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    unused: UnusedArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(crate) async fn run(connection: &ConnectionArgs, command: &TxnCommand) -> Result<(), CliError> {
    match command {
        TxnCommand::List(arguments) => list(connection, arguments).await,
        TxnCommand::Describe(arguments) => describe(connection, arguments).await,
        TxnCommand::Abort(arguments) => abort::abort(connection, arguments).await,
        TxnCommand::Delete(DeleteArgs { unused, confirm, output }) => {
            unused.delete(connection, UnusedKind::TransactionalIds, *confirm, output).await
        }
        TxnCommand::FindHanging(arguments) => hanging::find(connection, arguments).await,
    }
}

async fn list(connection: &ConnectionArgs, arguments: &ListArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let states: Vec<&str> = arguments.states.iter().map(String::as_str).collect();
    let mut table = Table::new(["COORDINATOR", "TRANSACTIONAL-ID", "PRODUCER-ID", "STATE"]);
    for listed in admin.list_transactions(&states, &[]).await? {
        table.row([
            listed.coordinator.into(),
            listed.transactional_id.into(),
            listed.producer_id.into(),
            listed.state.into(),
        ]);
    }
    table.print(&arguments.output)
}

async fn describe(connection: &ConnectionArgs, arguments: &DescribeArgs) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let mut table = Table::new([
        "COORDINATOR",
        "TRANSACTIONAL-ID",
        "PRODUCER-ID",
        "EPOCH",
        "STATE",
        "AGE",
        "TIMEOUT",
        "PARTITIONS",
        "ERROR",
    ]);
    let now_ms = clock::unix_ms();
    let mut has_failed = false;
    for id in &arguments.ids {
        let described = admin.describe_transaction(id).await;
        has_failed |= described.is_err();
        table.row(cells(id, described, now_ms));
    }
    if !has_failed {
        table.drop_last_column();
    }
    table.print(&arguments.output)?;
    if has_failed { Err(CliError::reported(EXIT_FAILED)) } else { Ok(()) }
}

/// One line of the description.
fn cells(
    id: &str,
    described: Result<TransactionDescription, AdminError>,
    now_ms: i64,
) -> [Cell; 9] {
    match described {
        Ok(described) => {
            let partitions: Vec<String> =
                described.partitions.iter().map(ToString::to_string).collect();
            let age = described.start_ms.map(|start| span(now_ms.saturating_sub(start).max(0)));
            [
                described.coordinator.into(),
                id.into(),
                described.producer_id.into(),
                i32::from(described.producer_epoch).into(),
                described.state.into(),
                age.into(),
                span(described.timeout_ms.into()).into(),
                partitions.join(" ").into(),
                Cell::None,
            ]
        }
        Err(error) => {
            let unknown = Cell::None;
            let [coordinator, producer, epoch, state, age, timeout, partitions] =
                std::array::from_fn(|_| unknown.clone());
            let error = error.to_string().into();
            [coordinator, id.into(), producer, epoch, state, age, timeout, partitions, error]
        }
    }
}
