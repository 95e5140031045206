//! Batches of metadata records on disk.
//!
//! A batch is one entry of the metadata log (which checks its CRC-32C) or a whole snapshot, and is
//! applied whole or not at all. It contains the version of varve that wrote it, so that a broker
//! which does not know a kind of record can report that version. It also rejects a newer version of
//! a known kind: if it skipped a fact, its image would differ from those of other brokers.

use bytes::Bytes;
use varve_protocol::codec::{self, EncodeError, Message, NEVER, Reader, Writer, message};

use super::record::{MetadataRecord, StoredRecord};

/// The first byte of a batch.
const BATCH_FORMAT: u8 = 2;
/// What this broker writes into its batches.
const WRITER: &str = env!("CARGO_PKG_VERSION");

message! {
    pub struct Batch, versions 0..=0, flexible NEVER {
        /// The version of varve that wrote the batch.
        writer: String = String::new(), 0..;
        records: Vec<StoredRecord> = Vec::new(), 0..;
    }
}

/// Bytes that are not a batch of records, or not one that this version can read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end within a field, or a length is wrong.
    #[error("invalid batch of metadata records: {0}")]
    Batch(#[from] codec::DecodeError),
    /// The body of a record ends within a field, or a length in it is wrong.
    #[error("invalid metadata record of kind {kind}: {source}")]
    Record { kind: i16, source: codec::DecodeError },
    /// Bytes follow the last field of a batch or a record.
    #[error("invalid batch of metadata records: {0} bytes follow the last field")]
    TrailingBytes(usize),
    /// The batch's layout is not known.
    #[error(
        "unsupported metadata batch format {found}: varve {WRITER} reads format {BATCH_FORMAT}"
    )]
    UnknownFormat { found: u8 },
    /// A kind of record, or a version of it, that this broker does not know.
    #[error(
        "unsupported metadata record kind {kind} version {version}, written by varve {writer}; \
         this is varve {WRITER}: start varve {writer} or a later version with this data directory"
    )]
    UnknownRecord { kind: i16, version: i16, writer: String },
}

/// Encodes the records as one batch.
///
/// # Errors
/// [`EncodeError::TooLong`] if a string has more than 32,767 bytes.
pub fn encode_batch(records: &[MetadataRecord]) -> Result<Bytes, EncodeError> {
    let records = records.iter().map(MetadataRecord::encode).collect::<Result<_, _>>()?;
    let mut bytes = Writer::new();
    bytes.put(&[BATCH_FORMAT]);
    Batch { writer: WRITER.to_owned(), records }.encode(&mut bytes, 0)?;
    Ok(bytes.into_bytes())
}

/// Decodes the records of one batch.
///
/// # Errors
/// [`DecodeError`] when the bytes are corrupt or from a version that this one cannot read.
pub fn decode_batch(bytes: &[u8]) -> Result<Vec<MetadataRecord>, DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let [format] = reader.array()?;
    if format != BATCH_FORMAT {
        return Err(DecodeError::UnknownFormat { found: format });
    }
    let Batch { writer, records } = Batch::decode(&mut reader, 0)?;
    require_end(&reader)?;
    records.into_iter().map(|record| decode_record(record, &writer)).collect()
}

fn decode_record(record: StoredRecord, writer: &str) -> Result<MetadataRecord, DecodeError> {
    let StoredRecord { kind, version, body } = record;
    let mut body = Reader::new(body);
    let record = MetadataRecord::decode(&mut body, kind, version)
        .map_err(|source| DecodeError::Record { kind, source })?
        .ok_or_else(|| DecodeError::UnknownRecord { kind, version, writer: writer.to_owned() })?;
    require_end(&body)?;
    Ok(record)
}

fn require_end(reader: &Reader) -> Result<(), DecodeError> {
    match reader.remaining() {
        0 => Ok(()),
        count => Err(DecodeError::TrailingBytes(count)),
    }
}
