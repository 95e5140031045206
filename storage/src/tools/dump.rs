//! Prints the content of a single file, line by line, for people and programs. Changes nothing.

use std::fmt::Display;
use std::io;

use bytes::Bytes;
use varve_protocol::records::{DecompressLimits, Record, RecordBatch};
use varve_protocol::vocabulary::{BrokerEpoch, Offset};

use crate::disk::{Disk, DiskFile, OpenMode, parent, read_file, read_lossy};
use crate::entry_log::{EntryLogError, SYNCED_SUFFIX, SyncedEnd, inspect_entries};
use crate::format::doubt::Doubt;
use crate::format::fields::encode_optional;
use crate::format::index::SegmentIndex;
use crate::format::layout::parse_offset_name;
use crate::format::partition_state::PartitionState;
use crate::format::scan::CheckedScan;
use crate::format::segment_header::{HEADER_PAGE_BYTES, Seal, SegmentHeader};
use crate::journal::checkpoint::Checkpoint;
use crate::journal::read_entries;
use crate::producers::ProducerStates;

/// One element of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DumpLine {
    /// The kind of element: `segment`, `batch`, `seal`, `end`, `index`, `state`, `epoch`,
    /// `producer`, `aborted`, `checkpoint`, `log`, `entry`, `snapshot`, `hard_state`.
    pub kind: &'static str,
    /// The fields and their names, in order.
    pub fields: Vec<(&'static str, String)>,
}

struct Line(DumpLine);

impl Line {
    fn new(kind: &'static str) -> Self {
        Self(DumpLine { kind, fields: Vec::new() })
    }

    fn with(mut self, name: &'static str, value: impl Display) -> Self {
        self.0.fields.push((name, value.to_string()));
        self
    }
}

/// Passes each element of a file in the data directory to `visit`. `path` is relative to the
/// directory.
///
/// # Errors
/// `Unsupported` if the file has no known format. `InvalidData` if it is too corrupt to be read.
/// Otherwise an error of the disk.
pub fn dump<D: Disk>(disk: &D, path: &str, mut visit: impl FnMut(DumpLine)) -> io::Result<()> {
    let name = path.rsplit('/').next().unwrap_or(path);
    let mut visit = |line: Line| visit(line.0);
    if parse_offset_name(name, "log").is_some() {
        return dump_segment(disk, path, &mut visit);
    }
    if let Some(base) = parse_offset_name(name, "index") {
        return dump_index(disk, path, base, &mut visit);
    }
    if let Some(offset) = parse_offset_name(name, "snapshot") {
        let file = read_file(disk, path, 1 << 30)?;
        let (states, _) = ProducerStates::decode_snapshot(&file, None, offset).map_err(invalid)?;
        dump_producers(&states, &mut visit);
        return Ok(());
    }
    match name {
        "partition.state" => dump_state(disk, path, &mut visit),
        "checkpoint" | "checkpoint-copy" => dump_checkpoint(disk, path, &mut visit),
        "journal-0" | "journal-1" => dump_journal(disk, path, &mut visit),
        _ if name.ends_with(SYNCED_SUFFIX) => dump_synced(disk, path, &mut visit),
        _ if name.starts_with("entries-") => dump_entries(disk, path, &mut visit),
        _ => {
            let text = format!("{path} is not a file that varve can dump");
            Err(io::Error::new(io::ErrorKind::Unsupported, text))
        }
    }
}

/// [`dump_records`] leaves out the further headers of a record, because they could fill the memory.
pub const DUMPED_HEADERS_MAX: usize = 100_000;

/// Passes the records of a segment file to `visit`, except for transaction markers. Skips corrupt
/// bytes, and continues with the next intact batch. Stops when `visit` returns false.
///
/// # Errors
/// `InvalidData` if an intact batch cannot be decoded. Otherwise an error of the disk.
pub fn dump_records<D: Disk>(
    disk: &D,
    path: &str,
    mut visit: impl FnMut(&RecordBatch, &Record) -> bool,
) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut content = vec![0; usize::try_from(file.len()?).map_err(invalid)?];
    read_lossy(&file, 0, &mut content)?;
    let content = Bytes::from(content);
    let used = content.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    let mut position = HEADER_PAGE_BYTES as usize;
    while position < used {
        let batch = RecordBatch::parse(&content.slice(position..));
        let Some(batch) = batch.ok().filter(|batch| batch.check_crc().is_ok()) else {
            position += 1;
            continue;
        };
        position += batch.header().size();
        if batch.header().attributes.is_control() {
            continue;
        }
        let records = batch.records(&DecompressLimits::STORED).map_err(invalid)?;
        for record in records.headers_max(DUMPED_HEADERS_MAX) {
            if !visit(&batch, &record.map_err(invalid)?) {
                return Ok(());
            }
        }
    }
    Ok(())
}

