//! An object store that stops, is slow, or restarts. Half of the time, a leader is killed meanwhile.

use std::time::Duration;

use rand::RngExt;
use rustix::process::Signal;

use crate::bed::fault::Fault;
use crate::bed::faults::context::FaultContext;
use crate::bed::faults::processes::start_all;
use crate::clock::sleep;

/// A slow store runs for a twentieth of each period.
const PERIOD: Duration = Duration::from_millis(400);
const SLOW_PERIODS: u32 = 10;

pub(super) fn inject(fault: Fault, fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let store = fault_context.cluster.store();
    match fault {
        Fault::RestartStore => store.kill(),
        _ => store.signal(Signal::STOP),
    }
    for _ in (0..SLOW_PERIODS).filter(|_| fault == Fault::SlowStore) {
        store.signal(Signal::CONT);
        sleep(PERIOD / 20);
        store.signal(Signal::STOP);
        sleep(PERIOD - PERIOD / 20);
    }
    if fault_context.random.random() {
        return Ok("all brokers run".to_owned());
    }
    fault_context.cluster.host(fault_context.victim).kill()?;
    Ok(format!("broker {} is killed", fault_context.victim))
}

/// The broker must start without the store.
pub(super) fn heal(fault: Fault, fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    start_all(fault_context)?;
    match fault {
        Fault::RestartStore => fault_context.cluster.store().restart(),
        _ => fault_context.cluster.store().signal(Signal::CONT),
    }
    Ok(String::new())
}
