//! The sandbox of a bed: its own namespaces for processes, mounts and the network.
//!
//! The bed runs itself again with `unshare`, as the first process of a process namespace.
//! Everything that it starts, mounts or connects belongs to these namespaces. The kernel therefore
//! removes all of it when the bed ends: normally, by a panic, by Ctrl-C, or by SIGKILL. The bed
//! never changes the network and the mounts of the machine itself.

use std::os::unix::process::CommandExt;
use std::process::{Command, exit};

use rustix::process::getuid;

use crate::bed::tool::{is_there, run};
use crate::runtime::block_on;
use crate::spawn;

/// This variable is set for the process in the sandbox.
const INSIDE: &str = "VARVE_BED_INSIDE";
/// The programs that the bed requires.
const PROGRAMS: [&str; 9] =
    ["unshare", "nsenter", "ip", "ss", "mount", "umount", "mkfs.ext4", "e2fsck", "perl"];
/// The exit code after Ctrl-C.
const INTERRUPTED: i32 = 130;

/// Whether this process runs in the sandbox.
pub fn is_inside() -> bool {
    std::env::var_os(INSIDE).is_some()
}

/// Checks whether this machine supports the sandbox.
///
/// # Errors
/// What is missing.
pub fn probe() -> Result<(), String> {
    if !getuid().is_root() {
        return Err("network namespaces and mounts need root".to_owned());
    }
    let missing: Vec<_> = PROGRAMS.into_iter().filter(|program| !is_there(program)).collect();
    if !missing.is_empty() {
        return Err(format!("not installed: {}", missing.join(", ")));
    }
    run("unshare", &["--mount", "--pid", "--net", "--fork", "--mount-proc", "ip", "link", "show"])
        .map_err(|error| format!("namespaces cannot be made: {error}"))?;
    Ok(())
}

/// Replaces this process by the same program in the sandbox.
///
/// # Errors
/// Returns only if the program cannot be run.
pub fn enter() -> std::io::Error {
    let itself = match std::env::current_exe() {
        Ok(path) => path,
        Err(error) => return error,
    };
    // The broker binary is found, and built if necessary, while the machine's network is available.
    let broker = crate::process::binary();
    Command::new("unshare")
        .args(["--mount", "--pid", "--net", "--fork", "--kill-child=KILL", "--mount-proc"])
        .arg(itself)
        .args(std::env::args_os().skip(1))
        .env(INSIDE, "1")
        .env("VARVE_BIN", broker)
        .exec()
}

/// Prepares the sandbox from the inside. Names of network namespaces become private, and Ctrl-C ends
/// the bed, which is not the default for the first process of a namespace.
///
/// # Panics
/// If a system call or command fails.
pub fn set_up() {
    spawn::thread("signals", || {
        block_on(async {
            use tokio::signal::unix::{SignalKind, signal};
            let mut terminate =
                signal(SignalKind::terminate()).expect("signals can be listened to");
            tokio::select! {
                _ = tokio::signal::ctrl_c() => {}
                _ = terminate.recv() => {}
            }
            eprintln!("interrupted: everything that the bed started ends with it");
            exit(INTERRUPTED);
        });
    });
    std::fs::create_dir_all("/run/netns").expect("/run can be written to");
    crate::bed::tool::must("mount", &["-t", "tmpfs", "bed", "/run/netns"]);
    crate::bed::tool::must("ip", &["link", "set", "lo", "up"]);
}
