//! Clients of other projects with their default settings, through `peers/client`. They print the
//! lines of Kafka's verifiable producer and consumer, and use a topic with one partition.

use std::process::Command;

use serde::Deserialize;

use super::context::ClientContext;
use super::payload;
use super::process::{ClientProcess, Control};
use super::process_history::ProcessHistory;
use crate::checker::{Event, Found, PartitionName, value};
use crate::clock::monotonic_ns;
use crate::peers;

/// The exit code of a client that cannot be installed.
const MISSING: i32 = 77;

/// Installs what the client `kind` needs.
///
/// # Errors
/// What is not available.
pub(super) fn prepare(kind: &str) -> Result<(), String> {
    let output = Command::new(peers::script("client")).args([kind, "prepare"]).output();
    let output = output.map_err(|error| error.to_string())?;
    match output.status.code() {
        Some(0) => Ok(()),
        Some(MISSING) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        _ => panic!("{kind} prepare: {}", String::from_utf8_lossy(&output.stderr)),
    }
}

pub(super) fn produce(kind: &str, rate: u64, context: &ClientContext) -> ClientProcess {
    let output = Output::new(kind, context);
    let prefix = output.history.process().to_string();
    start([kind, "produce"], &[&prefix, &rate.to_string()], output, context)
}

pub(super) fn consume(kind: &str, group: &str, context: &ClientContext) -> ClientProcess {
    let output = Output { group: group.to_owned(), ..Output::new(kind, context) };
    start([kind, "consume"], &[group], output, context)
}

fn start(
    program: [&str; 2],
    arguments: &[&str],
    mut output: Output,
    context: &ClientContext,
) -> ClientProcess {
    let mut command = Command::new(peers::script("client"));
    command.args(program).args([&context.bootstrap, &context.topic.name]).args(arguments);
    let on_line = move |line: &str| output.on_line(line);
    ClientProcess::start(program.join("-"), Control::Signal, &mut command, context, on_line)
}

/// Translates the output of a client to events.
struct Output {
    history: ProcessHistory,
    at: PartitionName,
    started_ns: u64,
    group: String,
    /// The offset of the last record that the consumer received.
    last_offset: Option<i64>,
}

#[derive(Deserialize)]
struct Line {
    name: String,
    value: Option<String>,
    offset: Option<i64>,
    message: Option<String>,
    exception: Option<String>,
}

impl Output {
    fn new(kind: &str, context: &ClientContext) -> Self {
        let history = ProcessHistory::open(&context.recorder, kind);
        let at = PartitionName::new(&context.topic.name, 0);
        Self { history, at, started_ns: monotonic_ns(), group: String::new(), last_offset: None }
    }

    /// Records the event of a line. Ignores other lines.
    fn on_line(&mut self, line: &str) {
        let Ok(line) = serde_json::from_str::<Line>(line) else { return };
        let value = payload::read(line.value.unwrap_or_default().as_bytes(), &self.at);
        let offset = line.offset.unwrap_or(-1);
        match line.name.as_str() {
            "producer_send_success" => self.history.acked(self.sent(value), offset),
            "producer_send_error" => {
                let error = line.message.or(line.exception).unwrap_or_default();
                self.history.note(Event::Unknown { value: self.sent(value), error });
            }
            "record_data" => {
                // Commits and rebalances are not reported. A client that goes back has joined again.
                if self.last_offset.replace(offset).is_none_or(|last| offset <= last) {
                    self.history.note(Event::Subscribe { group: self.group.clone() });
                }
                let found = vec![Found { at: self.at.clone(), records: vec![(offset, value)] }];
                self.history.note(Event::Poll { since_ns: monotonic_ns(), found });
            }
            _ => {}
        }
    }

    /// A producer reports only results, but counts its values. Records the sends up to this one.
    fn sent(&self, reported: Option<u64>) -> u64 {
        let reported = reported.expect("a producer reports its own values");
        while value(self.history.process(), self.history.sent()) <= reported {
            self.history.send(self.at.clone(), Some(self.started_ns));
        }
        reported
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clients::context::TestTopic;

    #[test]
    fn lines_of_verifiable_clients_are_recorded() {
        let folder = tempfile::tempdir().unwrap();
        let context = ClientContext::new(String::new(), TestTopic::new("t", 1), folder.path(), "");
        let mut output = Output { group: "g".to_owned(), ..Output::new("java", &context) };
        output.on_line(r#"{"timestamp":1,"name":"startup_complete"}"#);
        output.on_line(r#"{"name":"producer_send_success","key":null,"value":"1.1","offset":5}"#);
        output.on_line(r#"{"name":"record_data","value":"1.1","offset":5}"#);
        output.on_line("no JSON");
        let recorder = &context.recorder;
        assert_eq!((recorder.acked(), recorder.acked_end(), recorder.waiting()), (1, 6, 1));
        assert_eq!(recorder.has_read("g", &[(PartitionName::new("t", 0), 6)]), Ok(()));
    }
}
