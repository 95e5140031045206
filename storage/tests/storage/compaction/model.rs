//! A compacted log on a simulated disk, and a model of the records that it must have.

use std::collections::BTreeMap;

use varve_protocol::records::{
    BatchBuilder, Batches, Compression, DecompressLimits, NewRecord, ValidatedBatch,
    ValidationLimits, validate_batch,
};
use varve_protocol::vocabulary::{
    LeaderEpoch, ProducerEpoch, ProducerId, TimestampMs, TopicIdPartition,
};
use varve_storage::config::{CleanupPolicy, CompactionMemory, LogConfig, ShardId, ShardOptions};
use varve_storage::{
    AppendError, AppendOrigin, Appended, LogReader, LogShard, MaintenanceJob, SimDisk,
};

use crate::fixture::{Random, partition, tiny_config, tiny_options};

pub(super) const DELETE_RETENTION_MS: i64 = 50_000;

/// A key and its value. A tombstone has no value.
type Record = (String, Option<String>);
/// Records by offset.
type Records = BTreeMap<i64, Record>;

pub(super) fn tp() -> TopicIdPartition {
    partition(3)
}

pub(super) fn config() -> LogConfig {
    LogConfig {
        cleanup: CleanupPolicy::COMPACT,
        segment_bytes: 4 << 10,
        min_cleanable_dirty_ratio: 0.01,
        delete_retention_ms: DELETE_RETENTION_MS,
        ..tiny_config()
    }
}

/// Options with a memory limit for 112 keys.
pub(super) fn few_keys() -> ShardOptions {
    ShardOptions { compaction_memory: CompactionMemory::new(8 << 10), ..tiny_options() }
}

pub(super) fn keyed(records: &[Record], sequence: Option<i32>, now: i64) -> ValidatedBatch {
    let codec = if records.len().is_multiple_of(2) { Compression::Lz4 } else { Compression::None };
    let mut builder = BatchBuilder::new(codec);
    if let Some(sequence) = sequence {
        builder.set_producer(ProducerId(4), ProducerEpoch(0), sequence);
    }
    for (key, value) in records {
        let timestamp = TimestampMs(now);
        let value = value.as_ref().map(|value| value.as_bytes());
        let record = NewRecord { timestamp, key: Some(key.as_bytes()), value, headers: &[] };
        builder.push(record).unwrap();
    }
    validate_batch(builder.build().unwrap(), &ValidationLimits::default()).unwrap()
}

fn records_of(reader: &LogReader<SimDisk>) -> Records {
    let mut found = Records::new();
    let mut from = reader.log_start();
    while from < reader.log_end() {
        let read = reader.read(from, 3_000, reader.log_end(), true).unwrap();
        for slice in &read.slices {
            for batch in Batches::new(slice.bytes().unwrap()).map(Result::unwrap) {
                batch.check_crc().unwrap();
                for record in batch.records(&DecompressLimits::STORED).unwrap() {
                    let record = record.unwrap();
                    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
                    let key = text(record.key.as_deref().unwrap());
                    let value = record.value.as_deref().map(text);
                    assert!(found.insert(batch.offset_of(&record).0, (key, value)).is_none());
                }
            }
        }
        assert!(read.next_offset > from, "{read:?}");
        from = read.next_offset;
    }
    found
}

/// A shard with one compacted log, and everything that was written to the log. Methods return
/// `None` once the simulated power failure has happened.
pub(super) struct Run {
    pub(super) disk: SimDisk,
    options: ShardOptions,
    config: LogConfig,
    pub(super) shard: Option<LogShard<SimDisk>>,
    pub(super) written: Records,
    /// The last batch of the idempotent producer: its records, first sequence and base offset.
    pub(super) last: Option<(Vec<Record>, i32, i64)>,
    sequence: i32,
    pub(super) durable: i64,
    pub(super) now: i64,
    /// Whether the cleaned end stays where it is, as if another replica were absent.
    pub(super) has_absent_replica: bool,
}

impl Run {
    pub(super) fn new(disk: SimDisk) -> Option<Self> {
        Self::with(disk, tiny_options(), config())
    }

    pub(super) fn with(disk: SimDisk, options: ShardOptions, config: LogConfig) -> Option<Self> {
        let mut run = Self {
            disk,
            options,
            config: config.clone(),
            shard: None,
            written: Records::new(),
            last: None,
            sequence: 0,
            durable: 0,
            now: 1_000_000,
            has_absent_replica: false,
        };
        run.open()?;
        run.shard().create_log(tp(), config).ok()?;
        Some(run)
    }

    pub(super) fn open(&mut self) -> Option<()> {
        self.shard = None;
        let now = TimestampMs(self.now);
        let opened = LogShard::open(self.disk.clone(), ShardId(0), self.options.clone(), now);
        let (mut shard, report) = match opened {
            Ok(opened) => opened,
            Err(_) if self.disk.is_off() => return None,
            Err(error) => panic!("{error}"),
        };
        assert_eq!(report.corrupt, []);
        if let Some(log) = shard.log_mut(&tp()) {
            log.set_config(self.config.clone());
        }
        self.shard = Some(shard);
        Some(())
    }

    /// Opens the shard again, on the disk as it is after a crash.
    pub(super) fn restart(&mut self, disk: SimDisk) {
        self.disk = disk;
        self.open().unwrap();
    }

    pub(super) fn shard(&mut self) -> &mut LogShard<SimDisk> {
        self.shard.as_mut().unwrap()
    }

