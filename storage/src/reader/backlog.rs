//! What a consumer has still to read, and when retention deletes it. Reads only headers and does not
//! check the records, so the results are for monitoring only.

use varve_protocol::records::BatchHeader;
use varve_protocol::vocabulary::{Offset, TimestampMs};

use super::{LogReader, ReadError};
use crate::config::LogConfig;
use crate::disk::Disk;
use crate::format::scan::HeaderScan;

/// A rate is measured over at least this time, so that a single batch does not count as a burst.
const RATE_WINDOW_MS_MIN: i64 = 10_000;

/// The result of a scan from an offset. It stays useful while the log grows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The first record that a `read_committed` consumer receives, or may receive later.
    pub first_offset: Option<Offset>,
    /// The latest timestamp of its batch.
    pub first_timestamp: Option<TimestampMs>,
    /// The number of headers that were read.
    pub batch_count: usize,
    /// Invariant: `scanned_end <= end`.
    scanned_end: Offset,
    end: Offset,
    /// The records below `scanned_end` that count, and those that do not.
    visible: i64,
    hidden: i64,
    had_transactions: bool,
}

impl Backlog {
    /// The records below `end`, without transaction markers and aborted records. Beyond the scanned
    /// batches, it assumes that they have the same share. Offsets that compaction has removed count
    /// there.
    #[must_use]
    pub fn records(&self, end: Offset) -> i64 {
        let rest = i128::from((end - self.scanned_end).max(0));
        let estimate = match (i128::from(self.visible), i128::from(self.hidden)) {
            (0, _) | (_, 0) => rest,
            (visible, hidden) => rest * visible / (visible + hidden),
        };
        self.visible.saturating_add(i64::try_from(estimate).unwrap_or(i64::MAX))
    }
}

