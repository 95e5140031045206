//! Decoding fetched records.

use super::chunk::Reading;
use super::state::{DeliveryOutcome, State};
use crate::record::ConsumerRecord;
use parking_lot::Mutex;

/// Returns the next fetched record. `reading` is what is being decoded. Calls `notify` if a task has
/// something to do, for example a fetcher that waited for room.
pub(super) fn next(
    reading: &mut Option<Reading>,
    state: &Mutex<State>,
    checks_crcs: bool,
    notify: impl Fn(),
) -> Option<ConsumerRecord> {
    loop {
        if reading.is_none() {
            let mut state = state.lock();
            if state.is_stopped {
                return None;
            }
            *reading = state.take_reading(checks_crcs);
            let must_notify = std::mem::take(&mut state.must_notify);
            drop(state);
            if must_notify {
                notify();
            }
        }
        let Some(begun) = reading else { return None };
        // Decompression and decoding happen here, outside of the lock.
        match begun.next() {
            Ok(Some(record)) => {
                let mut state = state.lock();
                match state.deliver(&record, begun) {
                    DeliveryOutcome::Returned => return Some(record),
                    DeliveryOutcome::Paused => {
                        begun.put_back(record);
                        if let Some(begun) = reading.take() {
                            state.set_aside(begun);
                        }
                    }
                    DeliveryOutcome::Revoked => *reading = None,
                }
            }
            Ok(None) => {
                state.lock().on_read(begun);
                *reading = None;
            }
            Err(error) => {
                state.lock().on_unreadable(begun, error);
                *reading = None;
                // The other fetched records of the partition are dropped, which makes room.
                notify();
                return None;
            }
        }
    }
}
