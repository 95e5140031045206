//! The bytes of records: golden, round trips, truncations, unknown kinds.

use proptest::prelude::*;
use varve_protocol::codec::EncodeError;
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{
    BrokerEpoch, BrokerId, DirectoryId, IncarnationId, LeaderEpoch, Offset, PartitionIndex,
    TimestampMs, TopicId,
};
use varve_replication::{LogEnd, Recovery};

use crate::record::{
    BrokerChangeRecord, BrokerIntentRecord, CauseRecord, ClusterIdRecord, ClusterSettingsRecord,
    ClusterVersionRecord, ConfigRecord, ConfigTarget, EjectionRecord, LostDirectoriesRecord,
    MetadataRecord, PartitionChangeRecord, PartitionRecord, ProducerIdBlockRecord,
    RemoveBrokerRecord, RemoveTopicRecord, StopPermitRecord, TopicRecord, TopicsCreatedRecord,
    VoterRecord,
};
use crate::{BrokerFault, BrokerImage, BrokerIntent, StopPermit};
use crate::{DecodeError, Endpoint, batch_version, decode_batch};

fn encode_batch(records: &[MetadataRecord]) -> Result<bytes::Bytes, EncodeError> {
    crate::encode_batch(records, ClusterVersion::FIRST)
}

#[test]
fn the_bytes_of_a_batch_stay_what_they_are() {
    let bytes = encode_batch(&[RemoveTopicRecord { id: TopicId(0x0102) }.into()]).unwrap();
    assert_eq!(batch_version(&bytes), Some(ClusterVersion::FIRST));
    let mut expected = vec![0, 9, 0, 0, 0, 1];
    expected.extend_from_slice(&[0, 6, 0, 0, 0, 0, 0, 16]);
    expected.extend_from_slice(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2]);
    assert_eq!(bytes, expected);
}

