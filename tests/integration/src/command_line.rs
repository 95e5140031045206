//! Tests the exit codes, output and errors of the `varve` command.

use std::io::{BufRead, Write};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use varve_harness::clock::wait_for;
use varve_harness::process::BrokerProcess;

/// Maximum duration of a command, even on a busy machine.
const COMMAND_MAX: Duration = Duration::from_secs(60);

/// Creates a command with an empty environment, except for `HOME` and the options of the thread
/// sanitizer.
fn command(arguments: &[&str], home: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_varve"));
    command.args(arguments).env_clear().env("HOME", home);
    // The test runner does not capture the output of other processes. This thread prints it for them.
    let (reader, writer) = std::io::pipe().expect("a pipe");
    command.stderr(writer);
    varve_harness::spawn::thread("standard error", || {
        for line in std::io::BufReader::new(reader).lines().map_while(Result::ok) {
            eprintln!("{line}");
        }
    });
    if let Some(options) = std::env::var_os("TSAN_OPTIONS") {
        command.env("TSAN_OPTIONS", options);
    }
    command
}

fn varve(arguments: &[&str]) -> Output {
    run(arguments, Path::new("/nonexistent"), "")
}

fn run(arguments: &[&str], home: &Path, input: &str) -> Output {
    let mut child = command(arguments, home)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the command starts");
    // A command that rejects its arguments does not read its input.
    let _ = child.stdin.take().expect("piped").write_all(input.as_bytes());
    output_of(child, arguments)
}

/// Waits until the command has exited. Kills it and panics if it takes longer than [`COMMAND_MAX`].
#[expect(clippy::disallowed_methods, reason = "a test's watchdog")]
fn output_of(child: Child, arguments: &[&str]) -> Output {
    let (finished, receiver) = mpsc::channel::<()>();
    let id = Pid::from_child(&child);
    let watchdog = std::thread::spawn(move || {
        let is_late = receiver.recv_timeout(COMMAND_MAX) == Err(mpsc::RecvTimeoutError::Timeout);
        if is_late {
            kill_process(id, Signal::KILL).expect("it is there");
        }
        is_late
    });
    let output = child.wait_with_output().expect("the command ends");
    drop(finished);
    assert!(!watchdog.join().expect("no panic"), "{arguments:?} does not end: {output:?}");
    output
}

#[track_caller]
fn check(arguments: &[&str], code: i32, stdout: &str, stderr: &str) {
    let output = varve(arguments);
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}\n{out}\n{err}");
    assert!(out.contains(stdout), "{arguments:?}: no {stdout:?} in:\n{out}");
    assert!(err.contains(stderr), "{arguments:?}: no {stderr:?} in:\n{err}");
}

#[test]
fn versions_are_for_people_and_programs() {
    check(&["version"], 0, concat!("varve ", env!("CARGO_PKG_VERSION")), "");
    check(&["--version"], 0, "varve", "");
    check(&["version", "--format", "json"], 0, "\"version\": ", "");
}

#[test]
fn wrong_arguments_end_with_2() {
    check(&[], 2, "", "Usage: varve");
    check(&["topik"], 2, "", "topic");
    check(&["topic", "create"], 2, "", "<TOPIC>");
    check(&["dev", "--nodes", "4"], 2, "", "must be 1, 3 or 5");
    check(&["dev", "kill", "1", "--persist", "/nowhere"], 1, "", "/nowhere/brokers.json");
    check(&["dev", "--set", "node.id=7"], 2, "", "for each of its 3 brokers");
    check(&["dev", "--set", "http.bind=127.0.0.1:1"], 2, "", "--nodes 1");
    check(&["dev", "kill", "1"], 2, "", "--persist DIR");
    check(&["-X", "brokrs=x", "topic", "list"], 2, "", "unknown property `brokrs`");
    check(&["-X", "request.timeout.ms=soon", "topic", "list"], 2, "", "request.timeout.ms");
    check(&["topic", "alter-config", "t"], 2, "", "no changes given");
    check(&["txn", "abort"], 2, "", "TRANSACTIONAL_ID");
    check(&["txn", "abort", "--topic", "t"], 2, "", "--start-offset");
    check(&["txn", "find-hanging", "--before", "soon"], 2, "", "--before soon");
}

#[test]
fn an_unreachable_broker_ends_with_3() {
    // Port 1 is reserved, so no process listens on it.
    check(&["--brokers", "127.0.0.1:1", "topic", "list"], 3, "", "varve dev");
}

#[test]
fn a_wrong_configuration_exits_with_78_and_reports_all_errors() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("varve.toml");
    std::fs::write(&path, "data_dri = \"x\"\n[limits]\nconnections_max = 0\nretention.ms = 3\n")
        .expect("written");
    let path = path.to_str().expect("a path in UTF-8");
    for reported in [
        "varve.toml:1:1",
        "did you mean `data_dir`?",
        "varve.toml:3:19",
        "varve.toml:4:11",
        "3 problems",
    ] {
        check(&["broker", "-c", path, "--check"], 78, "", reported);
    }
    check(&["broker", "-c", "/nonexistent.toml"], 78, "", "/nonexistent.toml");
    check(&["broker", "--set", "shards=many"], 78, "", "--set shards=many");
}

