//! The ownership of a bucket, backups, and restores.

use varve_metadata::record::{
    BucketRecord, ClusterVersionRecord, ConfigRecord, ConfigTarget, MetadataRecord,
    PartitionRecord, ProducerIdBlockRecord, TopicRecord,
};
use varve_metadata::topic_config::{CLEANUP_PAUSED, REMOTE_URL};
use varve_metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{BrokerId, TopicId};

use super::remote_log::pointer;
use super::tiering::tiered;
use super::{apply, epoch, fence, ids, image_with, partition, submit, try_submit};
use crate::{BeginBackup, ChangeError, Restore, RestoreError, SetBucketOwner, check_restore};

fn setting(name: &str, value: &str) -> MetadataRecord {
    let value = Some(value.to_owned());
    ConfigRecord { target: ConfigTarget::Cluster, name: name.to_owned(), value }.into()
}

#[test]
fn a_backup_needs_the_configured_bucket_and_current_metadata() {
    let mut image = tiered();
    apply(&mut image, &[setting(REMOTE_URL, "s3://a")]);
    for (url, newest_sequence, expected) in [
        ("s3://b", 0, Err(ChangeError::Outdated)),
        ("s3://a", 1, Ok(None)),
        ("s3://a", 0, Ok(Some(1))),
        ("s3://a", 0, Ok(Some(2))),
    ] {
        let result = try_submit(
            &mut image,
            BeginBackup { url: url.to_owned(), newest_sequence, may_end_holds: true },
        );
        assert_eq!(result.map(|backup| backup.map(|image| image.bucket().sequence)), expected);
    }
    let other = SetBucketOwner { url: "s3://b".to_owned(), owned: Ok(9) };
    assert_eq!(try_submit(&mut image, other), Err(ChangeError::Outdated));
    for (owned, is_usable) in [(Ok(5), true), (Err("taken".to_owned()), false), (Ok(4), true)] {
        submit(&mut image, SetBucketOwner { url: "s3://a".to_owned(), owned });
        assert_eq!(image.bucket().usable_url().is_some(), is_usable);
        assert_eq!(image.bucket().newest_backup, 5);
    }
}

#[test]
fn a_restore_needs_an_unused_cluster() {
    let mut image = image_with(3, &[]);
    let version = ClusterVersion(ClusterVersion::NEWEST.0 + 1);
    let mut newer = tiered();
    apply(&mut newer, &[ClusterVersionRecord { version }.into()]);
    assert_eq!(check_restore(&image, &newer), Err(RestoreError::NeedsVersion(version)));
    let broker_epoch = Some(epoch(&image, 1));
    let block = ProducerIdBlockRecord { broker: BrokerId(1), broker_epoch, next: 1 };
    apply(&mut image, &[block.into()]);
    assert_eq!(check_restore(&image, &image), Err(RestoreError::HasProducers));
    assert_eq!(check_restore(&tiered(), &image), Err(RestoreError::HasTopic("t".to_owned())));
}

#[test]
fn a_restore_keeps_pointers_and_skips_used_epochs_and_producer_ids() {
    let mut source = tiered();
    fence(&mut source, 1);
    let block = ProducerIdBlockRecord { broker: BrokerId(2), broker_epoch: None, next: 7 };
    apply(&mut source, &[block.into(), setting(CLEANUP_PAUSED, "false")]);
    for (id, name) in [(TopicId(2), CONSUMER_OFFSETS), (TopicId(3), TRANSACTION_STATE)] {
        let topic = TopicRecord { id, name: name.to_owned(), is_internal: true };
        let isr = ids(&[2]);
        let first =
            PartitionRecord { topic_id: id, replicas: isr.clone(), isr, ..Default::default() };
        apply(&mut source, &[topic.into(), first.into()]);
    }
    let mut image = image_with(3, &[]);
    apply(&mut image, &[setting(CLEANUP_PAUSED, "true")]);
    // This is the second restore of the backup.
    let sequence = BucketRecord::sequence_after_restore(BucketRecord::sequence_after_restore(0));
    let bucket = BucketRecord { sequence, ..source.bucket().clone() };
    let offsets = pointer().into_copy();
    let restore = Restore { source, bucket, offsets: vec![offsets] };
    assert_eq!(submit(&mut image, restore.clone()), Ok(()));
    assert_eq!(partition(&image, 0).remote, pointer());
    assert_eq!(partition(&image, 0).replicas.len(), 3);
    assert_eq!(partition(&image, 0).leader_epoch.0, 1 + (2 << 20));
    assert_eq!(image.next_producer_id(), 7 + (2 << 32));
    assert_eq!(image.topic(CONSUMER_OFFSETS).unwrap().partitions.first().unwrap().remote, offsets);
    assert!(image.topic(TRANSACTION_STATE).is_none());
    assert!(image.topic("t").unwrap().is_tiered());
    assert_eq!(image.cluster_configs().get(CLEANUP_PAUSED).unwrap(), "true");
    assert_eq!(submit(&mut image, restore), Err(RestoreError::HasBackups));
}
