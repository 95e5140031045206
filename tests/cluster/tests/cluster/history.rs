//! The history names the user and the object of changes that have no undo.

use std::time::Duration;

use varve_client::{Admin, ElectionType, NewTopic, TopicPartition};
use varve_test::BrokerId;

use crate::for_each_seed;

pub(crate) async fn assert_listed(admin: &Admin, expected: &str) {
    let events = admin.history(None, 0, 1_000).await.unwrap();
    let is_expected = |event: &varve_client::ClusterEvent| {
        !event.principal.is_empty() && varve_inspect::history::describe(event).starts_with(expected)
    };
    assert!(events.iter().any(is_expected), "no {expected} in {events:#?}");
}

#[test]
fn the_fencing_of_a_producer_is_listed_but_not_its_start() {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        let admin = client.admin();
        let _producer = client.producer().transactional_id("payments").build().await.unwrap();
        admin.fence_producer("payments").await.unwrap();
        assert_listed(&admin, "transactional ID payments: producer fenced").await;
        let events = admin.history(None, 0, 1_000).await.unwrap();
        assert_eq!(events.iter().filter(|event| event.kind == "transaction").count(), 1);
    });
}

/// The leader hands over later, and that election has no user.
#[test]
fn a_preferred_election_is_listed() {
    for_each_seed(async |cluster| {
        let admin = cluster.client().await.admin();
        admin.create_topic(NewTopic::new("orders").assignment(0, vec![1, 2, 3])).await.unwrap();
        let at = TopicPartition::new("orders", 0);
        admin.alter_reassignments(&[(at.clone(), Some(vec![2, 1, 3]))]).await.unwrap();
        assert_listed(&admin, "orders/0: replicas 1,2,3 -> 2,1,3").await;
        assert_eq!(cluster.leader_of("orders", 0), Some(BrokerId(1)));
        admin.elect_leaders(ElectionType::Preferred, Some(&[at])).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_listed(&admin, "orders/0: handover to the preferred leader").await;
    });
}