/// Errors repeated a private key or a password that stood in place of the path of its file.
#[test]
fn a_secret_in_place_of_a_path_is_not_repeated() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path().to_str().expect("a path in UTF-8");
    check(&["security", "cert", "dev-ca", &format!("{folder}/certs")], 0, "", "");
    let check_hidden = |line: &str, secret: &str, code: i32, expected: &str| {
        let words = line.split(' ').map(|word| word.replace("DIR", folder));
        let words: Vec<_> = words.map(|word| word.replace("VALUE", secret)).collect();
        let output = varve(&words.iter().map(String::as_str).collect::<Vec<_>>());
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {printed}");
        assert!(printed.contains(expected) && !printed.contains("hunter2"), "{line}: {printed}");
    };
    let tls = "broker --set data_dir=DIR/data --set listeners.kafka.tls.cert=DIR/certs/broker.pem \
               --set listeners.kafka.tls.key=VALUE";
    let login = "broker --check --set listeners.kafka.auth=password";
    let registry = "broker --check --set schema_registry.url=http://127.0.0.1:1";
    let client = "topic list --brokers tls://127.0.0.1:1";
    let one_line = "-----BEGIN PRIVATE KEY-----hunter2-----END PRIVATE KEY-----";
    for secret in ["hunter2", &"hunter2/a+".repeat(500), one_line] {
        for (line, code, expected) in [
            (tls.to_owned(), 1, "listeners.kafka.tls.key below /"),
            (format!("{tls} --check"), 78, "listeners.kafka.tls.key below /"),
            (format!("{tls} --dump-config"), 0, "/***\""),
            (format!("{login} --set security.admin_password_file=VALUE"), 78, "_file below /"),
            (
                format!(
                    "{registry} --set schema_registry.user=ann --set schema_registry.password_file=VALUE"
                ),
                78,
                "schema_registry.password_file below /",
            ),
            (format!("{client} --user ann --password-file VALUE"), 2, "--password-file"),
            (format!("{client} --command-config=VALUE"), 2, "--command-config"),
            (
                format!(
                    "{client} --ca DIR/certs/ca.pem --tls-cert DIR/certs/client.pem --tls-key VALUE"
                ),
                2,
                "failed to read a private key",
            ),
        ] {
            check_hidden(&line, secret, code, expected);
        }
    }
    std::fs::write(format!("{folder}/one-line.pem"), one_line).expect("written");
    let damaged = format!(
        "{client} --ca DIR/certs/ca.pem --tls-cert DIR/certs/client.pem --tls-key DIR/one-line.pem"
    );
    check_hidden(&damaged, "", 2, "one-line.pem: the file ends before its END line");
}

#[test]
fn what_is_dumped_is_right() {
    let output = varve(&["broker", "--set", "rack=r1", "--dump-config", "--origin"]);
    let dumped = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(dumped.contains("rack = \"r1\"  # --set"), "{dumped}");
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("varve.toml");
    std::fs::write(&path, &dumped).expect("written");
    check(
        &["broker", "-c", path.to_str().expect("UTF-8"), "--check"],
        0,
        "the configuration is valid",
        "",
    );
}

#[test]
fn formats_with_unavailable_fields_are_rejected() {
    check(&["produce", "t", "-o", "%k %v"], 2, "", "supports only %t %T %p %o %d %b %r");
    check(&["produce", "t", "-o", "%i"], 2, "", "supports only %t %T %p %o %d %b %r");
    check(&["consume", "t", "-f", "%v on %b"], 2, "", "only be used in the output format");
}

#[test]
fn a_missing_client_certificate_is_reported() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let at = |name: &str| folder.path().join(name).display().to_string();
    check(&["security", "cert", "dev-ca", &at("certs")], 0, "client_ca", "");
    let config = format!(
        "data_dir = {:?}\n[http]\nbind = \"off\"\n[listeners.kafka]\nbind = \"127.0.0.1:0\"\n\
         quic = true\n[listeners.kafka.tls]\ncert = {:?}\nkey = {:?}\nclient_ca = {:?}\n",
        at("data"),
        at("certs/broker.pem"),
        at("certs/broker-key.pem"),
        at("certs/ca.pem"),
    );
    std::fs::write(at("varve.toml"), config).expect("a file");
    let mut broker = command(&["broker", "--supervised", "-c", &at("varve.toml")], folder.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the command starts");
    let mut input = broker.stdin.take().expect("piped");
    input.write_all(b"begin\n").expect("the broker reads");
    let mut line = String::new();
    let output = broker.stdout.take().expect("piped");
    std::io::BufReader::new(output).read_line(&mut line).expect("the broker prints its ports");
    let ports: serde_json::Value = serde_json::from_str(&line).expect("JSON");
    let port = ports["kafka"].as_str().and_then(|address| address.rsplit(':').next());
    for transport in ["tls", "quic"] {
        let address = format!("{transport}://localhost:{}", port.expect("an address"));
        let arguments = ["--ca", &at("certs/ca.pem"), "--brokers", &address, "cluster", "info"];
        check(&arguments, 3, "", "the broker requires a client certificate");
        let certificate =
            ["--tls-cert", &at("certs/client.pem"), "--tls-key", &at("certs/client-key.pem")];
        check(&[&certificate[..], &arguments].concat(), 0, "CLUSTER", "");
    }
    // The broker exits at the end of its standard input.
    drop(input);
    assert!(broker.wait().expect("the broker ends").success());
}

