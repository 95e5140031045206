//! Every record that a consumer reads is committed and does not change, even if a deposed
//! leader responds. A batch of a compacted log may have fewer records. After a purge, the first
//! batch may lack those before the position.

use bytes::Bytes;
use varve_protocol::records::Batches;
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};

use super::{Committed, Compaction, Violation};

/// Checks what a consumer read from broker `id` at `position`. Returns the next position, if there were records.
///
/// # Errors
/// If the records are not committed.
pub fn check(
    tp: TopicIdPartition,
    id: BrokerId,
    position: i64,
    records: Bytes,
    committed: &Committed,
    compaction: &Compaction,
) -> Result<Option<i64>, Violation> {
    let wrong = |what: String| Violation { invariant: "reads are stable", what };
    let (known, is_compacted) = (committed.of(tp), compaction.is_compacted(tp));
    let mut next = None;
    for batch in Batches::new(records) {
        let batch = batch.map_err(|error| wrong(error.to_string()))?;
        let header = batch.header();
        let at = known.binary_search_by_key(&header.base_offset.0, |known| known.base);
        let is_known = at.is_ok_and(|at| {
            let count = i64::from(header.record_count);
            let is_purged = (known[at].next - position..known[at].count.into()).contains(&count);
            let is_same = known[at].crc == header.crc
                || ((is_compacted || is_purged) && known[at].next == header.next_offset().0);
            is_same && known[at].epoch == header.partition_leader_epoch.0
        });
        if !is_known {
            let (base, crc) = (header.base_offset, header.crc);
            return Err(wrong(format!("{tp} on {id}: a batch at {base}, crc {crc}, is read")));
        }
        if header.base_offset.0 > next.unwrap_or(position) && !is_compacted {
            let what =
                format!("{tp} on {id}: a read at {position} skips to {}", header.base_offset);
            return Err(Violation { invariant: "a read skips no records", what });
        }
        next = Some(header.next_offset().0);
    }
    Ok(next)
}
