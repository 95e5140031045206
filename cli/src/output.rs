//! Prints results to standard output, and notes to standard error.

use std::io::Write;

use serde_json::Value;

use super::exit::CliError;
use super::style::printable;

/// The output format of a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// A table.
    #[default]
    Text,
    /// One JSON document.
    Json,
}

/// The option that every listing command has.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct OutputArgs {
    /// Output format: a table, or JSON for programs
    #[arg(long, value_enum, default_value_t, value_name = "FORMAT")]
    pub(crate) format: OutputFormat,
}

impl OutputArgs {
    pub(crate) fn is_json(&self) -> bool {
        self.format == OutputFormat::Json
    }
}

/// Prints a JSON document. If the reader has closed the pipe, the command ends with exit code 0.
pub(crate) fn print_json(value: &Value) -> Result<(), CliError> {
    let text = serde_json::to_string_pretty(value).map_err(CliError::failed)?;
    print_text(&text)
}

/// Prints text and a line end. If the reader has closed the pipe, the command ends with exit code
/// 0.
pub(crate) fn print_text(text: &str) -> Result<(), CliError> {
    quiet_pipe(writeln!(std::io::stdout().lock(), "{}", printable(text)))
}

/// Prints text for the user to standard error, beside the result of a command.
pub(crate) fn print_note(text: &str) {
    // A reader that has closed the pipe must not change the result.
    let _ = writeln!(std::io::stderr(), "{}", printable(text));
}

/// Ends the command with exit code 0 if the reader has closed the pipe, as `head` does.
pub(crate) fn quiet_pipe(outcome: std::io::Result<()>) -> Result<(), CliError> {
    match outcome {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Err(CliError::reported(0)),
        other => other.map_err(|error| {
            CliError::failed(format!("failed to write to standard output: {error}"))
        }),
    }
}
