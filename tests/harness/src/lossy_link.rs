//! A loopback that loses packets, for all transports. This process must run in its own network
//! namespace, whose loopback is changed.

use std::io;
use std::process::Command;

/// The maximum packet size, as on an Ethernet.
const PACKET_BYTES: u32 = 1_500;
const MILLION: u32 = 1_000_000;

/// Starts the loopback with single packets of at most 1,500 bytes, and drops `loss_ppm` of a
/// million packets at random.
///
/// # Errors
/// If the system does not allow it, or `ip` or `nft` is missing.
pub fn make(loss_ppm: u32) -> io::Result<()> {
    run("ip", &format!("link set lo up mtu {PACKET_BYTES}"))?;
    // Otherwise, the system would combine packets into pieces of 64 KiB, and each loss would drop a
    // whole piece.
    run("ip", "link set lo gso_max_segs 1")?;
    run("nft", "add table ip lossy")?;
    run("nft", "add chain ip lossy input { type filter hook input priority 0 ; }")?;
    if loss_ppm > 0 {
        let rule = format!("numgen random mod {MILLION} < {loss_ppm} counter drop");
        run("nft", &format!("add rule ip lossy input {rule}"))?;
    }
    Ok(())
}

fn run(program: &str, arguments: &str) -> io::Result<()> {
    let output = Command::new(program).args(arguments.split(' ')).output();
    let output = output.map_err(|error| io::Error::other(format!("{program}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    let reported = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("{program} {arguments}: {}", reported.trim())))
}
