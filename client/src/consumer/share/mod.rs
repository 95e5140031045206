//! The consumer of a share group (KIP-932).
//!
//! One task sends heartbeats. One task for each leader fetches records, sends their acknowledgements,
//! and renews their locks. They share the [`Ledger`](ledger::Ledger).

mod builder;
mod consumer;
mod leader;
mod ledger;
mod membership;
mod record;
mod shared;

pub use builder::ShareConsumerBuilder;
pub use consumer::ShareConsumer;
pub use record::{Acknowledgement, ShareRecord};
