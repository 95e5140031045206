//! Runs the code blocks of the README and of the user documentation as printed, in their order.
//!
//! - `sh`: every command must succeed and print what the comment lines below it show, except for numbers.
//!   Commands that start brokers are left running for the blocks that follow.
//! - `toml`: a broker must accept the block as its configuration, `varve.toml`.
//! - `rust`: one of `PROGRAMS` must contain the block. The tests run these programs.
//!
//! A block in any other language fails the test. A block that cannot run has the comment
//! `<!-- not tested: REASON -->` in the line above it.

mod client;
mod guide;
mod testing;
mod tls;

use std::fmt::Write as _;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use varve_harness::clock::wait_for;
use varve_harness::peers;
use varve_harness::ports::free_addresses;
use varve_harness::process::binary;

const README: &str = include_str!("../../../../README.md");
const GETTING_STARTED: &str = include_str!("../../../../docs/tutorials/getting-started.md");
const CLIENT_GUIDE: &str = include_str!("../../../../docs/tutorials/client.md");
const SECURITY: &str = concat!(
    include_str!("../../../../docs/tasks/security.md"),
    include_str!("../../../../docs/tasks/tls.md"),
);
/// The programs that contain the Rust blocks.
const PROGRAMS: [&str; 6] = [
    client::SOURCE,
    guide::SOURCE,
    testing::SOURCE,
    tls::SOURCE,
    include_str!("../../../../client/examples/blocking.rs"),
    include_str!("../../../../client/examples/transactions.rs"),
];
/// What the documents print, and the variable that the programs have in its place.
const VARIABLES: [(&str, &str); 5] = [
    ("\"localhost:9092\"", "address"),
    ("\"tls://localhost:9092\"", "address"),
    ("\"varve-certs/ca.pem\"", "ca"),
    ("\"varve-certs/client.pem\"", "certificate"),
    ("\"varve-certs/client-key.pem\"", "key"),
];
/// How long one command may take.
const COMMAND_MAX: Duration = Duration::from_secs(120);
/// How long brokers may take to start or to end.
const BROKERS_MAX: Duration = Duration::from_secs(60);
/// The last line that `varve dev` prints when its brokers are ready.
const DEV_READY: &str = "Ctrl-C ends the broker";
/// The port that the documents name.
const PORT: &str = "9092";
/// The port of a cluster that runs beside the first one.
const SECOND_PORT: &str = "9192";

#[derive(Debug)]
struct Block {
    language: &'static str,
    text: &'static str,
}

/// The fenced blocks of a document that are to be run.
fn blocks(document: &'static str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut before = "";
    let mut rest = document;
    while let Some(begin) = rest.find("```") {
        before = rest[..begin].trim_end().lines().last().unwrap_or(before);
        let (language, block) = rest[begin + 3..].split_once('\n').expect("a fence ends its line");
        let (text, after) = block.split_once("```").expect("every block ends");
        rest = after;
        if !before.trim_start().starts_with("<!-- not tested: ") {
            blocks.push(Block { language: language.trim(), text });
        }
    }
    blocks
}

#[test]
fn the_readme_runs() {
    let Some(reader) = Reader::run(README, 3) else { return };
    client::run(reader.address);
}

#[test]
fn getting_started_runs_on_three_brokers() {
    Reader::run(GETTING_STARTED, 3);
}

#[test]
fn getting_started_runs_on_one_broker() {
    Reader::run(GETTING_STARTED, 1);
}

#[test]
fn the_client_guide_has_the_lines_of_its_programs() {
    Reader::run(CLIENT_GUIDE, 1);
}

#[test]
fn the_pages_on_queues_and_groups_run() {
    const PAGES: &str = concat!(
        include_str!("../../../../docs/explanation/queues.md"),
        include_str!("../../../../docs/explanation/groups.md"),
    );
    Reader::run(PAGES, 1);
}

#[test]
fn the_page_on_mistakes_runs() {
    Reader::run(include_str!("../../../../docs/tasks/mistakes.md"), 1);
}

#[test]
fn the_chapter_on_tiering_runs() {
    Reader::run(include_str!("../../../../docs/tasks/tiering.md"), 1);
}

#[test]
fn a_backup_is_made_and_restored() {
    const PAGES: &str = concat!(
        include_str!("../../../../docs/tasks/backup.md"),
        include_str!("../../../../docs/tasks/restore.md"),
    );
    Reader::run(PAGES, 1);
}

