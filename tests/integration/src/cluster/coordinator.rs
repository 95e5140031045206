//! Failover of a group coordinator: no live member is removed, and committed offsets never go back.

use varve_harness::checker::PartitionName;
use varve_harness::clients::{ClientContext, ClientKind, Clients, TestTopic};
use varve_harness::clock::wait_for;
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::connection::offset_fetch_request;
use varve_protocol::messages::{DescribeGroupsRequest, FindCoordinatorRequest};

use super::{connect_to, start};

const TOPIC: &str = "consumed";
const GROUP: &str = "readers";

/// The coordinator of a group, as reported by a broker other than `excluded`.
pub(super) fn coordinator(cluster: &Cluster, group: &str, excluded: Option<i32>) -> i32 {
    wait_for("a coordinator", PATIENCE, || {
        let request =
            FindCoordinatorRequest { key: group.to_owned(), ..FindCoordinatorRequest::default() };
        let found = cluster.connect_except(excluded).call(3, &request).ok()?;
        (found.error_code == 0 && Some(found.node_id) != excluded).then_some(found.node_id)
    })
}

/// The ids of the group's members, once it is stable with two of them.
fn members(cluster: &Cluster, excluded: Option<i32>) -> Vec<String> {
    wait_for("a stable group of two", PATIENCE, || {
        let request = DescribeGroupsRequest {
            groups: vec![GROUP.to_owned()],
            ..DescribeGroupsRequest::default()
        };
        let mut connection = connect_to(cluster, coordinator(cluster, GROUP, excluded));
        let group = connection.call(4, &request).ok()?.groups.into_iter().next()?;
        let is_stable = group.error_code == 0 && group.group_state == "Stable";
        let mut ids: Vec<_> = group.members.into_iter().map(|member| member.member_id).collect();
        ids.sort();
        (is_stable && ids.len() == 2).then_some(ids)
    })
}

/// Waits until the committed offset of the group is above `at`. It must never be below `least`.
fn committed(cluster: &Cluster, excluded: Option<i32>, least: &mut i64, at: i64) {
    wait_for("a commit", PATIENCE, || {
        let request = offset_fetch_request(GROUP, TOPIC, 1);
        let mut connection = connect_to(cluster, coordinator(cluster, GROUP, excluded));
        let response = connection.call(5, &request).ok()?;
        let found = response.topics.first().and_then(|topic| topic.partitions.first())?;
        if response.error_code != 0 || found.error_code != 0 {
            return None;
        }
        let found = found.committed_offset;
        assert!(found >= *least, "the committed offset went back from {least} to {found}");
        *least = found;
        (found > at).then_some(())
    });
}

#[test]
fn a_group_outlives_its_coordinator() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = start(TOPIC, 3, &[("min.insync.replicas", "2")]);
    let topic = TestTopic::new(TOPIC, 1);
    let context = ClientContext::new(cluster.bootstrap(), topic, folder.path(), "");
    let producer = Clients::steady_producer(ClientKind::Crate, 200, &context);
    let readers = [(); 2].map(|()| Clients::steady_member(ClientKind::Crate, GROUP, &context));
    let before = members(&cluster, None);
    // The response while nothing is committed.
    let mut least = -1;
    committed(&cluster, None, &mut least, 10);

    for fault in ["kill", "terminate"] {
        let old = coordinator(&cluster, GROUP, None);
        match fault {
            "kill" => cluster.broker(old).kill(),
            _ => assert!(cluster.broker(old).terminate().success()),
        }
        let at = least;
        committed(&cluster, Some(old), &mut least, at + 100);
        assert_eq!(members(&cluster, Some(old)), before, "members after {fault}");
        cluster.broker(old).restart();
        cluster.wait_for_isr(TOPIC, 0, 3);
        cluster.wait_for_isr("__consumer_offsets", 0, 3);
    }
    assert_eq!(members(&cluster, None), before);
    producer.finish();
    readers.into_iter().for_each(Clients::finish);
    assert_eq!(context.recorder.has_read(GROUP, &[(PartitionName::new(TOPIC, 0), 201)]), Ok(()));
}
