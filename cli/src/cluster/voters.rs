//! `varve cluster quorum add-voter` and `remove-voter`: change the voters of the metadata quorum.

use clap::Subcommand;

use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::print_text;

/// The commands about the quorum's voters.
#[derive(Debug, Subcommand)]
pub(crate) enum VoterCommand {
    /// Make a broker a voter of the metadata quorum
    AddVoter(VoterArgs),
    /// Remove a broker from the voters of the metadata quorum; it still receives the metadata
    RemoveVoter(VoterArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct VoterArgs {
    /// Broker id
    #[arg(value_name = "ID", value_parser = clap::value_parser!(i32).range(0..))]
    broker: i32,
    /// Allow an even number of voters, on the way to another odd number
    #[arg(long)]
    allow_even: bool,
}

pub(crate) async fn run(
    connection: &ConnectionArgs,
    command: &VoterCommand,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    match command {
        VoterCommand::AddVoter(VoterArgs { broker, allow_even }) => {
            admin.add_voter(*broker, *allow_even).await?;
            print_text(&format!("broker {broker} is now a voter of the metadata quorum\n"))
        }
        VoterCommand::RemoveVoter(VoterArgs { broker, allow_even }) => {
            admin.remove_voter(*broker, *allow_even).await?;
            print_text(&format!("broker {broker} is no longer a voter of the metadata quorum\n"))
        }
    }
}