#[test]
fn the_configuration_that_starts_a_cluster_is_accepted() {
    Reader::run(include_str!("../../../../docs/tasks/operations/start-cluster.md"), 1);
}

#[test]
fn the_security_chapter_runs() {
    let Some(reader) = Reader::run(SECURITY, 1) else { return };
    tls::run(reader.address, reader.folder.path());
}

/// Whether a program contains this block, apart from white space and `VARIABLES`.
fn is_in_a_program(block: &str) -> bool {
    let mut block = block.to_owned();
    for (printed, variable) in VARIABLES {
        block = block.replace(printed, variable);
    }
    let joined = |text: &str| text.split_whitespace().collect::<String>();
    PROGRAMS.iter().any(|program| joined(program).contains(&joined(&block)))
}

/// Types what a document says into two terminals.
struct Reader {
    folder: tempfile::TempDir,
    /// How many brokers `varve dev` starts.
    nodes: usize,
    /// The address of the first broker, in place of the port that the documents name.
    address: SocketAddr,
    /// As `address`, for a second cluster.
    second_address: SocketAddr,
    /// The first cluster, once a second one runs.
    first_brokers: Option<(String, Child)>,
    /// The first terminal: the command that runs the brokers.
    brokers: Option<(String, Child)>,
    /// The commands that have read whole topics from these brokers, with their output.
    reads: Vec<(String, String)>,
}

impl Reader {
    /// Runs all blocks of a document. Brokers that it starts run until the result is dropped. `None` if a
    /// program that the documents use is not installed.
    fn run(document: &'static str, nodes: usize) -> Option<Reader> {
        peers::find("readme", "kcat")?;
        let folder = tempfile::tempdir().unwrap();
        let programs = folder.path().join("bin");
        fs::create_dir(&programs).unwrap();
        std::os::unix::fs::symlink(binary(), programs.join("varve")).unwrap();
        let address = free_range(nodes);
        let mut reader = Reader {
            folder,
            nodes,
            address,
            second_address: address,
            first_brokers: None,
            brokers: None,
            reads: Vec::new(),
        };
        for Block { language, text } in blocks(document) {
            match language {
                "sh" => reader.run_shell(text),
                "toml" => reader.check_configuration(text),
                "rust" => assert!(is_in_a_program(text), "no program contains this block:\n{text}"),
                other => panic!("no test runs blocks in {other:?}:\n{text}"),
            }
        }
        Some(reader)
    }

    fn run_shell(&mut self, block: &str) {
        let block = block.replace("\\\n", " ");
        let mut lines = block.lines().peekable();
        while let Some(line) = lines.next() {
            if line.trim().is_empty() {
                continue;
            }
            assert!(!line.starts_with('#'), "no command comes before this output: {line}");
            let mut documented = String::new();
            while let Some(output) = lines.next_if(|line| line.starts_with('#')) {
                writeln!(documented, "{}", output.trim_start_matches('#').trim()).unwrap();
            }
            self.run_line(line, &documented);
        }
    }

    fn run_line(&mut self, line: &str, documented: &str) {
        // A comment after a command.
        let line = line.split("  #").next().unwrap_or(line).trim();
        let command = match line {
            // CI runs the tests, this one among them.
            "cargo test --workspace" => return,
            "cargo run -- demo" => "varve demo",
            // The binary is already in the path.
            "cargo install --locked --path cli --profile quick" => return,
            line if line.starts_with("cargo ") => panic!("no test runs {line:?}"),
            line => line,
        };
        let is_fault =
            ["varve dev kill", "varve dev revive"].iter().any(|it| command.starts_with(it));
        // A cluster of one has no failover to show.
        if is_fault && self.nodes == 1 {
            return;
        }
        let is_dev = command.starts_with("varve dev") && !is_fault;
        let is_broker = command.starts_with("varve broker") && !command.ends_with("--check");
        if is_dev || is_broker {
            self.start_brokers(command);
            return;
        }
        let printed = self.command(command);
        if !documented.is_empty() {
            assert_eq!(shape(&printed), shape(documented), "{command}");
        }
        if command.starts_with("varve consume") && command.contains("-o :end") {
            self.reads.push((command.to_owned(), printed));
        }
    }

    /// Runs a command in the second terminal, and returns its output.
    fn command(&self, text: &str) -> String {
        let replicas = format!("-r {}", self.nodes);
        let port = self.address.port().to_string();
        let second = format!(":{}", self.second_address.port());
        let text = text.replace("-r 3", &replicas);
        let text = match text.contains(SECOND_PORT) {
            true => text.replace(&format!(":{SECOND_PORT}"), &second),
            false => text.replace(PORT, &port),
        };
        peers::run_ok(&mut self.shell(&text), b"", COMMAND_MAX)
    }

