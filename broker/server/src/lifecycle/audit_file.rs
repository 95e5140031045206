//! Writes the audit log on a thread of its own, so that a slow disk delays no request.
//!
//! Anybody can fill the log with logins and denials. So a second file has only the administrative
//! operations, and only they can make it rotate.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use varve_config::BrokerConfig;
use varve_security::Audit;

/// A crash loses the events of this time.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct AuditFile {
    stop: Sender<()>,
    ended: Receiver<()>,
}

impl AuditFile {
    /// The file is created with its first line.
    pub(super) fn start(config: &BrokerConfig, audit: Arc<Audit>) -> io::Result<Self> {
        let path = config
            .security
            .audit_file
            .clone()
            .unwrap_or_else(|| config.data_dir.join("audit/audit.log"));
        let changes_path = config.data_dir.join("audit/changes.log");
        let bytes_max = config.security.audit_bytes_max.0;
        let (stop, stopped) = channel();
        let (ending, ended) = channel();
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            let _ending = ending;
            loop {
                let is_last =
                    stopped.recv_timeout(WRITE_INTERVAL) != Err(RecvTimeoutError::Timeout);
                write_waiting(&audit, &Files { all: &path, changes: &changes_path, bytes_max });
                if is_last {
                    return;
                }
            }
        })?;
        Ok(Self { stop, ended })
    }

    /// Writes the last events, unless the disk hangs.
    pub(super) fn finish(self) {
        drop(self.stop);
        let _ = self.ended.recv_timeout(2 * WRITE_INTERVAL);
    }
}

struct Files<'a> {
    all: &'a Path,
    changes: &'a Path,
    /// Of each file.
    bytes_max: u64,
}

fn write_waiting(audit: &Audit, files: &Files<'_>) {
    let lines = audit.take_lines();
    if lines.all.is_empty() {
        return;
    }
    let write = |path: &Path, lines: &[String]| {
        if lines.is_empty() {
            return None;
        }
        let error = append(audit, path, lines, files.bytes_max).err()?;
        Some(format!("{}: {error}", path.display()))
    };
    let changes_error = write(files.changes, &lines.changes);
    let error = write(files.all, &lines.all).or(changes_error);
    if let Some(error) = audit.on_written(&lines, error) {
        tracing::error!(%error, "failed to write the audit log");
    }
}

/// Opens the file each time, so that another program may move it away.
fn append(audit: &Audit, path: &Path, lines: &[String], bytes_max: u64) -> io::Result<()> {
    let len = std::fs::metadata(path)
        .ok()
        .filter(|metadata| metadata.is_file())
        .map_or(0, |metadata| metadata.len());
    let mut last = *b"\n";
    if len >= bytes_max.max(1) {
        let older = PathBuf::from(format!("{}.1", path.display()));
        let overwritten = std::fs::metadata(&older).map_or(0, |metadata| metadata.len());
        std::fs::rename(path, older)?;
        audit.on_overwritten(overwritten);
    } else if len > 0 {
        // A crash or a full disk can leave half a line. Writing works without the right to read.
        let _ = File::open(path).and_then(|file| file.read_exact_at(&mut last, len - 1));
    }
    let start = if last == *b"\n" { "" } else { "\n" };
    path.parent()
        .map_or(Ok(()), |parent| DirBuilder::new().recursive(true).mode(0o700).create(parent))?;
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    file.write_all(format!("{start}{}\n", lines.join("\n")).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_line_does_not_damage_the_next_one() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "to").unwrap();
        for line in ["first", "second"] {
            append(&Audit::default(), file.path(), &[line.to_owned()], 100).unwrap();
        }
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "to\nfirst\nsecond\n");
    }
}