/// Kind, version and body of each kind of record, as all releases write them at the first
/// cluster version.
#[test]
fn the_bytes_of_each_record_stay_what_they_are() {
    #[track_caller]
    fn check(record: impl Into<MetadataRecord>, expected: &str) {
        let batch = encode_batch(&[record.into()]).unwrap();
        let record = &batch[6..];
        let kind_and_version = &record[..4];
        let body = &record[8..];
        let bytes: String =
            kind_and_version.iter().chain(body).map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(bytes, expected.replace(' ', ""));
    }
    let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect::<Vec<_>>();
    let topic_id = TopicId(0x10);
    let partition = PartitionIndex(2);
    let topic = "00000000000000000000000000000010";
    let incarnation = "00000000000000000000000000000005";
    let directory = "00000000000000000000000000000006";
    check(ClusterIdRecord { id: "c".to_owned() }, "0001 0000 0001 63");
    check(
        BrokerImage {
            id: BrokerId(1),
            incarnation: IncarnationId(5),
            epoch: BrokerEpoch(3),
            unfenced_epoch: Some(BrokerEpoch(2)),
            rack: Some("r".to_owned()),
            endpoints: vec![Endpoint { listener: "k".to_owned(), host: "h".to_owned(), port: 4 }],
            directory: DirectoryId(6),
            replaced_directories: vec![DirectoryId(6)],
            is_fenced: true,
            in_controlled_shutdown: false,
            in_maintenance: true,
            ejected_for: None,
            release: "1".to_owned(),
            newest_version: ClusterVersion(5),
            intent: BrokerIntent::Drain,
            stop_permit: Some(StopPermit { granted_at: TimestampMs(9) }),
        },
        &format!(
            "0002 0000 00000001 {incarnation} 0000000000000003 0000000000000002 0001 72 \
             00000001 0001 6b 0001 68 0004 {directory} 00000001 {directory} 01 00 01 ff \
             0001 31 0005 01 01 0000000000000009"
        ),
    );
    check(
        TopicRecord { id: topic_id, name: "t".to_owned(), is_internal: true },
        &format!("0003 0000 {topic} 0001 74 01"),
    );
    check(
        PartitionRecord {
            topic_id,
            partition,
            replicas: ids(&[1, 2]),
            isr: ids(&[1]),
            leader: None,
            leader_epoch: LeaderEpoch(7),
            partition_epoch: 8,
            elr: ids(&[2]),
            adding: ids(&[3]),
            removing: ids(&[4]),
            recovery: Some(Recovery { epoch: LeaderEpoch(6), log_end: None }),
            is_pinned: true,
            chosen_replicas: vec![BrokerId(4)],
            is_handover_due: true,
        },
        &format!(
            "0004 0000 {topic} 00000002 00000002 00000001 00000002 \
             00000001 00000001 ff 00000007 00000008 \
             00000001 00000002 00000001 00000003 00000001 00000004 01 00000006 ff 01 00000001 00000004 01"
        ),
    );
    check(
        PartitionChangeRecord {
            topic_id,
            partition,
            leader: Some(Some(BrokerId(1))),
            isr: Some(ids(&[1])),
            replicas: Some(ids(&[2])),
            elr: Some(ids(&[2])),
            adding: Some(ids(&[3])),
            removing: Some(ids(&[4])),
            recovery: Some(Recovery {
                epoch: LeaderEpoch(6),
                log_end: Some(LogEnd { epoch: Some(LeaderEpoch(5)), offset: Offset(9) }),
            }),
            is_pinned: Some(false),
            chosen_replicas: Some(Vec::new()),
            is_handover_due: Some(false),
        },
        &format!(
            "0005 0000 {topic} 00000002 01 01 00000001 00000001 00000001 \
             00000001 00000002 00000001 00000002 00000001 00000003 00000001 00000004 \
             01 00000006 01 01 00000005 0000000000000009 01 00 00000000 01 00"
        ),
    );
    check(RemoveTopicRecord { id: topic_id }, &format!("0006 0000 {topic}"));
    check(
        ConfigRecord {
            target: ConfigTarget::Broker(BrokerId(1)),
            name: "n".to_owned(),
            value: Some("v".to_owned()),
        },
        "0007 0000 01 00000001 0001 6e 0001 76",
    );
    check(
        ProducerIdBlockRecord {
            broker: BrokerId(1),
            broker_epoch: Some(BrokerEpoch(2)),
            next: 1_000,
        },
        "0008 0000 00000001 0000000000000002 00000000000003e8",
    );
    check(TopicsCreatedRecord { count: 9 }, "0009 0000 0000000000000009");
    check(
        BrokerChangeRecord {
            id: BrokerId(1),
            epoch: BrokerEpoch(2),
            is_fenced: Some(true),
            in_controlled_shutdown: None,
            in_maintenance: Some(false),
            has_failed_disk: false,
        },
        "000a 0000 00000001 0000000000000002 01 01 ff 01 00 00",
    );
    check(
        EjectionRecord {
            id: BrokerId(1),
            epoch: BrokerEpoch(2),
            fault: Some(BrokerFault::SlowDisk),
        },
        "000d 0000 00000001 0000000000000002 01 03",
    );
    check(
        CauseRecord { actor: Default::default(), time: TimestampMs(9), reason: "r".to_owned() },
        "000e 0000 0000000000000009 0001 72 0000 0000",
    );
    check(ClusterVersionRecord { version: ClusterVersion(5) }, "000f 0000 0005");
    check(
        LostDirectoriesRecord { directories: vec![DirectoryId(6)] },
        &format!("0010 0000 00000001 {directory}"),
    );
    check(
        BrokerIntentRecord { id: BrokerId(1), intent: BrokerIntent::Decommission },
        "0011 0000 00000001 02",
    );
    check(
        StopPermitRecord { id: BrokerId(1), epoch: BrokerEpoch(2), permit: None },
        "0012 0000 00000001 0000000000000002 ff",
    );
    check(VoterRecord { id: BrokerId(1), is_voter: true }, "0013 0000 00000001 01");
    check(RemoveBrokerRecord { id: BrokerId(1) }, "000b 0000 00000001");
    check(
        ClusterSettingsRecord { values: [("n".to_owned(), "v".to_owned())].into() },
        "000c 0000 00000001 0001 6e 0001 76",
    );
}

#[test]
fn an_unknown_record_is_rejected() {
    let error = decode_batch(&[0, 9, 0, 0, 0, 1, 0, 200, 0, 0, 0, 0, 0, 0]).unwrap_err();
    assert_eq!(error, DecodeError::UnknownRecord { kind: 200, version: 0 });
}

