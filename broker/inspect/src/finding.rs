//! One cause of a problem, or one risk.

/// The texts are for people, and can contain names that clients have chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Finding {
    /// A fixed name for scripts, such as `stuck-member`.
    pub kind: &'static str,
    /// One sentence, without a full stop.
    pub cause: String,
    /// In milliseconds since 1970. `None` if it is unknown.
    pub since_ms: Option<i64>,
    pub evidence: Vec<String>,
    /// What to do.
    pub advice: String,
    /// The next command, for a shell.
    pub command: String,
}

impl Finding {
    pub(crate) fn new(kind: &'static str, cause: impl Into<String>) -> Self {
        Self { kind, cause: cause.into(), ..Self::default() }
    }

    pub(crate) fn since(self, since_ms: impl Into<Option<i64>>) -> Self {
        Self { since_ms: since_ms.into().filter(|time| *time > 0), ..self }
    }

    pub(crate) fn evidence(mut self, line: impl Into<Option<String>>) -> Self {
        self.evidence.extend(line.into());
        self
    }

    pub(crate) fn next(self, advice: impl Into<String>, command: impl Into<String>) -> Self {
        Self { advice: advice.into(), command: command.into(), ..self }
    }
}

/// Makes an argument of a name, for a shell. No option may follow it.
pub(crate) fn quote(name: &str) -> String {
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "._-:/=@".contains(character);
    let end_of_options = if name.starts_with('-') { "-- " } else { "" };
    match !name.is_empty() && name.chars().all(is_plain) {
        true => format!("{end_of_options}{name}"),
        false => format!("{end_of_options}'{}'", name.replace('\'', r"'\''")),
    }
}

/// Joins the first few items, and counts the others.
pub fn some_of(items: impl IntoIterator<Item = impl ToString>) -> String {
    const LISTED_MAX: usize = 5;
    let mut items = items.into_iter();
    let listed: Vec<_> = items.by_ref().take(LISTED_MAX).map(|item| item.to_string()).collect();
    match items.count() {
        _ if listed.is_empty() => "none".to_owned(),
        0 => listed.join(", "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}
