//! A shard on a simulated disk, and a model of the records that it must have. Fuzz targets use it
//! too.

mod batches;
mod choices;
mod model;
mod transactions;
mod workload;

use std::collections::BTreeMap;

use varve_protocol::vocabulary::{LeaderEpoch, Offset, TimestampMs};
use varve_storage::config::{LogConfig, ShardId, ShardOptions};
use varve_storage::{
    AppendBatchesError, AppendError, AppendOrigin, FlushDone, FlushJob, LogShard, MaintenanceJob,
    SimDisk,
};

pub(crate) use batches::{batch, batch_at, partition, read_all};
pub(crate) use choices::{Choices, Random};
pub(crate) use model::{ModelBatch, ModelLog};
pub(crate) use transactions::{marker, transactional_batch};
pub(crate) use workload::run;

use model::check_log;

pub(crate) struct World {
    pub(crate) disk: SimDisk,
    pub(crate) shard: Option<LogShard<SimDisk>>,
    pub(crate) options: ShardOptions,
    pub(crate) logs: BTreeMap<i32, ModelLog>,
    pub(crate) deleted: Vec<i32>,
    pub(crate) now: i64,
    pub(crate) stamp: u64,
    pub(crate) job: Option<FlushJob<SimDisk>>,
    pub(crate) done: Option<FlushDone>,
    pub(crate) maintenance: Vec<MaintenanceJob<SimDisk>>,
    /// The log whose creation or deletion was interrupted.
    pub(crate) in_doubt: Option<i32>,
    pub(crate) config: LogConfig,
    /// Logs have different retention settings, and records of different ages; see
    /// [`World::config_of`].
    pub(crate) has_retention: bool,
}

/// The retention time of logs with time-based retention.
const RETENTION_MS: i64 = 6_000;
/// An age above the default retention time.
pub(crate) const OLD_MS: i64 = 30 * 24 * 60 * 60 * 1000;

/// The simulated power failure has happened.
#[derive(Debug)]
pub(crate) struct PowerCut;

pub(crate) fn tiny_options() -> ShardOptions {
    ShardOptions {
        journal_file_bytes: 24 << 10,
        journal_append_bytes_max: 1500,
        journal_flush_bytes_max: 8 << 10,
        checkpoint_bytes_max: 60 << 10,
        checkpoint_interval_ms: 4_000,
        open_files_max: 8,
        allocation_step_bytes_max: 16 << 10,
        compaction_slice_bytes_max: 20 << 10,
        fast_append_bytes: 1 << 10,
        ..ShardOptions::default()
    }
}

pub(crate) fn tiny_config() -> LogConfig {
    LogConfig {
        segment_bytes: 12 << 10,
        index_interval_bytes: 600,
        retention_ms: -1,
        message_timestamp_after_max_ms: i64::MAX,
        ..LogConfig::default()
    }
}

impl World {
    /// A shard with a log of batches with 10 offsets each. Some segments are closed, and everything
    /// is durable.
    pub(crate) fn filled() -> Self {
        let mut world = Self::open(SimDisk::new(5), tiny_options()).unwrap();
        world.create(0).unwrap();
        for _ in 0..40 {
            world.append(0, 10, 60, Some(7)).unwrap();
            world.flush().unwrap();
            world.maintain(100).unwrap();
        }
        world.maintain(10_000).unwrap();
        world
    }

    pub(crate) fn open(disk: SimDisk, options: ShardOptions) -> Result<Self, PowerCut> {
        let mut world = Self {
            disk,
            shard: None,
            options,
            logs: BTreeMap::new(),
            deleted: Vec::new(),
            now: 10_000,
            stamp: 1,
            job: None,
            done: None,
            maintenance: Vec::new(),
            in_doubt: None,
            config: tiny_config(),
            has_retention: false,
        };
        world.reopen()?;
        Ok(world)
    }

