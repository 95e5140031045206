//! Copiers as processes that can be killed.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::copier::COPIER;
use crate::clients::ClientKind;
use crate::clock::wait_for;

/// How long a copier may take to end its last transaction and to leave its group.
const END_LIMIT: Duration = Duration::from_secs(60);
const PYTHON_SCRIPT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../peers/librdkafka_exactly_once.py");
/// Runs a script with the interpreter that `peers/client librdkafka prepare` installs.
const PYTHON: &str =
    r#"exec "${VARVE_TEST_CACHE:-$HOME/.cache/varve-tests}/venv-librdkafka/bin/python" "$0" "$1""#;

/// A process that copies the input to the output. It is killed when dropped.
#[derive(Debug)]
pub(super) struct CopierProcess {
    client: ClientKind,
    job: String,
    log: PathBuf,
    child: Child,
}

impl CopierProcess {
    /// Starts a copier, which writes its errors to `log`.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub(super) fn start(client: ClientKind, job: &str, log: PathBuf) -> Self {
        let child = spawn_copier(client, job, &log);
        Self { client, job: job.to_owned(), log, child }
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Panics
    /// If it had ended by itself before.
    pub(super) fn kill(&mut self) {
        self.child.kill().expect("the process was not waited for");
        let status = self.child.wait().expect("the process can be waited for");
        let log = self.log.display();
        assert_eq!(status.signal(), Some(9), "a copier ended by itself, see {log}");
    }

    /// Starts the process again after [`Self::kill`].
    pub(super) fn restart(&mut self) {
        self.child = spawn_copier(self.client, &self.job, &self.log);
    }

    /// Lets the copier complete its transaction, and waits until it ends.
    ///
    /// # Panics
    /// If it does not end in time, or fails.
    pub(super) fn stop(mut self) {
        drop(self.child.stdin.take());
        let status = wait_for("a copier to end", END_LIMIT, || {
            self.child.try_wait().expect("the process can be waited for")
        });
        assert!(status.success(), "a copier ended with {status}, see {}", self.log.display());
    }
}

impl Drop for CopierProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn_copier(client: ClientKind, job: &str, log: &Path) -> Child {
    let mut command = if client == ClientKind::Librdkafka {
        let mut shell = Command::new("sh");
        shell.args(["-c", PYTHON, PYTHON_SCRIPT]);
        shell
    } else {
        let mut program =
            Command::new(std::env::current_exe().expect("a process knows its program"));
        program.arg(COPIER);
        program
    };
    let log = File::options().create(true).append(true).open(log).expect("a log file");
    command.arg(job).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log);
    command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}