fn invalid(error: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

fn dump_segment<D: Disk>(disk: &D, path: &str, visit: &mut dyn FnMut(Line)) -> io::Result<()> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = file.len()?;
    let mut page = vec![0; 1024];
    file.read_at(0, &mut page)?;
    let header = SegmentHeader::decode(&page[..512]);
    match &header {
        Some(header) => visit(
            Line::new("segment")
                .with("topic_id", header.tp.topic_id)
                .with("partition", header.tp.partition)
                .with("base_offset", header.base_offset)
                .with("generation", header.generation)
                .with("rewrite", header.rewrite)
                .with("resets", header.resets)
                .with("created_ms", header.created_ms)
                .with("file_bytes", len),
        ),
        None => visit(Line::new("segment").with("header", "corrupt")),
    }
    let seal = header.and_then(|header| Seal::decode(&page[512..], &header.tp, header.base_offset));
    if let Some(seal) = &seal {
        visit(
            Line::new("seal")
                .with("end_position", seal.end_position)
                .with("next_offset", seal.next_offset)
                .with("max_timestamp", seal.max_timestamp.stored())
                .with("newest_ms", encode_optional(seal.newest_ms))
                .with("headers_crc", format!("{:08x}", seal.headers_crc)),
        );
    }
    let end = seal.map_or(len, |seal| seal.end_position.min(len));
    let mut position = u64::from(HEADER_PAGE_BYTES);
    let mut scan = CheckedScan::new(&file, position, end);
    while let Some(batch) = scan.next_batch()? {
        let header = &batch.header;
        visit(
            Line::new("batch")
                .with("position", batch.position)
                .with("base_offset", header.base_offset)
                .with("last_offset", header.last_offset())
                .with("records", header.record_count)
                .with("bytes", header.size())
                .with("leader_epoch", header.partition_leader_epoch)
                .with("max_timestamp", header.max_timestamp)
                .with("compression", header.attributes.compression_code())
                .with("producer_id", header.producer_id)
                .with("producer_epoch", header.producer_epoch)
                .with("base_sequence", header.base_sequence)
                .with("transactional", header.attributes.is_transactional())
                .with("control", header.attributes.is_control())
                .with("crc", format!("{:08x}", header.crc)),
        );
        position = batch.end_position();
    }
    let has_more = position < end && file.has_data_from(position)?;
    visit(Line::new("end").with("position", position).with("bytes_behind", has_more));
    Ok(())
}

fn dump_index<D: Disk>(
    disk: &D,
    path: &str,
    base_offset: i64,
    visit: &mut dyn FnMut(Line),
) -> io::Result<()> {
    let file = read_file(disk, path, 1 << 30)?;
    let end = SegmentIndex::end_position(&file).map_err(invalid)?;
    let index = SegmentIndex::decode(&file, end).map_err(invalid)?;
    for entry in index.entries() {
        visit(
            Line::new("index")
                .with("offset", base_offset + i64::from(entry.relative_offset))
                .with("position", entry.position)
                .with("max_timestamp_before", entry.max_timestamp_before.stored())
                .with("headers_crc_before", format!("{:08x}", entry.headers_crc_before)),
        );
    }
    Ok(())
}

fn dump_state<D: Disk>(disk: &D, path: &str, visit: &mut dyn FnMut(Line)) -> io::Result<()> {
    let state = PartitionState::load(disk, parent(path)).map_err(invalid)?;
    let state = state.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?;
    visit(
        Line::new("state").with("log_start", state.log_start).with("generation", state.generation),
    );
    for start in state.epochs {
        visit(
            Line::new("epoch").with("epoch", start.epoch).with("start_offset", start.start_offset),
        );
    }
    Ok(())
}

