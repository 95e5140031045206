//! Reads one page of records from several partitions, forward or backward, within limits.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use maud::Html;
use memchr::memmem::Finder;
use varve_client::{
    AdminError, ConsumerRecord, IsolationLevel, OffsetSpec, PartitionDescription, TopicPartition,
};
use varve_decode::{DecodeError, DecodedRecord, Decoder, Outcome};
use varve_runtime::clock;

use crate::visit::Visit;

pub(crate) const ROWS_MAX: usize = 50;
pub(crate) const PARTITIONS_MAX: usize = 64;
/// A scan starts no further read after one of these limits. Bytes count after decompression.
const SCAN_RECORDS_MAX: usize = 200_000;
const SCAN_BYTES_MAX: usize = 64 << 20;
pub(crate) const SCAN_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a scan waits for a slow schema registry. It is a part of [`SCAN_TIME_MAX`].
pub(crate) const SCHEMA_WAIT_MAX: Duration = Duration::from_secs(1);
/// After decoding for this time, a scan lets other pages run.
const YIELD_INTERVAL: Duration = Duration::from_millis(10);
/// The offsets of one read grow from the first number to the second, while records are small.
const WINDOW: Range<i64> = 8..8_192;
const FETCH_BYTES: Range<usize> = (32 << 10)..(1 << 20);

/// One offset for each of these partitions that has a leader.
pub(crate) async fn offsets(
    visit: &Visit,
    topic: &str,
    partitions: &[PartitionDescription],
    spec: OffsetSpec,
) -> Result<BTreeMap<i32, i64>, AdminError> {
    let led = partitions.iter().filter(|partition| partition.leader.is_some());
    let asked: Vec<_> =
        led.map(|partition| (TopicPartition::new(topic, partition.partition), spec)).collect();
    let listed = visit.admin.list_offsets(&asked, IsolationLevel::ReadCommitted).await?;
    let found = listed
        .into_iter()
        .filter(|(_, result)| !result.as_ref().is_err_and(AdminError::is_retriable));
    found.map(|(at, listed)| Ok((at.partition, listed?.offset))).collect()
}

/// The offsets that a `read_committed` consumer can read.
pub(crate) async fn readable_ranges(
    visit: &Visit,
    topic: &str,
    partitions: &[PartitionDescription],
) -> Result<BTreeMap<i32, Range<i64>>, AdminError> {
    let list = |spec| offsets(visit, topic, partitions, spec);
    let (starts, ends) = tokio::try_join!(list(OffsetSpec::Earliest), list(OffsetSpec::Latest))?;
    Ok(starts
        .into_iter()
        .filter_map(|(number, start)| Some((number, start..*ends.get(&number)?)))
        .collect())
}

/// What a scan looks for.
pub(crate) struct Scan<'a> {
    pub(crate) visit: &'a Visit,
    pub(crate) topic: &'a str,
    pub(crate) is_backward: bool,
    /// Empty for all records.
    pub(crate) text: Finder<'a>,
    /// "key", "value" or "headers"; anything else means all.
    pub(crate) field: &'a str,
    /// Only the row of a record is kept, because the record holds its whole batch in memory.
    pub(crate) row: fn(&DecodedRecord<'_>) -> Html,
}

pub(crate) struct Scanned {
    pub(crate) rows: Vec<Html>,
    /// The partition and the offset of each row.
    pub(crate) places: Vec<(i32, i64)>,
    pub(crate) record_count: usize,
    /// For each partition with more records: the offset that divides them from those of this page.
    pub(crate) rest: BTreeMap<i32, i64>,
    /// Of the first record that was not decoded.
    pub(crate) decode_error: Option<DecodeError>,
}

struct Effort {
    records: AtomicUsize,
    bytes: AtomicUsize,
    has_begun: AtomicBool,
    /// The lock makes the reads of a scan decode one after the other.
    decoding: tokio::sync::Mutex<Decoding>,
}

struct Decoding {
    decoder: Decoder,
    time: Duration,
    error: Option<DecodeError>,
}

struct Reader {
    at: TopicPartition,
    unread: Range<i64>,
    window: i64,
    /// In the order of the page.
    found: VecDeque<Found>,
}

struct Found {
    offset: i64,
    timestamp_ms: i64,
    row: Html,
}