impl<D: Disk> LogReader<D> {
    /// Scans `from..end`. It reads one header, or up to `batches_max` if the log has transactions.
    /// May wait for the disk.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn backlog(
        &self,
        from: Offset,
        end: Offset,
        batches_max: usize,
    ) -> Result<Backlog, ReadError> {
        let had_transactions = self.shared.has_transactions();
        let mut headers: Vec<BatchHeader> = Vec::new();
        let is_complete = self.visit_headers(from, end, |header| {
            headers.push(header);
            let may_be_hidden = |header: &BatchHeader| {
                header.attributes.is_transactional() || header.record_count == 0
            };
            headers.len() < batches_max && (had_transactions || may_be_hidden(&headers[0]))
        })?;
        let last = headers.last().filter(|_| !is_complete);
        let scanned_end = last.map_or(end, |last| last.next_offset().min(end));
        let aborted = match headers.iter().any(|header| header.attributes.is_transactional()) {
            true => self.aborted_transactions(from, scanned_end)?,
            false => Vec::new(),
        };
        let mut backlog = Backlog {
            first_offset: None,
            first_timestamp: None,
            batch_count: headers.len(),
            scanned_end,
            end,
            visible: 0,
            hidden: 0,
            had_transactions,
        };
        for header in &headers {
            let count = i64::from(header.record_count).min(header.next_offset() - from);
            let is_aborted = header.attributes.is_transactional()
                && aborted.iter().any(|transaction| {
                    transaction.producer_id == header.producer_id
                        && (transaction.first_offset..transaction.last_offset)
                            .contains(&header.base_offset)
                });
            if is_aborted || header.attributes.is_control() {
                backlog.hidden += count;
                continue;
            }
            if backlog.visible == 0 && count > 0 {
                backlog.first_offset = Some(header.base_offset.max(from));
                backlog.first_timestamp = Some(header.max_timestamp).filter(|time| time.0 >= 0);
            }
            backlog.visible += count;
        }
        Ok(backlog)
    }

    /// The start of the first batch below `end` with a record from `timestamp` on, or `end` if
    /// there is none. `None` if that takes more than `batches_max` headers. May wait for the disk.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn batch_for_timestamp(
        &self,
        timestamp: TimestampMs,
        end: Offset,
        batches_max: usize,
    ) -> Result<Option<Offset>, ReadError> {
        let log_start = self.log_start();
        let segments = self.shared.segments();
        let segment = segments.iter().find(|segment| {
            segment.next_offset() > log_start.0 && !segment.max_timestamp().is_before(timestamp.0)
        });
        let Some(segment) = segment else { return Ok(Some(end)) };
        let from = segment.offset_before_timestamp(timestamp.0);
        let from = from.map_err(|error| self.explain(segment, log_start, error.into()))?;
        let from = Offset(from).max(log_start);
        let mut found = None;
        let mut batch_count = 0;
        let is_complete = self.visit_headers(from, end, |header| {
            batch_count += 1;
            if header.max_timestamp >= timestamp {
                found = Some(header.base_offset.max(from));
            }
            found.is_none() && batch_count < batches_max
        })?;
        Ok(found.or(is_complete.then_some(end)))
    }

    /// Whether a new scan up to `end` would read the same batches.
    #[must_use]
    pub fn is_current(&self, backlog: &Backlog, end: Offset) -> bool {
        backlog.end == end
            || (backlog.scanned_end < backlog.end
                && backlog.had_transactions == self.shared.has_transactions())
    }

    /// Calls `visit` until it returns false. Returns whether it has visited all batches.
    fn visit_headers(
        &self,
        from: Offset,
        end: Offset,
        mut visit: impl FnMut(BatchHeader) -> bool,
    ) -> Result<bool, ReadError> {
        let log_end = self.log_end();
        let segments = self.shared.segments();
        self.check_range(from, log_end)?;
        let after = segments.partition_point(|segment| segment.base_offset <= from.0);
        for segment in &segments[after.saturating_sub(1)..] {
            let explain = |error| self.explain(segment, from, error);
            let (end_position, _) = segment.end();
            let file = segment.file().map_err(|error| explain(error.into()))?;
            let first = segment.find_offset(&file, from.0, end_position).map_err(explain)?;
            let Some(first) = first else { continue };
            let mut scan = HeaderScan::new(&*file, first.batch.end_position(), end_position);
            let mut next = Some(first.batch);
            while let Some(batch) = next {
                if batch.header.base_offset >= end {
                    return Ok(true);
                }
                if !visit(batch.header) {
                    return Ok(batch.header.next_offset() >= end);
                }
                next = scan.next_batch().map_err(explain)?;
            }
        }
        Ok(true)
    }

    /// The time until retention may delete the first record of a backlog, in milliseconds. `None`
    /// means never. For `retention.bytes`, it assumes that the log grows as it has since that record.
    /// Does not use the disk.
    #[must_use]
    pub fn time_to_loss_ms(
        &self,
        backlog: &Backlog,
        config: &LogConfig,
        now: TimestampMs,
    ) -> Option<i64> {
        let offset = backlog.first_offset.filter(|_| config.cleanup.delete)?.0;
        let segments = self.shared.segments();
        let after = segments.partition_point(|segment| segment.base_offset <= offset);
        let (until, later) = segments.split_at(after);
        let holder = until.last()?;
        // Retention removes segments in their order.
        let newest_ms = until.iter().filter_map(|segment| segment.newest_ms()).max();
        let by_time = newest_ms
            .filter(|_| config.retention_ms >= 0)
            .map(|newest_ms| newest_ms.saturating_add(config.retention_ms).saturating_sub(now.0));

        let size = i128::from(holder.size_bytes());
        let later_bytes: i128 = later.iter().map(|segment| i128::from(segment.size_bytes())).sum();
        let unfilled = if later.is_empty() { i128::from(config.segment_bytes) - size } else { 0 };
        let bytes_left = i128::from(config.retention_bytes) - later_bytes + unfilled.max(0);
        let offsets = (holder.next_offset() - holder.base_offset).max(1);
        let unread_bytes =
            later_bytes + size * i128::from(holder.next_offset() - offset) / i128::from(offsets);
        let by_size =
            backlog.first_timestamp.filter(|_| config.retention_bytes >= 0).map(|first| {
                let window_ms = now.0.saturating_sub(first.0).max(RATE_WINDOW_MS_MIN);
                let time_ms = bytes_left.saturating_mul(window_ms.into()) / unread_bytes.max(1);
                i64::try_from(time_ms.max(0)).unwrap_or(i64::MAX)
            });
        by_time.into_iter().chain(by_size).min().map(|time_ms| time_ms.max(0))
    }
}
