//! The procedures in docs/tasks/operations that restart, add and remove brokers, and move
//! partitions.

use serde_json::Value;
use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};

use super::advice::check_set_aside;
use super::{data, order, order_json, produce_all, read_from, start, try_order, wait_for_voters};
use crate::files::segments;

const TOPIC: &str = "ledger";

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

#[track_caller]
fn run(cluster: &Cluster, command: &str) -> String {
    order(cluster, &words(command))
}

#[track_caller]
fn check_rejected(cluster: &Cluster, command: &str, why: &str) {
    let (has_succeeded, text) = try_order(cluster, &words(command));
    assert!(!has_succeeded && text.contains(why), "{text}");
}

/// One column of `varve cluster brokers`.
fn of_brokers(cluster: &Cluster, column: &str) -> Vec<Value> {
    let brokers = order_json(cluster, &["cluster", "brokers"]);
    brokers.as_array().unwrap().iter().map(|broker| broker[column].clone()).collect()
}

#[track_caller]
fn wait_for_brokers(cluster: &Cluster, column: &str, expected: &[i64]) {
    let what = format!("{column} {expected:?}");
    wait_for(&what, PATIENCE, || (of_brokers(cluster, column) == expected).then_some(()));
}

#[track_caller]
fn check_records(cluster: &Cluster, count: usize) {
    let expected: Vec<_> = (0..count).map(|number| format!("record {number}")).collect();
    let read =
        || read_from(cluster, cluster.leader(TOPIC, 0), TOPIC).ok().filter(|it| it.len() >= count);
    assert_eq!(wait_for("the records", PATIENCE, read), expected);
}

#[test]
fn a_broker_is_added_and_another_one_is_decommissioned() {
    let mut cluster = start(TOPIC, 3, &[]);
    run(&cluster, "topic create other -p 3");
    produce_all(&cluster, TOPIC, None, 0..10);
    check_rejected(&cluster, "cluster brokers decommission 2", "needs 3 voters");
    cluster.join(&[]);
    assert!(run(&cluster, "cluster partitions plan").contains("balance the number of replicas"));
    run(&cluster, "cluster config set balancer.delay.ms=0");
    wait_for_brokers(&cluster, "replicas", &[3; 4]);
    wait_for_brokers(&cluster, "leads", &[1; 4]);
    assert!(run(&cluster, "cluster partitions move-status --watch").contains("no moves"));

    let controller = order_json(&cluster, &["cluster", "quorum"])["leader"].as_i64().unwrap();
    let command = format!("cluster brokers decommission {controller}");
    assert!(run(&cluster, &format!("{command} --dry-run")).contains("3 moves"));
    assert_eq!(of_brokers(&cluster, "state"), ["alive"; 4]);
    assert!(run(&cluster, &command).contains("is removed from the cluster"));
    wait_for_voters(&cluster, &Vec::from_iter((1..=4).filter(|id| *id != controller)));
    assert_eq!(of_brokers(&cluster, "replicas"), [4; 3]);
    check_records(&cluster, 10);
    assert!(run(&cluster, "cluster events").contains("added to the voters"));

    let old = cluster.broker(controller as i32);
    assert!(old.wait_for_end().success());
    assert!(old.begin_restart().wait_rejected().contains("was decommissioned"));
}

#[test]
fn a_dead_broker_is_replaced_and_fills_up_when_it_returns() {
    let mut cluster = start(TOPIC, 3, &[]);
    run(&cluster, "topic create other -p 3");
    produce_all(&cluster, TOPIC, None, 0..10);
    cluster.join(&[]);
    cluster.broker(3).kill();
    run(&cluster, "cluster config set broker.replacement.delay.ms=2000 balancer.delay.ms=0");
    wait_for_brokers(&cluster, "in_sync", &[4, 4, 0, 4]);
    wait_for_voters(&cluster, &[1, 2, 4]);
    cluster.broker(3).restart();
    wait_for_brokers(&cluster, "replicas", &[3; 4]);
    check_records(&cluster, 10);
}

/// The move ends with the election, while the only complete copy is on a broker that is down.
#[test]
fn a_removed_replica_sets_aside_what_an_unclean_election_has_lost() {
    let mut cluster = Cluster::temporary(3, &[]);
    run(&cluster, &format!("topic create {TOPIC} -p 1 -r 1"));
    run(&cluster, &format!("cluster partitions move {TOPIC} -p 0:3"));
    produce_all(&cluster, TOPIC, None, 0..10);
    cluster.broker(3).kill();
    cluster.wait_for_state(TOPIC, 0, Some(3), "no leader", |state| state.leader == -1);
    run(&cluster, &format!("cluster partitions move {TOPIC} -p 0:1 --no-wait"));
    assert!(run(&cluster, "cluster partitions move-status").contains("has no leader"));
    run(&cluster, &format!("cluster partitions elect {TOPIC} -p 0 --unclean --yes"));
    assert!(run(&cluster, "cluster events").contains("acknowledged records may be lost"));
    cluster.broker(3).restart();
    let logs = data(&cluster, 3).join("p");
    wait_for("the removal of the log", PATIENCE, || (segments(&logs).count() == 0).then_some(()));
    check_set_aside(&data(&cluster, 3), 0..10);
}

