//! The bytes of records: golden, round trips, truncations, unknown kinds.

use proptest::prelude::*;
use varve_protocol::vocabulary::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId};
use varve_replication::{LogEnd, Recovery};

use crate::record::{
    BrokerChangeRecord, ClusterIdRecord, ClusterSettingsRecord, ConfigRecord, ConfigTarget,
    MetadataRecord, PartitionChangeRecord, PartitionRecord, ProducerIdBlockRecord,
    RegisterBrokerRecord, RemoveBrokerRecord, RemoveTopicRecord, TopicRecord, TopicsCreatedRecord,
};
use crate::{DecodeError, Endpoint, decode_batch, encode_batch};

#[test]
fn the_bytes_of_a_batch_stay_what_they_are() {
    let bytes = encode_batch(&[RemoveTopicRecord(TopicId(0x0102)).into()]);
    let version = env!("CARGO_PKG_VERSION").as_bytes();
    let mut expected = vec![1, u8::try_from(version.len()).unwrap()];
    expected.extend_from_slice(version);
    expected.extend_from_slice(&[0, 0, 0, 1]);
    expected.extend_from_slice(&[0, 0, 0, 19, 0, 6, 0]);
    expected.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2]);
    assert_eq!(bytes, expected);
}

/// Kind, version and body of each kind of record, as all brokers write them.
#[test]
fn the_bytes_of_each_record_stay_what_they_are() {
    #[track_caller]
    fn check(record: impl Into<MetadataRecord>, expected: &str) {
        let batch = encode_batch(&[record.into()]);
        let record = &batch[10 + env!("CARGO_PKG_VERSION").len()..];
        let bytes: String = record.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(bytes, expected.replace(' ', ""));
    }
    let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect::<Vec<_>>();
    let (topic_id, partition) = (TopicId(0x10), PartitionIndex(2));
    let topic = "00000000000000000000000000000010";
    let (directory_5, directory_6) =
        ("00000000000000000000000000000005", "00000000000000000000000000000006");
    check(ClusterIdRecord("c".to_owned()), "0001 00 00000001 63");
    check(
        RegisterBrokerRecord {
            id: BrokerId(1),
            incarnation: 5,
            epoch: 3,
            unfenced_epoch: 2,
            rack: Some("r".to_owned()),
            endpoints: vec![Endpoint { listener: "k".to_owned(), host: "h".to_owned(), port: 4 }],
            directory: 6,
            is_fenced: true,
            in_controlled_shutdown: false,
            is_draining: true,
        },
        &format!(
            "0002 02 00000001 {directory_5} 0000000000000003 01 00000001 72 \
             00000001 00000001 6b 00000001 68 0004 {directory_6} 05 0000000000000002"
        ),
    );
    check(
        TopicRecord { id: topic_id, name: "t".to_owned(), is_internal: true },
        &format!("0003 00 {topic} 00000001 74 01"),
    );
    check(
        PartitionRecord {
            topic_id,
            partition,
            replicas: ids(&[1, 2]),
            directories: vec![5, 6],
            isr: ids(&[1]),
            leader: None,
            leader_epoch: LeaderEpoch(7),
            partition_epoch: 8,
            elr: ids(&[2]),
            adding: ids(&[3]),
            removing: ids(&[4]),
            recovery: Some(Recovery { epoch: LeaderEpoch(6), log_end: None }),
        },
        &format!(
            "0004 02 {topic} 00000002 00000002 00000001 00000002 \
             00000002 {directory_5} {directory_6} 00000001 00000001 ffffffff 00000007 00000008 \
             00000001 00000002 00000001 00000003 00000001 00000004 01 00000006 00"
        ),
    );
    check(
        PartitionChangeRecord {
            topic_id,
            partition,
            leader: Some(Some(BrokerId(1))),
            isr: Some(ids(&[1])),
            replicas: Some(vec![(BrokerId(2), 5)]),
            elr: Some(ids(&[2])),
            adding: Some(ids(&[3])),
            removing: Some(ids(&[4])),
            recovery: Some(Recovery {
                epoch: LeaderEpoch(6),
                log_end: Some(LogEnd { epoch: Some(LeaderEpoch(5)), offset: Offset(9) }),
            }),
        },
        &format!(
            "0005 02 {topic} 00000002 7f 00000001 00000001 00000001 \
             00000001 00000002 {directory_5} 00000001 00000002 00000001 00000003 00000001 00000004 \
             00000006 01 00000005 0000000000000009"
        ),
    );
    check(RemoveTopicRecord(topic_id), &format!("0006 00 {topic}"));
    check(
        ConfigRecord {
            target: ConfigTarget::Broker(BrokerId(1)),
            name: "n".to_owned(),
            value: Some("v".to_owned()),
        },
        "0007 00 01 00000001 00000001 6e 01 00000001 76",
    );
    check(
        ProducerIdBlockRecord { broker: BrokerId(1), broker_epoch: 2, next: 1_000 },
        "0008 00 00000001 0000000000000002 00000000000003e8",
    );
    check(TopicsCreatedRecord(9), "0009 00 0000000000000009");
    check(
        BrokerChangeRecord {
            id: BrokerId(1),
            epoch: 2,
            is_fenced: Some(true),
            in_controlled_shutdown: None,
            is_draining: Some(false),
        },
        "000a 00 00000001 0000000000000002 05 01",
    );
    check(RemoveBrokerRecord(BrokerId(1)), "000b 00 00000001");
    check(
        ClusterSettingsRecord([("n".to_owned(), "v".to_owned())].into()),
        "000c 00 00000001 00000001 6e 00000001 76",
    );
}

