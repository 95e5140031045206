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
            '\\' => text += &take_escape(&mut rest)?.into_text(),
            '[' => text += &take_class(&mut rest)?,
            '{' if !is_repetition(rest) => text += r"\{",
            _ => text.push(next),
        }
    }
    Some(text)
}

/// A character or an escape.
enum Item {
    /// It can begin or end a range.
    Literal(char),
    /// A class or an assertion, translated.
    Other(String),
}

impl Item {
    fn into_text(self) -> String {
        match self {
            Self::Literal(char) => regex_syntax::escape(char.encode_utf8(&mut [0; 4])),
            Self::Other(text) => text,
        }
    }

    fn into_text_of_class(self) -> String {
        match self {
            Self::Literal(char) if !char.is_ascii() => NOT_ASCII.to_owned(),
            item => item.into_text(),
        }
    }
}

/// Reads what follows `[`. RE2 has neither nested classes nor operators such as `&&`.
fn take_class(rest: &mut &str) -> Option<String> {
    let mut text = String::from(if take_prefix(rest, "^") { "[^" } else { "[" });
    loop {
        let item = take_item(rest)?;
        let can_begin_range = matches!(item, Item::Literal(_));
        text += &item.into_text_of_class();
        if can_begin_range && !rest.starts_with("-]") && take_prefix(rest, "-") {
            text.extend(["-", &take_item(rest)?.into_text_of_class()]);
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
            return Some(Item::Other(format!("[:{name}:]")));
        }
    }
    match take_char(rest)? {
        '\\' => take_escape(rest),
        char => Some(Item::Literal(char)),
    }
}

/// Reads what follows a backslash.
fn take_escape(rest: &mut &str) -> Option<Item> {
    let by_code = |digits, radix| char::from_u32(u32::from_str_radix(digits, radix).ok()?);
    let octal_count = rest.bytes().take(3).take_while(|byte| (b'0'..b'8').contains(byte)).count();
    // Another single digit is a backreference, which the parser rejects.
    if octal_count > 1 || rest.starts_with('0') {
        return by_code(take_argument(rest, octal_count)?, 8).map(Item::Literal);
    }
    Some(match take_char(rest)? {
        letter @ ('p' | 'P') => {
            let mut name = take_argument(rest, 1)?;
            let is_negated = take_prefix(&mut name, "^") != (letter == 'P');
            let name = match name {
                "L" | "Latin" => "alpha",
                "Lu" => "upper",
                "Ll" => "lower",
                "N" | "Nd" => "digit",
                _ => return None,
            };
            Item::Other(format!("[[:{}{name}:]]", if is_negated { "^" } else { "" }))
        }
        'x' => Item::Literal(by_code(take_argument(rest, 2)?, 16)?),
        't' => Item::Literal('\t'),
        'n' => Item::Literal('\n'),
        'r' => Item::Literal('\r'),
        char if char.is_ascii_alphanumeric() => Item::Other(format!(r"\{char}")),
        char => Item::Literal(char),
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
