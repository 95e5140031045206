//! Real clients of all kinds on one cluster. Each produces to its own topic at a steady rate, or
//! reads a topic as a member of a group. [`Observations`] collects what they see.
//!
//! The value of a record is text: the number of its producer, a dot, the number of the record, and
//! optionally a space and padding. Topics have one partition, so the records of a producer are in
//! order in the log.

mod client_crate;
mod external;
mod kind;
mod observations;
mod place;

use client_crate::CrateClient;
use external::External;
pub use kind::ClientKind;
pub use observations::{Observations, parse_text_id};
pub use place::Place;

impl ClientKind {
    /// Installs what the client needs.
    ///
    /// # Errors
    /// What is not available on this machine.
    pub fn prepare(self) -> Result<(), String> {
        match self {
            Self::Crate | Self::CrateQuic => Ok(()),
            Self::Librdkafka | Self::Java | Self::FranzGo => external::prepare(self.name()),
        }
    }

    /// Starts to produce `rate` records per second to the topic of `at`. `number` identifies the
    /// producer in the values.
    ///
    /// # Panics
    /// If the client cannot start.
    pub fn produce(self, number: u32, rate: u64, at: &Place) -> RunningClient {
        let end = match self {
            Self::Crate | Self::CrateQuic => {
                End::CrateClient(CrateClient::produce(self, number, rate, at))
            }
            _ => End::External(External::produce(self.name(), number, rate, at)),
        };
        RunningClient { kind: self, end }
    }

    /// Starts to read the topic of `at` from its start, as the only member of `group`.
    ///
    /// # Panics
    /// If the client cannot start.
    pub fn consume(self, group: &str, at: &Place) -> RunningClient {
        let end = match self {
            Self::Crate | Self::CrateQuic => {
                End::CrateClient(CrateClient::consume(self, group, at))
            }
            _ => End::External(External::consume(self.name(), group, at)),
        };
        RunningClient { kind: self, end }
    }
}

/// A running client. It is killed when dropped.
#[derive(Debug)]
pub struct RunningClient {
    kind: ClientKind,
    end: End,
}

#[derive(Debug)]
enum End {
    CrateClient(CrateClient),
    External(External),
}

impl RunningClient {
    /// The kind of the client.
    pub const fn kind(&self) -> ClientKind {
        self.kind
    }

    /// Whether the client ended by itself.
    pub fn is_finished(&mut self) -> bool {
        match &mut self.end {
            End::CrateClient(client) => client.is_finished(),
            End::External(external) => external.is_finished(),
        }
    }

    /// Ends the client. A producer first waits until everything is acknowledged. On return, all of
    /// its observations are recorded.
    ///
    /// # Panics
    /// If the client does not end in time, or ends with a failure.
    pub fn stop(self) {
        match self.end {
            End::CrateClient(client) => client.stop(),
            End::External(external) => external.stop(),
        }
    }
}
