//! Signals end a broker and `varve dev` at any time, without leaving a process behind.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, begin_member, voters_setting};
use varve_harness::ports::free_addresses;
use varve_harness::process::{BrokerProcess, binary};

/// A process that does not serve yet has nothing to complete.
const END_MAX: Duration = Duration::from_secs(5);
const START_MAX: Duration = Duration::from_secs(30);

fn wait_for_end(child: &mut Child, what: &str) -> std::process::ExitStatus {
    wait_for(what, END_MAX, || child.try_wait().unwrap())
}

/// `varve dev` with `nodes` brokers in `folder`.
fn dev(folder: &Path, nodes: &str) -> Child {
    let log = fs::File::create(folder.join("dev.log")).unwrap();
    Command::new(binary())
        .args(["dev", "--any-port", "--no-profile", "--nodes", nodes, "--persist"])
        .arg(folder)
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

/// The broker processes, after they have started.
fn brokers(folder: &Path, count: usize) -> Vec<Pid> {
    wait_for("brokers.json", START_MAX, || {
        let text = fs::read_to_string(folder.join("brokers.json")).ok()?;
        let entries: Vec<serde_json::Value> = serde_json::from_str(&text).ok()?;
        let ids = entries.iter().filter_map(|entry| i32::try_from(entry["pid"].as_u64()?).ok());
        let ids: Vec<Pid> = ids.filter_map(Pid::from_raw).collect();
        (ids.len() == count).then_some(ids)
    })
}

fn wait_until_gone(brokers: &[Pid]) {
    let has_ended = |broker: &Pid| {
        let stat = format!("/proc/{}/stat", broker.as_raw_nonzero());
        // A process whose parent does not wait for it remains as a zombie. The name before its
        // state may contain any character.
        let stat = fs::read_to_string(stat).unwrap_or_default();
        stat.rsplit(')').next().is_none_or(|rest| rest.is_empty() || rest.starts_with(" Z"))
    };
    wait_for("the brokers to be gone", START_MAX, || brokers.iter().all(has_ended).then_some(()));
}

/// Starts one of three voters, which waits for the others forever.
fn waiting_broker(folder: &Path) -> varve_harness::process::StartingBroker {
    let addresses = free_addresses(3);
    begin_member(folder, 1, addresses[0], &voters_setting((1..).zip(&addresses)), &[])
}

#[test]
fn waiting_broker_stops_on_a_signal() {
    let folder = tempfile::tempdir().unwrap();
    let broker = waiting_broker(folder.path());
    broker.wait_for_log("internal listener started");
    broker.signal_terminate();
    assert!(broker.wait_for_end().success());
}

/// During its start, the broker did not check its standard input, and therefore survived its parent
/// process.
#[test]
fn waiting_broker_stops_with_its_parent() {
    let folder = tempfile::tempdir().unwrap();
    let mut broker = waiting_broker(folder.path());
    broker.wait_for_log("internal listener started");
    broker.close_input();
    assert!(broker.wait_for_end().success());
}

/// The broker caught signals from the start, but handled them only while it waited for other
/// brokers.
#[test]
fn recovering_broker_stops_on_a_signal() {
    const TOPICS: usize = 40;
    let mut broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    for topic in 0..TOPICS {
        connection.create_topic(&format!("topic-{topic}"), 50, &[]).unwrap();
    }
    broker.kill();
    let starting = broker.begin_restart();
    starting.wait_for_log("registered");
    starting.signal_terminate();
    assert!(starting.wait_for_end().success());
    let log = fs::read_to_string(broker.folder().join("broker.log")).unwrap();
    assert!(log.contains("shutting down during startup"), "{log}");
    broker.restart();
}

/// A clean shutdown waits for other leaders. A second signal ends the broker at once.
#[test]
fn a_second_signal_ends_a_broker_at_once() {
    let mut cluster = Cluster::temporary(3, &[]);
    cluster.connect_except(None).create_replicated_topic("topic", 3, 3, &[]).unwrap();
    cluster.wait_for_isr("topic", 0, 3);
    // The last broker waits for a controller. If it were the controller, it would end at once.
    let controller = cluster.controller();
    let next = |id: i32| id % 3 + 1;
    cluster.broker(next(controller)).kill();
    cluster.broker(controller).kill();
    let broker = cluster.broker(next(next(controller)));
    broker.signal_terminate();
    wait_for("the end to begin", END_MAX, || {
        broker.log_tail().contains("shutting down").then_some(())
    });
    broker.signal_terminate();
    let status = broker.wait_for_end();
    assert_eq!(status.code(), Some(130), "{status}");
}

/// `varve dev` caught signals, but handled them only after all brokers served.
#[test]
fn varve_dev_stops_on_a_signal_during_startup() {
    let folder = tempfile::tempdir().unwrap();
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let mut dev = dev(folder.path(), "3");
        let started = brokers(folder.path(), 3);
        kill_process(Pid::from_child(&dev), signal).unwrap();
        let status = wait_for_end(&mut dev, "varve dev to end");
        let text = fs::read_to_string(folder.path().join("dev.log")).unwrap();
        assert!(status.success(), "{status}: {text}");
        wait_until_gone(&started);
        fs::remove_file(folder.path().join("brokers.json")).unwrap();
    }
}

/// If one broker was killed during the start, `varve dev` ended, and so did all other brokers.
#[test]
fn killed_broker_does_not_stop_the_others_during_startup() {
    let folder = tempfile::tempdir().unwrap();
    // The cluster already exists, so two of its brokers serve without the third one.
    let mut first = dev(folder.path(), "3");
    let serves = || {
        let text = fs::read_to_string(folder.path().join("dev.log")).unwrap();
        text.contains("Ctrl-C ends the brokers").then_some(())
    };
    wait_for("varve dev to serve", START_MAX, serves);
    kill_process(Pid::from_child(&first), Signal::INT).unwrap();
    wait_for("varve dev to end", START_MAX, || first.try_wait().unwrap());
    fs::remove_file(folder.path().join("brokers.json")).unwrap();

    let mut dev = dev(folder.path(), "3");
    let started = brokers(folder.path(), 3);
    kill_process(started[2], Signal::KILL).unwrap();
    wait_for("varve dev to serve", START_MAX, serves);
    let left = brokers(folder.path(), 2);
    assert_eq!(left, started[..2]);

    // If `varve dev` itself is killed, no process remains.
    dev.kill().unwrap();
    dev.wait().unwrap();
    wait_until_gone(&left);
}