/// A running `varve dev` with its own home directory. It is stopped when this value is dropped.
struct Dev {
    child: Child,
    address: String,
    home: tempfile::TempDir,
}

impl Dev {
    fn start(arguments: &[&str]) -> Self {
        Self::start_in(tempfile::tempdir().expect("a temporary folder"), arguments)
    }

    fn start_in(home: tempfile::TempDir, arguments: &[&str]) -> Self {
        let mut child = command(&["dev", "--nodes", "1", "--any-port"], home.path())
            .args(arguments)
            .env("TMPDIR", home.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the command starts");
        let output = child.stdout.take().expect("piped");
        let mut line = String::new();
        std::io::BufReader::new(output).read_line(&mut line).expect("it says something");
        let word = line.split(' ').find(|word| word.starts_with("127.0.0.1:"));
        let address =
            word.unwrap_or_else(|| panic!("no address in {line:?}")).trim_end().to_owned();
        Self { child, address, home }
    }

    /// Runs a command with the same home directory, so that it finds the profile.
    fn varve(&self, arguments: &[&str], input: &str) -> Output {
        run(arguments, self.home.path(), input)
    }

    #[track_caller]
    fn says(&self, arguments: &[&str], input: &str) -> String {
        let output = self.varve(arguments, input);
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {}\n{out}\n{err}", output.status);
        out
    }

    /// Checks the exit code of a command and parts of its standard error, which it returns.
    #[track_caller]
    fn notes(&self, words: &str, code: i32, parts: &[&str]) -> String {
        let output = self.varve(&Vec::from_iter(words.split(' ')), "");
        let notes = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{words}: {output:?}");
        assert!(parts.iter().all(|part| notes.contains(part)), "{words}: {notes}");
        notes
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("it is there");
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.signal(Signal::TERM);
            let _ = self.child.wait();
        }
    }
}