    pub(crate) fn reopen(&mut self) -> Result<(), PowerCut> {
        self.job = None;
        self.done = None;
        self.maintenance.clear();
        self.shard = None;
        let now = TimestampMs(self.now);
        let opened = LogShard::open(self.disk.clone(), ShardId(0), self.options.clone(), now);
        match opened {
            Ok((mut shard, report)) => {
                assert!(report.corrupt.is_empty(), "{report:#?}");
                // A power failure or a kill is no damage.
                let doubts = shard.logs().map(|log| log.doubt());
                assert!(
                    doubts.max().flatten() < Some(varve_storage::Doubt::Damaged),
                    "{report:#?}"
                );
                if shard.shard_doubt() == Some(varve_storage::Doubt::Damaged) {
                    shard.clear_shard_doubt();
                    shard.close().map_err(|_| PowerCut)?;
                }
                let partitions: Vec<_> = shard.logs().map(|log| log.partition()).collect();
                if self.has_retention {
                    self.maintain_without_settings(&mut shard)?;
                }
                for tp in partitions {
                    let config = self.config_of(tp.partition.0);
                    shard.log_mut(&tp).unwrap().set_config(config);
                }
                self.shard = Some(shard);
                Ok(())
            }
            Err(_) if self.disk.is_off() => Err(PowerCut),
            Err(error) => panic!("{error}"),
        }
    }

    /// After a start, the settings of the logs arrive later. Until then, maintenance must not
    /// remove anything.
    fn maintain_without_settings(&mut self, shard: &mut LogShard<SimDisk>) -> Result<(), PowerCut> {
        let starts = |shard: &LogShard<SimDisk>| -> Vec<Offset> {
            shard.logs().map(|log| log.log_start()).collect()
        };
        let before = starts(shard);
        for _ in 0..2 {
            self.now += 1_000;
            for job in shard.maintain(TimestampMs(self.now)) {
                shard.finish_maintenance(job.run()).map_err(|_| PowerCut)?;
            }
            assert_eq!(starts(shard), before, "records went without a rule");
        }
        Ok(())
    }

    /// If `has_retention` is set, every fourth log has time-based retention, and every fourth has
    /// size-based retention.
    pub(crate) fn config_of(&self, number: i32) -> LogConfig {
        let config = self.config.clone();
        match number % 4 {
            2 if self.has_retention => LogConfig { retention_ms: RETENTION_MS, ..config },
            3 if self.has_retention => {
                LogConfig { retention_bytes: 500, segment_ms: 2_000, ..config }
            }
            _ => config,
        }
    }

    /// If `has_retention` is set, some logs have old records, and others have records without
    /// timestamps.
    fn timestamp_of(&self, number: i32) -> i64 {
        match number % 4 {
            1 if self.has_retention => self.now - OLD_MS,
            2 if self.has_retention && !self.stamp.is_multiple_of(3) => -1,
            _ => self.now,
        }
    }

    pub(crate) fn shard(&mut self) -> &mut LogShard<SimDisk> {
        self.shard.as_mut().unwrap()
    }

    pub(crate) fn create(&mut self, number: i32) -> Result<(), PowerCut> {
        self.in_doubt = Some(number);
        let config = self.config_of(number);
        let created = self.shard().create_log(partition(number), config).map(|_| ());
        if self.disk.is_off() {
            return Err(PowerCut);
        }
        created.unwrap();
        self.in_doubt = None;
        self.deleted.retain(|deleted| *deleted != number);
        self.logs.insert(number, ModelLog::default());
        Ok(())
    }

    pub(crate) fn delete(&mut self, number: i32) -> Result<(), PowerCut> {
        self.in_doubt = Some(number);
        let deleted = self.shard().delete_log(&partition(number));
        if self.disk.is_off() {
            return Err(PowerCut);
        }
        deleted.unwrap();
        self.in_doubt = None;
        self.logs.remove(&number);
        self.deleted.push(number);
        Ok(())
    }

