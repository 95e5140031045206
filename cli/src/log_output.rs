//! Writes the broker's log to standard error.
//!
//! That may be a file on a disk that hangs, or a pipe that nobody reads. Neither may stop the
//! broker's heartbeats, so one thread writes, and the others wait for it only briefly.
//!
//! Storage and replication know a partition only as `ID-3`. The log shows it as `orders/3`.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::Value;
use varve_cluster::metadata_log::MetadataHandle;
use varve_metadata::MetadataImage;

use crate::spawn;

/// The length of a topic's ID as text.
const ID_LENGTH: usize = 22;
/// How long a thread waits until its line is written. A crash may follow the line.
const WRITE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the end of the process waits for the remaining lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The lines that wait while the output is blocked. Later ones are dropped.
const LINES_MAX: usize = 10_000;
/// A longer line is shortened. A name from a client can have 32 KiB.
const LINE_BYTES_MAX: usize = 4 << 10;
/// What remains of each field of such a line, if it is JSON.
const FIELD_BYTES_MAX: usize = 255;

/// Each write must be a whole line.
#[derive(Clone)]
pub(crate) struct LogOutput {
    /// Each line, and a channel that closes once it is written.
    lines: SyncSender<(String, SyncSender<()>)>,
    /// A line has timed out, and the queue has not been empty since.
    is_blocked: Arc<AtomicBool>,
    /// Set once the broker has joined its cluster.
    metadata: Arc<OnceLock<MetadataHandle>>,
}

impl LogOutput {
    /// Starts the thread, which ends with the process.
    pub(crate) fn start(mut output: impl Write + Send + 'static) -> Self {
        let (lines, queued) = sync_channel::<(String, _)>(LINES_MAX);
        let is_blocked = Arc::new(AtomicBool::new(false));
        let was_blocked = Arc::clone(&is_blocked);
        spawn::thread(move || {
            while let Ok(first) = queued.recv() {
                for (line, _written) in std::iter::once(first).chain(queued.try_iter()) {
                    // There is no other place to report an error.
                    let _ = output.write_all(line.as_bytes());
                }
                was_blocked.store(false, Ordering::Relaxed);
            }
        });
        Self { lines, is_blocked, metadata: Arc::default() }
    }

    pub(crate) fn use_names_of(&self, metadata: &MetadataHandle) {
        self.metadata.get_or_init(|| metadata.clone());
    }

    /// Returns whether the line was written in time.
    fn send(&self, line: String, timeout: Duration) -> bool {
        let (written, is_written) = sync_channel(0);
        self.lines.try_send((line, written)).is_ok()
            && is_written.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
    }
}

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        let text = match self.metadata.get() {
            Some(metadata) => with_names(&text, &metadata.committed()),
            None => text.into_owned(),
        };
        let text = if text.len() > LINE_BYTES_MAX { shortened(&text) } else { text };
        if self.is_blocked.load(Ordering::Relaxed) {
            self.send(text, Duration::ZERO);
        } else if !self.send(text, WRITE_TIMEOUT) {
            self.is_blocked.store(true, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.send(String::new(), FLUSH_TIMEOUT).then_some(()).ok_or(io::ErrorKind::TimedOut.into())
    }
}

/// A line of JSON stays valid.
fn shortened(line: &str) -> String {
    let cut = |text: &str, bytes| format!("{}…", &text[..text.floor_char_boundary(bytes)]);
    let Ok(Value::Object(mut fields)) = serde_json::from_str(line) else {
        return cut(line.trim_end(), LINE_BYTES_MAX) + "\n";
    };
    for (name, value) in &mut fields {
        let bytes_max = if name == "message" { LINE_BYTES_MAX } else { FIELD_BYTES_MAX };
        if let Value::String(text) = value
            && text.len() > bytes_max
        {
            *text = cut(text, bytes_max);
        }
    }
    format!("{}\n", Value::Object(fields))
}

/// The IDs of unknown topics stay. Paths have the IDs in another form, so they stay too.
fn with_names(line: &str, image: &MetadataImage) -> String {
    let mut named = String::with_capacity(line.len());
    let mut copied = 0;
    for (dash, _) in line.match_indices('-') {
        let has_number = line[dash + 1..].starts_with(|character: char| character.is_ascii_digit());
        let Some(start) =
            dash.checked_sub(ID_LENGTH).filter(|start| has_number && *start >= copied)
        else {
            continue;
        };
        let id = line.get(start..dash).and_then(varve_client::TopicId::parse);
        if let Some(topic) = id.and_then(|id| image.stored_topic(id)) {
            named.extend([&line[copied..start], &topic.name, "/"]);
            copied = dash + 1;
        }
    }
    named + &line[copied..]
}

#[cfg(test)]
mod tests {
    use varve_client::TopicId;
    use varve_metadata::record::TopicRecord;

    use super::*;

    #[test]
    fn a_blocked_output_delays_one_line_and_loses_none() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut output = LogOutput::start(writer);
        // A pipe holds 64 KiB. If each further line waited, this would take minutes.
        let lines: Vec<_> = (0..2_000).map(|number| format!("{number:01000}\n")).collect();
        lines.iter().for_each(|line| output.write_all(line.as_bytes()).unwrap());
        assert!(output.is_blocked.load(Ordering::Relaxed));
        drop(output);
        assert_eq!(io::read_to_string(&mut reader).unwrap(), lines.concat());
    }

    /// Regression: each rebalance of a group with a long name wrote 32 KiB.
    #[test]
    fn long_lines_are_shortened() {
        let (reader, writer) = io::pipe().unwrap();
        let mut output = LogOutput::start(writer);
        let name = "é".repeat(16_000);
        let json = serde_json::json!({ "message": "joined", "group": name, "members": 2 });
        output.write_all(format!("{json}\n").as_bytes()).unwrap();
        output.write_all(format!("joined group={name}\n").as_bytes()).unwrap();
        drop(output);

        let written = io::read_to_string(reader).unwrap();
        let (json, text) = written.split_once('\n').unwrap();
        let name = "é".repeat(127) + "…";
        let expected = serde_json::json!({ "message": "joined", "group": name, "members": 2 });
        assert_eq!(serde_json::from_str::<Value>(json).unwrap(), expected);
        assert_eq!(text, format!("joined group={}…\n", "é".repeat(2_041)));
    }

    #[test]
    fn partitions_of_known_topics_get_their_names() {
        // The text of this ID has dashes and digits of its own.
        let known = TopicId::parse("-1-2AAAAAAAAAAAAAAA-3A").unwrap();
        let unknown = TopicId(7);
        let mut image = MetadataImage::default();
        let topic = TopicRecord { id: known, name: "orders".to_owned(), is_internal: false };
        image.apply_all(&[topic.into()]).unwrap();
        let line = format!("é partition={known}-12 of {unknown}-1: {known}-0, {known}-\n");
        let expected = format!("é partition=orders/12 of {unknown}-1: orders/0, {known}-\n");
        assert_eq!(with_names(&line, &image), expected);
    }
}
