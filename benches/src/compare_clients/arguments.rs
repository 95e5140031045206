//! The command line of the comparison.

use std::path::PathBuf;

use clap::ArgAction;
use clap::builder::BoolishValueParser;

/// Measures varve-client, the rdkafka crate and the Java client in turn.
#[derive(clap::Args)]
pub struct Arguments {
    /// The brokers to run against.
    #[arg(long, value_parser = ["varve", "kafka", "both"], default_value = "both")]
    pub(crate) broker: String,
    /// Runs a few rows with fewer records.
    #[arg(long = "short")]
    pub(crate) is_short: bool,
    /// Runs the rows whose name contains one of these texts, for example produce/100p.
    #[arg(long, value_delimiter = ',')]
    pub(crate) rows: Vec<String>,
    /// Whether records have keys.
    #[arg(long, value_name = "on|off", default_value = "on", action = ArgAction::Set)]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) keys: bool,
    /// How often each client does each job.
    #[arg(long, default_value_t = 3)]
    pub(crate) rounds: usize,
    /// A Kafka property for all clients, for example batch.size=65536; may be repeated.
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = parse_property)]
    pub(crate) properties: Vec<(String, String)>,
    /// The data folder of the brokers.
    #[arg(long, default_value = "target/compare")]
    pub(crate) folder: PathBuf,
    /// The `varve` binary, as a release build.
    #[arg(long, default_value = "target/release/varve")]
    pub(crate) varve: PathBuf,
}

fn parse_property(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
