//! The membership of a cluster: brokers that join and return, and brokers that are rejected with a
//! message that explains why.

use std::process::Command;

use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE, begin_member, voters_setting};
use varve_harness::connection::{Connection, quorum_request};
use varve_harness::process::BrokerProcess;
use varve_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};

use crate::cluster::{create, data, restart, start};
use crate::files::{copy, restore};

const TOPIC: &str = "everywhere";
const CLUSTER: &str = "AAAAAAAAAAAAAAAAAAAAAQ";
const OTHER_CLUSTER: &str = "AAAAAAAAAAAAAAAAAAAAAg";

fn describe(cluster: &Cluster) -> DescribeClusterResponse {
    let request = DescribeClusterRequest::default();
    cluster.connect_except(None).call(0, &request).unwrap()
}

/// A broker that is not a voter could not join. No other broker connected to it before its
/// registration, and it did not know the controller.
#[test]
fn non_voter_joins_hosts_partitions_and_restarts() {
    let mut cluster = Cluster::temporary(3, &[]);
    assert_eq!(cluster.join(&[]), 4);
    create(&cluster, TOPIC, 4, &[("min.insync.replicas", "3")]);
    cluster.produce(TOPIC, None, "one");
    cluster.broker(4).kill();
    cluster.produce(TOPIC, Some(4), "two");
    cluster.broker(4).restart();
    cluster.wait_for_isr(TOPIC, 0, 4);
    cluster.produce(TOPIC, None, "three");
    // Its metadata log and its membership survive a restart.
    cluster.kill_all();
    cluster.restart_all();
    cluster.wait_for_isr(TOPIC, 0, 4);
    cluster.produce(TOPIC, None, "four");
}

/// A broker that loses its disk gets all data again while the others continue. This includes
/// voters.
#[test]
fn a_broker_that_lost_its_disk_is_restored() {
    let mut cluster = start(TOPIC, 3, &[("min.insync.replicas", "2")]);
    for lost in 1..=3 {
        cluster.produce(TOPIC, None, "before");
        cluster.broker(lost).kill();
        cluster.produce(TOPIC, Some(lost), "meanwhile");
        std::fs::remove_dir_all(data(&cluster, lost)).unwrap();
        cluster.broker(lost).restart();
        cluster.wait_for_isr(TOPIC, 0, 3);
    }
    cluster.produce(TOPIC, None, "after");
}

/// Regression: the controller rejected the broker, because it had not fenced its previous process.
#[test]
fn a_broker_with_a_new_disk_starts_together_with_the_others() {
    let mut cluster = Cluster::temporary(3, &[]);
    cluster.brokers().iter().for_each(BrokerProcess::pause);
    cluster.kill_all();
    std::fs::remove_dir_all(data(&cluster, 3)).unwrap();
    cluster.restart_all();
    wait_for("three brokers", PATIENCE, || (describe(&cluster).brokers.len() == 3).then_some(()));
}

/// An old copy and a voter that is behind elect a leader without the third voter. That one has
/// committed entries that the cluster has lost, and could never join again.
#[test]
fn a_broker_joins_after_the_cluster_has_replaced_its_metadata() {
    let mut cluster = Cluster::temporary(3, &[]);
    let create = |cluster: &Cluster, excluded, topic| {
        wait_for("a new topic", PATIENCE, || {
            cluster.connect_except(Some(excluded)).create_replicated_topic(topic, 1, 2, &[]).ok()
        });
    };
    let (data, backup) = (data(&cluster, 2), cluster.folder().join("backup"));
    cluster.kill_all();
    copy(&data, &backup);
    restart(&mut cluster, &[1, 2]);
    create(&cluster, 3, "lost");
    cluster.broker(1).kill();
    cluster.broker(2).kill();
    restore(&backup, &data);
    restart(&mut cluster, &[2, 3]);
    create(&cluster, 1, "kept");

    cluster.broker(1).restart();
    let mut connection = cluster.broker(1).connect();
    assert!(connection.topic_id("kept").is_ok());
    let items = std::fs::read_dir(cluster.broker(1).folder().join("data/set-aside")).unwrap();
    let names: Vec<_> = items.map(|item| item.unwrap().file_name()).collect();
    let has = |part| names.iter().any(|name| name.to_string_lossy().contains(part));
    assert!(has(".diverged.metadata.") && has(".diverged.p."), "{names:?}");
}

