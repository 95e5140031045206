//! The format language of `varve produce` and `varve consume`. It is the language of `rpk`. As in
//! kcat, `%s` and `%S` can replace `%v` and `%V`.
//!
//! | verb | printed by `consume` | read by `produce` |
//! |---|---|---|
//! | `%t` `%T` | topic, its length | topic |
//! | `%p` | partition | partition |
//! | `%o` | offset | |
//! | `%k` `%K` | key, its length | key, length of the next key |
//! | `%v` `%V` (`%s` `%S`) | value, its length | value, length of the next value |
//! | `%h{…}` `%H` | headers (`%k` and `%v` inside), how many | headers, how many come next |
//! | `%d` | timestamp in milliseconds; `%d{strftime[%F %T]}`, `%d{unix}`, `%d{iso}` | timestamp |
//! | `%e` | leader epoch | |
//! | `%a` | attributes; `%a{compression}`, `%a{timestamp-type}` | |
//! | `%x` `%y` | producer id, producer epoch | |
//! | `%[` `%\|` `%]` | log start, last stable offset, high watermark | |
//! | `%i` | number of the record, from 1 | |
//! | `%%` `%{` `%}` | the character itself | the same |
//!
//! Texts support `{hex}`, `{base64}`, `{base64raw}`, `{json}` and `{unpack[…]}`. Numbers support
//! `{ascii}`, `{hex8}`…`{hex64}`, `{big8}`…`{big64}`, `{little8}`…`{little64}` and `{byte}`. `\n`,
//! `\t`, `\r`, `\\` and `\x00` have their usual meaning.

mod parse;
mod print;
mod read;

#[cfg(test)]
mod tests;

pub(crate) use print::{Receipt, RecordView};
pub(crate) use read::{InputRecord, RecordReader};

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Format {
    pieces: Vec<Piece>,
}

#[derive(Clone, Debug, PartialEq)]
enum Piece {
    Literal(Vec<u8>),
    Text(TextField, TextForm),
    Number(NumberField, NumberForm),
    Timestamp(TimestampForm),
    Attributes(AttributeForm),
    Headers(Vec<Piece>),
    Receipt(ReceiptField),
}

/// The brokers or the racks that have an acknowledged record on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReceiptField {
    Brokers,
    Racks,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TextField {
    Topic,
    Key,
    Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NumberField {
    Partition,
    Offset,
    TopicLength,
    KeyLength,
    ValueLength,
    HeaderCount,
    LeaderEpoch,
    ProducerId,
    ProducerEpoch,
    LogStart,
    LastStable,
    HighWatermark,
    Number,
}

#[derive(Clone, Debug, PartialEq)]
enum TextForm {
    Plain,
    Hex,
    Base64 { padded: bool },
    Json,
    Unpack(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NumberForm {
    Ascii,
    /// This number of hexadecimal digits.
    Hex(usize),
    /// This number of bytes, in big-endian order.
    Big(usize),
    /// This number of bytes, in little-endian order.
    Little(usize),
}

#[derive(Clone, Debug, PartialEq)]
enum TimestampForm {
    Milliseconds(NumberForm),
    Seconds,
    Iso,
    Strftime(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttributeForm {
    Number,
    Compression,
    TimestampType,
}

#[derive(Debug, thiserror::Error, PartialEq)]
#[error("{message}, at character {position} of the format {format:?}")]
pub(crate) struct FormatError {
    format: String,
    position: usize,
    message: String,
}

impl Format {
    /// Whether the format prints the log start, the last stable offset or the high watermark.
    pub(crate) fn has_bounds(&self) -> bool {
        let is_bound = |field| {
            matches!(
                field,
                NumberField::LogStart | NumberField::LastStable | NumberField::HighWatermark
            )
        };
        self.pieces.iter().any(|piece| matches!(piece, Piece::Number(field, _) if is_bound(*field)))
    }

    /// Whether the format prints the brokers or the racks that have the record on disk.
    pub(crate) fn has_receipt(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Receipt(_)))
    }

    /// Rejects formats that `varve consume` cannot print: it does not know which brokers have a
    /// record on disk.
    pub(crate) fn check_consumed(&self) -> Result<(), &'static str> {
        match self.has_receipt() {
            true => Err("%b and %r can only be used in the output format of varve produce"),
            false => Ok(()),
        }
    }

    /// Rejects formats that `varve produce` cannot print, because an acknowledgement does not have
    /// these fields.
    pub(crate) fn check_acknowledged(&self) -> Result<(), &'static str> {
        use NumberField::{Offset, Partition, TopicLength};
        let is_known = |piece: &Piece| {
            matches!(
                piece,
                Piece::Literal(_)
                    | Piece::Text(TextField::Topic, _)
                    | Piece::Number(Partition | Offset | TopicLength, _)
                    | Piece::Timestamp(_)
                    | Piece::Receipt(_)
            )
        };
        match self.pieces.iter().all(is_known) {
            true => Ok(()),
            false => Err("the output format of varve produce supports only %t %T %p %o %d %b %r"),
        }
    }

    /// Whether the format reads the topic of each record.
    pub(crate) fn reads_topic(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Text(TextField::Topic, _)))
    }
}
