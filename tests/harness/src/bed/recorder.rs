//! The recorder writes the history of all clients of a cluster. It keeps the history in memory for
//! the check after each round, and writes it to a file for the final check, which reads the
//! file back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use crate::checker::{At, Event, Line, file::HistoryFile, process_of};
use crate::clock::monotonic_ns;

/// Records what clients do and see.
#[derive(Debug)]
pub struct HistoryRecorder {
    path: PathBuf,
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    lines: Vec<Line>,
    file: HistoryFile<BufWriter<File>>,
    processes: u32,
    clients: BTreeMap<u32, String>,
    /// The destination and the send time of each value that has no result yet.
    waiting: BTreeMap<u64, (At, u64)>,
    acks: Vec<Ack>,
    /// The reader name of each process: its group, or [`READER`].
    readers: BTreeMap<u32, String>,
    /// The next offset to read, for each reader name and partition.
    read_to: BTreeMap<(String, At), i64>,
    /// Processes with an open transaction.
    in_transaction: BTreeSet<u32>,
    /// The send times of the values of transactions that no reader has received.
    unread: BTreeMap<u64, u64>,
    /// For each client with transactions, the latest send time of a value that a reader received.
    committed: BTreeMap<String, u64>,
}

/// The reader name of processes that read without a group.
const READER: &str = "reader";

/// An acknowledgement.
#[derive(Clone, Debug)]
pub struct Ack {
    /// When the acknowledgement arrived.
    pub ns: u64,
    /// When the record was sent.
    pub sent_ns: u64,
    /// The partition that the record was sent to.
    pub at: At,
    /// The process that sent it.
    pub process: u32,
    /// The client of that process.
    pub client: String,
}

impl HistoryRecorder {
    /// Starts a history in a file.
    ///
    /// # Panics
    /// If the file cannot be created.
    pub fn begin(path: &Path, about: &str) -> Self {
        let file = HistoryFile::create(path, about).expect("the history can be written");
        let inner = Inner {
            lines: Vec::new(),
            file,
            processes: 0,
            clients: BTreeMap::new(),
            waiting: BTreeMap::new(),
            acks: Vec::new(),
            readers: BTreeMap::new(),
            read_to: BTreeMap::new(),
            in_transaction: BTreeSet::new(),
            unread: BTreeMap::new(),
            committed: BTreeMap::new(),
        };
        Self { path: path.to_owned(), inner: Mutex::new(inner) }
    }

    /// Registers a new process of this client and returns its number.
    pub fn open(&self, client: &str) -> u32 {
        let mut inner = self.inner.lock();
        inner.processes += 1;
        let process = inner.processes;
        inner.clients.insert(process, client.to_owned());
        inner.put(process, monotonic_ns(), Event::Open { client: client.to_owned() });
        process
    }

    /// Records an event of this program at the current time.
    pub fn note(&self, process: u32, event: Event) {
        // The clock is read under the lock, so that lines are sorted by time.
        let mut inner = self.inner.lock();
        inner.put(process, monotonic_ns(), event);
    }

    /// Records an event of another program, which read its time from the same clock.
    pub fn note_at(&self, process: u32, ns: u64, event: Event) {
        self.inner.lock().put(process, ns, event);
    }

    /// All lines so far.
    pub fn lines(&self) -> Vec<Line> {
        self.inner.lock().lines.clone()
    }

    /// The number of values and transactions without a result.
    pub fn waiting(&self) -> usize {
        let inner = self.inner.lock();
        inner.waiting.len() + inner.in_transaction.len()
    }

    /// The clients whose transactions were committed, with a value that they sent after `since_ns`.
    pub fn committed_since(&self, since_ns: u64) -> BTreeSet<String> {
        let inner = self.inner.lock();
        let committed = inner.committed.iter().filter(|(_, sent_ns)| **sent_ns > since_ns);
        committed.map(|(client, _)| client.clone()).collect()
    }

    /// The number of acknowledged values.
    pub fn acked(&self) -> usize {
        self.inner.lock().acks.len()
    }

    /// The acknowledgements from index `first` on.
    pub fn acks_from(&self, first: usize) -> Vec<Ack> {
        self.inner.lock().acks.get(first..).unwrap_or_default().to_vec()
    }

    /// Returns every reader (a group, or `reader`) and partition where the reader has not reached
    /// the given end offset.
    pub fn behind(&self, ends: &[(At, i64)]) -> Vec<String> {
        let inner = self.inner.lock();
        let names: BTreeSet<&String> = inner.readers.values().collect();
        names.into_iter().flat_map(|name| inner.behind(name, ends)).collect()
    }

    /// As [`Self::behind`], but only for the reader without a group.
    pub fn reader_behind(&self, ends: &[(At, i64)]) -> Vec<String> {
        self.inner.lock().behind(READER, ends)
    }

    /// Ends the history. The file is readable only after that.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn finish(self) -> PathBuf {
        let file = self.inner.into_inner().file;
        file.finish().expect("the history can be written");
        self.path
    }
}

impl Inner {
    fn behind(&self, name: &str, ends: &[(At, i64)]) -> Vec<String> {
        let mut behind = Vec::new();
        for (at, end) in ends {
            let read = self.read_to.get(&(name.to_owned(), at.clone())).copied().unwrap_or(0);
            if read < *end {
                behind.push(format!("{name} has read {at} up to {read} of {end}"));
            }
        }
        behind
    }

    fn put(&mut self, process: u32, ns: u64, event: Event) {
        match &event {
            Event::Send { at, value } => {
                self.waiting.insert(*value, (at.clone(), ns));
                if self.in_transaction.contains(&process) {
                    self.unread.insert(*value, ns);
                }
            }
            Event::Acked { value, .. } => {
                if let Some((at, sent_ns)) = self.waiting.remove(value) {
                    let client = self.clients.get(&process).cloned().unwrap_or_default();
                    self.acks.push(Ack { ns, sent_ns, at, process, client });
                }
            }
            Event::Failed { value, .. } | Event::Unknown { value, .. } => {
                self.waiting.remove(value);
            }
            Event::Subscribe { group } => {
                self.readers.insert(process, group.clone());
            }
            Event::AssignFromStart { .. } => {
                self.readers.insert(process, READER.to_owned());
            }
            Event::BeginTransaction { .. } => {
                self.in_transaction.insert(process);
                // A process with transactions polls only now and then.
                self.readers.remove(&process);
            }
            Event::EndTransaction { .. } => {
                self.in_transaction.remove(&process);
                self.waiting.retain(|value, _| process_of(*value) != process);
            }
            Event::Retired => {
                // The reader that reads everything at the end does not follow the log, so `behind`
                // ignores it.
                self.readers.remove(&process);
            }
            Event::Poll { found, .. } => {
                if let Some(name) = self.readers.get(&process) {
                    for found in found {
                        let last = found.records.last().map_or(0, |(offset, _)| offset + 1);
                        let read =
                            self.read_to.entry((name.clone(), found.at.clone())).or_insert(0);
                        *read = (*read).max(last);
                        for value in found.records.iter().filter_map(|(_, value)| *value) {
                            let Some(sent_ns) = self.unread.remove(&value) else { continue };
                            let client = self.clients.get(&process_of(value)).cloned();
                            let latest =
                                self.committed.entry(client.unwrap_or_default()).or_default();
                            *latest = sent_ns.max(*latest);
                        }
                    }
                }
            }
            _ => {}
        }
        let line = Line { n: self.lines.len() as u64, ns, process, event };
        self.file.write(&line).expect("the history can be written");
        self.lines.push(line);
    }
}