    pub(super) fn reader(&self) -> LogReader<SimDisk> {
        self.shard.as_ref().unwrap().log(&tp()).unwrap().reader()
    }

    /// The records that the log has now.
    pub(super) fn records(&self) -> Records {
        records_of(&self.reader())
    }

    pub(super) fn append(&mut self, records: Vec<Record>, is_idempotent: bool) -> Option<()> {
        let sequence = is_idempotent.then_some(self.sequence);
        let batch = keyed(&records, sequence, self.now);
        self.append_batch(&batch, records, sequence)
    }

    /// Appends a batch that contains `records`.
    pub(super) fn append_batch(
        &mut self,
        batch: &ValidatedBatch,
        records: Vec<Record>,
        sequence: Option<i32>,
    ) -> Option<()> {
        let base = match self.try_append(batch) {
            Ok(appended) => appended.base_offset.0,
            Err(AppendError::DirectoryFailed(_)) => return None,
            Err(error) => panic!("{error}"),
        };
        for (offset, record) in (base..).zip(&records) {
            self.written.insert(offset, record.clone());
        }
        if let Some(sequence) = sequence {
            self.sequence += i32::try_from(records.len()).unwrap();
            self.last = Some((records, sequence, base));
        }
        Some(())
    }

    /// Appends a batch to the log, but not to the model.
    pub(super) fn try_append(&mut self, batch: &ValidatedBatch) -> Result<Appended, AppendError> {
        let now = TimestampMs(self.now);
        self.shard().append(&tp(), batch, LeaderEpoch(0), AppendOrigin::Client, None, now)
    }

    /// Appends a record and makes it durable.
    pub(super) fn put(&mut self, key: &str, value: String) {
        self.append(vec![(key.to_owned(), Some(value))], false).unwrap();
        self.flush().unwrap();
    }

    /// Writes `count` values of more than 100 bytes to the same key.
    pub(super) fn overwrite(&mut self, key: &str, count: usize) {
        for number in 0..count {
            self.put(key, format!("{number}{}", ".".repeat(100)));
        }
    }

    pub(super) fn flush(&mut self) -> Option<()> {
        let Some(job) = self.shard().take_flush() else { return Some(()) };
        let done = job.run();
        for (_, end) in self.shard().finish_flush(done).ok()? {
            self.durable = end.0;
        }
        Some(())
    }

    pub(super) fn maintain(&mut self, advance_ms: i64) -> Option<()> {
        self.now += advance_ms;
        let now = TimestampMs(self.now);
        self.advance_cleaned_end()?;
        let jobs = self.shard().maintain(now);
        self.finish(jobs)?;
        while let Some(job) = self.shard().take_prompt_job() {
            self.finish([job])?;
        }
        Some(())
    }

    /// Does what the leader of a partition without followers does.
    fn advance_cleaned_end(&mut self) -> Option<()> {
        let compacted_end = self.reader().compacted_end();
        if compacted_end > self.reader().cleaned_end() && !self.has_absent_replica {
            self.shard().log_mut(&tp()).unwrap().set_cleaned_end(compacted_end).ok()?;
        }
        Some(())
    }

    /// Runs the jobs and reports their results to the shard.
    pub(super) fn finish(
        &mut self,
        jobs: impl IntoIterator<Item = MaintenanceJob<SimDisk>>,
    ) -> Option<()> {
        for job in jobs {
            let done = job.run();
            self.shard().finish_maintenance(done).ok()?;
        }
        Some(())
    }

    /// Runs enough maintenance to compact all closed segments.
    pub(super) fn compact(&mut self) {
        for _ in 0..6 {
            self.maintain(5_000).unwrap();
        }
    }

    /// Writes random values and tombstones to twelve keys, with some flushes and maintenance.
    pub(super) fn workload(&mut self, seed: u64, rounds: u64) -> Option<()> {
        let mut random = Random(seed);
        for _ in 0..rounds {
            let count = 1 + random.below(4);
            let records = (0..count)
                .map(|_| {
                    let key = format!("key-{}", random.below(12));
                    let is_tombstone = random.below(5) == 0;
                    let value = format!("{}{}", random.below(1 << 40), ".".repeat(60));
                    (key, (!is_tombstone).then_some(value))
                })
                .collect();
            self.append(records, random.below(3) == 0)?;
            if random.below(3) == 0 {
                self.flush()?;
            }
            if random.below(3) == 0 {
                self.maintain(1_500)?;
            }
        }
        self.flush()
    }

    /// Checks that every remaining record was written at its offset, and that the newest record of
    /// each key exists.
    pub(super) fn check(&self, context: &str) {
        let reader = self.reader();
        let found = records_of(&reader);
        let end = reader.log_end().0;
        assert!(end >= self.durable, "{context}");
        for (offset, record) in &found {
            assert_eq!(self.written.get(offset), Some(record), "{context}: offset {offset}");
        }
        let there = newest_before(&found, end);
        for (key, expected) in newest_before(&self.written, end) {
            match there.get(key) {
                Some(found) => assert_eq!(*found, expected, "{context}: {key}"),
                // A tombstone may be removed, together with all earlier records of the key.
                None => assert_eq!(*expected.1, None, "{context}: {key} is gone"),
            }
        }
    }
}

/// The newest record of each key before an offset.
fn newest_before(records: &Records, end: i64) -> BTreeMap<&str, (i64, &Option<String>)> {
    let before = records.range(..end);
    before.map(|(offset, (key, value))| (key.as_str(), (*offset, value))).collect()
}