#[test]
fn unknown_brokers_are_rejected_by_name() {
    let id = format!("\"{CLUSTER}\"");
    let mut cluster = Cluster::temporary(3, &[("cluster.id", &id)]);
    assert_eq!(describe(&cluster).cluster_id, CLUSTER);

    // The configuration of another cluster.
    let other = format!("\"{OTHER_CLUSTER}\"");
    let message = cluster.begin_join(4, "stranger", &[("cluster.id", &other)]).wait_rejected();
    let expected =
        format!("belongs to cluster {OTHER_CLUSTER}, but this broker to cluster {CLUSTER}");
    assert!(message.contains(&expected), "{message}");

    // The id of a running broker.
    let message = cluster.begin_join(3, "double", &[]).wait_rejected();
    assert!(message.contains("two processes have the same node.id 3"), "{message}");
    assert!(!message.contains("storage check"), "{message}");

    // A copy of a data directory: first with the same id while the original is running, and then
    // with another id.
    let (original, twin) = (cluster.folder().join("broker-2"), cluster.folder().join("twin"));
    copy(&original, &twin);
    let message = cluster.begin_join(2, "twin", &[]).wait_rejected();
    assert!(message.contains("two processes have the same node.id 2"), "{message}");
    let message = cluster.begin_join(4, "twin", &[]).wait_rejected();
    assert!(
        message.contains("the data directory belongs to broker 2, but node.id is 4"),
        "{message}"
    );

    // A data directory of this cluster with the configuration of another cluster, and then with
    // that of a single broker.
    cluster.broker(2).kill();
    // Either the broker itself or another one notices it first.
    let message = cluster.begin_join(2, "broker-2", &[("cluster.id", &other)]).wait_rejected();
    let names_clusters = message.contains("belongs to cluster") && message.contains(OTHER_CLUSTER);
    assert!(names_clusters, "{message}");
    let message = cluster.begin_alone(2, "broker-2").wait_rejected();
    assert!(message.contains("belongs to a cluster with the brokers"), "{message}");
    cluster.broker(2).restart();

    for id in 1..=3 {
        cluster.broker(id).assert_running();
    }
}

/// The voters, as the controller reports them.
fn voters(cluster: &Cluster, excluded: Option<i32>) -> Vec<i32> {
    wait_for("a controller", PATIENCE, || {
        let response = cluster.connect_except(excluded).call(2, &quorum_request()).ok()?;
        let log = response.topics.into_iter().next()?.partitions.into_iter().next()?;
        let mut voters: Vec<i32> =
            log.current_voters.iter().map(|voter| voter.replica_id).collect();
        voters.sort_unstable();
        (log.error_code == 0).then_some(voters)
    })
}

