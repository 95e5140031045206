//! Processor time and memory of processes, from /proc.

use std::ffi::OsStr;
use std::fs;
use std::process::Command;

use crate::Failure;

#[derive(Clone, Copy)]
pub struct Process {
    pub id: u32,
}

/// The processes of all brokers.
pub struct Processes(pub Vec<Process>);

impl Processes {
    /// The user and system time of all processes, in seconds.
    ///
    /// # Errors
    /// One of them does not run.
    pub fn cpu_seconds(&self) -> Result<f64, Failure> {
        self.0.iter().map(|process| process.cpu_seconds()).sum()
    }

    /// How often the kernel has switched from a thread of these processes to another thread.
    /// Threads that have ended do not count.
    ///
    /// # Errors
    /// One of them does not run.
    pub fn thread_switches(&self) -> Result<u64, Failure> {
        self.0.iter().map(|process| process.thread_switches()).sum()
    }

    /// The resident memory of all processes in MiB: the total, and the anonymous part.
    ///
    /// # Errors
    /// One of them does not run.
    pub fn resident_mib(&self) -> Result<(f64, f64), Failure> {
        let mut sum = (0.0, 0.0);
        for process in &self.0 {
            let (resident, anonymous) = process.resident_mib()?;
            sum = (sum.0 + resident, sum.1 + anonymous);
        }
        Ok(sum)
    }
}

/// Clock ticks per second of the times in /proc. Linux uses this value for user space on all
/// architectures that varve supports.
const TICKS_PER_SECOND: f64 = 100.0;

impl Process {
    /// The user and system time of the process, in seconds.
    fn cpu_seconds(self) -> Result<f64, Failure> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.id))?;
        let after_name = stat.rsplit_once(')').ok_or("no name in /proc/PID/stat")?.1;
        let mut fields = after_name.split_whitespace().skip(11);
        let mut ticks = || -> Result<f64, Failure> {
            Ok(fields.next().ok_or("short /proc/PID/stat")?.parse::<f64>()?)
        };
        Ok((ticks()? + ticks()?) / TICKS_PER_SECOND)
    }

    fn thread_switches(self) -> Result<u64, Failure> {
        let mut count = 0;
        for thread in fs::read_dir(format!("/proc/{}/task", self.id))? {
            // A thread may end in the meantime.
            if let Ok(status) = fs::read_to_string(thread?.path().join("status")) {
                count += thread_switches(&status);
            }
        }
        Ok(count)
    }

    /// The resident memory in MiB: the total, and the anonymous part.
    fn resident_mib(self) -> Result<(f64, f64), Failure> {
        Ok((self.memory_mib("VmRSS:")?, self.memory_mib("RssAnon:")?))
    }

    /// The most resident memory that the process has had, in MiB.
    ///
    /// # Errors
    /// The process does not run.
    pub fn peak_resident_mib(self) -> Result<f64, Failure> {
        self.memory_mib("VmHWM:")
    }

    fn memory_mib(self, key: &str) -> Result<f64, Failure> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.id))?;
        let line = status.lines().find(|line| line.starts_with(key));
        let kib = line.and_then(|line| line.split_whitespace().nth(1));
        Ok(kib.ok_or(format!("no {key} in /proc/PID/status"))?.parse::<f64>()? / 1024.0)
    }
}

/// The voluntary and involuntary switches in a `status` file of /proc.
fn thread_switches(status: &str) -> u64 {
    let lines = status.lines().filter_map(|line| line.split_once("voluntary_ctxt_switches:"));
    lines.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
}

/// A command that is killed when this program ends, even if a signal ends this program.
///
/// Only the main thread may start it, because the kernel kills it when the thread that started it
/// ends.
pub fn child_command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).arg(program);
    command
}

/// Sends a signal with the `kill` command.
pub(super) fn send_signal(signal: &str, id: u32) -> Result<(), Failure> {
    Command::new("kill").args([&format!("-{signal}"), &id.to_string()]).status()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::thread_switches;

    #[test]
    fn both_kinds_of_switches_count() {
        let status = "Threads:\t4\nvoluntary_ctxt_switches:\t150\nnonvoluntary_ctxt_switches:\t7\n";
        assert_eq!(thread_switches(status), 157);
    }
}
