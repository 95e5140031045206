//! Shows keys, values and headers as text, JSON or hex. They are hostile input of any size.

use std::fmt::Write;

use bytes::Bytes;
use maud::{Html, html};
use varve_decode::{DecodeError, Outcome};
use varve_inspect::units::size;

const PREVIEW_CHARACTERS_MAX: usize = 240;
const TEXT_BYTES_MAX: usize = 128 << 10;
const HEX_BYTES_MAX: usize = 32 << 10;
const INDENT_MAX: usize = 16;

/// Cuts a text, and shows the characters that could hide or reorder others as escapes.
pub(crate) fn visible(text: &str, characters_max: usize) -> String {
    let mut shown = String::new();
    for (index, character) in text.chars().enumerate() {
        let is_hidden = character.is_control()
            || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        match character {
            _ if index == characters_max => return shown + "…",
            '\n' | '\t' => shown.push(character),
            _ if is_hidden => shown.extend(character.escape_unicode()),
            _ => shown.push(character),
        }
    }
    shown
}

/// The start of some bytes, if that looks like text.
fn text_of(bytes: &[u8], bytes_max: usize) -> Option<&str> {
    let start = &bytes[..bytes.len().min(bytes_max)];
    let text = start.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    // The limit can divide the last character.
    let is_whole =
        text.len() == bytes.len() || (start.len() < bytes.len() && text.len() + 4 > start.len());
    (is_whole && !text.contains('\0')).then_some(text)
}

/// One line for a table.
pub(crate) fn preview(bytes: Option<&Bytes>) -> Html {
    let Some(bytes) = bytes else { return html! { span.muted { "null" } } };
    match text_of(bytes, 4 * PREVIEW_CHARACTERS_MAX + 4) {
        Some(text) => html! { (visible(text, PREVIEW_CHARACTERS_MAX)) },
        None => {
            html! { span.badge.plain { "hex" } " " @for byte in bytes.iter().take(PREVIEW_CHARACTERS_MAX / 3) { (format!("{byte:02x} ")) } }
        }
    }
}

/// Like [`preview`], for a key or a value.
pub(crate) fn decoded_preview(bytes: Option<&Bytes>, outcome: &Outcome) -> Html {
    match outcome {
        Ok(Some(decoded)) => html! {
            span.badge.accent { (decoded.format.name()) } " " (visible(&decoded.json, PREVIEW_CHARACTERS_MAX))
        },
        _ => preview(bytes),
    }
}

/// Says why something is not decoded. The reason can quote a schema.
pub(crate) fn explain(error: &DecodeError) -> Html {
    html! {
        (visible(&error.to_string(), 600)) "."
        @if let DecodeError::NoRegistry(_) = error { " Set " code { "schema_registry.url" } " in the file of this broker." }
    }
}

