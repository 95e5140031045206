//! The one rule for destructive commands: name the cluster and what would go, and then ask.
//!
//! | | on a terminal | without one |
//! |---|---|---|
//! | [`Risk::None`] | continues | continues |
//! | [`Risk::Named`] | asks | continues |
//! | [`Risk::Wide`] | asks | refuses |
//!
//! `--yes` always continues, and `--dry-run` never does. The description goes to standard error in
//! all cases, so the log of a script also names the cluster.

use std::io::{IsTerminal, Write};

use varve_client::Admin;
use varve_inspect::impact::{Impact, Preview, cluster_name};

use crate::clock;
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::print_note;
use crate::style::printable;

/// The options of every destructive command.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct ConfirmArgs {
    /// Do not ask for confirmation
    #[arg(short, long, alias = "no-confirm")]
    pub(crate) yes: bool,
    /// Only show what would happen
    #[arg(long)]
    pub(crate) dry_run: bool,
}

/// How easily a command removes more than its user expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Risk {
    /// This time, it removes nothing.
    None,
    /// Its arguments name exactly what it removes.
    Named,
    /// It removes what its arguments do not name, such as the matches of a pattern or expired records.
    Wide,
}

impl Risk {
    pub(crate) fn wide_if(is_wide: bool) -> Self {
        if is_wide { Self::Wide } else { Self::Named }
    }
}

/// A destructive operation that waits for the user.
#[derive(Debug)]
pub(crate) struct Confirmation {
    question: String,
    risk: Risk,
    impact: Impact,
}

impl Confirmation {
    pub(crate) fn new(question: impl Into<String>, risk: Risk) -> Self {
        Self { question: question.into(), risk, impact: Impact::default() }
    }

    /// A change of settings is destructive only if it removes existing records.
    pub(crate) fn of_settings(impact: Impact) -> Self {
        let risk = if impact.may_lose_records() { Risk::Wide } else { Risk::None };
        Self::new("Change the settings?", risk).with(impact)
    }

    pub(crate) fn with(self, impact: Impact) -> Self {
        Self { impact, ..self }
    }

    /// Returns `Ok` if the command may continue. With `--dry-run`, the command ends with exit code 0.
    pub(crate) async fn ask(
        self,
        connection: &ConnectionArgs,
        admin: &Admin,
        arguments: ConfirmArgs,
    ) -> Result<(), CliError> {
        if arguments.dry_run {
            self.describe(connection, admin).await?;
            print_note(&format!("{} No, because of --dry-run.", self.question));
            return Err(CliError::reported(0));
        }
        self.ask_unless_dry_run(connection, admin, arguments).await
    }

    /// As [`Self::ask`], for a command that continues with a dry run of its own.
    pub(crate) async fn ask_unless_dry_run(
        self,
        connection: &ConnectionArgs,
        admin: &Admin,
        arguments: ConfirmArgs,
    ) -> Result<(), CliError> {
        if self.risk != Risk::None || arguments.dry_run || !self.impact.sentences().is_empty() {
            self.describe(connection, admin).await?;
        }
        if arguments.yes || arguments.dry_run {
            return Ok(());
        }
        ask_user(&self.question, self.risk)
    }

    async fn describe(&self, connection: &ConnectionArgs, admin: &Admin) -> Result<(), CliError> {
        let cluster = cluster_name(admin, &connection.target()?.address()).await;
        print_note(&cluster);
        for sentence in self.impact.sentences() {
            print_note(&format!("  {sentence}"));
        }
        Ok(())
    }
}

pub(crate) fn preview(admin: &Admin) -> Preview<'_> {
    Preview { admin, now_ms: clock::unix_ms(), may_describe_cluster: true }
}

/// Only asks. A command that has a cluster uses [`Confirmation`].
pub(crate) fn ask_user(question: &str, risk: Risk) -> Result<(), CliError> {
    match (risk, std::io::stdin().is_terminal()) {
        (Risk::None, _) | (Risk::Named, false) => return Ok(()),
        (Risk::Wide, false) => {
            let message = format!("{question} Confirmation is not possible without a terminal");
            return Err(CliError::usage(message).help("use --yes to confirm"));
        }
        (Risk::Named | Risk::Wide, true) => {}
    }
    eprint!("{} [y/N] ", printable(question));
    std::io::stderr().flush()?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    if matches!(line.trim().to_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    Err(CliError::failed("cancelled, nothing was changed"))
}
