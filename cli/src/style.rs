//! Colours of text on a terminal, and the removal of other escape sequences.

use std::io::IsTerminal;

/// Formats text with colours, if they are enabled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    is_coloured: bool,
}

impl Style {
    pub(crate) fn of_stdout() -> Self {
        Self { is_coloured: std::io::stdout().is_terminal() && colours_are_wanted() }
    }

    pub(crate) fn of_stderr() -> Self {
        Self { is_coloured: std::io::stderr().is_terminal() && colours_are_wanted() }
    }

    #[cfg(test)]
    pub(crate) fn plain() -> Self {
        Self { is_coloured: false }
    }

    pub(crate) fn bold(self, text: &str) -> String {
        self.paint("1", text)
    }

    pub(crate) fn dim(self, text: &str) -> String {
        self.paint("2", text)
    }

    pub(crate) fn success(self, text: &str) -> String {
        self.paint("32", text)
    }

    pub(crate) fn error(self, text: &str) -> String {
        self.paint("1;31", text)
    }

    fn paint(self, code: &str, text: &str) -> String {
        if self.is_coloured { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }
}

/// Escapes control characters as JSON does, except line ends and the colours of [`Style`]. Clients choose the
/// names of groups, members and users, and a terminal would run the commands in them.
pub(crate) fn printable(text: &str) -> String {
    let is_colour = |rest: &str| {
        ["0", "1", "2", "32", "1;31"].iter().any(|code| {
            rest.strip_prefix("\x1b[")
                .and_then(|rest| rest.strip_prefix(code))
                .is_some_and(|rest| rest.starts_with('m'))
        })
    };
    escape(text, |rest| rest.starts_with(['\n', '\t']) || is_colour(rest))
}

/// Escapes all control characters, so that the text stays on its line.
pub(crate) fn one_line(text: &str) -> String {
    escape(text, |_| false)
}

/// Escapes the rest of the control characters in the JSON from `start` on. JSON allows those from
/// U+007F on, but a terminal obeys them.
pub(crate) fn escape_json(out: &mut Vec<u8>, start: usize) {
    let json = &out[start..];
    if !json.is_ascii() || json.contains(&0x7f) {
        let escaped = escape(&String::from_utf8_lossy(json), |rest| rest.starts_with('\t'));
        out.splice(start.., escaped.into_bytes());
    }
}

fn escape(text: &str, is_kept: impl Fn(&str) -> bool) -> String {
    let mut escaped = String::with_capacity(text.len());
    for (index, character) in text.char_indices() {
        let changes_direction =
            matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if (character.is_control() || changes_direction) && !is_kept(&text[index..]) {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Whether colours are allowed. `NO_COLOR` (no-color.org) and `TERM=dumb` disable them.
fn colours_are_wanted() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
        && std::env::var("TERM").map_or(true, |term| term != "dumb")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_no_control_characters() {
        for (character, expected) in
            [('\u{7f}', "\\u007f"), ('\u{9b}', "\\u009b"), ('\u{202e}', "\\u202e"), ('ä', "ä")]
        {
            let mut out = format!("\n[\t\"{character}\"]").into_bytes();
            escape_json(&mut out, 1);
            assert_eq!(out, format!("\n[\t\"{expected}\"]").as_bytes());
        }
    }

    #[test]
    fn only_own_colours_reach_the_terminal() {
        let coloured = Style { is_coloured: true }.error("a\nb");
        assert_eq!(printable(&coloured), coloured);
        assert_eq!(printable("\x1b]0;x\x07\r\u{9b}2J"), r"\u001b]0;x\u0007\u000d\u009b2J");
        assert_eq!(one_line("a\n\x1b[1m"), r"a\u000a\u001b[1m");
    }
}
