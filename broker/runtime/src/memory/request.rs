//! Counts what a request holds beside its frame, from its decoding until it ends.
//!
//! Strings are copies, so the frame and its memory may be gone long before the request.

use super::Memory;
use super::budget::MemoryPermit;
use super::share::Share;

/// A smaller decoded request is covered by the memory that its frame has taken for handling.
const DECODED_BYTES_FREE: u64 = 2 << 10;
/// A smaller rest is covered by its connection, which has one waiting request at most. It is enough
/// for a fetch of 16 partitions, so that most long polls take no lock that they share.
const REST_BYTES_FREE: u64 = 17 << 10;

/// The memory of a request that is being handled. It returns to the budgets on drop.
#[derive(Debug, Default)]
pub struct RequestCharge {
    requests: Option<MemoryPermit>,
    _decoded: Option<MemoryPermit>,
    _share: Option<MemoryPermit>,
}

impl RequestCharge {
    /// Counts a decoded request, and what handling it creates.
    #[must_use]
    pub fn for_decoded(bytes: u64, memory: &Memory, share: Option<&Share>) -> Self {
        if bytes <= DECODED_BYTES_FREE {
            return Self::default();
        }
        Self { _decoded: Some(memory.decoded.hold(bytes)), ..Self::hold(bytes, memory, share) }
    }

    /// Counts what a handler keeps after it has dropped its request. This leaves the part for
    /// decoding free, so that long polls do not keep other requests from being decoded.
    #[must_use]
    pub fn for_rest(bytes: u64, memory: &Memory, share: Option<&Share>) -> Self {
        if bytes <= REST_BYTES_FREE { Self::default() } else { Self::hold(bytes, memory, share) }
    }

    /// Whether no budget counts anything.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.requests.is_none()
    }

    fn hold(bytes: u64, memory: &Memory, share: Option<&Share>) -> Self {
        Self {
            requests: Some(memory.requests.hold(bytes)),
            _decoded: None,
            _share: share.and_then(|share| share.hold(bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{MemoryBudget, Shares};

    #[test]
    fn the_rest_of_a_request_counts_for_its_user_but_not_for_decoding() {
        let budget = || MemoryBudget::new(1 << 20);
        let memory = Memory {
            requests: budget(),
            decoded: budget(),
            responses: budget(),
            remote_records: budget(),
            replication: budget(),
        };
        let share = Shares::new(1 << 20).add();
        let held =
            || (memory.requests.held_bytes(), memory.decoded.held_bytes(), share.has_room_for(0));
        let decoded = RequestCharge::for_decoded(500_000, &memory, Some(&share));
        assert_eq!(held(), (500_000, 500_000, false));
        drop(decoded);
        let rest = RequestCharge::for_rest(200_000, &memory, Some(&share));
        assert_eq!(held(), (200_000, 0, false));
        drop(rest);
        assert_eq!(held(), (0, 0, true));
        assert!(RequestCharge::for_rest(REST_BYTES_FREE, &memory, Some(&share)).is_empty());
    }
}
