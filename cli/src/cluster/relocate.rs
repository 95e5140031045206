//! Chooses new brokers for the replicas of a broker that is drained.

use std::collections::{BTreeMap, BTreeSet};

use varve_server::overview::{BrokerOverview, ClusterOverview, PartitionOverview};

/// Returns the new replicas of every partition that has a replica on broker `id`. The replica moves
/// to a rack without a replica of the partition, if there is one, and there to the broker with the
/// fewest replicas. The number and the order of the replicas stay the same.
///
/// # Errors
/// No live broker can take over a replica.
pub(super) fn relocations(
    overview: &ClusterOverview,
    id: i32,
) -> Result<Vec<(&PartitionOverview, Vec<i32>)>, String> {
    let is_host = |broker: &&BrokerOverview| broker.id != id && broker.state() == "alive";
    let hosts: Vec<&BrokerOverview> = overview.brokers.iter().filter(is_host).collect();
    let racks: BTreeMap<i32, Option<&str>> =
        overview.brokers.iter().map(|broker| (broker.id, broker.rack.as_deref())).collect();
    let rack_of = |broker: i32| racks.get(&broker).copied().flatten();
    let mut loads: BTreeMap<i32, usize> = hosts.iter().map(|host| (host.id, 0)).collect();
    for holder in overview.partitions.iter().flat_map(wanted) {
        loads.entry(holder).and_modify(|load| *load += 1);
    }
    let mut moves = Vec::new();
    for partition in &overview.partitions {
        let replicas: Vec<i32> = wanted(partition).collect();
        let Some(index) = replicas.iter().position(|holder| *holder == id) else { continue };
        let others: BTreeSet<_> = replicas.iter().filter(|other| **other != id).copied().collect();
        let taken: BTreeSet<_> = others.iter().map(|other| rack_of(*other)).collect();
        let free = hosts.iter().filter(|host| !others.contains(&host.id));
        let target = free.min_by_key(|host| {
            let is_rack_taken = taken.contains(&rack_of(host.id));
            (is_rack_taken, loads.get(&host.id).copied().unwrap_or(0), host.id)
        });
        let Some(target) = target else {
            return Err(format!(
                "failed to move {} with {} replicas: no other live broker can replace broker \
                 {id}; add a broker, or reduce the number of replicas of the topic",
                partition.name(),
                replicas.len()
            ));
        };
        loads.entry(target.id).and_modify(|load| *load += 1);
        let mut to = replicas;
        to[index] = target.id;
        moves.push((partition, to));
    }
    Ok(moves)
}

/// The replicas that remain after the current reassignment.
fn wanted(partition: &PartitionOverview) -> impl Iterator<Item = i32> {
    let stays = |id: &&i32| !partition.removing.contains(id);
    partition.replicas.iter().filter(stays).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overview(racks: &[&str], partitions: &[&[i32]]) -> ClusterOverview {
        let broker = |(id, rack): (i32, &&str)| BrokerOverview {
            id,
            rack: Some((*rack).to_owned()),
            ..BrokerOverview::default()
        };
        let partition = |(partition, replicas): (i32, &&[i32])| PartitionOverview {
            topic: "t".to_owned(),
            partition,
            replicas: replicas.to_vec(),
            ..PartitionOverview::default()
        };
        ClusterOverview {
            brokers: (1..).zip(racks).map(broker).collect(),
            partitions: (0..).zip(partitions).map(partition).collect(),
            ..ClusterOverview::default()
        }
    }

    #[track_caller]
    fn check(overview: &ClusterOverview, id: i32, expected: &[(i32, &[i32])]) {
        let moves = relocations(overview, id).unwrap();
        let found: Vec<(i32, &[i32])> =
            moves.iter().map(|(partition, to)| (partition.partition, to.as_slice())).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn replicas_are_spread_by_rack_and_then_by_load() {
        let world = overview(&["a", "b", "b", "c"], &[&[1, 2], &[2, 1], &[4], &[3, 4]]);
        // Prefers another rack than that of broker 1, and then the broker with the fewest replicas.
        check(&world, 2, &[(0, &[1, 3]), (1, &[3, 1])]);
        check(&world, 4, &[(2, &[3]), (3, &[3, 1])]);
    }

    #[test]
    fn fenced_and_drained_brokers_receive_no_replicas() {
        let mut world = overview(&["a", "b", "c", "d"], &[&[1]]);
        world.brokers[1].is_fenced = true;
        world.brokers[2].in_maintenance = true;
        check(&world, 1, &[(0, &[4])]);
    }

    #[test]
    fn without_a_spare_broker_no_replica_moves() {
        let world = overview(&["a", "b", "c"], &[&[1, 2, 3]]);
        assert!(relocations(&world, 2).unwrap_err().contains("t/0 with 3 replicas"));
    }
}
