//! The interface between the runtime and a replicated state machine.
//!
//! A state machine belongs to one partition of an internal topic. Its state is what the records of
//! the partition say. It is a plain value: the runtime passes inputs with the current time, and
//! executes the [`Effect`]s that it returns. It never reads a clock, a file or a socket, and the same
//! inputs always lead to the same effects.
//!
//! ```text
//!   on_elected       on_loaded
//!   ──────────► Loading ─────► Active ──► on_resigned ──► Resigned ──► on_elected …
//! ```

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use varve_budget::Owner;
use varve_metadata::MetadataImage;
use varve_metadata::topic_config::ConfigLayers;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{
    LeaderEpoch, MonotonicMs, Now, ProducerEpoch, ProducerId, TopicId,
};
use varve_storage::TransactionCheck;

use super::marker::TransactionMarker;
use crate::usage::Usage;

/// A replicated state machine.
///
/// Requests are methods of the implementation, not of this trait. A request that has an immediate response
/// returns its response. A request that must first be durable receives a [`Token`], and its
/// response is an [`Effect::Response`].
pub trait StateMachine: fmt::Debug + Send + 'static {
    type Record: LogRecord;
    /// The state that the records of the log leave.
    type Replay: LogReplay<Record = Self::Record>;
    /// The response to a request that has a token.
    type Response: fmt::Debug + Send + 'static;
    /// Something to log, count, or do outside of the state machine.
    type Event: fmt::Debug;

    /// Whether the state must reflect every record of the log, because a later change need not
    /// overwrite it. A failed append can still be committed, so such a machine loads its log again.
    const NEEDS_ALL_RECORDS: bool = false;

    /// Whether it can handle requests.
    fn phase(&self) -> Phase;

    /// The leader epoch of the election that [`StateMachine::on_elected`] reports next.
    fn on_leader_epoch(&mut self, _epoch: LeaderEpoch) {}

    /// This broker leads the partition. The runtime reads its log next.
    fn on_elected(&mut self);

    /// The log has been read. `is_live` returns whether the topic with this ID exists or can return.
    fn on_loaded(
        &mut self,
        now: Now,
        replay: Self::Replay,
        is_live: impl Fn(&str, TopicId) -> bool,
    );

    /// Another broker leads the partition. All pending requests fail with NOT_COORDINATOR.
    fn on_resigned(&mut self);

    /// An append is durable, or has failed with this code. Appends complete in order. Appends from
    /// before the last election are ignored.
    fn on_appended(&mut self, now: Now, id: AppendId, result: Result<(), ErrorCode>);

    /// When [`StateMachine::on_tick`] has something to do.
    fn next_deadline(&self) -> Option<MonotonicMs>;

    fn on_tick(&mut self, now: Now);

    /// The settings of the cluster. Called before any other input, and when they have changed.
    fn on_cluster_settings(&mut self, _settings: &ConfigLayers<'_>) {}

    /// The newest committed metadata. Called before the log is loaded, and when it may have changed.
    fn on_metadata(&mut self, _image: &Arc<MetadataImage>) {}

    /// These topics were deleted, or can no longer return. Also called when a deleted topic has returned.
    fn on_topics_deleted(&mut self, _now: Now, _topics: &[(String, TopicId)]) {}

    /// Called at least every ten minutes, to remove what has expired.
    fn on_expiry_check(&mut self, _now: Now, _is_live: impl Fn(&str, TopicId) -> bool) {}

    /// How long unused entries are kept. If this is short, [`StateMachine::on_expiry_check`] is called
    /// more often.
    fn expiration_ms(&self) -> i64 {
        i64::MAX
    }

    /// Whom the records of a pending append are charged to. `None` if they need no limit.
    fn owner_of(&self, _id: AppendId) -> Option<&Owner> {
        None
    }

    /// Whether records get a header with their owner. Otherwise their values must name it.
    fn needs_owner_headers(&self) -> bool {
        true
    }

    /// The size of its state.
    fn usage(&self) -> Usage;

    /// The usage of the broker's other coordinators of this kind.
    fn on_usage_elsewhere(&mut self, _usage: Usage) {}

    /// The next effect. Effects are executed in order.
    fn poll_effect(&mut self) -> Option<Effect<Self::Response, Self::Record, Self::Event>>;
}

