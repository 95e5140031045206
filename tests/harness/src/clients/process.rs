//! Clients that run as child processes, and print a line for each event.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use super::context::{ClientContext, END_LIMIT};
use super::process_history::ProcessHistory;
use crate::checker::Event;
use crate::clock::retry;
use crate::spawn;

/// What a process reacts to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Control {
    /// SIGTERM ends it.
    Signal,
    /// The end of its standard input ends it.
    Input,
    /// As [`Self::Input`]. It also follows the commands `hold` and `go`.
    Commands,
}

/// A client's process. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct ClientProcess {
    name: String,
    control: Control,
    child: Child,
    reader: Option<JoinHandle<()>>,
    is_held: Arc<AtomicBool>,
}

/// A line of a process that prints its part of the history.
#[derive(Deserialize)]
#[serde(untagged)]
enum HistoryOutput {
    Line { ns: u64, event: Event },
    Held { held: bool },
}

impl ClientProcess {
    /// Starts a process, and passes each complete line of its output to `on_line`. Its errors go to a
    /// log with its name.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub(super) fn start(
        name: String,
        control: Control,
        command: &mut Command,
        context: &ClientContext,
        mut on_line: impl FnMut(&str) + Send + 'static,
    ) -> Self {
        let log = File::create(context.folder.join(format!("{name}.log"))).expect("a log file");
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn();
        let mut child = child.unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let mut output = BufReader::new(child.stdout.take().expect("its output is a pipe"));
        // The thread ends when the process closes its output. SIGKILL may cut the last line short.
        let reader = spawn::thread(&name, move || {
            let mut line = Vec::new();
            while output.read_until(b'\n', &mut line).is_ok() && line.ends_with(b"\n") {
                on_line(&String::from_utf8_lossy(&line));
                line.clear();
            }
        });
        Self { name, control, child, reader: Some(reader), is_held: Arc::default() }
    }

    /// Starts a process that prints lines of the history. Its last two arguments are its number in
    /// the history and `job`.
    pub(super) fn with_history(
        client: &str,
        control: Control,
        command: &mut Command,
        job: &impl serde::Serialize,
        context: &ClientContext,
    ) -> Self {
        let history = ProcessHistory::open(&context.recorder, client);
        let name = format!("{client}-{}", history.process());
        command.arg(history.process().to_string());
        command.arg(serde_json::to_string(job).expect("a job is JSON"));
        let is_held = Arc::new(AtomicBool::new(false));
        let (recorder, shared) = (Arc::clone(&context.recorder), Arc::clone(&is_held));
        let on_line = move |line: &str| match serde_json::from_str(line) {
            Ok(HistoryOutput::Line { ns, event }) => recorder.note_at(history.process(), ns, event),
            Ok(HistoryOutput::Held { held }) => shared.store(held, Ordering::Release),
            Err(error) => panic!("a client printed {line:?}: {error}"),
        };
        let mut process = Self::start(name, control, command, context, on_line);
        process.is_held = is_held;
        process
    }

    /// Sends the command `hold` or `go`, if the process follows commands.
    pub(super) fn order(&self, word: &str) {
        self.is_held.store(false, Ordering::Release);
        // If the process has ended by itself, `check` reports it.
        if let (Control::Commands, Some(mut input)) = (self.control, self.child.stdin.as_ref()) {
            let _ = writeln!(input, "{word}").and_then(|()| input.flush());
        }
    }

    /// Whether the process follows commands, and still sends or waits for responses.
    pub(super) fn is_busy(&self) -> bool {
        self.control == Control::Commands && !self.is_held.load(Ordering::Acquire)
    }

    /// Fails if the process ended by itself.
    pub(super) fn check(&mut self) -> Result<(), String> {
        self.status()
            .map_or(Ok(()), |status| Err(format!("{} ended by itself: {status}", self.name)))
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Panics
    /// If it had ended by itself before.
    pub(super) fn kill(&mut self) {
        self.child.kill().expect("the process was not waited for");
        let status = self.child.wait().expect("the process can be waited for");
        assert_eq!(status.signal(), Some(9), "{} ended by itself: {status}", self.name);
    }

    /// Asks the process to end, and waits until it has.
    ///
    /// # Errors
    /// If it does not end in time, or fails.
    pub(super) fn end(&mut self) -> Result<(), String> {
        drop(self.child.stdin.take());
        if self.control == Control::Signal && self.status().is_none() {
            let _ = kill_process(Pid::from_child(&self.child), Signal::TERM);
        }
        let name = self.name.clone();
        let status =
            retry(END_LIMIT, || self.status().ok_or_else(|| format!("{name} still runs")))?;
        // Java exits with 143 after SIGTERM, even after a clean shutdown. `timeout` exits with 124.
        let is_terminated = matches!(status.code(), Some(124 | 130 | 143) | None);
        if status.success() || (self.control == Control::Signal && is_terminated) {
            return Ok(());
        }
        Err(format!("{name} ended with {status}"))
    }

    fn status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("the process can be waited for")
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        // Only SIGTERM reaches a client behind `timeout`.
        if self.control == Control::Signal || !std::thread::panicking() {
            let _ = self.end();
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(reader) = self.reader.take().filter(|_| !std::thread::panicking()) {
            spawn::join(reader, END_LIMIT);
        }
    }
}