#[test]
fn a_first_hour() {
    let dev = Dev::start(&[]);
    assert!(dev.says(&["cluster", "info"], "").contains("yes"));
    assert_eq!(
        dev.says(&["topic", "create", "orders", "-p", "3", "-c", "retention.ms=86400000"], ""),
        "TOPIC   STATUS\norders  OK\n"
    );
    let listed = dev.says(&["topic", "list", "--format", "json"], "");
    let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
    assert_eq!(listed, serde_json::json!([{"name": "orders", "partitions": 3, "replicas": 1}]));
    let described = dev.says(&["topic", "describe", "orders", "-c"], "");
    assert!(described.contains("86400000"), "{described}");

    let produce =
        ["produce", "orders", "-p", "1", "-f", "%k %v\\n", "-H", "trace:7", "-o", "%p@%o\\n"];
    assert_eq!(dev.says(&produce, "a 1\nb 2\nc 3"), "1@0\n1@1\n1@2\n");
    let format = ["-f", "%t/%p@%o %k=%v %h{%k:%v}\\n"];
    let all = [&["consume", "orders", "-o", ":end"], &format[..]].concat();
    assert_eq!(
        dev.says(&all, ""),
        "orders/1@0 a=1 trace:7\norders/1@1 b=2 trace:7\norders/1@2 c=3 trace:7\n"
    );
    let last = ["consume", "orders", "-o", "-1:end", "-f", "%v\\n"];
    assert_eq!(dev.says(&last, ""), "3\n");
    let json = dev.says(&["consume", "orders", "-n", "1"], "");
    let json: serde_json::Value = serde_json::from_str(&json).expect("JSON");
    assert_eq!(json["key"], "a");
    assert_eq!(json["headers"], serde_json::json!([{"key": "trace", "value": "7"}]));

    let batch =
        ["consume", "orders", "-o", ":1", "-p", "1", "-f", "%a{compression} %x %[ %| %]\\n"];
    let batch = dev.says(&batch, "");
    let words: Vec<&str> = batch.split_whitespace().collect();
    assert_eq!((words[0], words[2], words[3]), ("none", "0", words[4]), "{batch}");
    assert!(words[1].parse::<i64>().is_ok_and(|producer| producer >= 0), "{batch}");
    assert!(words[4].parse::<i64>().is_ok_and(|end| end > 0), "{batch}");
    // The first member consumes two of the three records, and the next member the third.
    let group = ["consume", "orders", "-g", "billing", "-f", "%v\\n", "-n"];
    assert_eq!(dev.says(&[&group[..], &["2"]].concat(), ""), "1\n2\n");
    let described = dev.says(&["group", "describe", "billing", "--format", "json"], "");
    let described: serde_json::Value = serde_json::from_str(&described).expect("JSON");
    assert_eq!(described[0]["total_lag"], 1, "{described}");
    assert_eq!(described[0]["state"], "Empty");
    let json = |arguments: &[&str]| -> serde_json::Value {
        let printed = dev.says(&[arguments, &["--format", "json"]].concat(), "");
        serde_json::from_str(&printed).expect("JSON")
    };
    wait_for("the lag in the list", COMMAND_MAX, || {
        (json(&["group", "list"])[0]["lag"] == 1).then_some(())
    });
    // Only partition 1 has records.
    let topic = &json(&["topic", "describe", "orders"])[0];
    assert!(topic["partitions"][1]["size"].as_u64() > topic["partitions"][0]["size"].as_u64());
    let sizes = (0..3).map(|partition| topic["partitions"][partition]["size"].as_u64());
    assert_eq!(topic["size"], sizes.sum::<Option<u64>>().expect("all are known"));
    assert_eq!(dev.says(&[&group[..], &["1"]].concat(), ""), "3\n");
    let beyond = dev.varve(&["group", "seek", "billing", "--to", "9"], "");
    assert!(String::from_utf8_lossy(&beyond.stderr).contains("before 9"), "{beyond:?}");
    let sought = dev.says(&["group", "seek", "billing", "--to", "start"], "");
    assert!(sought.contains("CURRENT-OFFSET"), "{sought}");
    assert_eq!(dev.says(&[&group[..], &["1"]].concat(), ""), "1\n");
    assert_eq!(dev.says(&["group", "delete", "billing"], ""), "GROUP    STATUS\nbilling  OK\n");

    let all = dev.varve(&["topic", "trim-prefix", "orders", "-o", "2"], "");
    assert!(String::from_utf8_lossy(&all.stderr).contains("use --yes"), "{all:?}");
    let relative = dev.varve(&["topic", "trim-prefix", "orders", "--offset=-1", "-p", "1"], "");
    assert!(String::from_utf8_lossy(&relative.stderr).contains("relative offset"), "{relative:?}");
    let trimmed = dev.says(&["topic", "trim-prefix", "orders", "-o", "2", "-p", "1"], "");
    assert!(trimmed.contains("NEW-START-OFFSET"), "{trimmed}");
    assert_eq!(dev.says(&["consume", "orders", "-o", ":end", "-f", "%v\\n"], ""), "3\n");
    let below = dev.varve(&["consume", "orders", "-p", "1", "-o", "0:end", "-f", "%v\\n"], "");
    assert_eq!(below.stdout, b"3\n");
    let note = "The offsets 0 to 1 of orders-1 are deleted. Continuing at 2.\n";
    assert_eq!(String::from_utf8_lossy(&below.stderr), note);
    let trim = ["topic", "trim-prefix", "__consumer_offsets", "-o", "0", "-p", "0"];
    let internal = dev.varve(&trim, "");
    assert!(
        String::from_utf8_lossy(&internal.stdout).contains("cannot be trimmed"),
        "{internal:?}"
    );
    dev.says(&["topic", "add-partitions", "orders", "-n", "2"], "");
    dev.says(&["topic", "alter-config", "orders", "--set", "write.caching=true"], "");
    let rejected = dev.varve(&["topic", "alter-config", "orders", "--set", "retenton.ms=1"], "");
    assert_eq!(rejected.status.code(), Some(1));
    let unknown = dev.varve(&["produce", "orders", "-p", "9"], "x\n");
    assert_eq!(unknown.status.code(), Some(1));
    dev.says(&["topic", "delete", "orders"], "");
    assert_eq!(dev.says(&["topic", "list"], ""), "NAME  PARTITIONS  REPLICAS\n");
}

/// A topic `t` with five records, of which the group `g` has read two.
fn with_unread_records() -> Dev {
    let dev = Dev::start(&[]);
    dev.says(&["topic", "create", "t", "-p", "1", "-c", "retention.ms=7d"], "");
    dev.says(&["produce", "t", "-k", "key"], "1\n2\n3\n4\n5\n");
    dev.says(&["group", "seek", "g", "--to", "2", "--topics", "t", "--allow-new-topics"], "");
    dev
}