#[test]
fn a_record_of_a_later_version_is_refused_by_name() {
    let mut bytes = vec![1, 5];
    bytes.extend_from_slice(b"9.1.0");
    bytes.extend_from_slice(&[0, 0, 0, 1, 0, 0, 0, 3, 0, 200, 0]);
    let error = decode_batch(&bytes).unwrap_err();
    let writer = "9.1.0".to_owned();
    assert_eq!(error, DecodeError::UnknownRecord { kind: 200, version: 0, writer });
    assert!(error.to_string().contains("written by varve 9.1.0"), "{error}");
}

fn text() -> impl Strategy<Value = String> {
    "[a-zA-Z0-9._-]{0,12}"
}

fn broker_ids() -> impl Strategy<Value = Vec<BrokerId>> {
    prop::collection::vec(any::<i32>().prop_map(BrokerId), 0..4)
}

fn recovery() -> impl Strategy<Value = Option<Recovery>> {
    let epoch = || (0..i32::MAX).prop_map(LeaderEpoch);
    let log_end = (prop::option::of(epoch()), any::<i64>())
        .prop_map(|(epoch, offset)| LogEnd { epoch, offset: Offset(offset) });
    let recovery = (epoch(), prop::option::of(log_end));
    prop::option::of(recovery.prop_map(|(epoch, log_end)| Recovery { epoch, log_end }))
}

