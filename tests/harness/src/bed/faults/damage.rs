//! Damage to the disk of one broker: an empty disk, an old copy, a damaged file, or read errors.
//! In half of the rounds, all brokers lose power first and return in a random order.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use rustix::process::{Pid, Signal, kill_process};

use crate::bed::fault::Fault;
use crate::bed::faults::context::FaultContext;
use crate::bed::faults::files::{choose_file, damage_file};
use crate::bed::faults::processes::START_LIMIT;
use crate::bed::faults::storage::cut_power;
use crate::bed::tool::run;
use crate::clock::{sleep, wait_for};
use crate::process::binary;

/// The longest time between the starts of two brokers.
const START_GAP_MS_MAX: u64 = 1_500;
/// How long reads fail after a broker has begun to serve. It checks its logs in this time.
const READ_ERRORS_LAST: Duration = Duration::from_secs(2);

/// Damages the disk and starts the brokers again. A broker with a damaged disk must always start.
pub(super) fn inject(fault: Fault, fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let victim = fault_context.victim;
    let host = fault_context.cluster.host(victim);
    let (data, backup) = (host.data(), host.backup());
    let copied = if fault == Fault::OldCopy { take_backup(fault_context)? } else { "" };
    let (mut order, stopped) = stop(fault_context)?;
    let (mut unreadable, mut is_recognisable) = (None, true);
    let damage = match fault {
        Fault::NewDisk => {
            fault_context.cluster.host(victim).disk().replace();
            "empty disk".to_owned()
        }
        Fault::OldCopy => {
            is_recognisable = fault_context.random.random();
            restore(&backup, &data, is_recognisable)?;
            format!("copy of the {copied} broker, marked: {is_recognisable}")
        }
        Fault::Corruption => damage_file(&data, fault_context.random)?,
        Fault::ReadError => {
            let path = choose_file(&data, fault_context.random)?;
            format!("EIO in {}", unreadable.insert(path).display())
        }
        _ => unreachable!("{fault:?} is no damage"),
    };
    order.shuffle(fault_context.random);
    let mut tracer = None;
    for (index, &number) in order.iter().enumerate() {
        // An old copy without the mark is safe only while a broker that knows better runs.
        let follows_victim = index == 1 && order[0] == victim;
        if is_recognisable || follows_victim {
            sleep(Duration::from_millis(fault_context.random.random_range(0..START_GAP_MS_MAX)));
        }
        let host = fault_context.cluster.host(number);
        host.spawn(&[]);
        if let (Some(path), Some(process), true) = (&unreadable, host.process(), number == victim) {
            tracer = Some(ReadErrors::inject(process, path)?);
        }
        host.begin();
    }
    for &number in &order {
        let host = fault_context.cluster.host(number);
        let Err(error) = host.wait_serving(START_LIMIT) else { continue };
        // The errors follow the name of a file, so they also affect the file that replaces it. A
        // broker cannot start on a disk that does not return what it has just written.
        if number != victim
            || tracer.take().is_none()
            || !error.contains("new files are unreadable")
        {
            return Err(error);
        }
        host.start(&[]);
        host.wait_serving(START_LIMIT)?;
    }
    if tracer.is_some() {
        sleep(READ_ERRORS_LAST);
    }
    Ok(format!("broker {victim} after {stopped}: {damage}; order of starts {order:?}"))
}

/// Stops the victim or all brokers. Returns them, and how they stopped.
fn stop(fault_context: &mut FaultContext<'_>) -> Result<(Vec<u8>, &'static str), String> {
    let victim = fault_context.victim;
    let (stopped, how) = match fault_context.random.random_range(0..6) {
        0 => (fault_context.cluster.host(victim).terminate().map(drop), "SIGTERM"),
        1 => (fault_context.cluster.host(victim).kill(), "SIGKILL"),
        2 => (cut_power(fault_context, &[victim]), "a power cut"),
        _ => {
            let all = fault_context.cluster.numbers();
            return cut_power(fault_context, &all).map(|()| (all, "a power cut of all"));
        }
    };
    stopped.map(|()| (vec![victim], how))
}

/// Copies the victim's data directory, and lets the clients write more records.
fn take_backup(fault_context: &mut FaultContext<'_>) -> Result<&'static str, String> {
    let is_running: bool = fault_context.random.random();
    let host = fault_context.cluster.host(fault_context.victim);
    // There may be no earlier backup.
    let _ = fs::remove_dir_all(host.backup());
    if is_running {
        // Files can disappear during the copy. Operators have such backups too.
        let _ = copy(&host.data(), &host.backup());
    } else {
        host.terminate()?;
        copy(&host.data(), &host.backup())?;
        host.start(&[]);
        host.wait_serving(START_LIMIT)?;
        fault_context.cluster.wait_until_in_sync(START_LIMIT)?;
    }
    sleep(Duration::from_millis(fault_context.random.random_range(300..2_000)));
    Ok(if is_running { "running" } else { "stopped" })
}

fn restore(backup: &Path, data: &Path, is_marked: bool) -> Result<(), String> {
    fs::remove_dir_all(data).map_err(|error| error.to_string())?;
    copy(backup, data)?;
    let (varve, data) = (binary().to_string_lossy(), data.to_string_lossy());
    if is_marked {
        run(&varve, &["storage", "mark-restored", &data])?;
    }
    run("sync", &["-f", &data]).map(drop)
}

fn copy(from: &Path, to: &Path) -> Result<(), String> {
    run("cp", &["-a", &from.to_string_lossy(), &to.to_string_lossy()]).map(drop)
}

/// Lets all reads of one file fail with EIO, until it is dropped.
struct ReadErrors(Child);

impl ReadErrors {
    fn inject(process: u32, path: &Path) -> Result<Self, String> {
        const CALLS: &str = "read,pread64,preadv,preadv2,sendfile";
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-p", &process.to_string(), "-P"]).arg(path);
        strace.args(["-e", &format!("trace={CALLS}"), "-e", &format!("inject={CALLS}:error=EIO")]);
        let spawned = strace.stdin(Stdio::null()).stderr(Stdio::null()).spawn();
        let tracer = Self(spawned.map_err(|error| format!("strace: {error}"))?);
        wait_for("strace to attach", START_LIMIT, || {
            let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
            (!status.contains("TracerPid:\t0\n")).then_some(())
        });
        Ok(tracer)
    }
}

impl Drop for ReadErrors {
    fn drop(&mut self) {
        // After SIGTERM, strace completes the call that it has changed. It may have ended before.
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}
