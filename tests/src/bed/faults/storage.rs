//! Disks that are full, slow, without power, broken, corrupt or new.

use std::fs;
use std::path::PathBuf;

use rand::RngExt;

use crate::bed::disk::flip_bits;
use crate::bed::fault::Fault;
use crate::bed::faults::context::FaultContext;
use crate::bed::faults::processes::{START_LIMIT, start_all};

/// The control groups by which the kernel limits writes to a device.
const LIMITS: &str = "/sys/fs/cgroup/blkio";
/// The position in a segment where the records start (FORMAT.md).
const RECORDS_AT: u64 = 4_096;

/// Checks whether this machine can slow down disks.
pub(super) fn probe_slow_disk() -> Result<(), String> {
    let limit = PathBuf::from(LIMITS).join("blkio.throttle.write_iops_device");
    if limit.exists() {
        return Ok(());
    }
    Err("there is no control group that limits writes (blkio of version 1)".to_owned())
}

pub(super) fn inject(fault: Fault, fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let victim = fault_context.victim;
    match fault {
        Fault::FullDisk => fault_context.cluster.host(victim).disk().fill()?,
        Fault::SlowDisk => return slow_down(fault_context),
        Fault::PowerCut => cut_power(fault_context, &[victim])?,
        Fault::PowerCutAll => {
            let all = fault_context.cluster.numbers();
            cut_power(fault_context, &all)?;
            return Ok("all brokers".to_owned());
        }
        Fault::WritebackError => {
            fault_context.cluster.host(victim).disk().exhaust_device_space()?
        }
        Fault::Corruption => {
            let is_in_order: bool = fault_context.random.random();
            let host = fault_context.cluster.host(victim);
            if is_in_order {
                host.terminate().map(|_| ())?
            } else {
                host.kill()?
            }
            return corrupt_segment(fault_context);
        }
        Fault::NewDisk => {
            let host = fault_context.cluster.host(victim);
            host.kill()?;
            host.disk().replace();
        }
        _ => unreachable!("{fault:?} is no fault of storage"),
    }
    Ok(format!("broker {victim}"))
}

pub(super) fn heal(fault: Fault, fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    match fault {
        Fault::FullDisk => {
            fault_context.cluster.host(fault_context.victim).disk().empty();
            Ok(String::new())
        }
        Fault::SlowDisk => speed_up(fault_context).map(|()| String::new()),
        Fault::WritebackError => {
            let host = fault_context.cluster.host(fault_context.victim);
            // The broker may have noticed and ended, or it may continue without its disk. Both are
            // correct as long as no data is lost.
            let ended = host.kill().is_err();
            host.disk().restore_device_space();
            host.disk().unmount();
            host.disk().check();
            host.disk().mount();
            let note = if ended { "it ended by itself" } else { "it went on" };
            Ok(format!("{note}{}", start_or_replace(fault_context)?))
        }
        Fault::Corruption => start_or_replace(fault_context),
        _ => start_all(fault_context).map(|()| String::new()),
    }
}

/// Cuts the power of whole machines. It freezes the processes first. Otherwise, an `fdatasync` that
/// overlaps the shutdown of ext4 often returns success although its data is lost. In a real power
/// failure, no process survives to see that.
pub(super) fn cut_power(
    fault_context: &mut FaultContext<'_>,
    victims: &[u8],
) -> Result<(), String> {
    for victim in victims {
        fault_context.cluster.host(*victim).freeze();
    }
    for victim in victims {
        fault_context.cluster.host(*victim).disk().cut_power()?;
    }
    for victim in victims {
        // The broker may have ended by itself before.
        let _ = fault_context.cluster.host(*victim).kill();
    }
    for victim in victims {
        fault_context.cluster.host(*victim).disk().unmount();
        fault_context.cluster.host(*victim).disk().mount();
    }
    Ok(())
}

/// Flips bits in a segment that has records.
fn corrupt_segment(fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let victim = fault_context.victim;
    let mut found: Vec<(PathBuf, u64)> = Vec::new();
    let partitions = fault_context.cluster.host(victim).data().join("p");
    let folders = fs::read_dir(&partitions).map_err(|error| error.to_string())?;
    for folder in folders.flatten() {
        for file in fs::read_dir(folder.path()).map_err(|error| error.to_string())?.flatten() {
            let path = file.path();
            if path.extension().is_some_and(|extension| extension == "log") {
                let bytes = fs::read(&path).map_err(|error| error.to_string())?;
                let end = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) as u64;
                if end > RECORDS_AT {
                    found.push((path, end));
                }
            }
        }
    }
    found.sort();
    if found.is_empty() {
        return Err("there is no segment with records".to_owned());
    }
    let (path, end) = &found[fault_context.random.random_range(0..found.len())];
    let position = fault_context.random.random_range(RECORDS_AT..*end);
    let mask = 1 << fault_context.random.random_range(0..8);
    flip_bits(path, position, mask).map_err(|error| error.to_string())?;
    let shown = path.strip_prefix(&partitions).unwrap_or(path).display().to_string();
    Ok(format!("broker {victim}, {shown} at {position} of {end}"))
}

/// Starts a broker. If it refuses its disk, which is correct after some faults, it gets a new one.
/// Returns what happened.
fn start_or_replace(fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let host = fault_context.cluster.host(fault_context.victim);
    host.start(&[]);
    let Err(refusal) = host.wait_serving(START_LIMIT) else { return Ok(String::new()) };
    if host.process().is_some() {
        return Err(refusal);
    }
    host.disk().replace();
    host.start(&[]);
    host.wait_serving(START_LIMIT)?;
    let words = refusal.lines().find(|line| line.contains("rror")).unwrap_or(&refusal);
    Ok(format!("; it refused its disk and got a new one: {words}"))
}

/// The control group of a victim. Its name contains the process namespace of this sandbox, because
/// control groups are not in a namespace.
fn limits(victim: u8) -> PathBuf {
    let space = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    let space: String = space.to_string_lossy().chars().filter(char::is_ascii_digit).collect();
    PathBuf::from(LIMITS).join(format!("varve-bed-{space}-{victim}"))
}

fn slow_down(fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let victim = fault_context.victim;
    let writes = fault_context.random.random_range(5..40);
    let host = fault_context.cluster.host(victim);
    let folder = limits(victim);
    let write = |file: &str, text: String| {
        fs::write(folder.join(file), text).map_err(|error| format!("{file}: {error}"))
    };
    fs::create_dir_all(&folder).map_err(|error| error.to_string())?;
    write("blkio.throttle.write_iops_device", format!("{} {writes}", host.disk().device()?))?;
    let process = host.process().ok_or("its broker does not run")?;
    write("cgroup.procs", process.to_string())?;
    Ok(format!("broker {victim} writes {writes} times a second"))
}

fn speed_up(fault_context: &mut FaultContext<'_>) -> Result<(), String> {
    let victim = fault_context.victim;
    let folder = limits(victim);
    let host = fault_context.cluster.host(victim);
    let device = host.disk().device()?;
    // Removing the limit releases the writes that wait for it.
    fs::write(folder.join("blkio.throttle.write_iops_device"), format!("{device} 0"))
        .map_err(|error| error.to_string())?;
    if let Some(process) = host.process() {
        fs::write(PathBuf::from(LIMITS).join("cgroup.procs"), process.to_string())
            .map_err(|error| error.to_string())?;
    }
    // Ignore an error: the group may not be empty yet, and has no effect if it remains.
    let _ = fs::remove_dir(&folder);
    Ok(())
}
