//! `varve security`: certificates, users, roles, ACLs and quotas.

mod acls;
pub(crate) mod certificates;
mod client_config;
mod explain;
pub(crate) mod init;
mod names;
mod quotas;
mod roles;
mod users;

use crate::connection::ConnectionArgs;
use crate::exit::CliError;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SecurityCommand {
    /// Create the certificates, the configuration files and the administrator of a new cluster
    Init(init::InitArgs),
    /// Create, list and delete users with passwords, and print the settings of their clients
    #[command(subcommand)]
    User(users::UserCommand),
    /// Allow a user or a role to produce or to consume
    Grant(acls::GrantArgs),
    /// Create, list and delete single ACLs
    #[command(subcommand)]
    Acl(acls::AclCommand),
    /// Manage the members of roles
    #[command(subcommand)]
    Role(roles::RoleCommand),
    /// Limit what clients may use of each broker
    #[command(subcommand)]
    Quota(quotas::QuotaCommand),
    /// Show whether a user may do something, and why; exits with 10 if not
    Explain(explain::ExplainArgs),
    /// List the latest denials and failed logins of all brokers
    Denials(explain::DenialsArgs),
    /// Create certificates
    #[command(subcommand)]
    Cert(certificates::CertCommand),
}

pub(crate) async fn run(
    connection: &ConnectionArgs,
    command: &SecurityCommand,
) -> Result<(), CliError> {
    match command {
        SecurityCommand::Init(arguments) => init::run(arguments),
        SecurityCommand::User(command) => users::run(connection, command).await,
        SecurityCommand::Grant(arguments) => acls::grant(connection, arguments).await,
        SecurityCommand::Acl(command) => acls::run(connection, command).await,
        SecurityCommand::Role(command) => roles::run(connection, command).await,
        SecurityCommand::Quota(command) => quotas::run(connection, command).await,
        SecurityCommand::Explain(arguments) => explain::explain(connection, arguments).await,
        SecurityCommand::Denials(arguments) => explain::denials(connection, arguments).await,
        SecurityCommand::Cert(command) => certificates::run(command),
    }
}
