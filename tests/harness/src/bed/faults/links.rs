//! Faults of links (no traffic, low bandwidth, delay), and connections that are closed.

use std::time::Duration;

use rand::RngExt;

use crate::bed::fault::Fault;
use crate::bed::faults::context::FaultContext;
use crate::bed::network::{CLIENTS, EXTERNAL_CLIENTS};
use crate::clock::{now, sleep};

pub(super) fn inject(
    fault: Fault,
    fault_context: &mut FaultContext<'_>,
    hold_ms: u64,
) -> Result<String, String> {
    let victim = fault_context.victim;
    match fault {
        Fault::Isolate | Fault::IsolateFromBrokers => {
            for other in fault_context.others(fault == Fault::Isolate) {
                cut_both_ways(fault_context, victim, other);
            }
            Ok(format!("broker {victim}"))
        }
        Fault::IsolateFromClients => {
            for other in [CLIENTS, EXTERNAL_CLIENTS] {
                cut_both_ways(fault_context, victim, other);
            }
            Ok(format!("broker {victim}"))
        }
        Fault::OneWay => {
            let (blocks_incoming, with_clients) =
                (fault_context.random.random(), fault_context.random.random());
            for other in fault_context.others(with_clients) {
                let (from, to) = if blocks_incoming { (other, victim) } else { (victim, other) };
                fault_context.network.cut(from, to);
            }
            let what = if blocks_incoming { "receives from" } else { "sends to" };
            let whom = if with_clients { "nobody" } else { "no other broker" };
            Ok(format!("broker {victim} {what} {whom}"))
        }
        Fault::PartitionPair => {
            let others = fault_context.others(false);
            let other = others[fault_context.random.random_range(0..others.len())];
            cut_both_ways(fault_context, victim, other);
            Ok(format!("brokers {victim} and {other}"))
        }
        Fault::Reset => {
            let until = now() + Duration::from_millis(hold_ms);
            let mut times = 0;
            while now() < until {
                fault_context.network.reset_connections(victim)?;
                times += 1;
                sleep(Duration::from_millis(fault_context.random.random_range(20..400)));
            }
            Ok(format!("broker {victim}, {times} times"))
        }
        Fault::SlowLink => {
            let rate = ["128kbit", "256kbit", "1mbit"][fault_context.random.random_range(0..3)];
            fault_context.network.slow_down(victim, rate, 400)?;
            Ok(format!("broker {victim} sends {rate}/s"))
        }
        Fault::DelayedLink => {
            let delay_ms = fault_context.random.random_range(20..300);
            fault_context.network.delay(victim, delay_ms)?;
            Ok(format!("broker {victim} by {delay_ms} ms"))
        }
        Fault::LossyLink => {
            let percent = fault_context.random.random_range(5..35);
            fault_context.network.set_packet_loss(victim, percent)?;
            Ok(format!("broker {victim} loses {percent} % of what is sent to it"))
        }
        _ => unreachable!("{fault:?} is no fault of links"),
    }
}

fn cut_both_ways(fault_context: &FaultContext<'_>, one: u8, other: u8) {
    fault_context.network.cut(one, other);
    fault_context.network.cut(other, one);
}
