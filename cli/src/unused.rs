//! `varve group delete --owner` and `varve txn delete --owner`: delete what one owner has left.

use std::net::IpAddr;
use std::time::Duration;

use varve_client::{UnusedFilter, UnusedKind, UnusedListing};
use varve_inspect::impact::Impact;
use varve_inspect::units::plural;

use super::bench::parse_duration;
use super::confirmation::{ConfirmArgs, Confirmation, Risk, preview};
use super::connection::ConnectionArgs;
use super::exit::{CliError, EXIT_FAILED};
use super::output::{OutputArgs, print_note};
use super::style::one_line;
use super::table::{Cell, Table};

/// A consumer that chooses its partitions is no member, and may commit only at its checkpoints.
const DEFAULT_IDLE: Duration = Duration::from_secs(3_600);
/// How many names the prompt shows.
const SHOWN_NAMES_MAX: usize = 5;
const SHARED_ADDRESS: &str = "All applications without a login at this address share the owner. \
    Check the names, and select with --prefix.";
const NOTHING_FOUND: &str = "Owners and prefixes are case-sensitive, and `varve why slow` lists the \
    largest owners of a nearly full budget. What was used within --idle stays. A shorter --idle can \
    also select the state of applications that only pause, such as a nightly job.";

#[derive(Debug, clap::Args)]
pub(crate) struct UnusedArgs {
    /// Delete what this owner no longer uses: User:NAME, or the address of clients without a login
    #[arg(long, value_name = "OWNER")]
    pub(crate) owner: Option<String>,
    /// Delete only names that start with this text
    #[arg(long, requires = "owner", value_name = "TEXT")]
    prefix: Option<String>,
    /// Keep what was used within this time [default: 1h]
    #[arg(long, requires = "owner", value_name = "DURATION", value_parser = parse_duration)]
    idle: Option<Duration>,
}

impl UnusedArgs {
    pub(crate) async fn delete(
        &self,
        connection: &ConnectionArgs,
        kind: UnusedKind,
        confirm: ConfirmArgs,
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
        let mut listed = admin.list_unused(&filter).await?;
        if let Some(prefix) = &self.prefix {
            listed.retain(|unused| unused.name.starts_with(prefix.as_str()));
        }
        let selection = format!("{} of {}", plural(listed.len(), noun), filter.owner);
        if !listed.is_empty() && filter.owner.parse::<IpAddr>().is_ok() {
            print_note(SHARED_ADDRESS);
        }
        if !listed.is_empty() {
            let names: Vec<&str> = listed.iter().map(|unused| unused.name.as_str()).collect();
            let impact = match kind {
                UnusedKind::Groups => preview(&admin).delete_offsets(&names, &|_| true).await,
                UnusedKind::TransactionalIds => Impact::default(),
            };
            let question = format!("Delete {selection} ({})? {consequence}", some_names(&listed));
            let confirmation = Confirmation::new(question, Risk::Wide).with(impact);
            confirmation.ask_unless_dry_run(connection, &admin, confirm).await?;
        }
        if confirm.dry_run || listed.is_empty() {
            let next = if listed.is_empty() {
                NOTHING_FOUND
            } else {
                "To delete them, run the same command without --dry-run."
            };
            print_note(&format!("Found {selection}. {next}"));
            let mut table = Table::new(["BROKER", heading]);
            for unused in listed {
                table.row([unused.coordinator.into(), unused.name.into()]);
            }
            return table.print(output);
        }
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

fn some_names(listed: &[UnusedListing]) -> String {
    let shown = listed.iter().take(SHOWN_NAMES_MAX);
    let names: Vec<_> = shown.map(|unused| one_line(&unused.name)).collect();
    let rest = if listed.len() > names.len() { " and more; --dry-run lists all" } else { "" };
    format!("{}{rest}", names.join(", "))
}
