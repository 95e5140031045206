//! `varve group delete --owner` and `varve txn delete --owner`: delete what one owner has left.

use std::time::Duration;

use varve_client::{UnusedFilter, UnusedKind};
use varve_inspect::units::plural;

use super::bench::parse_duration;
use super::connection::ConnectionArgs;
use super::exit::{CliError, EXIT_FAILED};
use super::output::{OutputArgs, confirm, print_note};
use super::table::{Cell, Table};

/// A consumer that chooses its partitions is no member, and may commit only at its checkpoints.
const DEFAULT_IDLE: Duration = Duration::from_secs(3_600);

#[derive(Debug, clap::Args)]
pub(crate) struct UnusedArgs {
    /// Delete what this owner no longer uses: User:NAME, or the address of clients without a login
    #[arg(long, value_name = "OWNER")]
    pub(crate) owner: Option<String>,
    /// Keep what was used within this time [default: 1h]
    #[arg(long, requires = "owner", value_name = "DURATION", value_parser = parse_duration)]
    idle: Option<Duration>,
    /// Only list what would be deleted
    #[arg(long, requires = "owner")]
    dry_run: bool,
}

impl UnusedArgs {
    pub(crate) async fn delete(
        &self,
        connection: &ConnectionArgs,
        kind: UnusedKind,
        is_confirmed: bool,
        output: &OutputArgs,
    ) -> Result<(), CliError> {
        let owner = self.owner.clone().ok_or_else(|| CliError::usage("--owner is required"))?;
        let filter = UnusedFilter { kind, owner, idle: self.idle.unwrap_or(DEFAULT_IDLE) };
        let (heading, noun, consequence) = match kind {
            UnusedKind::Groups => ("GROUP", "unused group", "Their committed offsets are lost."),
            UnusedKind::TransactionalIds => (
                "TRANSACTIONAL-ID",
                "unused transactional id",
                "An idle producer that still has one of them fails.",
            ),
        };
        let admin = connection.admin().await?;
        let listed = admin.list_unused(&filter).await?;
        let selection = format!("{} of {}", plural(listed.len(), noun), filter.owner);
        if self.dry_run || listed.is_empty() {
            print_note(&format!("Found {selection}. --idle decides what counts as unused."));
            let mut table = Table::new(["BROKER", heading]);
            for unused in listed {
                table.row([unused.coordinator.into(), unused.name.into()]);
            }
            return table.print(output);
        }
        let question = format!("Delete {selection} (--dry-run lists them)? {consequence}");
        confirm(&question, is_confirmed, true)?;
        let mut table = Table::new([heading, "STATUS"]);
        let mut has_failed = false;
        for (name, result) in admin.delete_unused(&filter, &listed).await? {
            has_failed |= result.is_err();
            table.row([name.into(), Cell::status(result)]);
        }
        table.print(output)?;
        if has_failed { Err(CliError::reported(EXIT_FAILED)) } else { Ok(()) }
    }
}
