//! The options of `varve consume` that decode keys and values.

use std::path::PathBuf;

use varve_client::ConsumerRecord;
use varve_config::SchemaRegistryConfig;
use varve_decode::{DecodeError, DecodedRecord, Decoder, Registry};

use crate::exit::CliError;
use crate::output::print_note;

/// The variables are those that set the keys in `schema_registry` for a broker.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Decoding")]
pub(crate) struct DecodingArgs {
    /// Print Avro, Protobuf, JSON Schema and integer keys as JSON
    #[arg(short, long)]
    decode: bool,
    /// Decode with this Confluent-compatible schema registry [default with -d: VARVE_SCHEMA_REGISTRY_URL]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// The user at the registry
    #[arg(long, value_name = "NAME", requires = "schema_registry")]
    schema_registry_user: Option<String>,
    /// File with the password of this user
    #[arg(long, value_name = "FILE", requires = "schema_registry", allow_hyphen_values = true)]
    schema_registry_password_file: Option<PathBuf>,
    /// PEM file with the CAs of the registry [default: the system's CAs]
    #[arg(long, value_name = "FILE", requires = "schema_registry", allow_hyphen_values = true)]
    schema_registry_ca: Option<PathBuf>,
}

impl DecodingArgs {
    /// `None` unless an option asks for decoding. A variable alone must not change what a script reads.
    pub(crate) fn decoder(&self) -> Result<Option<Decoder>, CliError> {
        let variable = |key: &str| {
            let value = std::env::var(format!("VARVE_SCHEMA_REGISTRY_{key}"));
            value.ok().filter(|value| !value.is_empty())
        };
        // The login in the environment goes only to the registry in the environment.
        let config = match &self.schema_registry {
            Some(url) => SchemaRegistryConfig {
                url: Some(url.clone()),
                user: self.schema_registry_user.clone(),
                password_file: self.schema_registry_password_file.clone(),
                ca: self.schema_registry_ca.clone(),
            },
            None if self.decode => SchemaRegistryConfig {
                url: variable("URL"),
                user: variable("USER"),
                password_file: variable("PASSWORD_FILE").map(PathBuf::from),
                ca: variable("CA").map(PathBuf::from),
            },
            None => return Ok(None),
        };
        Ok(Some(Decoder::new(Registry::open(&config).map_err(CliError::usage)?)))
    }
}

/// Fails if the record could be decoded later or with other options, so that a group does not commit
/// it. What can never be decoded stays as it is, with a note.
pub(crate) async fn decode<'a>(
    decoder: &mut Decoder,
    record: &'a ConsumerRecord,
) -> Result<DecodedRecord<'a>, CliError> {
    let decoded = decoder.decode(record).await;
    for error in decoded.errors() {
        let message = format!("{}/{}@{}: {error}", record.topic, record.partition, record.offset);
        match error {
            DecodeError::Unavailable { .. } => return Err(CliError::failed(message)),
            DecodeError::NoRegistry(_) => {
                return Err(CliError::failed(message)
                    .help("set --schema-registry URL, or VARVE_SCHEMA_REGISTRY_URL"));
            }
            _ => print_note(&format!("warning: {message}")),
        }
    }
    Ok(decoded)
}