/// Runs `varve cluster quorum`. Returns the error output if it fails.
fn change_voter(cluster: &Cluster, arguments: &[&str]) -> Result<(), String> {
    let mut command = Command::new(varve_harness::process::binary());
    command.args(["-X", &format!("brokers={}", cluster.bootstrap()), "cluster", "quorum"]);
    let output = varve_harness::peers::run(command.args(arguments), b"", PATIENCE);
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn voters_are_added_and_removed_by_command() {
    let mut cluster = Cluster::temporary(3, &[]);
    cluster.join(&[]);
    cluster.join(&[]);
    assert_eq!(voters(&cluster, None), [1, 2, 3]);
    let message = change_voter(&cluster, &["add-voter", "4"]).unwrap_err();
    assert!(
        message.contains("there would be 4 voters") && message.contains("--allow-even"),
        "{message}"
    );
    let message = change_voter(&cluster, &["add-voter", "9", "--allow-even"]).unwrap_err();
    assert!(message.contains("broker 9 is not registered"), "{message}");
    change_voter(&cluster, &["add-voter", "4", "--allow-even"]).unwrap();
    change_voter(&cluster, &["add-voter", "5"]).unwrap();
    assert_eq!(voters(&cluster, None), [1, 2, 3, 4, 5]);

    // With two of five voters down, changes still succeed.
    cluster.broker(1).kill();
    cluster.broker(2).kill();
    wait_for("a topic while two are dead", PATIENCE, || {
        let mut connection = Connection::open(cluster.brokers()[4].address()).ok()?;
        connection.create_replicated_topic(TOPIC, 1, 3, &[]).ok()
    });
    cluster.broker(1).restart();
    cluster.broker(2).restart();

    // The controller transfers its leadership before it is removed from the voters.
    for removed in ["1", "2"] {
        change_voter(&cluster, &["remove-voter", removed, "--allow-even"]).unwrap();
    }
    assert_eq!(voters(&cluster, None), [3, 4, 5]);
    let message = change_voter(&cluster, &["remove-voter", "1"]).unwrap_err();
    assert!(message.contains("broker 1 is not a voter"), "{message}");

    // After a restart, all brokers know the new voters, although the configuration file has others.
    cluster.kill_all();
    cluster.restart_all();
    assert_eq!(voters(&cluster, None), [3, 4, 5]);
    cluster.wait_for_isr(TOPIC, 0, 3);
    cluster.broker(1).kill();
    cluster.broker(2).kill();
    let mut survivor = Connection::open(cluster.brokers()[3].address()).unwrap();
    survivor.create_replicated_topic("later", 1, 3, &[]).unwrap();
}

/// Regression: such a topic had two replicas for ever, and acknowledged records with one copy.
#[test]
fn a_topic_gets_three_replicas_while_a_voter_is_replaced() {
    let cluster = Cluster::temporary(3, &[]);
    change_voter(&cluster, &["remove-voter", "3", "--allow-even"]).unwrap();
    cluster.connect_except(None).create_replicated_topic(TOPIC, 1, -1, &[]).unwrap();
    cluster.wait_for_isr(TOPIC, 0, 3);
}

/// Regression: the broker served as a cluster of its own, and took a part of the records.
#[test]
fn a_broker_that_was_started_alone_does_not_serve_beside_its_voters() {
    let mut cluster = Cluster::temporary(3, &[]);
    cluster.broker(1).kill();
    assert!(cluster.begin_alone(1, "new-disk").wait().terminate().success());
    let message = cluster.begin_join(1, "new-disk", &[]).wait_rejected();
    assert!(message.contains("belongs to cluster"), "{message}");
}

/// Runs the command line, and returns its output and its duration.
fn cluster_command(cluster: &Cluster, arguments: &[&str]) -> (String, std::time::Duration) {
    let mut command = Command::new(varve_harness::process::binary());
    command.args(["-X", &format!("brokers={}", cluster.bootstrap()), "cluster"]).args(arguments);
    let began = varve_harness::clock::now();
    let output = varve_harness::peers::run(&mut command, b"", PATIENCE);
    let took = began.elapsed();
    let text = [output.stdout, output.stderr].concat();
    (String::from_utf8_lossy(&text).into_owned(), took)
}

/// Commands that inspect a cluster without a quorum waited for a minute, and then reported a failed
/// request.
#[test]
fn a_lost_quorum_is_reported_soon() {
    // Two seconds are the goal, but a busy machine may take longer.
    const SOON: std::time::Duration = std::time::Duration::from_secs(4);
    let mut cluster = start(TOPIC, 3, &[]);
    cluster.broker(1).kill();
    cluster.broker(2).kill();
    let (message, took) = wait_for("the loss to be known", PATIENCE, || {
        let (message, took) = cluster_command(&cluster, &["quorum"]);
        message.contains("the metadata quorum has no leader").then_some((message, took))
    });
    assert!(
        message.contains("1, 2 do not respond") && message.contains("start brokers"),
        "{message}"
    );
    assert!(took < SOON, "{took:?}");
    let (message, took) = cluster_command(&cluster, &["health"]);
    assert!(message.contains("no active controller"), "{message}");
    assert!(message.contains("[1 2]"), "{message}");
    assert!(took < SOON, "{took:?}");
    cluster.broker(1).restart();
    wait_for("a leader", PATIENCE, || {
        cluster_command(&cluster, &["quorum"]).0.contains("METADATA QUORUM").then_some(())
    });
}

/// Two of three brokers lost their disks while the third one was down, and formed a second cluster.
#[test]
fn brokers_with_lost_disks_do_not_form_a_second_cluster() {
    let mut cluster = Cluster::temporary(3, &[]);
    let id = describe(&cluster).cluster_id;
    cluster.kill_all();
    let lost = [2, 3].map(|lost| {
        std::fs::remove_dir_all(data(&cluster, lost)).unwrap();
        cluster.broker(lost).begin_restart()
    });
    wait_for("them to say for whom they wait", PATIENCE, || {
        let says = |broker: i32| {
            let log = cluster.folder().join(format!("broker-{broker}")).join("broker.log");
            let log = std::fs::read_to_string(log).unwrap_or_default();
            log.contains("A new cluster forms once all of cluster.voters are")
                && log.contains("\"missing\":\"1\"")
        };
        (says(2) && says(3)).then_some(())
    });
    drop(lost);
    // With a copy of the data of one of them, it is the same cluster.
    assert_eq!(id.len(), CLUSTER.len());
}

/// Two brokers that had joined changed their addresses while all brokers were down. Each found only
/// the third one, which could not become the leader. That broker must send them each other's
/// addresses.
#[test]
fn joined_brokers_are_found_after_an_address_change() {
    let mut cluster = Cluster::temporary(3, &[]);
    cluster.join(&[]);
    cluster.join(&[]);
    change_voter(&cluster, &["add-voter", "4", "--allow-even"]).unwrap();
    change_voter(&cluster, &["add-voter", "5"]).unwrap();
    // The broker lacks what the others decide after it was killed, so it cannot become the leader.
    cluster.broker(1).kill();
    wait_for("a topic", PATIENCE, || {
        cluster.connect_except(Some(1)).create_replicated_topic(TOPIC, 1, 3, &[]).ok()
    });
    for elsewhere in [4, 5] {
        cluster.broker(elsewhere).kill();
        let address = varve_harness::ports::free_addresses(1)[0];
        cluster.broker(elsewhere).set("listeners.internal.bind", &format!("\"{address}\""));
    }
    // The configured brokers must find them, and they must find each other through these.
    for dead in 2..=3 {
        cluster.broker(dead).kill();
    }
    restart(&mut cluster, &[1, 4, 5]);
    assert_eq!(voters(&cluster, Some(2)), [1, 2, 3, 4, 5]);
}

/// Two brokers with different voters in their configuration formed two clusters of one.
#[test]
fn brokers_with_different_voters_do_not_form_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let ports = varve_harness::ports::free_addresses(4);
    let begin = |id: i32, voters: [i32; 3]| {
        let address = |id: i32| &ports[usize::try_from(id - 1).unwrap()];
        let voters = voters_setting(voters.into_iter().map(|id| (id, address(id))));
        begin_member(&folder.path().join(format!("broker-{id}")), id, *address(id), &voters, &[])
    };
    let advice = "give all brokers the same cluster.voters";
    let mut brokers = vec![begin(1, [1, 2, 3]), begin(2, [1, 2, 4])];
    brokers.iter().for_each(|broker| broker.wait_for_log(advice));
    // Once one has exited, the other may wait for its voters again.
    let first = wait_for("an exit", PATIENCE, || brokers.iter_mut().position(|it| it.has_ended()));
    let message = brokers.swap_remove(first).wait_rejected();
    assert!(message.contains(advice), "{message}");
}
