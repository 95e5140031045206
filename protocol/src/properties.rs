//! The entries of `.properties` files, as Java defines the format.
//!
//! One exception serves files of librdkafka, which has no escapes: a backslash before a letter or
//! digit is kept, as in `C:\certificates\ca.pem`, unless it begins a `\uXXXX`.

/// The names and values of a file, in its order.
#[must_use]
pub fn entries(text: &str) -> Vec<(String, String)> {
    let mut entries = Vec::new();
    let mut lines = text.lines().map(str::trim_start);
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let mut entry = line.to_owned();
        while is_continued(&entry) {
            entry.pop();
            entry.push_str(lines.next().unwrap_or_default());
        }
        entries.push(split(&entry));
    }
    entries
}

/// Whether the line ends in a backslash that is not escaped itself.
fn is_continued(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Splits an entry at the first `=`, `:` or white space that is not escaped. White space may
/// surround the others.
fn split(entry: &str) -> (String, String) {
    let mut is_escaped = false;
    let separator = entry.find(|character: char| {
        let separates = matches!(character, '=' | ':') || character.is_whitespace();
        let is_found = separates && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
        is_found
    });
    let (name, rest) = entry.split_at(separator.unwrap_or(entry.len()));
    let rest = rest.trim_start();
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (unescape(name), unescape(value.trim()))
}

fn unescape(text: &str) -> String {
    let mut units = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\\') {
        units.extend(before.encode_utf16());
        let digits = after.strip_prefix('u').and_then(|digits| digits.get(..4));
        let unit = digits.and_then(|digits| u16::from_str_radix(digits, 16).ok());
        rest = match (unit, after.chars().next()) {
            (Some(unit), _) => {
                units.push(unit);
                &after[5..]
            }
            (_, Some(next)) if !next.is_alphanumeric() => {
                units.extend_from_slice(next.encode_utf16(&mut [0; 2]));
                &after[next.len_utf8()..]
            }
            _ => {
                units.push(b'\\'.into());
                after
            }
        };
    }
    units.extend(rest.encode_utf16());
    String::from_utf16_lossy(&units)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: &[(&str, &str)]) {
        let found = entries(text);
        let found: Vec<_> = found.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(found, expected, "{text}");
    }

    #[test]
    fn entries_are_separated_as_in_java() {
        let expected = [("a", "1"), ("b", "2"), ("c", "3"), ("d", "4"), ("e", "")];
        check("a=1\nb = 2\r\nc: 3\n  d 4\ne", &expected);
        check("servers=a:1,b:2", &[("servers", "a:1,b:2")]);
        check("a\\=b=c==d", &[("a=b", "c==d")]);
    }

    #[test]
    fn comments_and_empty_lines_are_skipped() {
        check("# a=1\n\n   ! b=2\n\t\nc=3 # not a comment", &[("c", "3 # not a comment")]);
    }

    #[test]
    fn a_backslash_continues_a_line_or_escapes() {
        check("servers=a:1,\\\n    b:2\nx=y", &[("servers", "a:1,b:2"), ("x", "y")]);
        check("a=1\\", &[("a", "1")]);
        check(r"a=C:\ca.pem", &[("a", r"C:\ca.pem")]);
        check(r"a=\u00e4\ud83d\ude00\users", &[("a", r"ä😀\users")]);
        check(r"a=\\host\\", &[("a", r"\host\")]);
    }
}
