//! Requests of a producer that keeps its epoch arrive after it has repeated them on new connections.

use std::time::Duration;

use tokio::time::sleep;
use varve_client::CommitPolicy;
use varve_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use varve_protocol::messages::{
    AddOffsetsToTxnRequest, EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest,
    TxnOffsetCommitRequest,
};
use varve_test::BrokerId;
use varve_test::simulation::call;

use crate::{for_each_seed, reader, send};

const SECOND: Duration = Duration::from_secs(1);
/// The group and the transactional ID.
const NAME: &str = "billing";

/// Regression: the offset of the first transaction replaced that of the second one. A late AddOffsetsToTxn
/// began a third transaction.
#[test]
fn late_offsets_do_not_join_the_next_transaction() {
    check(false);
}

/// Regression: a new coordinator knew none of the producer's connections, and accepted the late offset.
#[test]
fn nor_do_they_after_a_move_of_the_coordinator() {
    check(true);
}

fn check(moves: bool) {
    for_each_seed(async |cluster| {
        let client = cluster.client().await;
        send(&client.producer().build().await.unwrap(), 0..3).await;
        let dial = async |broker: Option<BrokerId>| {
            sleep(SECOND).await;
            cluster.dial(broker.unwrap()).await.unwrap()
        };
        for key_type in [1, 0] {
            let find =
                FindCoordinatorRequest { key: NAME.to_owned(), key_type, ..Default::default() };
            call(&mut dial(cluster.controller()).await, 1, &find).await.unwrap();
        }
        let mut old_transactions = dial(cluster.transaction_coordinator_of(NAME)).await;
        let mut old_groups = Vec::new();
        for broker in cluster.brokers() {
            old_groups.push(dial(Some(broker)).await);
        }
        let mut transactions = dial(cluster.transaction_coordinator_of(NAME)).await;
        let mut groups = dial(cluster.coordinator_of(NAME)).await;

        let init = InitProducerIdRequest {
            transactional_id: Some(NAME.to_owned()),
            transaction_timeout_ms: 60_000,
            ..Default::default()
        };
        let producer = call(&mut transactions, 1, &init).await.unwrap();
        let producer_id = producer.producer_id;
        let producer_epoch = producer.producer_epoch;
        let add = AddOffsetsToTxnRequest {
            transactional_id: NAME.to_owned(),
            producer_id,
            producer_epoch,
            group_id: NAME.to_owned(),
        };
        let end = EndTxnRequest {
            transactional_id: NAME.to_owned(),
            producer_id,
            producer_epoch,
            committed: true,
        };
        let commit = |committed_offset| {
            let partitions =
                vec![TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
            let topics = vec![TxnOffsetCommitRequestTopic {
                name: "orders".to_owned(),
                partitions,
                ..Default::default()
            }];
            TxnOffsetCommitRequest {
                transactional_id: NAME.to_owned(),
                group_id: NAME.to_owned(),
                producer_id,
                producer_epoch,
                topics,
                ..Default::default()
            }
        };
        for offset in [1, 2] {
            assert_eq!(call(&mut transactions, 3, &add).await.unwrap().error_code, 0);
            call(&mut groups, 3, &commit(offset)).await.unwrap();
            if offset == 2 {
                if moves {
                    let coordinator = cluster.coordinator_of(NAME).unwrap();
                    cluster.stop(coordinator);
                    sleep(5 * SECOND).await;
                    cluster.resume(coordinator);
                    transactions = dial(cluster.transaction_coordinator_of(NAME)).await;
                    assert_ne!(cluster.coordinator_of(NAME), Some(coordinator));
                }
                let old = &mut old_groups[cluster.index(cluster.coordinator_of(NAME).unwrap())];
                assert_eq!(call(old, 3, &commit(1)).await, None);
            }
            assert_eq!(call(&mut transactions, 3, &end).await.unwrap().error_code, 0);
            sleep(SECOND).await;
        }
        if !moves {
            assert_eq!(call(&mut old_transactions, 3, &add).await, None);
        }
        let mut consumer = reader(&client, NAME, CommitPolicy::Manual).await;
        assert_eq!(consumer.recv().await.unwrap().unwrap().value_str(), Some("2"));
    });
}
