//! Processes that are killed, paused or shut down.

use std::time::Duration;

use rustix::process::Signal;

use crate::bed::fault::Fault;
use crate::bed::faults::context::FaultContext;

/// How long a broker may take until it serves again.
pub(super) const START_LIMIT: Duration = Duration::from_secs(60);
/// How long it may take until all replicas are in sync between two steps of a rolling restart.
const IN_SYNC_LIMIT: Duration = Duration::from_secs(60);

pub(super) fn inject(fault: Fault, fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let victim = fault_context.victim;
    match fault {
        Fault::Kill => fault_context.cluster.host(victim).kill()?,
        Fault::KillAll => {
            for host in fault_context.cluster.hosts() {
                host.signal(Signal::KILL);
            }
            for host in fault_context.cluster.hosts() {
                host.kill()?;
            }
        }
        Fault::Pause => fault_context.cluster.host(victim).signal(Signal::STOP),
        Fault::Stop => {
            let took = fault_context.cluster.host(victim).terminate()?;
            return Ok(format!("broker {victim} ended in {took:.0?}"));
        }
        Fault::Rolling => {
            for number in fault_context.cluster.numbers() {
                fault_context.cluster.host(number).terminate()?;
                fault_context.cluster.host(number).start(&[]);
                fault_context.cluster.host(number).wait_serving(START_LIMIT)?;
                fault_context.cluster.wait_until_in_sync(IN_SYNC_LIMIT)?;
            }
        }
        _ => unreachable!("{fault:?} is no fault of processes"),
    }
    Ok(format!("broker {victim}"))
}

pub(super) fn heal(fault: Fault, fault_context: &mut FaultContext<'_>) -> Result<(), String> {
    match fault {
        Fault::Pause => {
            fault_context.cluster.host(fault_context.victim).signal(Signal::CONT);
            Ok(())
        }
        _ => start_all(fault_context),
    }
}

/// Starts every broker that is not running, all at once, and waits until they serve.
pub(super) fn start_all(fault_context: &mut FaultContext<'_>) -> Result<(), String> {
    let mut started = Vec::new();
    for host in fault_context.cluster.hosts() {
        if host.process().is_none() {
            host.start(&[]);
            started.push(host.number());
        }
    }
    for number in started {
        fault_context.cluster.host(number).wait_serving(START_LIMIT)?;
    }
    Ok(())
}
