//! `varve profile`.

use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_text};
use crate::profile::Profiles;
use crate::table::Table;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ProfileCommand {
    /// Store --brokers, --ca, --user, its password and the other options of the connection, and use them in this terminal and in new ones
    Create { name: String },
    /// Use another profile in this terminal and in new ones
    Use { name: String },
    /// List the profiles
    List(OutputArgs),
    /// Delete a profile with its password
    Delete { name: String },
}

pub(crate) fn run(connection: &ConnectionArgs, command: &ProfileCommand) -> Result<(), CliError> {
    match command {
        ProfileCommand::Create { name } => change(|profiles| {
            let profile = connection.given()?;
            let has_brokers = !profile.brokers.is_empty() || profile.command_config.is_some();
            if !has_brokers || !connection.properties.is_empty() {
                return Err(CliError::usage("a profile needs --brokers, and cannot store -X")
                    .help("put properties into a file for --command-config"));
            }
            if profiles.position(name).is_ok() {
                return Err(CliError::failed(format!("the profile {name} exists"))
                    .help("delete it first, or choose another name"));
            }
            profiles.add(name, profile);
            Ok(())
        }),
        ProfileCommand::Use { name } => {
            change(|profiles| profiles.position(name).map(|index| profiles.select(index)))
        }
        ProfileCommand::Delete { name } => change(|profiles| profiles.delete(name)),
        ProfileCommand::List(output) => {
            let mut table = Table::new(["CURRENT", "NAME", "BROKERS", "USER"]);
            let profiles = Profiles::load()?;
            let current = profiles.current_name().map(str::to_owned);
            for profile in profiles.all {
                table.row([
                    if current.as_ref() == Some(&profile.name) { "*" } else { "" }.into(),
                    profile.name.into(),
                    profile.brokers.join(",").into(),
                    profile.user.into(),
                ]);
            }
            table.print(output)
        }
    }
}

fn change(change: impl FnOnce(&mut Profiles) -> Result<(), CliError>) -> Result<(), CliError> {
    let current = Profiles::update(|profiles| {
        change(profiles).map(|()| profiles.current_name().map(str::to_owned))
    })?;
    print_text(&current.map_or("There is no profile.".to_owned(), |name| {
        format!("Commands in this terminal now use the profile {name}.")
    }))
}
