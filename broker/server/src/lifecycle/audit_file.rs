//! Writes the audit log on a thread of its own, so that a slow disk delays no request.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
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
        let ((stop, stopped), (ending, ended)) = (channel(), channel());
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            let (_ending, mut has_failed) = (ending, false);
            loop {
                let is_last = stopped.recv_timeout(WRITE_INTERVAL) != Err(RecvTimeoutError::Timeout);
                let lines = audit.take_lines();
                if !lines.is_empty() {
                    let appended = append(&path, &lines, bytes_max).inspect_err(|_| audit.on_dropped(lines.len()));
                    if let Some(error) = appended.as_ref().err().filter(|_| !has_failed) {
                        tracing::error!(file = %path.display(), %error, "failed to write the audit log");
                    }
                    has_failed = appended.is_err();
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
    if std::fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() >= bytes_max) {
        std::fs::rename(path, PathBuf::from(format!("{}.1", path.display())))?;
    }
    path.parent()
        .map_or(Ok(()), |parent| DirBuilder::new().recursive(true).mode(0o700).create(parent))?;
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    file.write_all(format!("{}\n", lines.join("\n")).as_bytes())
}
