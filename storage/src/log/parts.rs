//! The parts that a log is made of, whether it is new or recovered.

use std::io;
use std::sync::Arc;

use varve_protocol::vocabulary::LeaderEpoch;

use super::checkpoint::RolledSegment;
use super::shard_context::ShardContext;
use crate::disk::Disk;
use crate::format::epochs::EpochCache;
use crate::format::layout::{partition_dir, segment_name};
use crate::format::segment_header::{FIRST_POSITION, SegmentHeader};
use crate::producers::ProducerStates;
use crate::segment::{Segment, SegmentStart, create_segment_file};

/// The parts of a log that was recovered or created.
pub(crate) struct LogParts<D: Disk> {
    pub(crate) is_reset: bool,
    /// The segments, ordered by base offset. The last one is active.
    pub(crate) segments: Vec<Arc<Segment<D>>>,
    pub(crate) allocated: u64,
    pub(crate) log_start: i64,
    /// See [`Log::cleaned_end`](super::Log::cleaned_end).
    pub(crate) cleaned_end: i64,
    /// See [`Log::skip_lost_offsets`](super::Log::skip_lost_offsets).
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
            allocated: FIRST_POSITION,
            log_start: base_offset,
            cleaned_end: 0,
            lost_end: None,
            epochs: EpochCache::default(),
            epochs_saved: LeaderEpoch(-1),
            producers: ProducerStates::starting_at(base_offset),
            is_checkpointed: false,
            rolled: Vec::new(),
            high_watermark: None,
        })
    }
}