    pub(crate) fn append(
        &mut self,
        number: i32,
        count: i32,
        value_bytes: usize,
        producer: Option<i64>,
    ) -> Result<(), PowerCut> {
        self.stamp += 1;
        let (stamp, now) = (self.stamp, TimestampMs(self.now));
        let timestamp = self.timestamp_of(number);
        let log = self.logs.get_mut(&number).unwrap();
        let producer = producer.map(|id| (id, 0, log.sequences.get(&id).copied().unwrap_or(0)));
        let batch = batch_at(stamp, count, value_bytes, producer, timestamp);
        let epoch = log.epoch;
        let appended = self.shard.as_mut().unwrap().append(
            &partition(number),
            &batch,
            LeaderEpoch(epoch),
            AppendOrigin::Leader,
            None,
            now,
        );
        let appended = match appended {
            Ok(appended) => appended,
            Err(AppendError::DirectoryFailed(_)) => return Err(PowerCut),
            // The log's settings may reject old timestamps.
            Err(AppendError::InvalidTimestamp { .. }) if timestamp != self.now => return Ok(()),
            Err(error) => panic!("{error}"),
        };
        assert_eq!(appended.base_offset.0, log.end);
        assert!(!appended.duplicate);
        log.end += i64::from(count);
        if let Some((id, _, sequence)) = producer {
            log.sequences.insert(id, sequence + count);
        }
        log.batches.push(ModelBatch {
            base_offset: appended.base_offset.0,
            next_offset: log.end,
            records: batch.records_bytes(),
            producer,
            epoch,
            count,
            stamp,
            value_bytes,
            written_ms: if timestamp < 0 { now.0 } else { timestamp },
            transaction: None,
        });
        Ok(())
    }

    pub(crate) fn take_flush(&mut self) {
        if self.job.is_none() && self.done.is_none() {
            self.job = self.shard().take_flush();
        }
    }

    pub(crate) fn run_flush(&mut self) {
        if let Some(job) = self.job.take() {
            self.done = Some(job.run());
        }
    }

    pub(crate) fn finish_flush(&mut self) -> Result<(), PowerCut> {
        let Some(done) = self.done.take() else { return Ok(()) };
        let Ok(durable) = self.shard().finish_flush(done) else { return Err(PowerCut) };
        for (tp, end) in durable {
            if let Some(log) = self.logs.get_mut(&tp.partition.0) {
                assert!(end.0 <= log.end);
                log.durable = log.durable.max(end.0);
            }
        }
        Ok(())
    }

    pub(crate) fn flush(&mut self) -> Result<(), PowerCut> {
        self.take_flush();
        self.run_flush();
        self.finish_flush()?;
        self.take_flush();
        self.run_flush();
        self.finish_flush()
    }

    pub(crate) fn maintain(&mut self, advance_ms: i64) -> Result<(), PowerCut> {
        self.run_maintenance()?;
        self.now += advance_ms;
        let now = TimestampMs(self.now);
        let jobs = self.shard().maintain(now);
        self.note_starts();
        for job in jobs {
            let done = job.run();
            if self.shard().finish_maintenance(done).is_err() {
                return Err(PowerCut);
            }
        }
        Ok(())
    }

    pub(crate) fn truncate(&mut self, number: i32, offset: i64) -> Result<(), PowerCut> {
        let now = TimestampMs(self.now);
        let log = self.logs.get_mut(&number).unwrap();
        if offset >= log.end {
            let shard = self.shard.as_mut().unwrap();
            let log = shard.log_mut(&partition(number)).unwrap();
            return match log.truncate_to(Offset(offset), now) {
                Ok(end) => {
                    assert_eq!(end, log.log_end());
                    Ok(())
                }
                Err(_) => Err(PowerCut),
            };
        }
        let mut cut = log.clone();
        cut.batches.retain(|batch| batch.next_offset <= offset);
        let last = cut.batches.last().map_or(cut.base, |batch| batch.next_offset);
        cut.end = last.max(cut.start);
        cut.durable = cut.end;
        cut.epoch += 1;
        cut.sequences.clear();
        for batch in &cut.batches {
            if let Some((id, _, sequence)) = batch.producer {
                cut.sequences.insert(id, sequence + batch.count);
            }
        }
        log.alternative = Some(Box::new(cut.clone()));
        // From here on, the truncated records may be missing.
        log.durable = log.durable.min(cut.end);
        let shard = self.shard.as_mut().unwrap();
        let truncated = shard.log_mut(&partition(number)).unwrap().truncate_to(Offset(offset), now);
        if self.disk.is_off() {
            return Err(PowerCut);
        }
        assert_eq!(truncated.unwrap().0, cut.end);
        *self.logs.get_mut(&number).unwrap() = cut;
        Ok(())
    }

