//! The text of error messages in responses.

use std::fmt::Display;

/// The maximum length in bytes. Some errors contain text that a client sent, which can be long.
const MESSAGE_BYTES_MAX: usize = 2_000;

/// Returns the text of an error, limited because a response can repeat it for each partition.
pub(crate) fn message(error: &impl Display) -> Option<String> {
    let mut text = error.to_string();
    if text.len() > MESSAGE_BYTES_MAX {
        text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
        text.push('…');
    }
    Some(text)
}