#[test]
fn a_string_that_is_too_long_is_an_error() {
    let record = |length| [ClusterIdRecord { id: "x".repeat(length) }.into()];
    assert_eq!(decode_batch(&encode_batch(&record(32_767)).unwrap()).unwrap(), record(32_767));
    assert!(encode_batch(&record(32_768)).is_err());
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
        text().prop_map(|id| ClusterIdRecord { id }.into()),
        prop::collection::btree_map(text(), text(), 0..3)
            .prop_map(|values| ClusterSettingsRecord { values }.into()),
        any::<u64>().prop_map(|count| TopicsCreatedRecord { count }.into()),
        any::<u128>().prop_map(|id| RemoveTopicRecord { id: TopicId(id) }.into()),
        (any::<u128>(), text(), any::<bool>()).prop_map(|(id, name, is_internal)| {
            MetadataRecord::Topic(TopicRecord { id: TopicId(id), name, is_internal })
        }),
        (any::<i32>(), any::<i64>(), any::<i64>()).prop_map(|(broker, broker_epoch, next)| {
            let broker = BrokerId(broker);
            let broker_epoch = BrokerEpoch::from_wire(broker_epoch);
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
                MetadataRecord::RegisterBroker(BrokerImage {
                    id: BrokerId(id),
                    incarnation: IncarnationId(incarnation),
                    epoch: BrokerEpoch(epoch),
                    unfenced_epoch: BrokerEpoch::from_wire(epoch / 2),
                    rack,
                    endpoints: endpoints.into_iter().map(endpoint).collect(),
                    directory: DirectoryId(directory),
                    replaced_directories: vec![DirectoryId(incarnation)],
                    is_fenced: state[0],
                    in_controlled_shutdown: state[1],
                    in_maintenance: state[2],
                    ejected_for: state[2].then_some(BrokerFault::SlowLink),
                    ..BrokerImage::default()
                })
            }),
        any::<i32>().prop_map(|id| RemoveBrokerRecord { id: BrokerId(id) }.into()),
        (any::<i32>(), any::<i64>(), any::<[Option<bool>; 3]>()).prop_map(|(id, epoch, state)| {
            MetadataRecord::BrokerChange(BrokerChangeRecord {
                id: BrokerId(id),
                epoch: BrokerEpoch(epoch),
                is_fenced: state[0],
                in_controlled_shutdown: state[1],
                in_maintenance: state[2],
                has_failed_disk: false,
            })
        }),
        (
            any::<u128>(),
            any::<i32>(),
            broker_ids(),
            broker_ids(),
            leader(),
            any::<i32>(),
            any::<i32>(),
            ([broker_ids(), broker_ids(), broker_ids()], recovery())
        )
            .prop_map(|(topic, partition, replicas, isr, leader, epoch, change, more)| {
                let ([elr, adding, removing], recovery) = more;
                MetadataRecord::Partition(PartitionRecord {
                    topic_id: TopicId(topic),
                    partition: PartitionIndex(partition),
                    replicas,
                    isr,
                    leader,
                    leader_epoch: LeaderEpoch(epoch),
                    partition_epoch: change,
                    elr,
                    adding,
                    removing,
                    recovery,
                    is_pinned: change % 2 == 0,
                    chosen_replicas: vec![BrokerId(change)],
                    is_handover_due: change % 3 == 0,
                })
            }),
        (
            any::<u128>(),
            any::<i32>(),
            prop::option::of(leader()),
            prop::option::of(broker_ids()),
            prop::option::of(broker_ids()),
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
                        is_pinned: recovery.map(|recovery| recovery.log_end.is_some()),
                        chosen_replicas: recovery.map(|_| vec![BrokerId(1)]),
                        is_handover_due: recovery.map(|recovery| recovery.log_end.is_none()),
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
        prop_assert_eq!(decode_batch(&encode_batch(&records).unwrap()).unwrap(), records);
    }

    /// Neither a cut nor foreign bytes panic or decode to something.
    #[test]
    fn a_cut_batch_is_rejected(records in prop::collection::vec(records(), 1..4), cut in any::<prop::sample::Index>()) {
        let bytes = encode_batch(&records).unwrap();
        let cut = cut.index(bytes.len());
        prop_assert!(decode_batch(&bytes[..cut]).is_err());
    }

    #[test]
    fn changed_bytes_do_not_panic(
        records in prop::collection::vec(records(), 1..4),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = encode_batch(&records).unwrap().to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let _ = decode_batch(&bytes);
    }

    #[test]
    fn foreign_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = decode_batch(&bytes);
    }
}
