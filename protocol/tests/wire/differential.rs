//! Compares the codec with the `kafka-protocol` crate, which must decode our bytes and encode the
//! same bytes again.

use std::fmt::Debug;

use bytes::Bytes;
use varve_protocol::wire::ApiKey;

use crate::codec::{Codec, Side};
use crate::corruption::{LARGE, SMALL, samples};

/// The known differences of the other implementation, each with its reason.
pub(crate) fn is_known_difference(codec: &Codec, version: i16) -> bool {
    match codec.api {
        // It ends at an earlier version.
        ApiKey::ListOffsets => version > 10,
        ApiKey::ApiVersions | ApiKey::DescribeLogDirs => version > 4,
        ApiKey::TxnOffsetCommit => version > 5,
        ApiKey::DeleteGroups => version > 2,
        ApiKey::WriteTxnMarkers | ApiKey::ShareFetch | ApiKey::ShareAcknowledge => version > 1,
        ApiKey::DescribeShareGroupOffsets | ApiKey::AddRaftVoter => version > 0,
        ApiKey::OffsetCommit | ApiKey::OffsetFetch if codec.side == Side::Request => version > 9,
        _ => false,
    }
}

/// Both agree on bytes that we wrote.
#[track_caller]
pub(crate) fn check(codec: &Codec, version: i16, bytes: &Bytes, message: &dyn Debug) {
    if is_known_difference(codec, version) {
        return;
    }
    let theirs = (codec.recode_by_oracle)(bytes.clone(), version);
    assert_eq!(theirs.as_ref(), Ok(bytes), "{:?} v{version} of {message:#?}", codec.api);
}

#[test]
fn both_write_recorded_messages_alike() {
    for (codec, version, body) in samples(LARGE) {
        let recoded = (codec.recode)(body.clone(), version).unwrap();
        check(&codec, version, &recoded.bytes, &*recoded.message);
    }
}

/// Changes numbers, lengths and flags. Each result that can be decoded is a new test message.
#[test]
fn both_write_changed_messages_alike() {
    let mut compared = 0;
    for (codec, version, body) in samples(SMALL) {
        let stride = body.len() / 60 + 1;
        for position in (0..body.len()).step_by(stride) {
            for byte in [0x00, 0x01, 0x02, 0xff] {
                let mut changed = body.to_vec();
                changed[position] = byte;
                if let Ok(recoded) = (codec.recode)(changed.into(), version) {
                    check(&codec, version, &recoded.bytes, &*recoded.message);
                    compared += 1;
                }
            }
        }
    }
    assert!(compared > 10_000, "only {compared} changed messages could be read");
}
