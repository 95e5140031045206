//! The recorder collects the history of all clients of a cluster. It keeps the history in memory, and
//! writes it to a file that `check-history` can read. It also tracks the progress of the clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use crate::checker::{
    Event, Line, PartitionName, TransactionOutcome, file::HistoryFile, process_of,
};
use crate::clock::monotonic_ns;

/// Records what clients do and see.
#[derive(Debug)]
pub struct HistoryRecorder {
    path: PathBuf,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    lines: Vec<Line>,
    /// `None` after the end of the history.
    file: Option<HistoryFile<BufWriter<File>>>,
    processes: u32,
    clients: BTreeMap<u32, String>,
    /// The destination and the send time of each value that has no result yet.
    waiting: BTreeMap<u64, (PartitionName, u64)>,
    acks: Vec<Ack>,
    acked_end: i64,
    /// The reader name of each process: its group, or [`READER`].
    readers: BTreeMap<u32, String>,
    /// The next offset to read, for each reader name and partition.
    read_to: BTreeMap<(String, PartitionName), i64>,
    /// Processes with an open transaction.
    in_transaction: BTreeSet<u32>,
    /// The send times of the values of transactions that no reader has received.
    unread: BTreeMap<u64, u64>,
    /// For each client with transactions, the latest send time of a value that a reader received.
    committed: BTreeMap<String, u64>,
}

/// The reader name of processes that read without a group.
pub const READER: &str = "reader";
#[derive(Clone, Debug)]
pub struct Ack {
    /// When the acknowledgement arrived.
    pub ns: u64,
    /// When the record was sent.
    pub sent_ns: u64,
    /// The partition that the record was sent to.
    pub at: PartitionName,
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
        let inner = Inner { file: Some(file), ..Inner::default() };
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

    /// Records that the program of a process has ended. A transaction that it left open may have
    /// been committed at any time after its last line.
    pub fn retire(&self, process: u32) {
        let mut inner = self.inner.lock();
        if inner.in_transaction.contains(&process) {
            let last = inner.lines.iter().rfind(|line| line.process == process);
            let since_ns = last.map_or(0, |line| line.ns);
            let event = Event::EndTransaction { since_ns, outcome: TransactionOutcome::Unknown };
            inner.put(process, monotonic_ns(), event);
        }
        inner.put(process, monotonic_ns(), Event::Retired);
    }

    /// A copy of all lines so far.
    pub fn lines(&self) -> Vec<Line> {
        self.inner.lock().lines.clone()
    }

    /// Calls `inspect` with all lines so far. The clients wait meanwhile.
    pub fn with_lines<T>(&self, inspect: impl FnOnce(&[Line]) -> T) -> T {
        inspect(&self.inner.lock().lines)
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

    /// The highest acknowledged offset plus 1, in any partition.
    pub fn acked_end(&self) -> i64 {
        self.inner.lock().acked_end
    }

    /// The longest time between two acknowledgements, of which the second arrived after `since_ns`.
    pub fn longest_silence(&self, since_ns: u64) -> Duration {
        let inner = self.inner.lock();
        let pairs = inner.acks.windows(2).filter(|pair| pair[1].ns >= since_ns);
        Duration::from_nanos(pairs.map(|pair| pair[1].ns - pair[0].ns).max().unwrap_or_default())
    }

    /// The names of all active readers: groups, and [`READER`].
    pub fn readers(&self) -> BTreeSet<String> {
        self.inner.lock().readers.values().cloned().collect()
    }

    /// Checks whether a reader has reached these end offsets.
    ///
    /// # Errors
    /// The first partition in which it has not.
    pub fn has_read(&self, reader: &str, ends: &[(PartitionName, i64)]) -> Result<(), String> {
        let inner = self.inner.lock();
        for (at, end) in ends {
            let read = inner.read_to.get(&(reader.to_owned(), at.clone())).copied().unwrap_or(0);
            if read < *end {
                return Err(format!("{reader} has read {at} up to {read} of {end}"));
            }
        }
        Ok(())
    }

    /// Ends the history, and returns its file. The file is readable only after that.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn finish(&self) -> &Path {
        let file = self.inner.lock().file.take().expect("a history ends once");
        file.finish().expect("the history can be written");
        &self.path
    }
}

impl Inner {
    fn put(&mut self, process: u32, ns: u64, event: Event) {
        match &event {
            Event::Send { at, value, .. } => {
                self.waiting.insert(*value, (at.clone(), ns));
                if self.in_transaction.contains(&process) {
                    self.unread.insert(*value, ns);
                }
            }
            Event::Acked { value, offset } => {
                self.acked_end = self.acked_end.max(offset.map_or(0, |offset| offset + 1));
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
                // The reader that reads everything at the end does not follow the log, so
                // nobody waits for it.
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
        let file = self.file.as_mut().expect("all clients end before their history");
        file.write(&line).expect("the history can be written");
        self.lines.push(line);
    }
}
