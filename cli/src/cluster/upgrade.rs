//! `varve cluster upgrade`.

use clap::Subcommand;
use serde_json::json;
use varve_client::{Admin, ClusterDescription};
use varve_inspect::gather::{RESPONSE_TIMEOUT, describe_brokers};
use varve_protocol::release::ClusterVersion;

use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_json, print_text};
use crate::style::Style;
use crate::table::Table;

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show the cluster version, and the release of each broker
    Status(OutputArgs),
    /// Raise the cluster version after all brokers were upgraded; this cannot be undone
    Finalize(FinalizeArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct FinalizeArgs {
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// The versions in a cluster that this release can run.
struct Versions {
    current: i16,
    /// The highest one that any broker supports, and at least `current`.
    newest: i16,
    brokers: Vec<Broker>,
}

/// A broker, as it has last registered.
struct Broker {
    id: i32,
    release: Option<String>,
    newest_version: Option<i16>,
    is_running: bool,
}

impl Versions {
    /// Fails for a cluster version that this release cannot run.
    fn of(cluster: &ClusterDescription) -> Result<Self, CliError> {
        let brokers = cluster.brokers.iter().map(|broker| Broker {
            id: broker.id,
            release: broker.release.clone(),
            newest_version: broker.newest_version,
            is_running: !broker.is_fenced,
        });
        Self::new(cluster.cluster_version, brokers.collect())
    }

    fn new(current: Option<i16>, brokers: Vec<Broker>) -> Result<Self, CliError> {
        let current = current.ok_or_else(|| CliError::failed("this is not a varve cluster"))?;
        if ClusterVersion(current) < ClusterVersion::FIRST {
            return Err(CliError::failed(format!(
                "the cluster version is {current}, which needs a migration before this release can run it"
            ))
            .help(
                "stop all brokers, and then run on each: varve storage migrate DIR; CHANGELOG.md \
                 has the steps",
            ));
        }
        if ClusterVersion(current) > ClusterVersion::NEWEST {
            return Err(CliError::failed(format!(
                "the cluster version is {current}, but this release supports only versions up to {}",
                ClusterVersion::NEWEST
            ))
            .help("run this command with the release of the brokers"));
        }
        let newest =
            brokers.iter().filter_map(|broker| broker.newest_version).fold(current, i16::max);
        Ok(Self { current, newest, brokers })
    }

    /// What to do about the brokers that have not started since the migration of their cluster.
    fn missing_migration(&self) -> Option<String> {
        let is_behind = |broker: &&Broker| {
            broker
                .newest_version
                .is_some_and(|newest| ClusterVersion(newest) < ClusterVersion::FIRST)
        };
        let ids =
            self.brokers.iter().filter(is_behind).map(|broker| format!("broker {}", broker.id));
        let ids: Vec<_> = ids.collect();
        (!ids.is_empty()).then(|| {
            format!(
                "stop {}, run varve storage migrate DIR there, and start the new release; remove a \
                 broker that is gone for good",
                ids.join(" and ")
            )
        })
    }

    /// The next step. It offers a way back only to a release that some broker still has.
    fn advice(&self) -> String {
        let is_upgraded = |broker: &Broker| broker.newest_version == Some(self.newest);
        if let Some(steps) = self.missing_migration() {
            format!("The migration is not complete, and there is no way back.\nTo finish: {steps}.")
        } else if self.newest == self.current {
            "There is nothing to finalize.".to_owned()
        } else if !self.brokers.iter().all(is_upgraded) {
            "The upgrade is under way. Upgrade and start the other brokers, or go back to their release."
                .to_owned()
        } else if self.brokers.iter().all(|broker| broker.is_running) {
            "All brokers are upgraded.\nTo finish: varve cluster upgrade finalize".to_owned()
        } else {
            "All brokers are upgraded, but some are not running. Start them before you finalize."
                .to_owned()
        }
    }
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    command: &UpgradeCommand,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    let cluster = admin.describe_all_brokers().await?;
    // Any broker reports a version that needs a migration, also without a controller.
    let mut versions = Versions::of(&cluster)?;
    match command {
        UpgradeCommand::Status(output) => {
            // Without a quorum, nobody fences dead brokers.
            let asked = describe_brokers(&admin, &cluster, RESPONSE_TIMEOUT).await?;
            for (broker, asked) in versions.brokers.iter_mut().zip(asked) {
                broker.is_running = !asked.is_fenced;
            }
            status(&versions, output)
        }
        UpgradeCommand::Finalize(arguments) => finalize(connection, &admin, arguments).await,
    }
}

fn status(versions: &Versions, output: &OutputArgs) -> Result<(), CliError> {
    let current = versions.current;
    let mut table = Table::new(["ID", "RELEASE", "NEWEST-VERSION", "RUNNING"]);
    for broker in &versions.brokers {
        table.row([
            broker.id.into(),
            broker.release.clone().into(),
            broker.newest_version.map(i32::from).into(),
            if broker.is_running { "yes" } else { "no" }.into(),
        ]);
    }
    if output.is_json() {
        return print_json(&json!({ "cluster_version": current, "brokers": table.json() }));
    }
    let table = table.text(Style::of_stdout());
    print_text(&format!("CLUSTER VERSION  {current}\n\n{table}\n\n{}", versions.advice()))
}

async fn finalize(
    connection: &ConnectionArgs,
    admin: &Admin,
    arguments: &FinalizeArgs,
) -> Result<(), CliError> {
    // Another broker may have old metadata, so only the controller can confirm that nothing is left.
    let versions = Versions::of(&admin.describe_current_brokers().await?)?;
    if let Some(steps) = versions.missing_migration() {
        return Err(
            CliError::failed("failed to finalize: the migration is not complete").help(steps)
        );
    }
    let Versions { current, newest, .. } = versions;
    admin.finalize_upgrade(newest, true).await?;
    if newest == current {
        return print_text(&format!(
            "the cluster version is {current}; no broker supports a higher one"
        ));
    }
    let question = format!(
        "Raise the cluster version from {current} to {newest}? Older releases cannot start afterwards."
    );
    Confirmation::new(question, Risk::Wide)
        .ask_unless_dry_run(connection, admin, arguments.confirm)
        .await?;
    if arguments.confirm.dry_run {
        return print_text(&format!(
            "the cluster version can be raised from {current} to {newest}"
        ));
    }
    let help =
        "some brokers may already have the new version: do not go back, and repeat the command";
    admin
        .finalize_upgrade(newest, false)
        .await
        .map_err(|error| CliError::from(error).help(help))?;
    print_text(&format!("the cluster version is now {newest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each broker is its newest version, and whether it runs.
    #[track_caller]
    fn check(current: i16, brokers: &[(i16, bool)], expected: Result<&str, &str>) {
        let brokers = (1..).zip(brokers).map(|(id, &(newest, is_running))| Broker {
            id,
            release: None,
            newest_version: Some(newest),
            is_running,
        });
        let found = Versions::new(Some(current), brokers.collect());
        let found = found.map(|versions| versions.advice()).map_err(|error| format!("{error:?}"));
        match (&found, expected) {
            (Ok(text), Ok(part)) | (Err(text), Err(part)) if text.contains(part) => {}
            _ => panic!("expected {expected:?}, found {found:?}"),
        }
    }

    /// Both commands succeeded for cluster version 7, with nothing to finalize.
    #[test]
    fn a_version_that_this_release_cannot_run_is_an_error() {
        check(7, &[(7, false), (7, false), (7, true)], Err("varve storage migrate"));
        let next = ClusterVersion::NEWEST.0 + 1;
        check(next, &[(next, true)], Err("the release of the brokers"));
    }

    #[test]
    fn the_advice_names_only_possible_steps() {
        let migrate = "stop broker 3, run varve storage migrate";
        check(9, &[(11, true), (11, true), (7, false)], Ok(migrate));
        check(9, &[(7, false)], Ok("no way back"));
        check(9, &[(11, true), (11, false)], Ok("Start them before you finalize"));
        check(9, &[(11, true), (11, true)], Ok("All brokers are upgraded.\nTo finish"));
        check(10, &[(11, true), (10, true)], Ok("or go back to their release"));
        check(11, &[(11, true)], Ok("nothing to finalize"));
    }
}
