//! Delays all packets of the loopback, also on kernels without netem. The process must have its own
//! network namespace.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

use nfq::{Queue, Verdict};

use super::run_program;
use crate::Failure;

const PACKETS_MAX: u32 = 65_536;
/// While packets wait, new ones are noticed this much later at most.
const POLL_INTERVAL: Duration = Duration::from_micros(100);

/// Starts the loopback. A thread delays its packets until the process ends.
pub(super) fn start(round_trip: Duration) -> Result<(), Failure> {
    run_program("ip link set lo up")?;
    if round_trip.is_zero() {
        return Ok(());
    }
    let mut queue = Queue::open()?;
    queue.bind(0)?;
    queue.set_copy_range(0, 0)?;
    queue.set_queue_max_len(0, PACKETS_MAX)?;
    queue.set_recv_gso(0, true)?;
    run_program("iptables-legacy -A OUTPUT -o lo -j NFQUEUE")?;
    std::thread::spawn(move || {
        let Err(error) = delay(queue, round_trip / 2);
        eprintln!("failed to delay packets: {error}");
        std::process::exit(1);
    });
    Ok(())
}

fn delay(mut queue: Queue, delay: Duration) -> io::Result<std::convert::Infallible> {
    super::make_thread_punctual()?;
    let mut waiting = VecDeque::new();
    loop {
        queue.set_nonblocking(!waiting.is_empty());
        match queue.recv() {
            Ok(packet) => waiting.push_back((Instant::now() + delay, packet)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                let left = waiting[0].0.saturating_duration_since(Instant::now());
                std::thread::sleep(left.min(POLL_INTERVAL));
            }
            Err(error) => return Err(error),
        }
        while let Some((_, mut packet)) = waiting.pop_front_if(|(due, _)| *due <= Instant::now()) {
            packet.set_verdict(Verdict::Accept);
            queue.verdict(packet)?;
        }
    }
}