#[test]
fn a_drained_broker_stays_empty_until_it_is_recommissioned() {
    let mut cluster = start(TOPIC, 3, &[]);
    cluster.join(&[]);
    run(&cluster, "cluster config set balancer.delay.ms=0");
    assert!(run(&cluster, "cluster brokers drain 1").contains("has no replicas"));
    cluster.broker(1).terminate();
    cluster.broker(1).restart();
    run(&cluster, "topic create other -p 3");
    assert_eq!(of_brokers(&cluster, "replicas"), [0, 4, 4, 4]);
    check_rejected(&cluster, "cluster partitions move other -p 0:1,2,3", "recommission 1");
    run(&cluster, "cluster brokers recommission 1");
    wait_for_brokers(&cluster, "replicas", &[3; 4]);
}

/// Regression: the command failed, but the partition was pinned, and its leader changed later.
#[test]
fn a_rejected_transfer_of_leadership_changes_nothing() {
    let mut cluster = start(TOPIC, 3, &[]);
    run(&cluster, &format!("cluster partitions move {TOPIC} -p 0:1,2,3"));
    run(&cluster, &format!("cluster partitions transfer-leadership {TOPIC} -p 0:1"));
    run(&cluster, &format!("cluster partitions release {TOPIC}"));
    cluster.broker(3).terminate();
    let list = format!("cluster partitions {TOPIC}");
    let before = run(&cluster, &list);
    let command = format!("cluster partitions transfer-leadership {TOPIC} -p 0:3");
    check_rejected(&cluster, &command, "preferred leader");
    wait_for("the former state", PATIENCE, || (run(&cluster, &list) == before).then_some(()));
}

#[test]
fn partitions_are_pinned_released_and_replicated() {
    let cluster = Cluster::temporary(3, &[]);
    run(&cluster, &format!("topic create {TOPIC} -p 3 -r 1"));
    produce_all(&cluster, TOPIC, None, 0..10);
    let command = format!("cluster partitions move {TOPIC} -p 0:3 -p 1:3 -p 2:3");
    run(&cluster, &format!("{command} --dry-run"));
    assert_eq!(of_brokers(&cluster, "replicas"), [1; 3]);
    run(&cluster, &command);
    assert_eq!(run(&cluster, "cluster partitions --pinned").matches(TOPIC).count(), 3);
    assert!(run(&cluster, "cluster partitions plan").contains("no moves"));
    run(&cluster, "cluster config set balancer.delay.ms=0");
    run(&cluster, &format!("cluster partitions release {TOPIC}"));
    wait_for_brokers(&cluster, "replicas", &[1; 3]);

    check_rejected(
        &cluster,
        &format!("topic alter {TOPIC} --replication-factor 4"),
        "between 1 and 3",
    );
    run(&cluster, &format!("topic alter {TOPIC} --replication-factor 3"));
    assert_eq!(of_brokers(&cluster, "in_sync"), [3; 3]);
    check_records(&cluster, 10);
}

/// All brokers ask for a permit at once. Each restarts with another number of shards.
#[test]
fn brokers_restart_one_rack_after_the_other() {
    let mut cluster = start(TOPIC, 3, &[]);
    produce_all(&cluster, TOPIC, None, 0..10);
    let mut waiting = vec![1, 2, 3];
    while !waiting.is_empty() {
        let ask = |id: &i32| {
            try_order(&cluster, &words(&format!("cluster safe-to-stop {id} --permit"))).0
        };
        let granted = wait_for("a permit", PATIENCE, || {
            let granted = std::thread::scope(|scope| {
                let asked =
                    Vec::from_iter(waiting.iter().map(|id| scope.spawn(|| ask(id).then_some(*id))));
                Vec::from_iter(asked.into_iter().filter_map(|it| it.join().unwrap()))
            });
            (!granted.is_empty()).then_some(granted)
        });
        let [id] = granted[..] else { panic!("{granted:?} may stop together") };
        waiting.retain(|other| *other != id);
        run(&cluster, &format!("cluster maintenance enter {id}"));
        let broker = cluster.broker(id);
        broker.kill();
        broker.set("shards", &(id + 2).to_string());
        broker.restart();
        assert!(broker.folder().join(format!("data/shard-{}", id + 1)).exists());
        run(&cluster, &format!("cluster maintenance leave {id}"));
    }
    run(&cluster, "cluster health");
    check_records(&cluster, 10);
}
