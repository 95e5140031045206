//! Runs all examples of the client, as processes that share one broker.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use varve_harness::clock::wait_for;
use varve_harness::process;

use crate::transports::{PLAINTEXT, start};

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../client/examples");
const CLIENT_GUIDE: &str = include_str!("../../../docs/tutorials/client.md");
/// The time limit for each step of an example.
const LIMIT: Duration = Duration::from_secs(60);

/// When an example exits.
#[derive(Clone, Copy, PartialEq)]
enum Exit {
    ByItself,
    OnCtrlC,
    /// It runs until it is killed.
    Never,
}

#[test]
fn all_examples_of_the_client_run() {
    let (folder, certificates, broker) = start(&[PLAINTEXT]);
    let address = broker.address().to_string();
    let address = address.as_str();
    let (certificate, key) = certificates.client();
    let files = [certificates.ca(), certificate, key].map(|file| file.display().to_string());
    let [ca, certificate, key] = files.each_ref().map(String::as_str);

    // Name, arguments, a part of the output.
    let examples: [(&str, &[&str], &str, Exit); 12] = [
        ("produce", &[address], "written to orders-0 at offset", Exit::ByItself),
        ("admin", &[address, "refunds"], "refunds has 6 partitions", Exit::ByItself),
        ("json", &[address], "user-1 ordered 3", Exit::ByItself),
        ("tls", &[address, ca, certificate, key], "BrokerDescription", Exit::ByItself),
        ("testing", &[], "the bill is right", Exit::ByItself),
        ("graceful_shutdown", &[address], "orders-0@0", Exit::OnCtrlC),
        ("parallel", &[address], "is done", Exit::Never),
        // `at_least_once` prints nothing. `consume_group` reads its copies.
        ("at_least_once", &[address, "orders", "copies"], "", Exit::Never),
        ("consume_group", &[address, "copies", "readers"], "copies-0@0", Exit::Never),
        ("export_metrics", &[address, "measured"], "records_acknowledged_total +", Exit::ByItself),
        ("blocking", &[address], "invoices has 3 partitions", Exit::ByItself),
        ("transactions", &[address], "bill for", Exit::Never),
    ];
    for source in fs::read_dir(SOURCES).unwrap() {
        let source = source.unwrap().path();
        let is_tested = examples.iter().any(|(name, ..)| source.ends_with(format!("{name}.rs")));
        assert!(is_tested, "no test runs {}", source.display());
    }

    let mut running = Vec::new();
    for (name, arguments, ..) in examples {
        assert!(CLIENT_GUIDE.contains(&format!("| `{name}` |")), "the guide does not list {name}");
        let log = folder.path().join(format!("{name}.log"));
        let Some(program) = process::example("examples", name) else { return };
        running.push(Example::start(&program, arguments, log));
    }
    for (example, (name, _, output, exit)) in running.iter_mut().zip(examples) {
        if exit != Exit::ByItself {
            example.wait_for_output(name, output);
        }
        if exit == Exit::OnCtrlC {
            kill_process(Pid::from_child(&example.process), Signal::INT).unwrap();
        }
        if exit != Exit::Never {
            let status = wait_for(name, LIMIT, || example.process.try_wait().unwrap());
            assert!(status.success(), "{name} ended with {status}");
            assert!(example.printed().contains(output), "{name} did not print {output:?}");
        }
    }
}

/// An example that runs. It is killed when dropped.
struct Example {
    process: Child,
    log: PathBuf,
}

impl Example {
    fn start(program: &Path, arguments: &[&str], log: PathBuf) -> Example {
        let output = File::create(&log).unwrap();
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null());
        command.stdout(output.try_clone().unwrap()).stderr(output);
        let process = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        Example { process, log }
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn wait_for_output(&mut self, name: &str, output: &str) {
        wait_for(&format!("{output:?} from {name}"), LIMIT, || {
            let status = self.process.try_wait().unwrap();
            assert!(status.is_none(), "{name} ended early: {status:?}");
            self.printed().contains(output).then_some(())
        });
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let printed = self.printed();
            let lines: Vec<&str> = printed.lines().rev().take(5).collect();
            eprintln!("last lines in {}, newest first: {lines:#?}", self.log.display());
        }
    }
}