    pub(crate) fn reset(&mut self, number: i32, offset: i64) -> Result<(), PowerCut> {
        let log = self.logs.get_mut(&number).unwrap();
        let epoch = log.epoch + 1;
        let fresh = ModelLog {
            base: offset,
            start: offset,
            start_least: offset,
            end: offset,
            durable: offset,
            epoch,
            ..ModelLog::default()
        };
        log.alternative = Some(Box::new(fresh.clone()));
        let now = TimestampMs(self.now);
        let shard = self.shard.as_mut().unwrap();
        let reset = shard.log_mut(&partition(number)).unwrap().reset_to(Offset(offset), now);
        if self.disk.is_off() {
            return Err(PowerCut);
        }
        reset.unwrap();
        *self.logs.get_mut(&number).unwrap() = fresh;
        Ok(())
    }

    /// Appends some batches as a follower does, with a gap before each.
    pub(crate) fn follow(
        &mut self,
        number: i32,
        gaps: &[i64],
        value_bytes: usize,
        producer: Option<i64>,
    ) -> Result<(), PowerCut> {
        let log = self.logs.get_mut(&number).unwrap();
        let mut fetched = log.clone();
        let mut records = Vec::new();
        for gap in gaps {
            self.stamp += 1;
            let (stamp, count, epoch) = (self.stamp, 2, fetched.epoch);
            let next = |id| fetched.sequences.get(&id).copied().unwrap_or(0);
            let producer = producer.map(|id| (id, 0, next(id)));
            let batch = batch_at(stamp, count, value_bytes, producer, self.now);
            let base_offset = fetched.end + gap;
            let head = batch.stamped_header(Offset(base_offset), LeaderEpoch(epoch), None);
            records.extend_from_slice(&head);
            records.extend_from_slice(&batch.records_bytes());
            fetched.end = base_offset + i64::from(count);
            if let Some((id, _, sequence)) = producer {
                fetched.sequences.insert(id, sequence + count);
            }
            fetched.batches.push(ModelBatch {
                base_offset,
                next_offset: fetched.end,
                records: batch.records_bytes(),
                producer,
                epoch,
                count,
                stamp,
                value_bytes,
                written_ms: self.now,
                transaction: None,
            });
        }
        let now = TimestampMs(self.now);
        let shard = self.shard.as_mut().unwrap();
        match shard.append_batches(&partition(number), &records.into(), now) {
            Ok(appended) => assert_eq!(appended.log_end.0, fetched.end),
            Err(AppendBatchesError::DirectoryFailed(_)) => return Err(PowerCut),
            Err(error) => panic!("{error}"),
        }
        *log = fetched;
        Ok(())
    }

    /// Starts maintenance, but does not run the jobs until later. Only one round is pending at a
    /// time.
    pub(crate) fn take_maintenance(&mut self, advance_ms: i64) {
        if self.maintenance.is_empty() {
            self.now += advance_ms;
            let now = TimestampMs(self.now);
            self.maintenance = self.shard().maintain(now);
            self.note_starts();
        }
    }

    pub(crate) fn run_maintenance(&mut self) -> Result<(), PowerCut> {
        for job in std::mem::take(&mut self.maintenance) {
            let done = job.run();
            if self.shard().finish_maintenance(done).is_err() {
                return Err(PowerCut);
            }
        }
        Ok(())
    }

    /// Updates the model with the records that retention has removed. Each removal must match the
    /// settings.
    fn note_starts(&mut self) {
        for (number, log) in &mut self.logs {
            let found = self.shard.as_ref().unwrap().log(&partition(*number)).unwrap();
            let (start, config) = (found.log_start().0, found.config().unwrap());
            let rest = log.batches.iter().filter(|batch| batch.next_offset > start);
            let rest_bytes: i64 = rest.map(ModelBatch::size_bytes).sum();
            let by_size = config.retention_bytes >= 0 && rest_bytes >= config.retention_bytes;
            let is_gone =
                |batch: &&ModelBatch| (log.start + 1..=start).contains(&batch.next_offset);
            for batch in log.batches.iter().filter(is_gone) {
                let age_ms = self.now - batch.written_ms;
                let by_time = config.retention_ms >= 0 && age_ms > config.retention_ms;
                assert!(by_time || by_size, "log {number}: no rule allows that {batch:?} goes");
            }
            log.start = log.start.max(start);
        }
    }

