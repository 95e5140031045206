//! The offsets that a bucket has lost.

use std::ops::Range;

use varve_metadata::record::{ClusterVersionRecord, RemoteLogRecord};
use varve_protocol::messages::commit_remote_logs::{ObjectId, RemoteLog};
use varve_protocol::release::ClusterVersion;
use varve_protocol::vocabulary::{Offset, PartitionIndex};

use super::{TOPIC, apply, name, partition, submit, world};
use crate::SetLostOffsets;

/// Regression: a slow audit erased the damage that a verification had found meanwhile.
#[test]
fn an_audit_clears_only_the_range_that_it_has_verified() {
    let mut image = world(&[&[1, 2, 3]], &[("remote.storage.enable", "true")]);
    apply(&mut image, &[ClusterVersionRecord { version: ClusterVersion::TIERING }.into()]);
    let log = RemoteLog {
        manifest: ObjectId { version: 1, nonce: 1 },
        end: Offset(100),
        ..RemoteLog::default()
    };
    apply(
        &mut image,
        &[RemoteLogRecord { topic_id: TOPIC, partition: PartitionIndex(0), log }.into()],
    );
    let offsets = |range: Range<i64>| Offset(range.start)..Offset(range.end);
    for (verified, lost, expected) in [
        (0..0, 10..20, 10..20),
        (0..0, 50..60, 10..60),
        (10..20, 0..0, 10..60),
        (10..60, 50..60, 50..60),
    ] {
        submit(
            &mut image,
            SetLostOffsets {
                name: name(0),
                replaced_at: log.replaced_at,
                verified: offsets(verified),
                lost: offsets(lost),
            },
        );
        assert_eq!(partition(&image, 0).remote.lost(), offsets(expected));
    }
}
