//! The budget for memory that clients and other brokers can make this broker use.
//!
//! The budget has separate parts, each with its own configuration key. Tasks that wait for one part
//! must not block the tasks that free it, so they must not share a part. Requests wait until
//! clients read their responses, and a leader's requests wait for its followers.
//!
//! - Requests: client requests, from their first bytes until the last reference to them is dropped,
//!   and the data decoded from them. When this part is full, the next request waits on its socket.
//!   A connection without a pending request may always send a tiny one, so that heartbeats continue.
//! - Responses: encoded responses until they are written to the client. Records are sent from the
//!   page cache and are not counted. When this part is full, no further request is handled.
//! - Replication: requests of other brokers. When this part is full, the next one waits on its socket.
//!
//! Compaction has its own limit (`storage.compaction_bytes_max`). docs/internals/memory.md lists
//! the sum of all limits, and the memory that they do not include.
//!
//! - `ledger`: decides which request may take memory, as plain data. `budget`: the same for async
//!   tasks, which can wait.
//! - `receive_buffers`: keeps the buffers of large frames for the next ones.
//! - `request`: counts what a request holds beside its frame.
//! - `response`: counts a large response while it is built.
//! - `share`: keeps one user from making all others wait.

mod budget;
mod ledger;
mod receive_buffers;
mod request;
mod response;
mod share;

pub use budget::{MemoryBudget, MemoryPermit};
pub use budget::{RequestReservation, bytes_in_memory};
pub use receive_buffers::{ReceiveBuffers, buffer_capacity};
pub use request::RequestCharge;
pub use response::ResponseReservation;
pub use share::{Share, Shares};

use varve_config::MemoryConfig;

use crate::metrics::{Exposition, Kind};

/// The parts of the budget. All clones share them, and cloning is cheap.
#[derive(Clone, Debug)]
pub struct Memory {
    /// Requests from clients.
    pub requests: MemoryBudget,
    /// The part of `requests` for decoding and handling. While it is full, only tiny requests are
    /// decoded.
    pub decoded: MemoryBudget,
    /// Responses to clients.
    pub responses: MemoryBudget,
    /// The part of `responses` for records from the bucket. The rest stays free for producers, unless a batch is larger than it.
    pub remote_records: MemoryBudget,
    /// Requests and responses of other brokers.
    pub replication: MemoryBudget,
}

impl Memory {
    /// Creates the budgets from the configuration.
    #[must_use]
    pub fn new(config: &MemoryConfig) -> Memory {
        Memory {
            requests: MemoryBudget::new(config.request_bytes_max.0),
            decoded: MemoryBudget::new(config.request_bytes_max.0 / 2),
            responses: MemoryBudget::new(config.response_bytes_max.0),
            remote_records: MemoryBudget::new(config.response_bytes_max.0 / 2),
            replication: MemoryBudget::new(config.replication_bytes_max.0),
        }
    }

    /// Writes the memory in use and the limit of each part.
    pub fn write(&self, out: &mut Exposition) {
        let parts = [
            ("requests", &self.requests),
            ("responses", &self.responses),
            ("replication", &self.replication),
        ];
        type Read = fn(&MemoryBudget) -> u64;
        let rows: [(&str, &str, Read); 2] = [
            (
                "varve_memory_bytes",
                "Memory used by requests, responses and replication.",
                MemoryBudget::held_bytes,
            ),
            (
                "varve_memory_limit_bytes",
                "Memory limit of each part of the budget.",
                MemoryBudget::bytes_max,
            ),
        ];
        for (name, help, read) in rows {
            out.family(name, Kind::Gauge, help);
            for (part, budget) in parts {
                out.count(name, &[("part", part)], read(budget));
            }
        }
        let name = "varve_request_memory_bytes";
        out.family(name, Kind::Gauge, "Memory used by client requests.");
        out.count(name, &[], self.requests.held_bytes());
    }
}