impl Scan<'_> {
    /// Merges the partitions by time, and keeps the order within each one.
    pub(crate) async fn run(
        &self,
        ranges: BTreeMap<i32, Range<i64>>,
    ) -> Result<Scanned, AdminError> {
        let reader = |(number, unread)| Reader {
            at: TopicPartition::new(self.topic, number),
            unread,
            window: WINDOW.start,
            found: VecDeque::new(),
        };
        let mut readers: Vec<_> = ranges.into_iter().map(reader).collect();
        let began = clock::now();
        let decoder = self.visit.decoder(SCHEMA_WAIT_MAX);
        let effort = Effort {
            records: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            has_begun: AtomicBool::new(false),
            decoding: Decoding { decoder, time: Duration::ZERO, error: None }.into(),
        };
        let mut rows = Vec::new();
        let mut places = Vec::new();
        while rows.len() < ROWS_MAX {
            let may_read = effort.records.load(Ordering::Relaxed) < SCAN_RECORDS_MAX
                && effort.bytes.load(Ordering::Relaxed) < SCAN_BYTES_MAX
                && clock::since(began) < SCAN_TIME_MAX;
            let waiting = readers
                .iter_mut()
                .filter(|reader| may_read && reader.found.is_empty() && !reader.unread.is_empty());
            let reads: Vec<_> = waiting.map(|reader| self.read(reader, &effort)).collect();
            if !try_join_all(reads).await?.is_empty() {
                continue;
            }
            let order = |found: &Found| {
                if self.is_backward { !found.timestamp_ms } else { found.timestamp_ms }
            };
            let next = readers
                .iter_mut()
                .filter(|reader| !reader.found.is_empty())
                .min_by_key(|reader| order(&reader.found[0]));
            let Some(reader) = next else { break };
            let found = reader.found.pop_front().expect("it is not empty");
            places.push((reader.at.partition, found.offset));
            rows.push(found.row);
        }
        let rest = readers.iter().filter_map(|reader| {
            let edge = if self.is_backward { reader.unread.end } else { reader.unread.start };
            let found =
                reader.found.front().map(|record| record.offset + i64::from(self.is_backward));
            Some((reader.at.partition, found.or((!reader.unread.is_empty()).then_some(edge))?))
        });
        Ok(Scanned {
            rest: rest.collect(),
            rows,
            places,
            record_count: effort.records.into_inner(),
            decode_error: effort.decoding.into_inner().error,
        })
    }

    /// Reads the next window of one partition. If the scan reaches a limit meanwhile, the window
    /// stays unread. The first window of a scan is always completed, so that each page advances.
    async fn read(&self, reader: &mut Reader, effort: &Effort) -> Result<(), AdminError> {
        let is_first = !effort.has_begun.swap(true, Ordering::Relaxed);
        let Range { start, end } = reader.unread;
        let window = match self.is_backward {
            true => start.max(end - reader.window)..end,
            false => start..end.min(start.saturating_add(reader.window)),
        };
        reader.unread = if self.is_backward { start..window.start } else { window.end..end };
        let mut offset = window.start;
        let mut bytes = 0;
        let mut record_count = 0;
        let bytes_max = (reader.window as usize * 1_024).clamp(FETCH_BYTES.start, FETCH_BYTES.end);
        while offset < window.end {
            let mut page =
                self.visit.client.read_records(&reader.at, offset, bytes_max as i32).await?;
            let mut decoding = effort.decoding.lock().await;
            let mut expanded_bytes = 0;
            // All users share this thread. A small fetch can expand to many megabytes, and so can
            // each small record with a schema.
            tokio::task::yield_now().await;
            let mut yielded_at = decoding.time;
            loop {
                let is_spent = effort.bytes.load(Ordering::Relaxed) >= SCAN_BYTES_MAX
                    || decoding.time >= SCAN_TIME_MAX;
                if is_spent && !is_first {
                    reader.unread = start..end;
                    reader.found.clear();
                    return Ok(());
                }
                let began = clock::now();
                let Some(record) = page.next_record()?.filter(|record| record.offset < window.end)
                else {
                    decoding.time += clock::since(began);
                    break;
                };
                record_count += 1;
                expanded_bytes += size_bytes(&record);
                let decoded = decoding.decoder.decode(&record).await;
                if decoding.error.is_none() {
                    decoding.error = decoded.errors().next().cloned();
                }
                if self.matches(&decoded) {
                    self.keep(reader, &decoded);
                }
                decoding.time += clock::since(began);
                if decoding.time - yielded_at >= YIELD_INTERVAL {
                    tokio::task::yield_now().await;
                    yielded_at = decoding.time;
                }
            }
            let page_bytes = page.size_bytes().max(expanded_bytes);
            effort.bytes.fetch_add(page_bytes, Ordering::Relaxed);
            bytes += page_bytes;
            if page.next_offset() <= offset {
                break;
            }
            offset = page.next_offset();
        }
        effort.records.fetch_add(record_count, Ordering::Relaxed);
        if bytes <= FETCH_BYTES.end {
            reader.window = (4 * reader.window).min(WINDOW.end);
        }
        Ok(())
    }

    /// Keeps at most one page. The records beyond it become unread again.
    fn keep(&self, reader: &mut Reader, decoded: &DecodedRecord<'_>) {
        let record = decoded.record;
        let found = || Found {
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            row: (self.row)(decoded),
        };
        let is_full = reader.found.len() == ROWS_MAX;
        match (self.is_backward, is_full) {
            (false, true) => reader.unread.start = reader.unread.start.min(record.offset),
            (false, false) => reader.found.push_back(found()),
            (true, _) => {
                if let Some(dropped) = reader.found.pop_back_if(|_| is_full) {
                    reader.unread.end = dropped.offset + 1;
                }
                reader.found.push_front(found());
            }
        }
    }

    fn matches(&self, decoded: &DecodedRecord<'_>) -> bool {
        let record = decoded.record;
        let has = |bytes: Option<&[u8]>| bytes.is_some_and(|bytes| self.text.find(bytes).is_some());
        // The bytes have the quotes and line ends that JSON escapes.
        let in_field = |bytes: Option<&[u8]>, outcome: &Outcome| {
            has(bytes) || matches!(outcome, Ok(Some(decoded)) if has(Some(decoded.json.as_bytes())))
        };
        let in_key = || in_field(record.key.as_deref(), &decoded.key);
        let in_value = || in_field(record.value.as_deref(), &decoded.value);
        let in_headers = || {
            record
                .headers
                .iter()
                .any(|header| has(Some(&header.key)) || has(header.value.as_deref()))
        };
        match self.field {
            _ if self.text.needle().is_empty() => true,
            "key" => in_key(),
            "value" => in_value(),
            "headers" => in_headers(),
            _ => in_key() || in_value() || in_headers(),
        }
    }
}

fn size_bytes(record: &ConsumerRecord) -> usize {
    let size = |bytes: Option<&bytes::Bytes>| bytes.map_or(0, bytes::Bytes::len);
    let headers =
        record.headers.iter().map(|header| header.key.len() + size(header.value.as_ref()));
    size(record.key.as_ref()) + size(record.value.as_ref()) + headers.sum::<usize>()
}
