//! Checks whether the machine supports a fault, injects it, and repairs it. There is one file for
//! each part of a machine that can fail.

mod clock;
mod context;
mod damage;
mod files;
mod links;
mod processes;
mod restarts;
mod storage;
mod store;

pub(super) use context::FaultContext;

use crate::bed::cluster::heal_network;
use crate::bed::fault::Fault;
use crate::bed::network;
use crate::bed::tool::{is_there, run};

/// Checks whether this machine supports the fault. Call it in the sandbox, after the network
/// exists.
///
/// # Errors
/// What is missing.
pub(super) fn probe(fault: Fault) -> Result<(), String> {
    match fault {
        Fault::Reset => need("ss"),
        Fault::SlowLink => within(
            &["tc", "qdisc", "add", "dev", "lo", "root", "tbf", "rate"],
            &["1mbit", "burst", "8kb", "latency", "50ms"],
        ),
        Fault::DelayedLink => {
            within(&["tc", "qdisc", "add", "dev", "lo", "root", "netem", "delay", "1ms"], &[])
        }
        Fault::LossyLink => {
            need("nft")?;
            within(&["nft", "add", "table", "inet", "probe"], &[])
        }
        Fault::ReadError => need("strace"),
        Fault::FullDisk => need("fallocate"),
        Fault::SlowDisk => storage::probe_slow_disk(),
        Fault::ClockJump => clock::probe().map(|_| ()),
        _ => Ok(()),
    }
}

/// Injects a fault and returns what exactly was done. Faults that repeat an action, such as closing
/// connections, last `hold_ms` and then return.
///
/// # Errors
/// If a step did not have the expected result.
pub(super) fn inject(
    fault: Fault,
    fault_context: &mut FaultContext<'_>,
    hold_ms: u64,
) -> Result<String, String> {
    match fault {
        Fault::Kill | Fault::KillAll | Fault::Pause | Fault::Stop | Fault::Rolling => {
            processes::inject(fault, fault_context)
        }
        Fault::Isolate
        | Fault::IsolateFromBrokers
        | Fault::IsolateFromClients
        | Fault::OneWay
        | Fault::PartitionPair
        | Fault::Reset
        | Fault::SlowLink
        | Fault::DelayedLink
        | Fault::LossyLink => links::inject(fault, fault_context, hold_ms),
        Fault::FullDisk
        | Fault::SlowDisk
        | Fault::PowerCut
        | Fault::PowerCutAll
        | Fault::WritebackError => storage::inject(fault, fault_context),
        Fault::Corruption | Fault::ReadError | Fault::NewDisk | Fault::OldCopy => {
            damage::inject(fault, fault_context)
        }
        Fault::StopStore | Fault::SlowStore | Fault::RestartStore => {
            store::inject(fault, fault_context)
        }
        Fault::ClockJump => clock::inject(fault_context),
        Fault::NewSettings => restarts::change_settings(fault_context),
        Fault::NewAddresses => restarts::change_addresses(fault_context),
    }
}

/// Repairs what [`inject`] did and waits until all brokers serve. Returns remarks for the report.
///
/// # Errors
/// If a step did not have the expected result.
pub(super) fn heal(fault: Fault, fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    match fault {
        Fault::Kill | Fault::KillAll | Fault::Pause | Fault::Stop | Fault::Rolling => {
            processes::heal(fault, fault_context).map(|()| String::new())
        }
        Fault::FullDisk
        | Fault::SlowDisk
        | Fault::PowerCut
        | Fault::PowerCutAll
        | Fault::WritebackError => storage::heal(fault, fault_context),
        Fault::StopStore | Fault::SlowStore | Fault::RestartStore => {
            store::heal(fault, fault_context)
        }
        Fault::ClockJump => clock::heal(fault_context).map(|()| String::new()),
        Fault::NewSettings | Fault::NewAddresses => restarts::heal(fault_context),
        _ => {
            heal_network(fault_context.network);
            Ok(String::new())
        }
    }
}

fn need(program: &str) -> Result<(), String> {
    if is_there(program) { Ok(()) } else { Err(format!("{program} is not installed")) }
}

/// Tries a command in the network namespace of the external clients, and undoes it.
fn within(command: &[&str], rest: &[&str]) -> Result<(), String> {
    let [program, space] = network::namespace_command(network::EXTERNAL_CLIENTS);
    let result = run(&program, &[&[space.as_str()], command, rest].concat());
    let _ = run(&program, &[&space, "tc", "qdisc", "del", "dev", "lo", "root"]);
    let _ = run(&program, &[&space, "nft", "delete", "table", "inet", "probe"]);
    result.map(|_| ())
}