#[test]
fn a_destructive_command_names_the_cluster_and_what_would_go() {
    let dev = with_unread_records();
    let cluster = format!("at {}, from the profile dev", dev.address);
    for (words, parts) in [
        ("topic delete t", &["t loses 5 records (about ", "g has not read 3 records"][..]),
        ("topic trim-prefix t -o 3", &["t loses 3 records", "g has not read 1 record "]),
        ("topic alter-config t --set retention.ms=1s", &["t loses 5 records"]),
        ("group seek g --to end", &["g skips 3 records"]),
        ("group seek g --to start", &["g reads 2 records"]),
        ("group delete g", &["g loses its offsets in t, where it has not read 3 records"]),
        ("group offset-delete g -t t", &["g loses its offsets in t"]),
        ("cluster partitions elect --unclean", &["can lose acknowledged records"]),
    ] {
        dev.notes(&format!("{words} --dry-run"), 0, &[parts, &[cluster.as_str()]].concat());
    }
    // No dry run has changed anything.
    dev.notes("topic delete t", 0, &[&cluster, "t loses 5 records", "g has not read 3 records"]);
}

/// Regression: clients found no record at that offset, and those that reset to the end skipped all others.
#[test]
fn a_seek_below_the_first_record_goes_to_that_record() {
    let dev = with_unread_records();
    dev.notes("topic trim-prefix t -o 1", 0, &[]);
    let moved = dev.says(&["group", "seek", "g", "--to", "0"], "");
    assert!(moved.split_whitespace().skip(4).eq(["t", "0", "2", "1"]), "{moved}");
}

#[test]
fn settings_need_confirmation_only_if_they_remove_records() {
    let dev = with_unread_records();
    let refused = |words: &str, part: &str| dev.notes(words, 2, &[part, "use --yes"]);
    let silent = |words: &str| assert_eq!(dev.notes(words, 0, &[]), "", "{words}");
    refused("topic alter-config t --set retention.ms=1000", "t loses 5 records");
    refused("topic alter-config t --set retention.bytes=1", "t loses 5 records");
    refused("topic alter-config t --append cleanup.policy=compact", "Compaction cannot be undone");
    silent("topic alter-config t --set retention.ms=1h --set retention.bytes=10GiB");
    let described = dev.says(&["topic", "describe", "t", "-c"], "");
    assert!(described.contains("3600000") && described.contains("10737418240"), "{described}");

    // The topic has its own value, until that is deleted.
    silent("cluster config set log.retention.ms=1s");
    refused("topic alter-config t --delete retention.ms", "t loses 5 records");
    silent("cluster config reset log.retention.ms");
    silent("topic alter-config t --delete retention.ms");
    refused("cluster config set log.retention.ms=1s", "g has not read 3 records");

    dev.notes("topic alter-config t --set cleanup.policy=compact --yes", 0, &["cannot be undone"]);
    silent("topic alter-config t --set retention.ms=1s");
    refused("topic alter-config t --set cleanup.policy=compact,delete", "t loses 5 records");
    silent("group config g share.record.lock.duration.ms=20s");
}

#[test]
fn dev_changes_the_cluster_of_no_other_terminal() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let production = ["profile", "create", "production", "--brokers", "127.0.0.1:1"];
    assert!(run(&production, home.path(), "").status.success());
    let mut dev = Dev::start_in(home, &[]);
    let mut elsewhere = Command::new("setsid");
    elsewhere.args(["--wait", env!("CARGO_BIN_EXE_varve"), "profile", "list"]);
    elsewhere
        .env_remove("VARVE_PROFILE")
        .env_remove("XDG_CONFIG_HOME")
        .env("HOME", dev.home.path());
    let mut check_other_terminal = || {
        let listed = String::from_utf8(elsewhere.output().expect("it runs").stdout).unwrap();
        let is_current = |line: &str| line.starts_with('*') && line.contains("production");
        assert!(listed.lines().any(is_current), "{listed}");
    };
    check_other_terminal();
    dev.says(&["topic", "create", "t"], "");

    dev.signal(Signal::TERM);
    assert!(dev.child.wait().expect("it ends").success());
    check_other_terminal();
    dev.notes("topic delete t", 3, &["the profile dev has ended"]);
    dev.says(&["profile", "use", "production"], "");
    assert!(!dev.says(&["profile", "list"], "").contains("dev"));
}

/// Regression: `profile use` moved all terminals.
#[test]
fn a_selection_changes_the_cluster_of_no_other_terminal() {
    let home = tempfile::tempdir().expect("a temporary folder");
    let in_other_terminal = |arguments: &str| {
        let mut other = Command::new("setsid");
        other.args(["--wait", env!("CARGO_BIN_EXE_varve"), "profile"]).args(arguments.split(' '));
        other.env_remove("VARVE_PROFILE").env_remove("XDG_CONFIG_HOME").env("HOME", home.path());
        assert!(other.output().expect("it runs").status.success());
    };
    let current = || {
        let listed = String::from_utf8(run(&["profile", "list"], home.path(), "").stdout).unwrap();
        let line = listed.lines().find(|line| line.starts_with('*'));
        line.and_then(|line| line.split_whitespace().nth(1)).map(str::to_owned)
    };
    in_other_terminal("create staging --brokers 127.0.0.1:1");
    run(&["profile", "use", "staging"], home.path(), "");
    in_other_terminal("create production --brokers 127.0.0.1:2");
    assert_eq!(current().as_deref(), Some("staging"));
    in_other_terminal("delete staging");
    in_other_terminal("create staging --brokers 127.0.0.1:3");
    let refused = run(&["topic", "delete", "orders"], home.path(), "");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("has ended, or was deleted"));
}

