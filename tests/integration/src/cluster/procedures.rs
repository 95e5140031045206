//! Each section of docs/tasks/operations.md has a test. This file lists them, and has those that fit nowhere
//! else.

use std::fs;
use std::path::Path;
use std::process::Command;

use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE, begin_member, voters_setting};
use varve_harness::ports::free_addresses;
use varve_harness::process::{BrokerProcess, binary};

use super::{order, order_json, start, varve};

/// Each section, and a file below `tests` that follows it.
const SECTIONS: [(&str, &str); 24] = [
    ("Start a cluster", "integration/src/cluster/peer_transports.rs"),
    ("Change the configuration", "integration/src/cluster/procedures.rs"),
    ("Protect a topic", "integration/src/protection.rs"),
    ("Give a broker memory", "suites/tenants"),
    ("Monitor a cluster", "integration/src/metrics.rs"),
    ("Undo an operation", "integration/src/cluster/undo.rs"),
    ("Erase records", "integration/src/purge.rs"),
    ("Find out what happened", "integration/src/cluster/procedures.rs"),
    ("Sick brokers", "cluster/tests/cluster/sick_brokers.rs"),
    ("Restart a broker", "integration/src/cluster/placement.rs"),
    ("Upgrade a cluster", "suites/upgrade"),
    ("Balance the cluster", "integration/src/cluster/placement.rs"),
    ("Add or remove a broker", "integration/src/cluster/placement.rs"),
    ("Replace a broker", "integration/src/cluster/placement.rs"),
    ("Move partitions", "integration/src/cluster/placement.rs"),
    ("Change the metadata quorum", "integration/src/cluster/procedures.rs"),
    ("Change addresses", "integration/src/addresses.rs"),
    ("Recover from a full disk", "integration/src/full_volume.rs"),
    ("Run out of file descriptors", "integration/src/load.rs"),
    ("Recover from corrupt data", "integration/src/cluster/advice.rs"),
    ("Recover a partition without a leader", "integration/src/cluster/advice.rs"),
    ("Recover from the loss of most voters", "integration/src/cluster/disasters.rs"),
    ("Restore a data directory from a backup", "integration/src/cluster/advice.rs"),
    ("Inspect data that is set aside", "integration/src/cluster/advice.rs"),
];

#[test]
fn each_section_has_a_test() {
    let text = include_str!("../../../../docs/tasks/operations.md");
    let sections = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix("## ")));
    assert_eq!(sections, SECTIONS.map(|(section, _)| section));
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests");
    SECTIONS.iter().for_each(|(_, file)| assert!(tests.join(file).exists(), "{file}"));
}

#[test]
fn the_configuration_changes_without_a_restart() {
    let cluster = Cluster::temporary(1, &[]);
    let retention = || order(&cluster, &["cluster", "config", "get", "log.retention.ms"]);
    let first = retention();
    order(&cluster, &["cluster", "config", "set", "log.retention.ms=123456"]);
    assert!(retention().contains("123456"));
    order(&cluster, &["cluster", "config", "reset", "log.retention.ms"]);
    assert_eq!(retention(), first);

    let broker = cluster.process(1);
    let file = broker.folder().join("varve.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap() + "log.filter = \"debug\"\n").unwrap();
    broker.signal_hangup();
    wait_for("debug messages", PATIENCE, || {
        retention();
        broker.log_tail().contains("DEBUG").then_some(())
    });
}

#[test]
fn events_explain_a_failover() {
    let mut cluster = start("ledger", 3, &[]);
    let leader = cluster.leader("ledger", 0);
    cluster.broker(leader).kill();
    cluster.wait_for_isr("ledger", 0, 2);
    let election = wait_for("the event", PATIENCE, || {
        let events = order_json(&cluster, &["cluster", "events", "--topic", "ledger"]);
        events["events"].as_array()?.iter().find(|event| event["kind"] == "election").cloned()
    });
    let text = |field: &str| election[field].as_str().unwrap();
    assert!(text("change").starts_with(&format!("leader {leader} -> ")), "{election}");
    assert!(text("reason").contains(&format!("broker {leader}")), "{election}");
}

#[test]
fn a_single_broker_grows_into_a_cluster_of_three() {
    let mut first = BrokerProcess::temporary(&[("node.id", "1")]);
    let bootstrap = first.address().to_string();
    let wait_for_output = |command: &str, expected: &str| {
        wait_for(command, PATIENCE, || {
            let mut program = Command::new(binary());
            let (has_succeeded, text) =
                varve(program.args(["--brokers", &bootstrap]).args(command.split(' ')));
            (has_succeeded && text.contains(expected)).then_some(text)
        })
    };
    wait_for_output("topic create ledger -p 2", "");
    wait_for_output("cluster config set balancer.delay.ms=0", "");

    let addresses = free_addresses(3);
    let voters = voters_setting((1..).zip(&addresses));
    assert!(first.terminate().success());
    first.set("cluster.voters", &voters);
    first.set("listeners.internal.bind", &format!("\"{}\"", addresses[0]));
    first.restart();
    let others = [2, 3].map(|id| {
        begin_member(
            &first.folder().join(id.to_string()),
            id,
            addresses[id as usize - 1],
            &voters,
            &[],
        )
    });
    let _others = others.map(|starting| starting.wait());
    wait_for("three voters", PATIENCE, || {
        (wait_for_output("cluster quorum", "").matches(" voter ").count() == 2).then_some(())
    });
    wait_for_output("cluster health", "topic alter ledger --replication-factor 3");
    wait_for_output("topic alter ledger --replication-factor 3", "");
    first.kill();
    first.restart();
    wait_for("the end of the warning", PATIENCE, || {
        (!wait_for_output("cluster health", "").contains("only replica")).then_some(())
    });
}