    fn shell(&self, text: &str) -> Command {
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("sh");
        command
            .args(["-c", text])
            .current_dir(self.folder.path())
            .env("HOME", self.folder.path())
            .env_remove("XDG_CONFIG_HOME")
            .env_remove("VARVE_BROKERS")
            .env("PATH", format!("{}:{path}", self.folder.path().join("bin").display()));
        command
    }

    /// Runs a command in the first terminal, in place of the one before, until its brokers are ready. The same
    /// command as before must find all records again.
    fn start_brokers(&mut self, command: &str) {
        let is_second = command.contains(SECOND_PORT);
        if is_second {
            self.first_brokers = self.brokers.take();
            self.second_address = free_range(self.nodes);
        }
        let before = self.end_brokers();
        let is_dev = command.starts_with("varve dev");
        let second_port = self.second_address.port().to_string();
        let mut text = format!("exec {}", command.replace(SECOND_PORT, &second_port));
        if is_dev && !is_second {
            write!(text, " --port {}", self.address.port()).unwrap();
        }
        if is_dev && self.nodes != 3 {
            write!(text, " --nodes {}", self.nodes).unwrap();
        }
        let log = self.folder.path().join(if is_second { "second.log" } else { "brokers.log" });
        let output = fs::File::create(&log).unwrap();
        let errors = output.try_clone().unwrap();
        let mut child = self.shell(&text);
        if !is_dev {
            child.env("VARVE_LISTENERS__KAFKA__BIND", self.address.to_string());
            child.env("VARVE_HTTP__BIND", "off");
        }
        let child = child.stdin(Stdio::null()).stdout(output).stderr(errors).spawn().unwrap();
        let (_, child) = self.brokers.insert((command.to_owned(), child));
        wait_for("the brokers to be ready", BROKERS_MAX, || {
            let printed = fs::read_to_string(&log).unwrap();
            assert!(child.try_wait().unwrap().is_none(), "{text} has ended:\n{printed}");
            let is_ready = if is_dev {
                printed.contains(DEV_READY)
            } else {
                TcpStream::connect(self.address).is_ok()
            };
            is_ready.then_some(())
        });
        if before.as_deref() != Some(command) {
            self.reads.clear();
            return;
        }
        assert!(!self.reads.is_empty(), "nothing was read before {command} was restarted");
        for (read, printed) in &self.reads {
            assert_eq!(self.command(read), *printed, "{read}, after a restart");
        }
    }

    /// Ends the command in the first terminal with Ctrl-C, and returns it.
    fn end_brokers(&mut self) -> Option<String> {
        let (command, mut child) = self.brokers.take()?;
        kill_process(Pid::from_child(&child), Signal::INT).unwrap();
        let status = wait_for("the brokers to end", BROKERS_MAX, || child.try_wait().unwrap());
        let printed = fs::read_to_string(self.folder.path().join("brokers.log")).unwrap();
        assert!(status.success(), "{command} ended with {status}:\n{printed}");
        Some(command)
    }

    fn check_configuration(&self, text: &str) {
        fs::write(self.folder.path().join("varve.toml"), text).unwrap();
        self.command("varve broker --dump-config -c varve.toml");
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        for (_, child) in self.brokers.iter_mut().chain(&mut self.first_brokers) {
            // The brokers of `varve dev` end with it.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The first of `count` ports in a row that are free.
fn free_range(count: usize) -> SocketAddr {
    wait_for("free ports in a row", BROKERS_MAX, || {
        let free = free_addresses(count);
        free.windows(2).all(|pair| pair[0].port() + 1 == pair[1].port()).then_some(free[0])
    })
}

/// A text without what differs from run to run.
fn shape(text: &str) -> String {
    let mut shape = String::new();
    for word in text.split_whitespace() {
        for character in word.chars() {
            let character = if character.is_ascii_digit() { '0' } else { character };
            if character != '0' || !shape.ends_with('0') {
                shape.push(character);
            }
        }
        shape.push(' ');
    }
    shape
}

#[test]
fn shapes_differ_where_words_do() {
    assert_eq!(shape("greetings/1@0 2026-12-21T09:30:00.000Z\n"), "greetings/0@0 0-0-0T0:0:0.0Z ");
    assert_ne!(shape("partition 1"), shape("partitions 1"));
}