#[test]
fn a_group_commits_only_what_was_printed() {
    let dev = Dev::start(&[]);
    dev.says(&["produce", "t"], "1\n");
    let consume = ["consume", "t", "-g", "g", "-f", "%v\\n"];
    let full = std::fs::File::create("/dev/full").expect("Linux has it");
    let status = command(&consume, dev.home.path()).stdout(full).status();
    assert_eq!(status.expect("it starts").code(), Some(1));

    let child = command(&consume, dev.home.path()).stdout(Stdio::piped()).spawn();
    let mut child = child.expect("it starts");
    let mut line = String::new();
    let mut output = std::io::BufReader::new(child.stdout.take().expect("piped"));
    output.read_line(&mut line).expect("it prints");
    assert_eq!(line, "1\n");
    kill_process(Pid::from_child(&child), Signal::TERM).expect("it is there");
    assert!(output_of(child, &consume).status.success());
    let described = dev.says(&["group", "describe", "g", "--format", "json"], "");
    let described: serde_json::Value = serde_json::from_str(&described).expect("JSON");
    assert_eq!((&described[0]["total_lag"], &described[0]["state"]), (&0.into(), &"Empty".into()));
}

#[test]
fn a_second_dev_leaves_the_profile_of_the_first() {
    let dev = Dev::start(&[]);
    let mut second = command(&["dev", "--nodes", "1", "--any-port"], dev.home.path());
    let mut second = second.stdout(Stdio::piped()).spawn().expect("it starts");
    let mut output = std::io::BufReader::new(second.stdout.take().expect("piped"));
    output.read_line(&mut String::new()).expect("it is ready");
    kill_process(Pid::from_child(&second), Signal::TERM).expect("it is there");
    second.wait().expect("it ends");
    let port = dev.address.rsplit(':').next().expect("a port");
    assert!(dev.says(&["cluster", "info"], "").contains(port));
}

#[test]
fn an_offset_beyond_the_end_waits_for_its_record() {
    let dev = Dev::start(&[]);
    dev.says(&["produce", "t", "-p", "0"], "0\n");
    let consume = ["consume", "t", "-o", "3", "-n", "1", "-f", "%o"];
    let child = command(&consume, dev.home.path()).stdout(Stdio::piped()).spawn();
    for _ in 0..3 {
        dev.says(&["produce", "t", "-p", "0"], "x\n");
    }
    assert_eq!(output_of(child.expect("it starts"), &consume).stdout, b"3");
}

#[test]
fn dev_ends_in_order_and_resumes() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().to_str().expect("UTF-8");
    let dev = Dev::start(&["--persist", path, "--no-profile"]);
    assert!(!dev.home.path().join(".config").exists(), "the profile is left alone");
    check(&["dev", "--persist", path], 1, "", "another `varve dev` is running");
    check(&["dev", "--persist", &format!("{path}/broker-1")], 2, "", "data directory of a broker");
    let brokers = std::fs::read_to_string(folder.path().join("brokers.json")).expect("written");
    let brokers: serde_json::Value = serde_json::from_str(&brokers).expect("JSON");
    assert_eq!(brokers[0]["id"], 1);
    assert_eq!(brokers[0]["kafka"], dev.address.as_str());
    assert!(brokers[0]["pid"].is_u64() && brokers[0]["http"].is_string(), "{brokers}");
    dev.says(&["--brokers", &dev.address, "produce", "kept", "-o", ""], "one\n");
    drop(dev);
    let data = folder.path().join("broker-1");
    check(&["storage", "check", data.to_str().expect("UTF-8")], 0, "No problems found.", "");
    check(&["storage", "check", path], 2, "", "not a data directory");
    let log = std::fs::read_to_string(folder.path().join("broker-1.log")).expect("kept");
    assert!(log.contains("\"shutdown complete\""), "{log}");

    let dev = Dev::start(&["--persist", path, "--no-profile"]);
    let kept = ["--brokers", &dev.address, "consume", "kept", "-o", ":end", "-f", "%v\\n"];
    assert_eq!(dev.says(&kept, ""), "one\n");
    // The records also survive SIGKILL.
    let brokers = std::fs::read_to_string(folder.path().join("brokers.json")).expect("written");
    let brokers: serde_json::Value = serde_json::from_str(&brokers).expect("JSON");
    let id = brokers[0]["pid"].as_i64().and_then(|id| i32::try_from(id).ok()).expect("a number");
    let id = rustix::process::Pid::from_raw(id).expect("a process");
    rustix::process::kill_process(id, Signal::KILL).expect("it is there");
    drop(dev);

    let dev = Dev::start(&["--persist", path, "--no-profile"]);
    let kept = ["--brokers", &dev.address, "consume", "kept", "-o", ":end", "-f", "%v\\n"];
    assert_eq!(dev.says(&kept, ""), "one\n");
}

