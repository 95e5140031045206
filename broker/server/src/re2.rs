//! Translates the syntax of RE2, which Kafka uses, to that of `regex-syntax`.
//!
//! The two differ in what is literal. Everything else passes unchanged, and the parser checks it.

/// Stands for a character outside ASCII in a class. No text contains this byte.
const NOT_ASCII: &str = r"\xFF";

/// `None` if the pattern is invalid, or has a Unicode class other than letters and digits.
pub(crate) fn translate(mut rest: &str) -> Option<String> {
    let mut text = String::new();
    while let Some(next) = take_char(&mut rest) {
        match next {
            // Java's `Pattern.quote` returns this form.
            '\\' if rest.starts_with('Q') => {
                let (literal, later) = rest[1..].split_once(r"\E").unwrap_or((&rest[1..], ""));
                regex_syntax::escape_into(literal, &mut text);
                rest = later;
            }
            '\\' => text += take_escape(&mut rest)?.text(),
            '[' => text += &take_class(&mut rest)?,
            '{' if !is_repetition(rest) => text += r"\{",
            _ => text.push(next),
        }
    }
    Some(text)
}

/// A translated part of a class.
enum Item {
    /// It can begin or end a range.
    Char(String),
    Class(String),
}

impl Item {
    fn literal(char: char) -> Self {
        Self::Char(regex_syntax::escape(char.encode_utf8(&mut [0; 4])))
    }

    fn text(&self) -> &str {
        let (Self::Char(text) | Self::Class(text)) = self;
        text
    }
}

/// Reads what follows `[`. RE2 has neither nested classes nor operators such as `&&`.
fn take_class(rest: &mut &str) -> Option<String> {
    let mut text = String::from(if take_prefix(rest, "^") { "[^" } else { "[" });
    loop {
        let item = take_item(rest)?;
        text += item.text();
        if matches!(item, Item::Char(_)) && !rest.starts_with("-]") && take_prefix(rest, "-") {
            text.extend(["-", take_item(rest)?.text()]);
        }
        if take_prefix(rest, "]") {
            return Some(text + "]");
        }
    }
}

fn take_item(rest: &mut &str) -> Option<Item> {
    let mut later = *rest;
    if take_prefix(&mut later, "[:") {
        let name = take_while(&mut later, |char| char == '^' || char.is_ascii_lowercase());
        if take_prefix(&mut later, ":]") {
            *rest = later;
            return Some(Item::Class(format!("[:{name}:]")));
        }
    }
    match take_char(rest)? {
        '\\' => take_escape(rest),
        char if char.is_ascii() => Some(Item::literal(char)),
        _ => Some(Item::Char(NOT_ASCII.to_owned())),
    }
}

/// Reads what follows a backslash.
fn take_escape(rest: &mut &str) -> Option<Item> {
    Some(match take_char(rest)? {
        letter @ ('d' | 'D' | 's' | 'S' | 'w' | 'W') => Item::Class(format!(r"\{letter}")),
        letter @ ('p' | 'P') => {
            let name = match take_argument(rest, 1)? {
                "L" | "Latin" => "alpha",
                "Lu" => "upper",
                "Ll" => "lower",
                "N" | "Nd" => "digit",
                _ => return None,
            };
            Item::Class(format!("[[:{}{name}:]]", if letter == 'P' { "^" } else { "" }))
        }
        'x' => Item::Char(format!(r"\x{{{}}}", take_argument(rest, 2)?)),
        char if char.is_ascii_alphanumeric() => Item::Char(format!(r"\{char}")),
        char => Item::literal(char),
    })
}

/// Reads a text in braces, or this many bytes.
fn take_argument<'a>(rest: &mut &'a str, length: usize) -> Option<&'a str> {
    let (argument, later) = match rest.strip_prefix('{') {
        Some(inner) => inner.split_once('}')?,
        None => rest.split_at_checked(length)?,
    };
    *rest = later;
    Some(argument)
}

/// Whether the text after `{` is `1}`, `1,}` or `1,2}`.
fn is_repetition(mut rest: &str) -> bool {
    let has_minimum = !take_while(&mut rest, |char| char.is_ascii_digit()).is_empty();
    if take_prefix(&mut rest, ",") {
        take_while(&mut rest, |char| char.is_ascii_digit());
    }
    has_minimum && rest.starts_with('}')
}

fn take_char(rest: &mut &str) -> Option<char> {
    let char = rest.chars().next()?;
    *rest = &rest[char.len_utf8()..];
    Some(char)
}

fn take_prefix(rest: &mut &str, prefix: &str) -> bool {
    rest.strip_prefix(prefix).map(|later| *rest = later).is_some()
}

fn take_while<'a>(rest: &mut &'a str, is_wanted: fn(char) -> bool) -> &'a str {
    let (taken, later) = rest.split_at(rest.find(|char| !is_wanted(char)).unwrap_or(rest.len()));
    *rest = later;
    taken
}