/// A card with all views that fit, and the best one selected. `url` returns the bytes.
pub(crate) fn viewer(title: &str, bytes: Option<&Bytes>, outcome: &Outcome, url: &str) -> Html {
    let Some(bytes) = bytes else {
        return html! { section.card { header { h2 { (title) } } pre.muted { "null" } } };
    };
    let text = text_of(bytes, TEXT_BYTES_MAX);
    let is_json = |text: &&str| {
        text.len() == bytes.len() && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
    };
    let cut = |bytes_max: usize| html! { @if bytes.len() > bytes_max { span.muted { "\n… only the first " (size(bytes_max as u64)) " are shown" } } };
    let decoded = outcome.as_ref().ok().and_then(Option::as_ref);
    let decoded_view = decoded.map(|decoded| match decoded.json.len() <= TEXT_BYTES_MAX {
        true => json(&decoded.json),
        false => html! { (visible(&decoded.json, TEXT_BYTES_MAX)) },
    });
    let views = [
        decoded_view.map(|view| ("Decoded", view)),
        text.filter(is_json).map(|text| ("JSON", json(text))),
        text.map(|text| ("Text", html! { (visible(text, usize::MAX)) (cut(TEXT_BYTES_MAX)) })),
        Some((
            "Hex",
            html! { (hex(&bytes[..bytes.len().min(HEX_BYTES_MAX)])) (cut(HEX_BYTES_MAX)) },
        )),
    ];
    html! {
        section.card.viewer aria-label=(title) {
            header {
                h2 { (title) " " span.muted { (size(bytes.len() as u64)) }
                    @if let Some(decoded) = decoded {
                        " " span.badge.accent { (decoded.format.name()) @if let Some(id) = decoded.schema_id { ", schema " (id) } }
                    }
                }
                a href=(url) { "Download the bytes" }
                div.switch { @for (index, (name, _)) in views.iter().flatten().enumerate() {
                    label { input type="radio" name=(title) value=(name) checked[index == 0]; (name) }
                } }
            }
            @if let Err(error) = outcome { p.notice { "Not decoded: " (explain(error)) } }
            @for (name, view) in views.iter().flatten() { pre data-view=(name) tabindex="0" { (view) } }
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (number, line) in bytes.chunks(16).enumerate() {
        let digits = line.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ");
        let letters =
            line.iter().map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' });
        let _ = writeln!(text, "{:06x}  {digits:<47}  {}", 16 * number, String::from_iter(letters));
    }
    text
}

/// Indents valid JSON. It keeps the order of the keys and all digits, which a parser would not.
fn json(text: &str) -> Html {
    let mut rest = text.trim();
    let mut depth = 0;
    let mut parts = Vec::new();
    let new_line = |depth: usize| format!("\n{}", "  ".repeat(depth.min(INDENT_MAX)));
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '"' => string_length(rest),
            '{' | '[' if rest[1..].starts_with(['}', ']']) => 2,
            '{' | '[' | '}' | ']' | ',' | ':' => 1,
            _ => rest.find([',', '}', ']', ' ', '\n', '\r', '\t']).unwrap_or(rest.len()),
        };
        let (token, after) = rest.split_at(length);
        rest = after.trim_start();
        parts.push(match token {
            "{" | "[" => {
                depth += 1;
                html! { (token) (new_line(depth)) }
            }
            "}" | "]" => {
                depth -= 1;
                html! { (new_line(depth)) (token) }
            }
            "," => html! { "," (new_line(depth)) },
            ":" => html! { ": " },
            _ if rest.starts_with(':') => html! { b { (visible(token, usize::MAX)) } },
            _ if first == '"' => html! { i { (visible(token, usize::MAX)) } },
            _ => html! { (token) },
        });
    }
    html! { @for part in parts { (part) } }
}

/// The bytes of the JSON string at the start of a text, with its quotes.
fn string_length(text: &str) -> usize {
    let mut is_escaped = true;
    let is_end = |byte| {
        let is_end = !is_escaped && byte == b'"';
        is_escaped = !is_escaped && byte == b'\\';
        is_end
    };
    text.bytes().position(is_end).map_or(text.len(), |end| end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_its_order_its_digits_and_its_escapes() {
        let shown = json(r#" {"z":12345678901234567890123,"a":[ ],"<":["\\","\",}"],"e":{}} "#)
            .into_string();
        let plain =
            ["<b>", "</b>", "<i>", "</i>"].iter().fold(shown, |text, tag| text.replace(tag, ""));
        assert_eq!(
            plain.replace("&quot;", "'").split_whitespace().collect::<Vec<_>>().join(" "),
            r"{ 'z': 12345678901234567890123, 'a': [ ], '&lt;': [ '\\', '\',}' ], 'e': {} }"
        );
    }

    #[test]
    fn only_text_is_shown_as_text() {
        assert_eq!(text_of("aü".as_bytes(), 2), Some("a"));
        assert_eq!([text_of(b"a\xff", 9), text_of(b"\0\0a", 9)], [None, None]);
        assert_eq!(visible("a\u{202e}bc", 3), "a\\u{202e}b…");
    }
}
