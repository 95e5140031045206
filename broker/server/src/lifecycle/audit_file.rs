//! Writes the audit log on a thread of its own, so that a slow disk delays no request.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use varve_config::BrokerConfig;

use crate::security::Audit;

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
        let bytes_max = config.security.audit_bytes_max.0;
        let (stop, stopped) = channel();
        let (ending, ended) = channel();
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            let _ending = ending;
            loop {
                let is_last = stopped.recv_timeout(WRITE_INTERVAL) != Err(RecvTimeoutError::Timeout);
                let lines = audit.take_lines();
                if !lines.is_empty() {
                    let error = append(&path, &lines, bytes_max).err().map(|error| error.to_string());
                    if let Some(error) = audit.on_written(lines.len(), error) {
                        tracing::error!(file = %path.display(), %error, "failed to write the audit log");
                    }
                }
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

/// Opens the file each time, so that another program may move it away.
fn append(path: &Path, lines: &[String], bytes_max: u64) -> io::Result<()> {
    let len = std::fs::metadata(path)
        .ok()
        .filter(|metadata| metadata.is_file())
        .map_or(0, |metadata| metadata.len());
    let mut last = [b'\n'];
    if len >= bytes_max.max(1) {
        std::fs::rename(path, PathBuf::from(format!("{}.1", path.display())))?;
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
            append(file.path(), &[line.to_owned()], 100).unwrap();
        }
        assert_eq!(std::fs::read_to_string(file.path()).unwrap(), "to\nfirst\nsecond\n");
    }
}
