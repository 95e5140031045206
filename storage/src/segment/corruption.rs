//! Corruption of a log, as a reader has detected it.

use std::fmt;

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TopicIdPartition};

/// The first corrupt batch that a read has found. It is never returned to clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Corruption {
    pub partition: TopicIdPartition,
    /// The segment file, relative to the data directory.
    pub file: String,
    /// The segment's base offset.
    pub segment: Offset,
    /// The position of the batch in the file.
    pub position: u64,
    /// The first offset that cannot be read, which is the end of the previous batch. It may be
    /// lower than the requested offset.
    pub offset: Offset,
    /// The end of the batch, if its header is plausible. Reading can continue there.
    pub next_offset: Option<Offset>,
    pub kind: CorruptionKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CorruptionKind {
    /// The file is missing, or the disk returns an error.
    Unreadable,
    /// The outcome of transactions is unknown, because batches from here on are unreadable.
    Transactions,
    /// There is no batch header.
    Header,
    /// The CRC-32C of the batch differs from the one in its header.
    Crc {
        /// The CRC in the header.
        stored: u32,
    },
    /// The base offset does not fit between those of the adjacent batches.
    BaseOffset {
        /// The base offset in the header.
        found: Offset,
    },
    /// The leader epoch is not the one that wrote at this offset.
    LeaderEpoch {
        expected: LeaderEpoch,
        /// The epoch in the header.
        found: LeaderEpoch,
    },
    /// The headers up to `end` are not the ones that were written. Each batch may have a valid CRC,
    /// so it is not known which of them are right.
    Headers {
        /// The position of the next valid header, or the end of the segment.
        end: u64,
    },
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, position, offset, .. } = self;
        write!(f, "{file}, byte {position}: corrupt batch at offset {offset}: ")?;
        match self.kind {
            CorruptionKind::Unreadable => write!(f, "the file is missing or cannot be read"),
            CorruptionKind::Transactions => {
                write!(f, "unreadable batches hide the outcome of transactions")
            }
            CorruptionKind::Header => write!(f, "invalid batch header"),
            CorruptionKind::Crc { stored } => {
                write!(f, "CRC-32C mismatch, the header has {stored:#010x}")
            }
            CorruptionKind::BaseOffset { found } => {
                write!(f, "wrong base offset {found}")
            }
            CorruptionKind::LeaderEpoch { expected, found } => {
                write!(f, "wrong leader epoch {found}, expected {expected}")
            }
            CorruptionKind::Headers { end } => {
                write!(
                    f,
                    "its header, or one up to byte {end}, differs from the header that was written"
                )
            }
        }?;
        self.next_offset
            .map_or(Ok(()), |next| write!(f, "; the next batch starts at offset {next}"))
    }
}