pub(super) fn records() -> impl Strategy<Value = MetadataRecord> {
    let leader = || prop::option::of((0..i32::MAX).prop_map(BrokerId));
    prop_oneof![
        text().prop_map(|id| ClusterIdRecord(id).into()),
        prop::collection::btree_map(text(), text(), 0..3)
            .prop_map(|values| ClusterSettingsRecord(values).into()),
        any::<u64>().prop_map(|count| TopicsCreatedRecord(count).into()),
        any::<u128>().prop_map(|id| RemoveTopicRecord(TopicId(id)).into()),
        (any::<u128>(), text(), any::<bool>()).prop_map(|(id, name, is_internal)| {
            MetadataRecord::Topic(TopicRecord { id: TopicId(id), name, is_internal })
        }),
        (any::<i32>(), any::<i64>(), any::<i64>()).prop_map(|(broker, broker_epoch, next)| {
            let broker = BrokerId(broker);
            MetadataRecord::ProducerIdBlock(ProducerIdBlockRecord { broker, broker_epoch, next })
        }),
        (
            any::<i32>(),
            any::<u128>(),
            any::<i64>(),
            prop::option::of(text()),
            prop::collection::vec((text(), text(), any::<u16>()), 0..3),
            any::<u128>(),
            any::<[bool; 3]>(),
        )
            .prop_map(|(id, incarnation, epoch, rack, endpoints, directory, state)| {
                let endpoint = |(listener, host, port)| Endpoint { listener, host, port };
                MetadataRecord::RegisterBroker(RegisterBrokerRecord {
                    id: BrokerId(id),
                    incarnation,
                    epoch,
                    unfenced_epoch: epoch / 2,
                    rack,
                    endpoints: endpoints.into_iter().map(endpoint).collect(),
                    directory,
                    is_fenced: state[0],
                    in_controlled_shutdown: state[1],
                    is_draining: state[2],
                })
            }),
        any::<i32>().prop_map(|id| RemoveBrokerRecord(BrokerId(id)).into()),
        (any::<i32>(), any::<i64>(), any::<[Option<bool>; 3]>()).prop_map(|(id, epoch, state)| {
            MetadataRecord::BrokerChange(BrokerChangeRecord {
                id: BrokerId(id),
                epoch,
                is_fenced: state[0],
                in_controlled_shutdown: state[1],
                is_draining: state[2],
            })
        }),
        (
            any::<u128>(),
            any::<i32>(),
            broker_ids(),
            prop::collection::vec(any::<u128>(), 0..4),
            broker_ids(),
            leader(),
            any::<i32>(),
            any::<i32>(),
            ([broker_ids(), broker_ids(), broker_ids()], recovery())
        )
            .prop_map(
                |(topic, partition, replicas, directories, isr, leader, epoch, change, more)| {
                    let ([elr, adding, removing], recovery) = more;
                    MetadataRecord::Partition(PartitionRecord {
                        topic_id: TopicId(topic),
                        partition: PartitionIndex(partition),
                        replicas,
                        directories,
                        isr,
                        leader,
                        leader_epoch: LeaderEpoch(epoch),
                        partition_epoch: change,
                        elr,
                        adding,
                        removing,
                        recovery,
                    })
                }
            ),
        (
            any::<u128>(),
            any::<i32>(),
            prop::option::of(leader()),
            prop::option::of(broker_ids()),
            prop::option::of(prop::collection::vec(
                (any::<i32>().prop_map(BrokerId), any::<u128>()),
                0..3
            )),
            [
                prop::option::of(broker_ids()),
                prop::option::of(broker_ids()),
                prop::option::of(broker_ids())
            ],
            recovery()
        )
            .prop_map(
                |(topic, partition, leader, isr, replicas, [elr, adding, removing], recovery)| {
                    MetadataRecord::PartitionChange(PartitionChangeRecord {
                        topic_id: TopicId(topic),
                        partition: PartitionIndex(partition),
                        leader,
                        isr,
                        replicas,
                        elr,
                        adding,
                        removing,
                        recovery,
                    })
                }
            ),
        (
            prop_oneof![
                any::<u128>().prop_map(|id| ConfigTarget::Topic(TopicId(id))),
                any::<i32>().prop_map(|id| ConfigTarget::Broker(BrokerId(id))),
                Just(ConfigTarget::Cluster),
            ],
            text(),
            prop::option::of(text())
        )
            .prop_map(|(target, name, value)| {
                MetadataRecord::Config(ConfigRecord { target, name, value })
            }),
    ]
}

proptest! {
    #[test]
    fn batches_come_back_as_they_were(records in prop::collection::vec(records(), 0..8)) {
        prop_assert_eq!(decode_batch(&encode_batch(&records)).unwrap(), records);
    }

    /// Neither a cut nor foreign bytes panic or decode to something.
    #[test]
    fn a_cut_batch_is_refused(records in prop::collection::vec(records(), 1..4), cut in any::<prop::sample::Index>()) {
        let bytes = encode_batch(&records);
        let cut = cut.index(bytes.len());
        prop_assert!(decode_batch(&bytes[..cut]).is_err());
    }

    #[test]
    fn changed_bytes_do_not_panic(
        records in prop::collection::vec(records(), 1..4),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = encode_batch(&records);
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let _ = decode_batch(&bytes);
    }

    #[test]
    fn foreign_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode_batch(&bytes);
    }
}
