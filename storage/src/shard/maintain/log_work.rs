//! The maintenance that one log needs.

use std::sync::Arc;

use varve_protocol::vocabulary::{Offset, Retention};

use crate::config::LogConfig;
use crate::disk::Disk;
use crate::format::segment_header::FIRST_POSITION;
use crate::log::{Log, PreparationStep};
use crate::shard::job::{RetainJob, Work};
use crate::shard::retention::{RetentionInput, SegmentSummary, choose_retention};

/// The settings of a log, without the rules that must not apply now. Nothing expires by a clock
/// that may be wrong.
pub(super) fn active_rules<D: Disk>(log: &Log<D>, is_clock_trusted: bool) -> Option<LogConfig> {
    let mut config = LogConfig::clone(log.config()?);
    config.cleanup.delete &= log.cleanup().retention() != Retention::Keep;
    if !is_clock_trusted {
        config.retention_ms = -1;
        config.max_compaction_lag_ms = i64::MAX;
        config.producer_expiration_ms = i64::MAX;
    }
    Some(config)
}

/// Closes the active segment if its first record has reached `max.compaction.lag.ms`. Returns
/// whether it did. Compaction then waits for the next checkpoint.
pub(super) fn roll_if_late<D: Disk>(log: &mut Log<D>, config: &LogConfig, now_ms: i64) -> bool {
    let size_bytes = log.active().segment().size_bytes();
    let is_late = config.cleanup.compact
        && size_bytes > 0
        && log.has_room_to_roll(size_bytes)
        && log
            .active()
            .first_append_ms()
            .is_some_and(|first| now_ms.saturating_sub(first) > config.max_compaction_lag_ms);
    // On a full disk, the next turn tries again.
    is_late && log.roll(now_ms).is_ok()
}

/// Allocates ahead of a fast log and makes its next segment, so that its append path never waits
/// for the file system.
pub(super) fn prepare<D: Disk>(
    log: &mut Log<D>,
    config: &LogConfig,
    fast_bytes: u64,
    work: &mut Vec<Work<D>>,
) {
    let appended = log.active_mut().take_appended_bytes();
    let is_fast = appended >= fast_bytes && !log.files().disk().allocates_memory();
    let guard = log.files().disk().space_guard();
    let has_room = guard.has_room_for(u64::from(config.segment_bytes_max()).min(8 * appended));
    let limit = u64::from(config.segment_bytes_max()) + FIRST_POSITION;
    let end = log.active().segment().end_position();
    let preparation = log.files_mut().preparation_mut();
    match preparation.choose(if is_fast { appended } else { 0 }, end, limit, has_room) {
        Some(PreparationStep::Prepare { allocated }) => {
            work.push(Work::Prepare {
                path: log.files().prepared_path(),
                log: log.id(),
                allocated,
            });
        }
        Some(PreparationStep::Remove) => {
            work.push(Work::Remove {
                paths: vec![log.files().prepared_path()],
                emptied: Vec::new(),
            });
        }
        None => {}
    }
    if !is_fast || !has_room {
        return;
    }
    if log.active().allocated() >= limit || log.active().allocated() > end + 2 * appended {
        return;
    }
    let len = (end + 8 * appended).min(limit).next_multiple_of(4096);
    let segment = Arc::clone(log.active().segment());
    work.push(Work::Allocate { segment, log: log.id(), len });
}

/// Removes segments by the retention settings and the log start. Returns whether a removal waits
/// for the next checkpoint.
pub(super) fn retain<D: Disk>(
    log: &mut Log<D>,
    config: &LogConfig,
    now_ms: i64,
    work: &mut Vec<Work<D>>,
) -> bool {
    let Some(active_base) = log.checkpointed_base() else { return true };
    let segments = log.segments();
    let retention = log.cleanup().retention();
    let summaries: Vec<_> =
        segments.iter().map(|segment| SegmentSummary::of(segment, retention)).collect();
    let choice = choose_retention(&RetentionInput {
        segments: &summaries,
        log_start: log.log_start().0,
        limit: log.cleanup_limit(),
        config,
        now_ms,
    });
    if choice.rolls_active {
        // On a full disk, the next turn tries again.
        let _ = log.roll_to_delete(now_ms);
    }
    let behind = segments.iter().take_while(|segment| segment.base_offset < active_base).count();
    let waits_for_checkpoint = choice.rolls_active || choice.segments > behind;
    let mut count = choice.segments.min(behind);
    log.set_expired_end(Offset(segments[count].base_offset));
    if retention == Retention::Report {
        let allowed = log.cleanup_mut().take_allowed_end().unwrap_or_default().max(log.log_start());
        count = segments[..count].partition_point(|segment| segment.next_offset() <= allowed.0);
    }
    if count == 0 {
        return waits_for_checkpoint;
    }
    let log_start = segments[count].base_offset.max(log.log_start().0);
    // The start moves first. A reader that no longer finds the transactions of the segments then
    // also finds that the log starts later.
    let state = log.move_log_start(log_start);
    let dropped = log.drop_oldest(count);
    let dir = log.files().dir().clone();
    work.push(Work::Retain(RetainJob::new(state, dir, log_start, dropped)));
    waits_for_checkpoint
}

/// When the log needs maintenance again even if nothing changes it, on the shard's clock. `elapsed_ms`
/// is the current time on that clock, and `now_ms` on the broker's.
pub(super) fn next_visit_ms<D: Disk>(
    log: &Log<D>,
    config: &LogConfig,
    elapsed_ms: i64,
    now_ms: i64,
) -> i64 {
    // The shard's clock never advances less than the broker's, so no visit is too late.
    let on_shard_clock =
        |time_ms: i64| elapsed_ms.saturating_add(time_ms.saturating_sub(now_ms).max(0));
    let check_ms = log.cleanup().retention_due_ms();
    if check_ms <= elapsed_ms || log.files().preparation().is_present() {
        return elapsed_ms;
    }
    let retention_ms = on_shard_clock(next_retention_ms(log, config)).max(check_ms);
    let expiration_ms = log.next_expiration_ms(config).map_or(i64::MAX, on_shard_clock);
    retention_ms.min(expiration_ms)
}

/// The earliest time at which [`retain`] may find something to do in a log that does not change, by
/// the broker's clock.
fn next_retention_ms<D: Disk>(log: &Log<D>, config: &LogConfig) -> i64 {
    let exceeds_ms = |since_ms: Option<i64>, limit_ms: i64| {
        since_ms.map_or(i64::MAX, |since_ms| since_ms.saturating_add(limit_ms).saturating_add(1))
    };
    // Segments are removed from the oldest on.
    let oldest_ms = log.segments().first().and_then(|segment| segment.newest_ms());
    let expires_ms = match config.cleanup.delete && config.retention_ms >= 0 {
        true => exceeds_ms(oldest_ms, config.retention_ms),
        false => i64::MAX,
    };
    let rolls_ms = match config.cleanup.compact {
        true => exceeds_ms(log.active().first_append_ms(), config.max_compaction_lag_ms),
        false => i64::MAX,
    };
    expires_ms.min(rolls_ms)
}
