//! `varve security role`.

use varve_client::{Admin, AdminError, RequestError, RoleMember};

use super::names;
use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_text};
use crate::table::Table;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum RoleCommand {
    /// Add users to a role; the members of `administrators` may do everything
    Add(MembersArgs),
    /// Remove users from a role
    Remove {
        #[command(flatten)]
        members: MembersArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// List the members of all roles, without those that tokens name
    List(OutputArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct MembersArgs {
    role: String,
    #[arg(required = true, value_parser = names::user)]
    users: Vec<String>,
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    command: &RoleCommand,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    match command {
        RoleCommand::Add(MembersArgs { role, users }) => {
            admin.alter_role(bare(role), users, &[]).await?;
            print_text(&format!("Added to the role {}: {}", bare(role), users.join(", ")))
        }
        RoleCommand::Remove { members: MembersArgs { role, users }, confirm } => {
            let role = bare(role);
            let members = members(&admin).await?;
            if let Some(user) = users.iter().find(|user| {
                !members.iter().any(|member| member.role == role && member.user == **user)
            }) {
                return Err(CliError::failed(format!("{user} is no member of {role}"))
                    .help("list the members: varve security role list"));
            }
            let question = format!("Remove from the role {role}: {}?", users.join(", "));
            Confirmation::new(question, Risk::Named).ask(connection, &admin, *confirm).await?;
            admin.alter_role(role, &[], users).await?;
            print_text(&format!("Removed from the role {role}: {}", users.join(", ")))
        }
        RoleCommand::List(output) => {
            let mut table = Table::new(["ROLE", "USER"]);
            members(&admin)
                .await?
                .into_iter()
                .for_each(|member| table.row([member.role.into(), member.user.into()]));
            table.print(output)
        }
    }
}

/// Apache Kafka has no roles.
pub(super) async fn members(admin: &Admin) -> Result<Vec<RoleMember>, AdminError> {
    let mut members = match admin.describe_security(None).await {
        Err(AdminError::Transport { source, .. })
            if matches!(*source, RequestError::Unsupported { .. }) =>
        {
            Vec::new()
        }
        described => described?.members,
    };
    members.sort();
    Ok(members)
}

fn bare(role: &str) -> &str {
    ["role:", "Group:"].into_iter().find_map(|prefix| role.strip_prefix(prefix)).unwrap_or(role)
}
