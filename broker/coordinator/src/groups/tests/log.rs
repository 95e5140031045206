//! A log in memory. It accepts every append.

use crate::groups::records::CoordinatorRecord;
use crate::groups::{AppendId, Effect, Replay};
use crate::state_machine::{LogRecord, LogReplay};

pub(super) fn append_id(effect: &Effect) -> Option<AppendId> {
    match effect {
        Effect::Append { id, .. }
        | Effect::AppendInTransaction { id, .. }
        | Effect::AppendMarker { id, .. } => Some(*id),
        Effect::Response { .. } | Effect::Event(_) => None,
    }
}

/// The state that these appends leave.
pub(super) fn replay(log: &[Effect]) -> Replay {
    let mut replay = Replay::default();
    for append in log {
        match append {
            Effect::Append { records, .. } => {
                records.iter().for_each(|record| replay.apply(stored(record)));
            }
            Effect::AppendInTransaction { transaction, records, .. } => {
                for record in records {
                    replay.apply_in_transaction(transaction.producer_id, stored(record));
                }
            }
            Effect::AppendMarker { marker, .. } => {
                replay.apply_marker(marker.producer_id, marker.is_commit);
            }
            Effect::Response { .. } | Effect::Event(_) => panic!("{append:?} is no append"),
        }
    }
    replay
}

fn stored(record: &CoordinatorRecord) -> CoordinatorRecord {
    let value = record.encode_value();
    CoordinatorRecord::decode(&record.encode_key(), value.as_deref()).unwrap().unwrap()
}