/// Regression: the copy of a folder wrote to the bucket of the original, and locked that one out.
#[test]
fn dev_refuses_a_tiered_folder_in_another_place() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [first, second] =
        ["first", "second"].map(|name| folder.path().join(name).display().to_string());
    for _ in 0..2 {
        drop(Dev::start(&["--tiered", "--persist", &first, "--no-profile"]));
    }
    std::fs::rename(&first, &second).expect("it exists");
    check(&["dev", "--persist", &second], 2, "", "copied or moved");
}

/// Regression: the broker only warned, and deleted records that Kafka would have kept.
#[test]
fn a_longer_retention_in_a_variable_of_kafka_is_not_ignored() {
    let mut broker = BrokerProcess::temporary(&[]);
    broker.kill();
    let mut restart = command(&["broker", "-c", "varve.toml"], broker.folder());
    restart.current_dir(broker.folder()).env("KAFKA_LOG_RETENTION_HOURS", "720");
    let output = varve_harness::peers::run(&mut restart, b"", COMMAND_MAX);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("varve cluster config set log.retention.ms=2592000000"), "{said}");
}

#[test]
fn keys_are_explained_and_changed() {
    check(&["config", "explain", "retention.ms"], 0, "varve topic alter-config", "");
    check(&["config", "explain", "listeners.kafka.bind"], 0, "VARVE_LISTENERS__KAFKA__BIND", "");
    check(&["config", "explain", "num.partitions", "--format", "json"], 0, "\"default\"", "");
    check(&["config", "explain", "retenton.ms"], 2, "", "did you mean `retention.ms`?");

    let dev = Dev::start(&["--no-profile"]);
    let brokers = ["--brokers", &dev.address, "cluster", "config"];
    let says = |arguments: &[&str]| dev.says(&[&brokers[..], arguments].concat(), "");
    assert_eq!(says(&["get", "log.retention.ms"]), "604800000\n");
    says(&["set", "log.retention.ms=1000000"]);
    assert_eq!(says(&["get", "log.retention.ms"]), "1000000\n");
    let changed = says(&["list", "--changed", "--format", "json"]);
    let changed: serde_json::Value = serde_json::from_str(&changed).expect("JSON");
    let entry = changed.as_array().expect("a list").iter().find(|e| e["key"] == "log.retention.ms");
    assert_eq!(entry.expect("it was changed")["source"], "cluster");
    says(&["reset", "log.retention.ms"]);
    assert_eq!(says(&["get", "log.retention.ms"]), "604800000\n");
    let wrong = dev.varve(&[&brokers[..], &["set", "log.retenton.ms=1"]].concat(), "");
    assert_eq!(wrong.status.code(), Some(2));
}

#[test]
fn corruption_on_the_disk_is_reported_and_not_changed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().to_str().expect("UTF-8");
    let dev = Dev::start(&["--persist", path, "--no-profile"]);
    dev.says(&["--brokers", &dev.address, "produce", "kept", "-o", ""], "one\ntwo\n");
    drop(dev);
    let data = folder.path().join("broker-1");
    let data = data.to_str().expect("UTF-8");
    let partitions = std::fs::read_dir(Path::new(data).join("p")).expect("a folder");
    let segment = partitions
        .map(|partition| partition.expect("a name").path().join("00000000000000000000.log"))
        .find(|segment| {
            let bytes = std::fs::read(segment).expect("a segment");
            bytes.windows(3).any(|window| window == b"one")
        });
    let segment = segment.expect("the topic's segment");
    let file = segment.to_str().expect("UTF-8");
    check(&["storage", "dump", file], 0, "base_offset 0", "");
    let dumped = varve(&["storage", "dump", file, "--format", "json"]);
    let lines: serde_json::Value = serde_json::from_slice(&dumped.stdout).expect("JSON");
    assert_eq!((&lines[0]["kind"], &lines[1]["records"]), (&"segment".into(), &"2".into()));

    let mut bytes = std::fs::read(&segment).expect("a segment");
    bytes[4096 + 40] ^= 1;
    std::fs::write(&segment, &bytes).expect("it is ours");
    check(&["storage", "check", data], 10, "WHAT TO DO", "");
    let reported = varve(&["storage", "check", data, "--format", "json"]);
    assert_eq!(reported.status.code(), Some(10));
    let report: serde_json::Value = serde_json::from_slice(&reported.stdout).expect("JSON");
    assert_eq!(report["is_intact"], false);
    assert_eq!(report["problems"][0]["severity"], "corruption", "{report:#}");
    assert_eq!(report["problems"][0]["position"], 4096);
    assert!(std::fs::read(&segment).expect("a segment") == bytes, "nothing is changed");
    check(
        &["storage", "dump", &format!("{data}/varve.format")],
        2,
        "",
        "not a file that varve can dump",
    );
}

