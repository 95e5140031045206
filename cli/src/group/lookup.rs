//! What several commands need to know about groups.

use std::collections::BTreeMap;

use varve_client::{Admin, AdminError, TopicPartition};

use crate::exit::CliError;

/// The committed offset of each partition of a consumer group.
pub(super) async fn positions_of(
    admin: &Admin,
    group: &str,
) -> Result<BTreeMap<TopicPartition, Option<i64>>, AdminError> {
    let offsets = admin.list_group_offsets(group, None).await?.into_iter();
    offsets.map(|(at, committed)| Ok((at, committed?.map(|committed| committed.offset)))).collect()
}

pub(super) async fn is_share(admin: &Admin, group: &str) -> bool {
    admin.describe_group(group).await.is_ok_and(|group| group.is_share())
}

/// The leaders of the partitions that store groups. Empty if the user may not describe them.
pub(super) async fn coordinators(admin: &Admin) -> Vec<Option<i32>> {
    let described = admin.describe_topic("__consumer_offsets").await.into_iter();
    described.flat_map(|topic| topic.partitions).map(|partition| partition.leader).collect()
}

/// Each broker lists only the groups that it coordinates. So a list is complete only if each
/// partition had the same leader before and after it.
pub(super) async fn check_complete(admin: &Admin, before: &[Option<i32>]) -> Result<(), CliError> {
    if before.is_empty() || (!before.contains(&None) && coordinators(admin).await == before) {
        return Ok(());
    }
    Err(CliError::failed("groups may be missing, because coordinators are down or have just moved")
        .help("try again, or run varve why slow"))
}

/// A group with members of one kind never takes those of the other.
pub(crate) async fn check_type(
    admin: &Admin,
    group: &str,
    wants_share: bool,
) -> Result<(), CliError> {
    let Ok(found) = admin.describe_group(group).await else { return Ok(()) };
    match found.is_share() {
        _ if found.state == "Dead" => Ok(()),
        true if !wants_share => {
            Err(CliError::failed(format!("{group} is a share group")).help("add --share"))
        }
        false if wants_share => Err(CliError::failed(format!("{group} is not a share group"))
            .help(format!(
                "choose another name, or delete its offsets with: varve group delete {group}"
            ))),
        _ => Ok(()),
    }
}
