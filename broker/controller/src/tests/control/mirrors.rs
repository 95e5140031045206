//! Who may change the state of a mirror.

use varve_metadata::record::MirrorStateRecord;
use varve_protocol::messages::alter_mirrors::MirrorEdit;

use super::*;
use crate::{AlterMirrors, MirrorError};

/// A paused controller has finished its round late, and so removed the warning of a failover.
#[test]
fn a_former_controller_marks_no_partition_as_awaited() {
    let mut image = world(&[&[1, 2, 3]], &[]);
    let state = MirrorStateRecord { topic_id: TOPIC, ..Default::default() };
    apply(&mut image, &[MetadataRecord::MirrorState(state)]);
    for (sender, expected) in [(2, Err(MirrorError::FormerController)), (1, Ok(()))] {
        let edits = vec![MirrorEdit::Await { topic_id: TOPIC, partition: PartitionIndex(0) }];
        let results = submit(&mut image, AlterMirrors { broker: BrokerId(sender), edits });
        assert_eq!(partition(&image, 0).mirror.unwrap().is_awaited, expected.is_ok());
        assert_eq!(results, [expected]);
    }
}