/// Regression: a start with older metadata deleted the records of newer topics.
#[test]
fn logs_that_restored_metadata_does_not_know_are_set_aside() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let start = || Dev::start(&["--persist", folder.path().to_str().expect("UTF-8")]);
    let data = folder.path().join("broker-1");
    let metadata = data.join("metadata");
    let backup = folder.path().join("backup");
    let data = data.to_str().expect("UTF-8");
    start().says(&["produce", "old", "-o", ""], "kept\n");
    std::fs::create_dir(&backup).expect("a new folder");
    for file in std::fs::read_dir(&metadata).expect("a folder").flatten() {
        std::fs::copy(file.path(), backup.join(file.file_name())).expect("a copy");
    }
    let dev = start();
    dev.says(&["produce", "new", "-o", ""], "one\ntwo\n");
    check(&["storage", "mark-restored", data], 1, "", "a broker is using");
    drop(dev);
    std::fs::remove_dir_all(&metadata).expect("it is ours");
    std::fs::rename(&backup, &metadata).expect("it is ours");
    check(&["storage", "mark-restored", data], 0, "as restored", "");

    let dev = start();
    assert_eq!(dev.says(&["consume", "old", "-n", "1", "-f", "%v"], ""), "kept");
    let health = dev.says(&["cluster", "health"], "");
    assert!(health.contains("broker 1 has set aside 2 items"), "{health}");
    let items = dev.says(&["storage", "set-aside", data, "--format", "json"], "");
    let items: serde_json::Value = serde_json::from_str(&items).expect("JSON");
    // The first item is the old metadata log.
    assert_eq!(items[1]["reason"], "unknown-log");
    let item = items[1]["item"].as_str().expect("a name");
    check(&["storage", "set-aside", data, item, "-f", "%o=%v "], 0, "0=one 1=two ", "");
    let print = ["storage", "set-aside", data, item, "-f", "%v ", "--topic-id"];
    let id = items[1]["topic_id"].as_str().expect("an ID");
    check(&[&print[..], &[id]].concat(), 0, "one two ", "");
    check(&[&print[..], &["other"]].concat(), 1, "", "has no topic with the ID other");
}

#[test]
fn dev_passes_settings_to_its_brokers() {
    let dev = Dev::start(&["--set", "num_partitions=7"]);
    dev.says(&["topic", "create", "orders"], "");
    let listed = dev.says(&["topic", "list", "--format", "json"], "");
    assert!(listed.contains("\"partitions\": 7"), "{listed}");
    let misspelled = ["dev", "--nodes", "1", "--any-port", "--set", "num_partition=7"];
    check(&misspelled, 78, "", "num_partitions");
}

/// `varve dev` ended with its only broker, and removed the data.
#[test]
fn a_single_broker_can_be_killed_and_revived() {
    let dev = Dev::start(&[]);
    dev.says(&["topic", "create", "orders"], "");
    dev.says(&["produce", "orders"], "kept\n");
    dev.says(&["dev", "kill", "1"], "");
    dev.says(&["dev", "revive", "1"], "");
    assert_eq!(dev.says(&["consume", "orders", "-n", "1", "-f", "%v"], ""), "kept");
}

#[test]
fn dev_removes_what_it_made() {
    let mut dev = Dev::start(&[]);
    let profile = dev.home.path().join(".config/varve/profile.toml");
    assert!(std::fs::read_to_string(&profile).expect("written").contains(&dev.address));
    let rejected = dev.varve(&["dev", "revive", "1"], "");
    let reported = String::from_utf8_lossy(&rejected.stderr);
    assert!(reported.contains("broker 1 is already running"), "{reported}");
    dev.signal(Signal::INT);
    assert!(dev.child.wait().expect("it ends").success());
    // The file stays if another test has a broker at the default address.
    assert!(!std::fs::read_to_string(&profile).unwrap_or_default().contains(&dev.address));
    let left: Vec<_> = std::fs::read_dir(dev.home.path())
        .expect("the home is there")
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.starts_with("varve-dev-"))
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn the_main_job_holds() {
    let output = varve(&["demo", "--records", "2000", "--kills", "2"]);
    let reported = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{reported}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(reported.contains("All 2000 records are there exactly once"), "{reported}");
    assert_eq!(reported.matches("SIGKILL.").count(), 2, "{reported}");
}

#[test]
fn a_closed_standard_error_does_not_change_the_exit_code() {
    let arguments = ["topic", "list", "--ca", "/nonexistent"];
    let closed = std::io::pipe().expect("a pipe").1;
    let child = command(&arguments, Path::new("/nonexistent")).stderr(closed).spawn();
    let output = output_of(child.expect("the command starts"), &arguments);
    assert_eq!(output.status.code(), varve(&arguments).status.code());
    assert!(!output.status.success());
}