    pub(crate) fn advance_start(&mut self, number: i32, offset: i64) -> Result<(), PowerCut> {
        let log = self.logs.get_mut(&number).unwrap();
        log.start = log.start.max(offset);
        let shard = self.shard.as_mut().unwrap();
        let advanced = shard.log_mut(&partition(number)).unwrap().advance_log_start(Offset(offset));
        if self.disk.is_off() {
            return Err(PowerCut);
        }
        advanced.unwrap();
        let log = self.logs.get_mut(&number).unwrap();
        log.start_least = log.start_least.max(offset);
        Ok(())
    }

    /// Compares every log with its model. Unsynced records may be missing.
    #[track_caller]
    pub(crate) fn check(&mut self, context: &str) {
        for (number, log) in &self.logs {
            let tp = partition(*number);
            let Some(found) = self.shard.as_ref().unwrap().log(&tp) else {
                let excused = self.in_doubt == Some(*number) || log.durable <= log.start.min(0);
                assert!(excused, "{context}: log {number} is missing, durable to {}", log.durable);
                continue;
            };
            let reader = found.reader();
            let first = check_log(&reader, log);
            let second = log.alternative.as_ref().map(|other| check_log(&reader, other));
            if first.is_err() && second.as_ref().is_none_or(Result::is_err) {
                panic!("{context}: log {number}: {first:?} {second:?}");
            }
        }
        for number in &self.deleted {
            if self.in_doubt != Some(*number) {
                let found = self.shard.as_ref().unwrap().log(&partition(*number));
                assert!(found.is_none(), "{context}: log {number} came back");
            }
        }
    }

    /// Updates the model after a restart: everything that survived counts as durable.
    pub(crate) fn adopt(&mut self) {
        let shard = self.shard.as_ref().unwrap();
        let mut logs = BTreeMap::new();
        for (number, log) in &self.logs {
            let Some(found) = shard.log(&partition(*number)) else { continue };
            let reader = found.reader();
            let is_first = check_log(&reader, log).is_ok();
            let mut model =
                if is_first { log.clone() } else { *log.alternative.clone().expect("checked") };
            model.alternative = None;
            model.end = reader.log_end().0;
            model.start = reader.log_start().0;
            model.start_least = model.start;
            model.durable = model.end;
            model.batches.retain(|batch| batch.next_offset <= model.end);
            model.epoch += 1;
            model.sequences.clear();
            for batch in &model.batches {
                if let Some((id, _, sequence)) = batch.producer {
                    model.sequences.insert(id, sequence + batch.count);
                }
            }
            logs.insert(*number, model);
        }
        self.logs = logs;
        if let Some(number) = self.in_doubt.take()
            && !self.logs.contains_key(&number)
        {
            if shard.log(&partition(number)).is_some() {
                self.logs.insert(number, ModelLog::default());
                self.deleted.retain(|deleted| *deleted != number);
            } else {
                self.deleted.push(number);
            }
        }
    }

    /// Sends every producer's last batch of each log again. The log must detect all of them as
    /// duplicates.
    pub(crate) fn check_duplicates(&mut self, context: &str) {
        let now = TimestampMs(self.now);
        for (number, log) in &self.logs {
            let mut last: BTreeMap<i64, &ModelBatch> = BTreeMap::new();
            for batch in &log.batches {
                if let Some((id, ..)) = batch.producer {
                    last.insert(id, batch);
                }
            }
            for batch in last.into_values() {
                let again =
                    batch_at(batch.stamp, batch.count, batch.value_bytes, batch.producer, 0);
                let epoch = LeaderEpoch(log.epoch);
                let shard = self.shard.as_mut().unwrap();
                let appended = shard.append(
                    &partition(*number),
                    &again,
                    epoch,
                    AppendOrigin::Leader,
                    None,
                    now,
                );
                let appended =
                    appended.unwrap_or_else(|error| panic!("{context}: {error} {batch:?}"));
                assert!(appended.duplicate, "{context}: log {number}: {batch:?} was taken twice");
                assert_eq!(appended.base_offset.0, batch.base_offset, "{context}");
                assert_eq!(appended.last_offset.0, batch.next_offset - 1, "{context}");
            }
        }
    }
}
