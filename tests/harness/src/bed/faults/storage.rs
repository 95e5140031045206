//! Disks that are full, slow, without power, or broken.

use std::fs;
use std::path::PathBuf;

use rand::RngExt;

use crate::bed::fault::Fault;
use crate::bed::faults::context::FaultContext;
use crate::bed::faults::processes::start_all;

/// The control groups by which the kernel limits writes to a device.
const LIMITS: &str = "/sys/fs/cgroup/blkio";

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
            let note = if ended { "; it ended by itself" } else { "; it went on" };
            start_all(fault_context).map(|()| note.to_owned())
        }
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
