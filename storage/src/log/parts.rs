//! Creates a log, either from recovered parts or as a new one.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};

use parking_lot::RwLock;
use varve_protocol::vocabulary::{LeaderEpoch, Offset};

use super::prepared::Preparation;
use super::{ActiveSegment, Log, LogId, NextCommit, RolledSegment, TruncationGuard};
use crate::config::LogConfig;
use crate::disk::Disk;
use crate::format::epochs::EpochCache;
use crate::format::layout::{partition_dir, segment_name};
use crate::format::partition_state::StateWriter;
use crate::format::segment_header::{HEADER_PAGE_BYTES, Jumps, SegmentHeader};
use crate::log::shard_context::ShardContext;
use crate::producers::ProducerStates;
use crate::reader::LogShared;
use crate::segment::{Segment, SegmentStart, create_segment_file};

/// The parts of a log that was recovered or created.
pub(crate) struct LogParts<D: Disk> {
    pub(crate) is_reset: bool,
    /// The segments, ordered by base offset. The last one is active.
    pub(crate) segments: Vec<Arc<Segment<D>>>,
    pub(crate) allocated: u64,
    pub(crate) log_start: i64,
    /// See [`Log::cleaned_end`].
    pub(crate) cleaned_end: i64,
    /// See [`Log::skip_lost_offsets`].
    pub(crate) lost_end: Option<i64>,
    pub(crate) epochs: EpochCache,
    pub(crate) epochs_saved: LeaderEpoch,
    pub(crate) producers: ProducerStates,
    /// The checkpoint has the generation and the active segment.
    pub(crate) is_checkpointed: bool,
    pub(crate) rolled: Vec<RolledSegment<D>>,
    /// The high watermark in the checkpoint.
    pub(crate) high_watermark: Option<i64>,
}

impl<D: Disk> LogParts<D> {
    /// Creates the directory and the first segment of a log, which starts at the segment's base
    /// offset. Does not sync.
    pub(crate) fn create(context: &ShardContext<D>, header: &SegmentHeader) -> io::Result<Self> {
        let SegmentHeader { tp, base_offset, generation, .. } = *header;
        let dir = partition_dir(&tp);
        let path = format!("{dir}/{}", segment_name(base_offset));
        context.disk().create_dir(&dir)?;
        let file = create_segment_file(context.disk(), &path, header)?;
        let start = SegmentStart::empty(tp, base_offset, generation);
        let segment = Segment::active(context.open_files(), path, start);
        segment.adopt_file(file);
        Ok(Self {
            is_reset: header.resets,
            segments: vec![segment],
            allocated: u64::from(HEADER_PAGE_BYTES),
            log_start: base_offset,
            cleaned_end: 0,
            lost_end: None,
            epochs: EpochCache::default(),
            epochs_saved: LeaderEpoch(-1),
            producers: ProducerStates::default(),
            is_checkpointed: false,
            rolled: Vec::new(),
            high_watermark: None,
        })
    }
}

impl<D: Disk> Log<D> {
    pub(crate) fn from_parts(
        context: &Arc<ShardContext<D>>,
        config: Option<Arc<LogConfig>>,
        parts: LogParts<D>,
        now_ms: i64,
    ) -> Self {
        let segment = Arc::clone(parts.segments.last().expect("a log has a segment"));
        let (tp, generation, log_end) = (segment.tp, segment.generation, segment.next_offset());
        let checkpointed = parts.is_checkpointed.then_some((generation, segment.base_offset));
        let cache_bytes = context.options().page_cache_bytes_max;
        assert!(parts.log_start <= log_end);
        let unsynced = if segment.is_synced() { Vec::new() } else { vec![Arc::clone(&segment)] };
        let shared = Arc::new(LogShared {
            tp,
            hot_bytes: context.options().hot_bytes,
            cached_log_bytes_max: (cache_bytes > 0).then_some(cache_bytes / 4),
            unread_bytes: AtomicU64::new(u64::MAX),
            log_start: AtomicI64::new(parts.log_start),
            durable_end: AtomicI64::new(log_end),
            log_end: AtomicI64::new(log_end),
            cleaned_end: AtomicI64::new(parts.cleaned_end),
            segments: RwLock::new(parts.segments.into()),
            epochs: RwLock::new(parts.epochs),
        });
        // Readers near the log end must not wait for the disk.
        segment.set_transactions(parts.producers.segment_transactions());
        let log_start = Offset(parts.log_start);
        let recovered = parts.high_watermark.map(Offset);
        let active = ActiveSegment {
            unreported_from: segment.end_position(),
            allocated: parts.allocated,
            torn_end: 0,
            headers_crc: segment.headers_crc(),
            jumps: Jumps::default(),
            // Recovery may have taken it from a record's timestamp, which can have any value.
            first_append_ms: segment
                .first_append_ms()
                .map(|first| if first > 0 { first.min(now_ms) } else { now_ms }),
            segment,
        };
        let mut log = Self {
            id: LogId { tp, first_generation: generation },
            shared,
            context: Arc::clone(context),
            config,
            dir: partition_dir(&tp).into(),
            generation,
            guard: TruncationGuard::new(generation),
            is_reset: parts.is_reset,
            active,
            producers: parts.producers,
            next_commit: NextCommit::Empty,
            preparation: Preparation::new(),
            unsynced,
            cached_end: None,
            rolled: parts.rolled,
            appended_ranges: Vec::new(),
            discarded: Vec::new(),
            state_writer: StateWriter::new(parts.epochs_saved),
            is_changed: checkpointed.is_none(),
            doubt: None,
            confirmed_epoch: None,
            confirming_epoch: None,
            cleanup_limit: None,
            is_leader: true,
            high_watermark: parts.high_watermark,
            recovered_high_watermark: recovered
                .map_or(log_start, |offset| offset.clamp(log_start, Offset(log_end))),
            damaged: BTreeMap::new(),
            is_repair_running: false,
            lost_end: parts.lost_end,
            checkpointed,
            compaction_not_before: None,
            retention_not_before: None,
            appended_bytes: 0,
        };
        log.update_damaged();
        log
    }
}
