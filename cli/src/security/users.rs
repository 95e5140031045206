//! `varve security user`.

use varve_client::acl::{AclFilter, Permission, USER_PREFIX};
use varve_client::quota::EntityName;
use varve_client::{Admin, ErrorCode, Secret};

use super::acls::{self, Rights};
use super::certificates::PASSWORD_FILE;
use super::client_config::{ClientKind, client_config};
use super::init::generate_password;
use super::{names, roles};
use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::files::write_private;
use crate::output::{OutputArgs, print_note, print_text};
use crate::profile::Profiles;
use crate::table::Table;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user with its rights, and print its password once
    Create {
        #[command(flatten)]
        user: PasswordArgs,
        #[command(flatten)]
        rights: Rights,
        /// Add it to this role; the members of `administrators` may do everything
        #[arg(long, value_name = "ROLE")]
        role: Vec<String>,
    },
    /// Replace the password of a user; its open connections stay
    Password(PasswordArgs),
    /// Print the settings of a client for a user
    #[command(mut_arg("client", |argument| argument.required(true)))]
    Config(PasswordArgs),
    /// List the users that have a password
    List(OutputArgs),
    /// Delete a user with its ACLs, roles and quotas, and close its connections
    Delete {
        #[arg(value_parser = names::user)]
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct PasswordArgs {
    #[arg(value_parser = names::user)]
    name: String,
    /// Read the user's password from standard input
    #[arg(long)]
    password_stdin: bool,
    /// Print the settings of this client, with the password
    #[arg(long = "for", value_enum, value_name = "CLIENT")]
    client: Option<ClientKind>,
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    command: &UserCommand,
) -> Result<(), CliError> {
    match command {
        UserCommand::Create { user, rights, role } => create(connection, user, rights, role).await,
        UserCommand::Password(user) => {
            let password = user.new_password()?;
            let admin = connection.admin().await?;
            if !exists(&admin, &user.name).await? {
                return Err(unknown(&user.name));
            }
            admin.set_password(&user.name, &Secret::new(&password)).await?;
            print_note(&format!("Replaced the password of {}.", user.name));
            // Either may fail, and the other one then has the only copy.
            let updated = update_profiles(connection, &user.name, &password);
            user.print(connection, &password).and(updated)
        }
        UserCommand::Config(user) => {
            let own = connection.target()?.config.sasl;
            let own = own.password.filter(|_| own.username.as_ref() == Some(&user.name));
            let password = user
                .given_password()?
                .or(own.map(|password| String::from_utf8_lossy(password.expose()).into_owned()));
            if password.is_none() {
                print_note(
                    "Replace PASSWORD: the cluster does not store it. For a new one, use `password` instead of `config`.",
                );
            }
            user.print(connection, password.as_deref().unwrap_or("PASSWORD"))
        }
        UserCommand::List(output) => {
            let admin = connection.admin().await?;
            let users = admin.list_users().await?;
            let members = roles::members(&admin).await?;
            let mut table = Table::new(["USER", "MECHANISMS", "ROLES"]);
            for user in users {
                let roles: Vec<_> = members
                    .iter()
                    .filter(|member| member.user == user.name)
                    .map(|member| &*member.role)
                    .collect();
                table.row([
                    user.name.into(),
                    user.mechanisms.join(" ").into(),
                    roles.join(" ").into(),
                ]);
            }
            table.print(output)
        }
        UserCommand::Delete { name, confirm } => delete(connection, name, *confirm).await,
    }
}

/// The password comes last, so that the command can be repeated after a failure.
async fn create(
    connection: &ConnectionArgs,
    user: &PasswordArgs,
    rights: &Rights,
    roles: &[String],
) -> Result<(), CliError> {
    let name = &user.name;
    let password = user.new_password()?;
    if ["*", "ANONYMOUS"].contains(&name.as_str()) {
        return Err(CliError::usage(format!("a user cannot have the name {name}")));
    }
    let acls = rights.acls(&format!("{USER_PREFIX}{name}"))?;
    let admin = connection.admin().await?;
    if exists(&admin, name).await? {
        let help = format!(
            "add rights with varve security grant {0}, or use varve security user password {0}",
            names::quoted(name)
        );
        return Err(CliError::failed(format!("the user {name} exists")).help(help));
    }
    let filter =
        AclFilter { principal: Some(format!("{USER_PREFIX}{name}")), ..AclFilter::default() };
    let earlier = admin.describe_acls(&filter).await.unwrap_or_default();
    if !earlier.is_empty() {
        print_note(&format!("The name {name} has ACLs already:\n{}", acls::lines("  ", &earlier)));
    }
    if !acls.is_empty() {
        admin.create_acls(&acls).await?;
    }
    for member in roles::members(&admin).await?.iter().filter(|member| member.user == *name) {
        print_note(&format!("The name {name} is already in the role {}.", member.role));
    }
    for role in roles {
        admin.alter_role(role, std::slice::from_ref(name), &[]).await?;
    }
    admin.set_password(name, &Secret::new(&password)).await?;
    print_note(format!("Created the user {name}.\n{}", acls::lines("  ", &acls)).trim_end());
    acls::note_missing_topics(&admin, &acls).await;
    let extends = |long: &str, short: &str| {
        long.strip_prefix(short).is_some_and(|rest| rest.starts_with('.'))
    };
    let mut others = admin.list_users().await.unwrap_or_default().into_iter().map(|user| user.name);
    if let Some(other) = others.find(|other| extends(name, other) || extends(other, name)) {
        print_note(&format!(
            "The default groups and transactional ids of {name} and {other} overlap, because one name begins with the other."
        ));
    }
    user.print(connection, &password)
}

/// The ACLs go last: without those that deny, a user could do more than before.
async fn delete(
    connection: &ConnectionArgs,
    name: &str,
    confirm: ConfirmArgs,
) -> Result<(), CliError> {
    let admin = &connection.admin().await?;
    let filter =
        AclFilter { principal: Some(format!("{USER_PREFIX}{name}")), ..AclFilter::default() };
    let acls = match admin.describe_acls(&filter).await {
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => Vec::new(),
        acls => acls?,
    };
    if !exists(admin, name).await? {
        return Err(unknown(name));
    }
    let question = format!("Delete the user {name} and its {} ACLs?", acls.len());
    Confirmation::new(question, Risk::Named).ask(connection, admin, confirm).await?;
    let members = roles::members(admin).await?;
    let quotas = admin.describe_quotas().await?;
    admin.delete_user(name).await?;
    for member in members.into_iter().filter(|member| member.user == name) {
        admin.alter_role(&member.role, &[], &[member.user]).await?;
    }
    for quota in
        quotas.into_iter().filter(|quota| quota.entity.user == EntityName::Named(name.into()))
    {
        admin.alter_quotas(&quota.entity, &[(quota.key, None)]).await?;
    }
    if !acls.is_empty() {
        admin.delete_acls(&[filter]).await?;
    }
    if acls.iter().any(|acl| acl.permission == Permission::Deny) {
        print_note(&format!(
            "A token or a certificate for {name} still logs in, without these denials."
        ));
    }
    print_text(format!("Deleted the user {name}.\n{}", acls::lines("deleted: ", &acls)).trim_end())
}

impl PasswordArgs {
    fn given_password(&self) -> Result<Option<String>, CliError> {
        if !self.password_stdin {
            return Ok(None);
        }
        let mut line = String::new();
        std::io::stdin().read_line(&mut line)?;
        match line.trim_end_matches(['\r', '\n']) {
            "" => Err(CliError::usage("standard input has no password")),
            password => Ok(Some(password.to_owned())),
        }
    }

    fn new_password(&self) -> Result<String, CliError> {
        Ok(self.given_password()?.unwrap_or_else(generate_password))
    }

    /// Standard output gets only the password or the settings, so that it can go to a file.
    fn print(&self, connection: &ConnectionArgs, password: &str) -> Result<(), CliError> {
        match self.client {
            Some(kind) => {
                print_text(&client_config(kind, &connection.target()?.config, &self.name, password))
            }
            None if self.password_stdin => Ok(()),
            None => {
                print_note("This is the password. It is not shown again:");
                print_text(password)
            }
        }
    }
}

/// Otherwise an administrator would lock themselves out.
fn update_profiles(
    connection: &ConnectionArgs,
    user: &str,
    password: &str,
) -> Result<(), CliError> {
    let Some(name) = connection.target()?.profile else { return Ok(()) };
    Profiles::update(|profiles| {
        let own = profiles
            .all
            .iter_mut()
            .filter(|profile| profile.name == name && profile.user.as_deref() == Some(user));
        for profile in own {
            profile.password = Some(password.to_owned());
            // The next `varve dev` in this directory makes its profile from the file.
            if let Some(ca) = profile.dev_folder.as_ref().and(profile.ca.as_ref()) {
                write_private(&ca.with_file_name(PASSWORD_FILE), format!("{password}\n"))?;
            }
        }
        Ok(())
    })
}

async fn exists(admin: &Admin, name: &str) -> Result<bool, CliError> {
    Ok(admin.list_users().await?.iter().any(|user| user.name == name))
}

fn unknown(name: &str) -> CliError {
    CliError::failed(format!("no user {name} has a password"))
        .help("see varve security user list; for other names, use acl delete and role remove")
}
