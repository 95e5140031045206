//! Each file looks for one kind of anomaly in a history, and reports what it found.

pub(super) mod commits;
pub(super) mod corrupt;
pub(super) mod cycles;
pub(super) mod duplicate;
pub(super) mod ends;
pub(super) mod incomplete;
pub(super) mod inconsistent;
pub(super) mod inputs;
pub(super) mod lost;
pub(super) mod phantom;
pub(super) mod polls;
pub(super) mod realtime;
pub(super) mod sends;
pub(super) mod torn;
pub(super) mod uncommitted;
pub(super) mod undelivered;
pub(super) mod unseen;
pub(super) mod vanished;

#[cfg(test)]
mod tests;