fn dump_producers(states: &ProducerStates, visit: &mut dyn FnMut(Line)) {
    for producer in states.summaries() {
        visit(
            Line::new("producer")
                .with("producer_id", producer.producer_id)
                .with("epoch", producer.epoch)
                .with("last_sequence", producer.last_sequence)
                .with("last_write_ms", producer.last_write_ms)
                .with("open_transaction", producer.open_transaction.unwrap_or(Offset(-1)))
                .with("coordinator_epoch", producer.coordinator_epoch.unwrap_or(-1)),
        );
    }
    for aborted in states.aborted() {
        visit(
            Line::new("aborted")
                .with("producer_id", aborted.producer_id)
                .with("first_offset", aborted.first_offset)
                .with("last_offset", aborted.last_offset),
        );
    }
}

fn dump_checkpoint<D: Disk>(disk: &D, path: &str, visit: &mut dyn FnMut(Line)) -> io::Result<()> {
    let checkpoint = Checkpoint::decode(&read_file(disk, path, 1 << 30)?).map_err(invalid)?;
    visit(
        Line::new("checkpoint")
            .with("sequence", checkpoint.sequence)
            .with("next_generation", checkpoint.next_generation)
            .with("shards", checkpoint.shard_count)
            .with("number", checkpoint.lineage.number)
            .with("broker_epoch", BrokerEpoch::to_wire(checkpoint.lineage.broker_epoch))
            .with("doubt", doubt_name(checkpoint.doubt))
            .with("logs", checkpoint.logs.len()),
    );
    for log in checkpoint.logs {
        visit(
            Line::new("log")
                .with("topic_id", log.tp.topic_id)
                .with("partition", log.tp.partition)
                .with("log_start", log.log_start)
                .with("active_base", log.active_base)
                .with("position", log.position)
                .with("end_offset", log.end_offset)
                .with("durable_end", log.durable_end)
                .with("generation", log.generation)
                .with("doubt", doubt_name(log.doubt)),
        );
    }
    Ok(())
}

fn doubt_name(doubt: Option<Doubt>) -> String {
    doubt.map_or_else(|| "none".to_owned(), |doubt| doubt.to_string())
}

fn dump_journal<D: Disk>(disk: &D, path: &str, visit: &mut dyn FnMut(Line)) -> io::Result<()> {
    for (position, entry) in read_entries(disk, path)? {
        let target = &entry.target;
        visit(
            Line::new("entry")
                .with("position", position)
                .with("sequence", entry.sequence)
                .with("kind", format!("{:?}", target.kind).to_lowercase())
                .with("topic_id", target.tp.topic_id)
                .with("partition", target.tp.partition)
                .with("generation", target.generation)
                .with("segment", target.base_offset)
                .with("segment_position", target.position)
                .with("bytes", entry.payload.len()),
        );
    }
    Ok(())
}

/// Prints the valid copies of the synced end of an entry log.
fn dump_synced<D: Disk>(disk: &D, path: &str, visit: &mut dyn FnMut(Line)) -> io::Result<()> {
    let copies = SyncedEnd::read(disk, path.trim_end_matches(SYNCED_SUFFIX))?;
    if copies.is_empty() {
        return Err(invalid(format!("{path} has no valid copy")));
    }
    for SyncedEnd { record: (file, sequence), last: (index, term), .. } in copies {
        let line = Line::new("synced").with("file", file).with("sequence", sequence);
        visit(line.with("index", index).with("term", term));
    }
    Ok(())
}

/// Prints what the next start would recover of the entry log that the file belongs to.
fn dump_entries<D: Disk>(disk: &D, path: &str, visit: &mut dyn FnMut(Line)) -> io::Result<()> {
    let inspected = inspect_entries(disk, parent(path)).map_err(|error| match error {
        EntryLogError::Io { source, .. } => source,
        corrupt => invalid(corrupt),
    })?;
    if inspected.path != path {
        let text = format!("{path} is out of date, replaced by {}", inspected.path);
        return Err(invalid(text));
    }
    if let Some(snapshot) = inspected.recovered.snapshot {
        visit(
            Line::new("snapshot")
                .with("index", snapshot.index)
                .with("term", snapshot.term)
                .with("bytes", snapshot.data.len()),
        );
    }
    if let Some(state) = inspected.recovered.hard_state {
        visit(Line::new("hard_state").with("bytes", state.len()));
    }
    for entry in inspected.recovered.entries {
        visit(
            Line::new("entry")
                .with("index", entry.index)
                .with("term", entry.term)
                .with("bytes", entry.data.len()),
        );
    }
    visit(Line::new("end").with("position", inspected.end).with("bytes_behind", inspected.is_torn));
    Ok(())
}
