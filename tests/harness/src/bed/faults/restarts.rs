//! Brokers that restart with other settings or other addresses.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use crate::bed::faults::context::FaultContext;
use crate::bed::faults::processes::{START_LIMIT, start_all};
use crate::bed::faults::storage::cut_power;
use crate::bed::host::Settings;
use crate::clock::{now, sleep};

/// The maximum number of interrupted starts before one may succeed.
const INTERRUPTED_STARTS_MAX: u32 = 4;
/// A start is interrupted within this time. Recovery takes less, unless there is much to replay.
const INTERRUPTED_WITHIN_MS: u64 = 500;

/// Kills one broker or all of them, by SIGKILL or by a power cut. Each following start has other
/// settings, and is interrupted in the same way at a random moment.
pub(super) fn change_settings(fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let victims = if fault_context.random.random() {
        fault_context.cluster.numbers()
    } else {
        vec![fault_context.victim]
    };
    let loses_power: bool = fault_context.random.random();
    let starts = fault_context.random.random_range(1..=INTERRUPTED_STARTS_MAX);
    let mut moments = Vec::new();
    for _ in 0..starts {
        stop(fault_context, &victims, loses_power)?;
        for &victim in &victims {
            let host = fault_context.cluster.host(victim);
            host.configure(draw(host.settings(), fault_context.random));
            host.start(&[]);
        }
        let moment_ms = fault_context.random.random_range(0..INTERRUPTED_WITHIN_MS);
        sleep(Duration::from_millis(moment_ms));
        moments.push(moment_ms);
    }
    stop(fault_context, &victims, loses_power)?;
    let how = if loses_power { "power cuts" } else { "kills" };
    Ok(format!("brokers {victims:?}, {how} {moments:?} ms into starts with other settings"))
}

/// Ends all brokers and starts each with another address for its peers. No broker then knows a
/// current address of another one.
pub(super) fn change_addresses(fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let in_order: bool = fault_context.random.random();
    let all = fault_context.cluster.numbers();
    for &number in &all {
        let host = fault_context.cluster.host(number);
        if in_order { host.terminate().map(|_| ())? } else { host.kill()? }
    }
    for &number in &all {
        let host = fault_context.cluster.host(number);
        let settings = host.settings();
        host.configure(Settings { internal_port: settings.internal_port + 1, ..settings });
    }
    Ok(if in_order { "after SIGTERM" } else { "after SIGKILL" }.to_owned())
}

/// Starts the brokers and returns how long they took to be in sync.
pub(super) fn heal(fault_context: &mut FaultContext<'_>) -> Result<String, String> {
    let begun = now();
    start_all(fault_context)?;
    fault_context.cluster.wait_until_in_sync(START_LIMIT)?;
    Ok(format!("; in sync {:.1?} after the start", now() - begun))
}

fn stop(
    fault_context: &mut FaultContext<'_>,
    victims: &[u8],
    loses_power: bool,
) -> Result<(), String> {
    if loses_power {
        return cut_power(fault_context, victims);
    }
    victims.iter().try_for_each(|victim| fault_context.cluster.host(*victim).kill())
}

fn draw(settings: Settings, random: &mut StdRng) -> Settings {
    Settings {
        journal_mib: [1, 2, 4, 16][random.random_range(0..4)],
        journal_append_kib_max: [0, 1, 64][random.random_range(0..3)],
        ..settings
    }
}
