//! Problems of a configuration, with their location and a suggested fix.

use std::fmt;

use varve_protocol::redaction::{may_have_secret, redact_urls};

use crate::load::Origin;

/// One problem, and its location.
#[derive(Clone, Debug, PartialEq)]
pub struct Problem {
    /// A stable error code, such as `VV0102`.
    pub code: &'static str,
    /// The description of the problem.
    pub message: String,
    /// The location of the value.
    pub location: Location,
    /// How to fix the problem.
    pub help: Option<String>,
}

impl Problem {
    /// A variable of Kafka does not agree with a key in a file.
    pub(crate) fn contradiction(variable: &Origin, key: &str, in_file: &Origin) -> Self {
        let name = match variable {
            Origin::Env(name) => name.clone(),
            other => other.to_string(),
        };
        Self {
            code: "VV0108",
            message: format!("{name} contradicts `{key}` in {in_file}"),
            location: Location::of(variable),
            help: Some("remove the variable or the key, or make them agree".to_owned()),
        }
    }
}

/// The location of a value, as an error message shows it.
#[derive(Clone, Debug, PartialEq)]
pub enum Location {
    /// A line of a file.
    Line {
        /// The file's path.
        file: String,
        /// The line, from 1.
        line: usize,
        /// The column in characters, from 1.
        column: usize,
        /// The number of characters to mark.
        width: usize,
        /// The text of the line, unless it may have a secret.
        text: Option<String>,
    },
    /// A whole file, an environment variable or an argument.
    Named(String),
}

impl Location {
    pub(super) fn of(origin: &Origin) -> Self {
        match origin {
            Origin::Env(name) => Self::Named(format!("environment variable {name}")),
            other => Self::Named(other.to_string()),
        }
    }

    /// Cuts the location of a key before its value.
    pub(super) fn without_value(mut self) -> Self {
        match &mut self {
            Self::Line { column, width, text: Some(text), .. } => {
                *text = text.chars().take(*column - 1 + *width).collect();
            }
            Self::Line { .. } => {}
            Self::Named(name) => name.truncate(name.find('=').unwrap_or(name.len())),
        }
        self
    }

    /// Keeps the position in a file, but does not quote its line.
    pub(super) fn without_text(mut self) -> Self {
        if let Self::Line { text, .. } = &mut self {
            *text = None;
        }
        self
    }

    /// Returns the location of the bytes `span` in `source`.
    pub(super) fn in_source(file: &str, source: &str, span: &std::ops::Range<usize>) -> Self {
        let start = span.start.min(source.len());
        let line_start = source[..start].rfind('\n').map_or(0, |at| at + 1);
        let line_end = source[start..].find('\n').map_or(source.len(), |at| start + at);
        let end = span.end.clamp(start, line_end);
        let text = source[line_start..line_end].trim_end_matches('\r');
        Self::Line {
            file: file.to_owned(),
            line: source[..start].matches('\n').count() + 1,
            column: source[line_start..start].chars().count() + 1,
            width: source[start..end].chars().count().max(1),
            text: (!may_have_secret(text)).then(|| text.to_owned()),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "error[{}]: {}", self.code, redact_urls(&self.message))?;
        let mut margin = 2;
        match &self.location {
            Location::Line { file, line, column, text: None, .. } => {
                write!(f, "{:margin$}--> {file}:{line}:{column}", "")?;
            }
            Location::Line { file, line, column, width, text: Some(text) } => {
                let number = line.to_string();
                margin = number.len();
                writeln!(f, "{:margin$}--> {file}:{line}:{column}", "")?;
                writeln!(f, "{number} | {}", text.replace('\t', " "))?;
                let indent = column - 1;
                write!(f, "{:margin$} | {:indent$}{}", "", "", "^".repeat(*width))?;
            }
            Location::Named(name) => write!(f, "{:margin$}--> {name}", "")?,
        }
        if let Some(help) = &self.help {
            write!(f, "\n{:margin$} = {}", "", redact_urls(help))?;
        }
        Ok(())
    }
}

/// An invalid configuration, with all its problems.
#[derive(Clone, Debug, PartialEq)]
pub struct ConfigError {
    /// Never empty.
    pub problems: Vec<Problem>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for problem in &self.problems {
            writeln!(f, "{problem}\n")?;
        }
        match self.problems.len() {
            1 => write!(f, "The configuration has 1 problem; the broker was not started."),
            count => {
                write!(f, "The configuration has {count} problems; the broker was not started.")
            }
        }
    }
}

impl std::error::Error for ConfigError {}
