//! Runs programs of the system (`ip`, `mount`, …) with a time limit.

use std::process::{Command, Output, Stdio};

/// The time limit in seconds, as an argument of `timeout`.
const SECONDS_MAX: &str = "20";

/// Runs a program and returns its output.
///
/// # Errors
/// If the program is missing or fails, with its error output.
pub fn run(program: &str, arguments: &[&str]) -> Result<String, String> {
    let output = output(program, arguments)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(format!("{program} {}: {} ({})", arguments.join(" "), text.trim(), output.status))
}

/// Runs a program that must succeed, and returns its output.
///
/// # Panics
/// If it fails.
#[track_caller]
pub fn must(program: &str, arguments: &[&str]) -> String {
    run(program, arguments).unwrap_or_else(|error| panic!("{error}"))
}

/// Whether a program is installed.
pub fn is_there(program: &str) -> bool {
    run("sh", &["-c", &format!("command -v {program}")]).is_ok()
}

fn output(program: &str, arguments: &[&str]) -> Result<Output, String> {
    let mut command = Command::new("timeout");
    command.args(["-k", "2", SECONDS_MAX, program]).args(arguments).stdin(Stdio::null());
    command.output().map_err(|error| format!("timeout {program}: {error}"))
}
