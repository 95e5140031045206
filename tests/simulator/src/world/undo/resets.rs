//! An operator resets or deletes the offsets of a group, and undoes that. The old offset must return.
//!
//! Each round has its own group, and ends at the first request that may be late.

use varve_client::{Admin, TopicPartition};
use varve_protocol::history::{Action, OffsetsCause, OperationId};
use varve_protocol::messages::offset_commit::{
    ADMIN_GENERATION, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use varve_protocol::messages::{DeleteGroupsRequest, OffsetCommitRequest, UndoOperationRequest};

use crate::world::link::{Link, Run};
use crate::world::workloads::administrator::TOPIC;

const OLD_OFFSET: i64 = 5;
/// An undo that fails is sent this often.
const ATTEMPTS_MAX: usize = 4;

pub(super) async fn run(mut link: Link) {
    let admin = link.run.client().await.admin();
    for round in 0.. {
        if link.run.is_healed() {
            break;
        }
        link.pause(500).await;
        reset_and_undo(&mut link, &admin, &format!("undo-reset-{round}")).await;
    }
}

async fn reset_and_undo(link: &mut Link, admin: &Admin, group: &str) -> Option<()> {
    commit(link, group, OLD_OFFSET).await?;
    match link.random.below(3) {
        0 => delete_group(link, group).await?,
        1 => commit(link, group, OLD_OFFSET - 1).await?,
        _ => commit(link, group, OLD_OFFSET + 1).await?,
    }
    link.pause(1_500).await;
    let id = find_operation(&link.run, group)?;
    undo(link, id).await?;
    link.pause(500).await;
    let listed = admin.list_group_offsets(group, Some(&[TopicPartition::new(TOPIC, 0)])).await;
    let found = listed.ok()?.into_iter().next()?.1.ok()?.map(|committed| committed.offset);
    link.run.check(
        found == Some(OLD_OFFSET),
        "the undo of a reset brings back the old offsets",
        || format!("{group} has {found:?} after the undo of {id}"),
    );
    Some(())
}

/// Routine resets share an operation, so there may be none.
fn find_operation(run: &Run, group: &str) -> Option<OperationId> {
    let image = run.cluster.newest_image()?;
    let found = image.history().kept().find(|operation| {
        matches!(&operation.action, Action::ChangeOffsets { changes }
            if changes.group == group
                && !matches!(changes.cause, OffsetsCause::Undo { .. })
                && changes.partitions().any(|(_, change)| change.new != OLD_OFFSET))
    });
    found.map(|operation| operation.id)
}

async fn undo(link: &mut Link, id: OperationId) -> Option<()> {
    let request = UndoOperationRequest { id, ..Default::default() };
    for _ in 0..ATTEMPTS_MAX {
        link.open = None;
        if link.call(None, 0, &request).await.is_some_and(|response| response.error_code == 0) {
            return Some(());
        }
    }
    None
}

async fn commit(link: &mut Link, group: &str, committed_offset: i64) -> Option<()> {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }];
    let topic =
        OffsetCommitRequestTopic { name: TOPIC.to_owned(), partitions, ..Default::default() };
    let request = OffsetCommitRequest {
        group_id: group.to_owned(),
        generation_id_or_member_epoch: ADMIN_GENERATION,
        topics: vec![topic],
        ..Default::default()
    };
    link.open = None;
    let response = link.call(link.run.cluster.coordinator_of(group), 8, &request).await?;
    (response.topics.first()?.partitions.first()?.error_code == 0).then_some(())
}

async fn delete_group(link: &mut Link, group: &str) -> Option<()> {
    let request = DeleteGroupsRequest { groups_names: vec![group.to_owned()] };
    link.open = None;
    let response = link.call(link.run.cluster.coordinator_of(group), 2, &request).await?;
    (response.results.first()?.error_code == 0).then_some(())
}
