//! Clients of librdkafka. They run as processes on their own host and print each operation and
//! result as a line of the history.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use serde::Deserialize;

use crate::bed::clients::context::{ClientContext, END_LIMIT};
use crate::bed::network;
use crate::checker::Event;
use crate::clock::{now, pause};
use crate::spawn;

/// A process that runs a librdkafka client.
#[derive(Debug)]
pub(super) struct LibrdkafkaProcess {
    what: String,
    child: Child,
    reader: Option<JoinHandle<()>>,
    is_producer: bool,
    is_held: Arc<AtomicBool>,
}

/// A line that the process prints.
#[derive(Deserialize)]
#[serde(untagged)]
enum ProcessOutput {
    Line { ns: u64, event: Event },
    Held { held: bool },
}

impl LibrdkafkaProcess {
    /// Starts a client. `client` is its name in the history.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub(super) fn start(
        python: &Path,
        what: &str,
        client: &str,
        arguments: &[&str],
        context: &ClientContext,
    ) -> Self {
        let process = context.recorder.open(client);
        let is_producer = what != "member";
        let topics = if is_producer { context.topic.clone() } else { context.topics().join(",") };
        let number = process.to_string();
        let script =
            PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../peers/librdkafka_history.py");
        let [program, space] = network::namespace_command(network::EXTERNAL_CLIENTS);
        let log = context.folder.join(format!("librdkafka-{what}.log"));
        let mut child = Command::new(program)
            .arg(space)
            .args([python, script.as_path()])
            .args([what, &context.bootstrap, &topics, &context.partitions.to_string()])
            .args(is_producer.then_some(number.as_str()))
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(&log).expect("a log file"))
            .spawn()
            .expect("nsenter runs");
        let output = child.stdout.take().expect("its output is a pipe");
        let is_held = Arc::new(AtomicBool::new(!is_producer));
        let (recorder, held) = (Arc::clone(&context.recorder), Arc::clone(&is_held));
        // The thread ends when the process closes its output.
        let reader = spawn::thread(format!("librdkafka {what}"), move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                match serde_json::from_str(&line) {
                    Ok(ProcessOutput::Line { ns, event }) => recorder.note_at(process, ns, event),
                    Ok(ProcessOutput::Held { held: is_held }) => {
                        held.store(is_held, Ordering::Release)
                    }
                    Err(error) => panic!("librdkafka's side said {line:?}: {error}"),
                }
            }
        });
        Self { what: what.to_owned(), child, reader: Some(reader), is_producer, is_held }
    }

    /// Sends the command `hold` or `go` to a producer.
    pub(super) fn order(&self, word: &str) {
        if !self.is_producer {
            return;
        }
        self.is_held.store(false, Ordering::Release);
        // If the process has ended by itself, `check` reports it.
        if let Some(mut input) = self.child.stdin.as_ref() {
            let _ = writeln!(input, "{word}").and_then(|()| input.flush());
        }
    }

    /// Whether the producer has stopped sending and has received every response.
    pub(super) fn is_held(&self) -> bool {
        self.is_held.load(Ordering::Acquire)
    }

    /// Fails if the process ended by itself.
    pub(super) fn check(&mut self) -> Result<(), String> {
        match self.child.try_wait().expect("the process can be waited for") {
            None => Ok(()),
            Some(status) => Err(format!("librdkafka's {} ended by itself: {status}", self.what)),
        }
    }
}

impl Drop for LibrdkafkaProcess {
    fn drop(&mut self) {
        // The process ends when its standard input closes.
        drop(self.child.stdin.take());
        let until = now() + END_LIMIT;
        while now() < until && matches!(self.child.try_wait(), Ok(None)) {
            pause(std::time::Duration::from_millis(10));
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
    }
}