/// Whether a state machine can handle requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The log is being read.
    Loading,
    Active,
    /// Another broker leads the partition.
    Resigned,
}

impl Phase {
    /// Whether requests are handled, or why not.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS and NOT_COORDINATOR.
    pub fn require_active(self) -> Result<(), ErrorCode> {
        match self {
            Self::Active => Ok(()),
            Self::Loading => Err(ErrorCode::CoordinatorLoadInProgress),
            Self::Resigned => Err(ErrorCode::NotCoordinator),
        }
    }
}

/// What a state machine asks the runtime to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect<A, R, E> {
    /// Respond to the request that has this token.
    Response { token: Token, response: A },
    /// Append these records to the partition, all or none of them. Call `on_appended` when they are
    /// as durable as `acks=all` requires, or have failed.
    Append { id: AppendId, records: Vec<R> },
    /// Like [`Effect::Append`], as a transactional batch. The log rejects an outdated epoch with
    /// INVALID_PRODUCER_EPOCH, and an outdated verification with INVALID_TXN_STATE.
    AppendInTransaction {
        id: AppendId,
        /// The transaction of the records.
        transaction: VerifiedTransaction,
        records: Vec<R>,
    },
    /// Like [`Effect::Append`], for the control batch that ends a transaction. The log rejects a late
    /// marker with INVALID_PRODUCER_EPOCH or TRANSACTION_COORDINATOR_FENCED.
    AppendMarker { id: AppendId, marker: TransactionMarker },
    /// Something to log, count, or do outside of the state machine.
    Event(E),
}

/// A transaction to which the partition belongs, as its coordinator has confirmed (KIP-890).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifiedTransaction {
    /// The producer of the transaction.
    pub producer_id: ProducerId,
    /// The producer's epoch in the transaction.
    pub producer_epoch: ProducerEpoch,
    /// Its offset is the high watermark of the partition before the coordinator was asked. Whichever
    /// broker writes the marker of the transaction, its offset is not below this one.
    pub check: TransactionCheck,
}

/// Identifies a request whose response is an effect. The caller chooses it. Each gets one response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// An append that a state machine has asked for. IDs increase, and appends complete in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendId(pub u64);

/// A record of an internal topic. The topic is compacted, so a record without a value deletes what
/// its key names.
pub trait LogRecord: Sized {
    /// Why bytes are not a record.
    type Error: fmt::Display;
    /// The topic in log messages, such as `offsets` for "the offsets topic".
    const TOPIC: &'static str;

    fn encode_key(&self) -> Bytes;

    /// The value; `None` deletes what the key names.
    fn encode_value(&self) -> Option<Bytes>;

    /// Reads a record. Returns `None` for a kind of record that this version does not know.
    ///
    /// # Errors
    /// When the bytes are invalid.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, Self::Error>;
}

/// The state that the records of a log leave, from the first to the last.
pub trait LogReplay: Default + Send + 'static {
    type Record: LogRecord;

    /// The next record has a header with this owner. The record itself is applied afterwards.
    fn apply_owner(&mut self, _record: &Self::Record, _owner: Owner) {}

    /// Applies the next record.
    fn apply(&mut self, record: Self::Record);

    /// Applies the next record, which is in a transactional batch. A state machine without
    /// transactions ignores it.
    fn apply_in_transaction(&mut self, _producer_id: ProducerId, _record: Self::Record) {}

    /// Applies a marker, which ends the open transaction of a producer.
    fn apply_marker(&mut self, _producer_id: ProducerId, _is_commit: bool) {}
}
