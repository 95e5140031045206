//! A loopback that loses packets, for all transports. This process must run in its own network
//! namespace, whose loopback is changed.

use varve_harness::bed::tool;

/// The maximum packet size, as on an Ethernet.
const PACKET_BYTES: u32 = 1_500;
const MILLION: u32 = 1_000_000;

/// Starts the loopback with single packets of at most 1,500 bytes, and drops `loss_ppm` of a
/// million packets at random.
///
/// # Errors
/// If the system does not allow it, or `ip` or `nft` is missing.
pub(crate) fn make(loss_ppm: u32) -> Result<(), String> {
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

fn run(program: &str, arguments: &str) -> Result<(), String> {
    tool::run(program, &arguments.split(' ').collect::<Vec<_>>()).map(drop)
}
