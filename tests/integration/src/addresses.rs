//! Brokers whose addresses change while they are down: in containers, by DHCP, or after the restore
//! of a snapshot.

use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::time::Duration;

use varve_harness::clock::now;
use varve_harness::cluster::{Cluster, voters_setting};
use varve_harness::peers::run_ok;
use varve_harness::ports::free_addresses;
use varve_harness::process::binary;

use crate::cluster::{restart, start};

const TOPIC: &str = "moved";
const CONFIGS: [(&str, &str); 1] = [("min.insync.replicas", "2")];
/// How soon after its start a cluster must serve if all of its addresses have changed. The
/// machine may be busy, so only the faster round counts.
const MOVED_CLUSTER_SERVES_MAX: Duration = Duration::from_secs(5);

fn bind(cluster: &mut Cluster, addresses: &[SocketAddr]) {
    for (id, address) in (1..).zip(addresses) {
        cluster.broker(id).set("listeners.internal.bind", &format!("\"{address}\""));
    }
}

/// Each broker tried only the address in the metadata. A cluster in which all addresses had changed
/// therefore never elected a controller. The old addresses belong to hosts that do not respond.
#[test]
fn cluster_recovers_after_all_addresses_change() {
    let mut cluster = start(TOPIC, 3, &CONFIGS);
    cluster.produce(TOPIC, None, "record");
    let former = cluster.voters().to_vec();
    let mut times = Vec::new();
    for round in 1..=2 {
        if round == 1 {
            cluster.terminate_all()
        } else {
            cluster.kill_all()
        }
        let silent = former.iter().map(TcpListener::bind);
        let silent: Vec<_> = silent.collect::<Result<_, _>>().unwrap();
        let addresses = free_addresses(3);
        bind(&mut cluster, &addresses);
        let voters = voters_setting((1..).zip(&addresses));
        for id in 1..=3 {
            cluster.broker(id).set("cluster.voters", &voters);
            cluster.broker(id).forget_ports();
        }
        let began = now();
        cluster.restart_all();
        cluster.produce(TOPIC, None, "record");
        times.push(began.elapsed());
        cluster.wait_for_isr(TOPIC, 0, 3);
        drop(silent);
    }
    assert!(times.iter().any(|took| *took < MOVED_CLUSTER_SERVES_MAX), "{times:?}");
}

/// DHCP leases were reassigned: each broker has the former address of another one, and the
/// configuration files are outdated.
#[test]
fn brokers_reconnect_after_swapping_addresses() {
    let mut cluster = start(TOPIC, 3, &CONFIGS);
    let mut addresses = cluster.voters().to_vec();
    cluster.kill_all();
    addresses.rotate_left(1);
    bind(&mut cluster, &addresses);
    cluster.restart_all();
    cluster.produce(TOPIC, None, "record");
    cluster.wait_for_isr(TOPIC, 0, 3);
}

/// The old processes elected a leader. The third voter followed it after a restart, and set aside
/// everything that the real cluster had committed since.
#[test]
fn a_restarted_voter_rejects_two_replaced_ones() {
    let mut cluster = start(TOPIC, 3, &CONFIGS);
    let replaced = [1, 2].map(|id| {
        cluster.process(id).pause();
        let replacement = cluster.begin_join(id, &format!("replacement-{id}"), &[]).wait();
        let old = std::mem::replace(cluster.broker(id), replacement);
        cluster.wait_for_isr(TOPIC, 0, 3);
        old
    });
    assert_eq!(cluster.produce(TOPIC, None, "record"), 0);
    // A voter stores its commit index with the next entry. Only then does it know the successors after a restart.
    for topic in ["applied", "stored"] {
        cluster.process(3).connect().create_replicated_topic(topic, 1, 1, &[]).unwrap();
    }
    cluster.kill_all();
    replaced.iter().for_each(|old| old.resume());
    let third = cluster.process(3).begin_restart();
    for mut old in replaced {
        assert!(!old.wait_for_end().success());
    }
    restart(&mut cluster, &[1, 2]);
    *cluster.broker(3) = third.wait();
    assert_eq!(cluster.produce(TOPIC, None, "record"), 1);
}

/// The other brokers dialed the old process while its successor restarted, and then rejected the successor.
#[test]
fn a_replaced_broker_stays_stopped_until_its_directory_is_marked() {
    let mut cluster = start(TOPIC, 3, &CONFIGS);
    cluster.process(1).pause();
    let replacement = cluster.begin_join(1, "replacement", &[]).wait();
    let mut old = std::mem::replace(cluster.broker(1), replacement);
    cluster.wait_for_isr(TOPIC, 0, 3);
    assert_eq!(cluster.produce(TOPIC, None, "record"), 0);
    assert!(cluster.broker(1).terminate().success());
    old.resume();
    assert!(!old.wait_for_end().success());
    assert!(old.begin_restart().wait_rejected().contains("varve storage mark-restored"));
    cluster.broker(1).restart();
    cluster.wait_for_isr(TOPIC, 0, 3);

    assert!(cluster.broker(1).terminate().success());
    let mut mark = Command::new(binary());
    mark.args(["storage", "mark-restored"]).arg(old.folder().join("data"));
    run_ok(&mut mark, b"", Duration::from_secs(30));
    *cluster.broker(1) = old.begin_restart().wait();
    cluster.wait_for_isr(TOPIC, 0, 3);
    assert_eq!(cluster.produce(TOPIC, None, "record"), 1);
}

/// The brokers move one after the other, until no address in the configuration files is correct.
#[test]
fn brokers_reconnect_after_one_by_one_address_changes() {
    let mut cluster = start(TOPIC, 3, &CONFIGS);
    for moved in 1..=3 {
        assert!(cluster.broker(moved).terminate().success());
        let address = free_addresses(1)[0];
        cluster.broker(moved).set("listeners.internal.bind", &format!("\"{address}\""));
        cluster.broker(moved).restart();
        cluster.wait_for_isr(TOPIC, 0, 3);
    }
    // The metadata contains the addresses that no configuration file has.
    cluster.kill_all();
    cluster.restart_all();
    cluster.wait_for_isr(TOPIC, 0, 3);
    cluster.produce(TOPIC, None, "record");
}
