//! Records which entries the metadata log must hold durably. It observes the calls between the
//! quorum and its log.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_cluster::metadata_log::store::{AppendError, QuorumLog};
use varve_protocol::vocabulary::BrokerId;
use varve_replication::quorum::{HardState, LogEntry, Persist, QuorumSnapshot, RecoveredQuorum};

/// How many entries before the last snapshot of this member are recorded. That is enough even if
/// several snapshots in a row are skipped because the disk is full.
const ENTRIES_KEPT: u64 = 500;

/// An entry in a metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableEntry {
    /// The term of the entry.
    pub term: u64,
    /// The hash of its payload.
    pub hash: u64,
}

/// What the log of one member holds durably, according to the member itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableLogState {
    /// The current term and vote.
    pub hard_state: HardState,
    /// The entries after the snapshot, and some of those before it.
    pub entries: BTreeMap<u64, DurableEntry>,
    /// The last entry that the snapshot contains. 0 if there is no snapshot.
    pub snapshot_index: u64,
    /// The term of that entry.
    pub snapshot_term: u64,
    /// The last entry of the previous snapshot, if this member has created the last one itself. The
    /// last one may be missing on disk: if the disk is full, the log skips a snapshot and keeps its
    /// entries.
    pub snapshot_before: Option<u64>,
    /// Entries from this index on are uncertain, because a write that replaces them is in progress
    /// or has failed.
    pub uncertain_from: Option<u64>,
    /// Whether term and vote are uncertain, because their write is in progress or has failed.
    pub is_vote_uncertain: bool,
    /// Grows with every change.
    pub version: u64,
}

impl DurableLogState {
    /// The index of the last entry.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.entries.last_key_value().map_or(self.snapshot_index, |(index, _)| *index)
    }

    /// The term of an entry. `None` if the entry is missing, or only contained in a snapshot.
    #[must_use]
    pub fn term_at(&self, index: u64) -> Option<u64> {
        if index == self.snapshot_index {
            return Some(self.snapshot_term);
        }
        self.entries.get(&index).map(|entry| entry.term)
    }

    pub(super) fn recovered(recovered: &RecoveredQuorum) -> Self {
        let mut durable_log =
            Self { hard_state: recovered.hard_state.unwrap_or_default(), ..Self::default() };
        if let Some(snapshot) = &recovered.snapshot {
            (durable_log.snapshot_index, durable_log.snapshot_term) =
                (snapshot.index, snapshot.term);
        }
        durable_log.put(&recovered.entries);
        durable_log
    }

    fn put(&mut self, entries: &[LogEntry]) {
        if let Some(first) = entries.first() {
            self.entries.split_off(&first.index);
        }
        for entry in entries {
            let hash = hash(&entry.payload.encode());
            self.entries.insert(entry.index, DurableEntry { term: entry.term, hash });
        }
    }

    /// Replaces all entries by the snapshot of a leader.
    fn install(&mut self, snapshot: &QuorumSnapshot) {
        self.entries.clear();
        self.snapshot_before = None;
        (self.snapshot_index, self.snapshot_term) = (snapshot.index, snapshot.term);
    }
}

/// The 64-bit FNV-1a hash.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

/// The log of a quorum member, together with a record of what it holds durably.
pub(super) struct RecordingLog {
    pub(super) log: Box<dyn QuorumLog>,
    pub(super) durable_log: Arc<Mutex<DurableLogState>>,
}

impl QuorumLog for RecordingLog {
    fn reserve(&mut self, entry_bytes: usize) -> Result<(), AppendError> {
        self.log.reserve(entry_bytes)
    }

    fn persist(&mut self, persist: &Persist) -> Result<(), AppendError> {
        {
            let mut durable_log = self.durable_log.lock();
            durable_log.uncertain_from = match (&persist.snapshot, persist.entries.first()) {
                (Some(_), _) => Some(0),
                (None, first) => first.map(|first| first.index),
            };
            durable_log.is_vote_uncertain = persist.hard_state.is_some();
            // The invariants must see this if the write fails.
            durable_log.version += 1;
        }
        self.log.persist(persist)?;
        let mut durable_log = self.durable_log.lock();
        if let Some(snapshot) = &persist.snapshot {
            durable_log.install(snapshot);
        }
        durable_log.put(&persist.entries);
        if let Some(state) = persist.hard_state {
            durable_log.hard_state = state;
        }
        durable_log.uncertain_from = None;
        durable_log.is_vote_uncertain = false;
        durable_log.version += 1;
        Ok(())
    }

    fn adopt_voters(&mut self, voters: &[BrokerId], state: &HardState) -> Result<(), AppendError> {
        self.log.adopt_voters(voters, state)
    }

    fn discard(&mut self, state: &HardState) -> Result<(), AppendError> {
        self.durable_log.lock().uncertain_from = Some(0);
        self.log.discard(state)?;
        let mut durable_log = self.durable_log.lock();
        let version = durable_log.version + 1;
        *durable_log =
            DurableLogState { hard_state: *state, version, ..DurableLogState::default() };
        Ok(())
    }

    fn is_snapshot_due(&self) -> bool {
        self.log.is_snapshot_due()
    }

    fn compact(&mut self, snapshot: &QuorumSnapshot) -> Result<(), AppendError> {
        self.log.compact(snapshot)?;
        let mut durable_log = self.durable_log.lock();
        let before = durable_log.snapshot_before.unwrap_or(durable_log.snapshot_index);
        durable_log.snapshot_before = Some(before);
        // Without this limit, a long run would copy all entries at each check.
        let first_kept = snapshot.index.saturating_sub(ENTRIES_KEPT);
        durable_log.entries = durable_log.entries.split_off(&first_kept);
        (durable_log.snapshot_index, durable_log.snapshot_term) = (snapshot.index, snapshot.term);
        durable_log.version += 1;
        Ok(())
    }
}
