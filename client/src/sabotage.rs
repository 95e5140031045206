//! Deliberate bugs of producer and consumer, one at a time, that a simulator must find: a checker
//! that cannot fail proves nothing.
//!
//! Without the feature `sabotage` none can be switched on, and the checks cost nothing.
#![cfg_attr(not(feature = "sabotage"), allow(unreachable_pub, reason = "for simulators only"))]

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// A batch that may be written is sent again with another epoch.
    RenumberWhatMayBeWritten,
    /// An error that can follow an append counts as "not written", so the sequence numbers are used
    /// again.
    TakeRefusalsForUnwritten,
    /// After a connection breaks, the batches in flight on it do not count as possibly written.
    ForgetAttempts,
    /// The consumer commits offsets of records that the application has not processed yet.
    CommitUnprocessed,
    /// The consumer returns records that it fetched during an earlier assignment of the partition.
    DeliverFromBefore,
}

thread_local! {
    static ACTIVE: std::cell::Cell<Option<Sabotage>> = const { std::cell::Cell::new(None) };
}

/// Switches a bug on in what this thread steps, or all of them off.
#[cfg(feature = "sabotage")]
pub fn set(sabotage: Option<Sabotage>) {
    ACTIVE.set(sabotage);
}

/// Whether a bug is enabled: never without the feature `sabotage`.
pub(crate) fn is_on(sabotage: Sabotage) -> bool {
    cfg!(feature = "sabotage") && ACTIVE.get() == Some(sabotage)
}
