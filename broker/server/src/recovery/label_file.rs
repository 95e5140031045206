//! Reads and writes the label of one log.

use varve_controller::plan::Label;
use varve_protocol::codec::{Message, Reader, Writer};
use varve_protocol::vocabulary::TopicIdPartition;
use varve_storage::{Disk, read_label, write_label};

/// Returns whether it has succeeded.
pub(crate) fn save_label(disk: &impl Disk, name: &TopicIdPartition, label: &Label) -> bool {
    let mut writer = Writer::new();
    label.encode(&mut writer, 0).is_ok() && write_label(disk, name, &writer.into_bytes()).is_ok()
}

pub(crate) fn load_label(disk: &impl Disk, name: &TopicIdPartition) -> Option<Label> {
    let label = Label::decode(&mut Reader::new(read_label(disk, name)?), 0).ok()?;
    (label.topic_id == name.topic_id).then_some(label)
}
