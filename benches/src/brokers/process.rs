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

    /// The part of [`Self::cpu_seconds`] that the JIT compiler threads of JVMs have used.
    ///
    /// # Errors
    /// One of them does not run.
    pub fn compiler_seconds(&self) -> Result<f64, Failure> {
        let mut seconds = 0.0;
        for process in &self.0 {
            seconds += compiler_seconds(&process.thread_files("stat")?);
        }
        Ok(seconds)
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
        Ok(cpu_seconds(&stat).ok_or("failed to parse /proc/PID/stat")?)
    }

    fn thread_switches(self) -> Result<u64, Failure> {
        Ok(self.thread_files("status")?.iter().map(|status| thread_switches(status)).sum())
    }

    /// The content of the file `name` in /proc, for each thread.
    fn thread_files(self, name: &str) -> Result<Vec<String>, Failure> {
        let mut files = Vec::new();
        for thread in fs::read_dir(format!("/proc/{}/task", self.id))? {
            // A thread may end in the meantime.
            files.extend(fs::read_to_string(thread?.path().join(name)).ok());
        }
        Ok(files)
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

/// The user and system time in a `stat` file of /proc.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<f64>().ok();
    Some((ticks()? + ticks()?) / TICKS_PER_SECOND)
}

/// The time of HotSpot's compiler threads in these `stat` files.
fn compiler_seconds(stats: &[String]) -> f64 {
    stats.iter().filter(|stat| stat.contains("Compiler")).filter_map(|stat| cpu_seconds(stat)).sum()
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
    use super::*;

    #[test]
    fn only_compiler_threads_count_as_compiler_time() {
        let stats = ["C1 CompilerThre", "C2 CompilerThre", "GC (Thread) 0"]
            .map(|name| format!("9 ({name}) S 1 9 9 0 -1 64 7 0 0 0 125 25 3 4 20 0"));
        assert_eq!(cpu_seconds(&stats[2]), Some(1.5));
        assert_eq!(compiler_seconds(&stats), 3.0);
    }

    #[test]
    fn both_kinds_of_switches_count() {
        let status = "Threads:\t4\nvoluntary_ctxt_switches:\t150\nnonvoluntary_ctxt_switches:\t7\n";
        assert_eq!(thread_switches(status), 157);
    }
}
