//! Runs a broker as a child process. `varve dev` and `varve demo` start their brokers this way.
//!
//! The standard input of the child is a pipe from the parent. A line on this pipe starts the
//! broker. When the parent exits, the pipe closes, and the broker shuts down. Therefore, no broker
//! outlives its parent.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};

use super::exit::CliError;
use super::spawn;

/// The addresses of a broker. The broker prints them as one line of JSON when it serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ports {
    /// The Kafka listener.
    pub(crate) kafka: SocketAddr,
    /// The HTTP listener, if there is one.
    pub(crate) http: Option<SocketAddr>,
}

/// A child process. It starts its broker when it receives the start line.
#[derive(Debug)]
pub(crate) struct BrokerChild {
    child: Child,
    input: Option<ChildStdin>,
    output: Option<BufReader<ChildStdout>>,
    log: PathBuf,
    /// The size of the log before this process started.
    log_start: u64,
}

impl BrokerChild {
    /// Creates a process for a broker with the configuration file `config`, and the settings
    /// `sets` (`KEY=VALUE`) that override it. The broker's log is appended to the file `log`.
    pub(crate) fn spawn(config: &Path, sets: &[String], log: &Path) -> Result<Self, CliError> {
        let program = std::env::current_exe().map_err(|error| {
            CliError::failed(format!("failed to find the path of this program: {error}"))
        })?;
        let log_file = File::options()
            .create(true)
            .append(true)
            .open(log)
            .map_err(|error| CliError::failed(format!("{}: {error}", log.display())))?;
        let log_start = log_file.metadata()?.len();
        let mut command = Command::new(program);
        command
            .args(["broker", "--supervised", "-c"])
            .arg(config)
            .args(sets.iter().map(|set| format!("--set={set}")))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log_file);
        // In its own process group, the child does not receive Ctrl-C from the terminal. The parent
        // receives it and shuts down its brokers.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let mut child = command.spawn().map_err(|error| {
            CliError::failed(format!("failed to start a broker process: {error}"))
        })?;
        let input = child.stdin.take();
        let output = child.stdout.take().map(BufReader::new);
        Ok(Self { child, input, output, log: log.to_owned(), log_start })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Starts the broker, and waits until it serves clients.
    pub(crate) fn begin(&mut self) -> Result<Ports, CliError> {
        self.send_begin();
        self.wait_until_serving()
    }

    /// Starts the broker without waiting. In a cluster, a broker serves clients only after other
    /// brokers have started too.
    pub(crate) fn send_begin(&mut self) {
        if let Some(input) = &mut self.input {
            // A write error means that the process has exited. The caller detects this later, and
            // reports the end of the log.
            let _ = input.write_all(b"begin\n").and_then(|()| input.flush());
        }
    }

    /// Waits until the broker serves clients.
    fn wait_until_serving(&mut self) -> Result<Ports, CliError> {
        match self.output.take().and_then(read_ports) {
            Some(ports) => Ok(ports),
            None => {
                let _ = self.child.wait();
                Err(self.start_error())
            }
        }
    }

    /// Calls `on_serving` from another thread when the broker serves clients. If the broker exits
    /// first, `on_serving` is never called.
    pub(crate) fn when_serving(&mut self, on_serving: impl FnOnce(Ports) + Send + 'static) {
        let output = self.output.take();
        spawn::thread(move || {
            if let Some(ports) = output.and_then(read_ports) {
                on_serving(ports);
            }
        });
    }

    /// Whether the process is running.
    pub(crate) fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Kills the process with SIGKILL, and waits until it has exited.
    pub(crate) fn kill(&mut self) -> Result<ExitStatus, CliError> {
        self.child.kill()?;
        Ok(self.child.wait()?)
    }

    /// Sends SIGTERM, after which the broker shuts down cleanly.
    pub(crate) fn terminate(&self) {
        if let Some(id) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(id, Signal::TERM);
        }
    }

    /// Sends SIGKILL without waiting until the process has exited.
    pub(crate) fn signal_kill(&self) {
        if let Some(id) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(id, Signal::KILL);
        }
    }

    /// Closes the standard input of the process, and waits until it has exited.
    pub(crate) fn wait(&mut self) -> Result<ExitStatus, CliError> {
        self.input = None;
        Ok(self.child.wait()?)
    }

    /// Returns an error for a broker that exited during its start, with the end of its log.
    pub(crate) fn start_error(&mut self) -> CliError {
        let status = self.child.try_wait().ok().flatten();
        let code = status.and_then(|status| status.code());
        let tail = tail_of(&self.log, self.log_start).unwrap_or_default();
        let message = format!("the broker did not start:\n{}", tail.trim_end());
        let mut error = CliError::failed(message);
        error.code =
            code.and_then(|code| u8::try_from(code).ok()).filter(|code| *code != 0).unwrap_or(1);
        error
    }
}

impl Drop for BrokerChild {
    /// Shuts the broker down, so that no process remains when the parent fails.
    fn drop(&mut self) {
        if self.is_running() {
            self.input = None;
            self.terminate();
            let _ = self.child.wait();
        }
    }
}

/// Reads the addresses that the broker prints. Returns `None` if the broker exits first.
fn read_ports(mut output: BufReader<ChildStdout>) -> Option<Ports> {
    let mut line = String::new();
    output.read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

fn tail_of(path: &Path, start: u64) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(4_096).max(start)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    Ok(lines[lines.len().saturating_sub(20)..].join("\n"))
}
