//! Delays the syncs of one broker with `strace`, which also slows its other system calls a little.

use std::process::{Child, Stdio};

use crate::Failure;
use crate::brokers::{Process, child_command};

const DELAY_US: u32 = 500_000;

/// The running `strace`.
pub(crate) struct SlowDisk(Child);

impl SlowDisk {
    pub(crate) fn start(broker: Process) -> Result<SlowDisk, Failure> {
        let mut strace = child_command("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-p", &broker.id.to_string()]);
        strace.args(["-e", "trace=fsync,fdatasync"]);
        strace.args(["-e", &format!("inject=fsync,fdatasync:delay_exit={DELAY_US}")]);
        Ok(SlowDisk(strace.stdin(Stdio::null()).spawn()?))
    }

    /// Fails if the disk has not been slow until now.
    pub(crate) fn end(mut self) -> Result<(), Failure> {
        if self.0.try_wait()?.is_some() {
            return Err("the test slow-disk needs strace, and the right to trace a broker".into());
        }
        self.0.kill()?;
        self.0.wait()?;
        Ok(())
    }
}
