//! The compression codecs, with their numbers (the lowest three bits of the attributes of a batch)
//! and their names in `compression.type`.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// How the records of a batch are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Compression {
    /// The records are not compressed.
    #[default]
    None = 0,
    /// The gzip format of RFC 1952.
    Gzip = 1,
    /// Snappy. It is written in Xerial's framing, like the Java client does, and read with or
    /// without that framing.
    Snappy = 2,
    /// The LZ4 frame format with independent blocks.
    Lz4 = 3,
    /// The Zstandard format of RFC 8878.
    Zstd = 4,
}

/// A codec number or name that Kafka does not define.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("unknown compression {0:?}: expected none, gzip, snappy, lz4 or zstd (0 to 4)")]
pub struct UnknownCompression(pub String);

impl Compression {
    /// All codecs, in the order of their numbers.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// The number of the codec in the attributes.
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Returns the codec with this number; `None` above 4.
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            0 => Some(Self::None),
            1 => Some(Self::Gzip),
            2 => Some(Self::Snappy),
            3 => Some(Self::Lz4),
            4 => Some(Self::Zstd),
            _ => None,
        }
    }

    /// The name in Kafka's configuration.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Compression {
    type Err = UnknownCompression;

    /// Parses the names of Kafka's configuration. In topic configurations, `uncompressed` means
    /// `none`.
    fn from_str(text: &str) -> Result<Self, UnknownCompression> {
        if text == "uncompressed" {
            return Ok(Self::None);
        }
        Self::ALL
            .into_iter()
            .find(|codec| codec.name() == text)
            .ok_or_else(|| UnknownCompression(text.to_owned()))
    }
}
