//! `varve security quota`.

use varve_client::quota::{CLIENT_ID, IP, QuotaEntity, QuotaKey, USER};
use varve_config::ByteSize;

use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{OutputArgs, print_text};
use crate::table::Table;

const KEYS: &str = "producer_byte_rate, consumer_byte_rate, request_percentage, controller_mutation_rate \
                    or connection_creation_rate";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set quotas; each broker counts for itself
    Set {
        /// user=NAME, client-id=ID, both with a comma, or ip=ADDRESS; the name * is the default for each
        #[arg(value_parser = parse_entity)]
        entity: QuotaEntity,
        /// Such as producer_byte_rate=10MiB; also consumer_byte_rate, request_percentage,
        /// controller_mutation_rate and connection_creation_rate
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_value)]
        values: Vec<(QuotaKey, Option<f64>)>,
    },
    /// Delete quotas
    Delete {
        /// As for set
        #[arg(value_parser = parse_entity)]
        entity: QuotaEntity,
        /// Only these
        #[arg(value_parser = parse_key)]
        keys: Vec<QuotaKey>,
    },
    /// List all quotas
    List(OutputArgs),
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    command: &QuotaCommand,
) -> Result<(), CliError> {
    let admin = connection.admin().await?;
    match command {
        QuotaCommand::Set { entity, values } => {
            let mut names =
                entity.parts().filter(|(kind, _)| *kind == USER).filter_map(|part| part.1);
            if names.any(|name| {
                ["User:", "Role:", "role:"].iter().any(|prefix| name.starts_with(prefix))
            }) {
                return Err(CliError::usage("a quota needs the name of a user without a prefix")
                    .help("roles have no quotas; user=* is the default for each user"));
            }
            admin.alter_quotas(entity, values).await?;
            print_text(&format!("Set the quotas of {entity}."))
        }
        QuotaCommand::Delete { entity, keys } => {
            let own =
                admin.describe_quotas().await?.into_iter().filter(|quota| quota.entity == *entity);
            let values: Vec<_> = own
                .filter(|quota| keys.is_empty() || keys.contains(&quota.key))
                .map(|quota| (quota.key, None))
                .collect();
            if values.is_empty() {
                return Err(CliError::failed(format!("{entity} has no such quota"))
                    .help("list them: varve security quota list"));
            }
            admin.alter_quotas(entity, &values).await?;
            print_text(&format!("Deleted {} of the quotas of {entity}.", values.len()))
        }
        QuotaCommand::List(output) => {
            let mut table = Table::new(["ENTITY", "KEY", "VALUE"]);
            for quota in admin.describe_quotas().await? {
                let parts: Vec<_> = quota
                    .entity
                    .parts()
                    .map(|(kind, name)| format!("{kind}={}", name.unwrap_or("*")))
                    .collect();
                table.row([
                    parts.join(",").into(),
                    quota.key.name().into(),
                    quota.value.to_string().into(),
                ]);
            }
            table.print(output)
        }
    }
}

/// The name of a user may have commas and `=`, as the subject of a certificate does.
fn parse_entity(text: &str) -> Result<QuotaEntity, &'static str> {
    let second = [USER, CLIENT_ID].into_iter().find_map(|kind| text.find(&format!(",{kind}=")));
    let parts = second.map_or(vec![text], |comma| vec![&text[..comma], &text[comma + 1..]]);
    QuotaEntity::from_wire(parts.into_iter().map(|part| {
        let named = part.split_once('=').filter(|(kind, _)| {
            [USER, CLIENT_ID, IP].contains(kind) || *kind == kind.to_lowercase()
        });
        let (kind, name) = named.unwrap_or((USER, part));
        (kind.to_owned(), (name != "*").then(|| name.to_owned()))
    }))
}

fn parse_key(text: &str) -> Result<QuotaKey, String> {
    QuotaKey::parse(&text.replace('-', "_")).ok_or_else(|| format!("expected {KEYS}"))
}

fn parse_value(text: &str) -> Result<(QuotaKey, Option<f64>), String> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE")?;
    let value = value.parse().ok().or_else(|| ByteSize::parse(value).map(|size| size.0 as f64));
    Ok((parse_key(key)?, Some(value.ok_or("expected a number, or a size such as 10MiB")?)))
}
