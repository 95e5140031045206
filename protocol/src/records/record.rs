//! One record. Its parts are slices of the batch.

use std::borrow::Cow;

use bytes::Bytes;

use super::error::RecordError;
use super::skim::{RecordSpan, skim_header, skim_record};

/// A header of a record. Keys may repeat, and the order is preserved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Header {
    /// The key. It should be UTF-8, but brokers do not check that.
    pub key: Bytes,
    /// The value; `None` is null.
    pub value: Option<Bytes>,
}

impl Header {
    /// A header with a value.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { key: key.into(), value: Some(value.into()) }
    }

    /// The key as text. Invalid UTF-8 becomes U+FFFD, as in Kafka's clients.
    pub fn key_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.key)
    }
}

/// A record of a batch. Its offset and timestamp are relative to the base values of the batch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The offset minus the base offset of the batch.
    pub offset_delta: i32,
    /// The timestamp minus the base timestamp of the batch.
    pub timestamp_delta: i64,
    /// The key; `None` is null.
    pub key: Option<Bytes>,
    /// The value; `None` is null, a tombstone in a compacted topic.
    pub value: Option<Bytes>,
    /// The headers, in order.
    pub headers: Vec<Header>,
}

impl Record {
    /// Reads the record at `*position` of `records` and advances the position past it.
    pub(super) fn read(
        records: &Bytes,
        position: &mut usize,
        headers_max: usize,
    ) -> Result<Self, RecordError> {
        let mut span = skim_record(records, *position)?;
        *position = span.end;
        span.header_count = span.header_count.min(headers_max);
        Self::from_span(records, span)
    }

    fn from_span(records: &Bytes, span: RecordSpan) -> Result<Self, RecordError> {
        // `skim_record` has already checked the count against the bytes of the headers.
        let mut headers = Vec::with_capacity(span.header_count);
        let mut position = span.headers;
        for _ in 0..span.header_count {
            let (key, value) = skim_header(&records[..span.end], &mut position)?;
            headers
                .push(Header { key: records.slice(key), value: value.map(|v| records.slice(v)) });
        }
        Ok(Self {
            offset_delta: span.offset_delta,
            timestamp_delta: span.timestamp_delta,
            key: span.key.map(|key| records.slice(key)),
            value: span.value.map(|value| records.slice(value)),
            headers,
        })
    }
}

/// A record whose headers stay encoded. A decoded header can need 32 times its size, and a client
/// chooses the number of headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawRecord {
    record: Record,
    /// Invariant: a sequence of valid headers, and nothing else.
    headers: Bytes,
    header_count: usize,
}

impl RawRecord {
    /// Like [`Record::read`].
    pub(super) fn read(records: &Bytes, position: &mut usize) -> Result<Self, RecordError> {
        let mut span = skim_record(records, *position)?;
        *position = span.end;
        let headers = records.slice(span.headers..span.end);
        let header_count = std::mem::take(&mut span.header_count);
        Ok(Self { record: Record::from_span(records, span)?, headers, header_count })
    }

    /// All other parts of the record.
    pub const fn without_headers(&self) -> &Record {
        &self.record
    }

    /// The same record at another place in a batch.
    #[must_use]
    pub fn with_deltas(self, offset_delta: i32, timestamp_delta: i64) -> Self {
        Self { record: Record { offset_delta, timestamp_delta, ..self.record }, ..self }
    }

    /// The number of headers.
    pub const fn header_count(&self) -> usize {
        self.header_count
    }

    /// The key and the value of each header, in order.
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let bytes: &[u8] = &self.headers;
        let mut position = 0;
        (0..self.header_count).map(move |_| {
            let (key, value) = skim_header(bytes, &mut position).expect("the headers are valid");
            (&bytes[key], value.map(|value| &bytes[value]))
        })
    }

    /// The record with its first headers.
    pub fn decode(&self, headers_max: usize) -> Record {
        let headers = self.headers().take(headers_max).map(|(key, value)| Header {
            key: self.headers.slice_ref(key),
            value: value.map(|value| self.headers.slice_ref(value)),
        });
        Record { headers: headers.collect(), ..self.record.clone() }
    }
}
