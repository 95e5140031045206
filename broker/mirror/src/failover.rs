//! Makes mirrors writable without their source.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_client::{Admin, AdminError, Client, TopicPartition};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::ManageMirrorsRequest;
use varve_protocol::messages::describe_mirrors::MirrorDescription;
use varve_protocol::messages::manage_mirrors::{MirrorAction, MirrorFinding};
use varve_protocol::mirror::Promotion;
use varve_protocol::vocabulary::Offset;

use crate::groups::is_running;
use crate::obstacle::{Obstacle, retry};
use crate::source::{Failure, Source};
use crate::verify::{RemoteSide, Side};

/// A transaction of the source that a failover has aborted in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedAtCut {
    pub producer_id: i64,
    pub first_offset: Offset,
}

/// A group whose members read a topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group {group:?} still reads {topic}")]
pub struct ReadingGroup {
    group: String,
    topic: String,
}

/// Promotes the mirrors at once. Returns them when each partition with a leader takes records, or when
/// `timeout` has passed. The others follow by themselves. It can be repeated.
///
/// # Errors
/// The cluster has not confirmed the failover. It may still take effect, for all topics or none.
pub async fn fail_over(
    admin: &Admin,
    mirrors: &[MirrorDescription],
    timeout: Duration,
) -> Result<Vec<MirrorDescription>, Obstacle> {
    let names: Vec<_> = mirrors.iter().map(|mirror| mirror.name.clone()).collect();
    retry(timeout, |_| (), || commit(admin, mirrors, Promotion::Failover)).await?;
    match retry(timeout, |_| (), || with_cuts_or_offline(admin, &names)).await {
        Ok(promoted) => Ok(promoted),
        Err(_) => describe(admin, &names).await,
    }
}

/// A group that reads one of the topics which a resynchronization would replace. It ignores those that follow
/// already, and the groups that the user may not describe.
///
/// # Errors
/// A request fails.
pub async fn find_reading_group(
    admin: &Admin,
    topics: &[String],
) -> Result<Option<ReadingGroup>, AdminError> {
    let mut replaced: BTreeSet<_> = topics.iter().map(String::as_str).collect();
    for mirror in admin.describe_mirrors().await?.mirrors {
        if mirror.source.promotion.is_none() {
            replaced.remove(&*mirror.name);
        }
    }
    for listing in admin.list_groups(&[], &[]).await?.into_iter().filter(is_running) {
        let read = match read_partitions(admin, &listing.group).await {
            Err(AdminError::Rejected {
                code: ErrorCode::GroupIdNotFound | ErrorCode::GroupAuthorizationFailed,
                ..
            }) => continue,
            read => read?,
        };
        if let Some(partition) = read.iter().find(|partition| replaced.contains(&*partition.topic))
        {
            let topic = partition.topic.to_string();
            return Ok(Some(ReadingGroup { group: listing.group, topic }));
        }
    }
    Ok(None)
}

/// A group shows no assignment while it rebalances. Then its offsets tell what it reads.
async fn read_partitions(admin: &Admin, group: &str) -> Result<Vec<TopicPartition>, AdminError> {
    let described = admin.describe_group(group).await?;
    let mut read =
        Vec::from_iter(described.members.into_iter().flat_map(|member| member.assignment));
    if described.state != "Stable" {
        let offsets = admin.list_group_offsets(group, None).await?;
        read.extend(offsets.into_iter().map(|(partition, _)| partition));
    }
    Ok(read)
}

/// Reads which transactions were open at the cut of a partition. It needs Read on the topic.
///
/// # Errors
/// The read fails.
pub async fn aborted_at_cut(
    client: &Client,
    topic: &str,
    partition: i32,
    cut: Offset,
) -> Result<Vec<AbortedAtCut>, Failure> {
    let page = RemoteSide::new(Source::new(client.clone()), topic, partition).read(cut).await?;
    let open = page.aborted.iter().filter(|aborted| aborted.first_offset < cut.0);
    Ok(open
        .map(|aborted| AbortedAtCut {
            producer_id: aborted.producer_id,
            first_offset: Offset(aborted.first_offset),
        })
        .collect())
}

/// Promotes all or none, in one entry of the metadata log.
pub(crate) async fn commit(
    admin: &Admin,
    mirrors: &[MirrorDescription],
    promotion: Promotion,
) -> Result<(), Obstacle> {
    let request = ManageMirrorsRequest {
        action: MirrorAction::Promote,
        topic_ids: mirrors.iter().map(|mirror| mirror.topic_id).collect(),
        promotion,
        ..Default::default()
    };
    first_error(&admin.manage_mirrors(None, &request).await?.findings)
        .map_or(Ok(()), |error| Err(Obstacle::fatal(error)))
}

/// The mirrors, if each partition has its cut.
pub(crate) async fn with_cuts(
    admin: &Admin,
    names: &[String],
) -> Result<Vec<MirrorDescription>, Obstacle> {
    let mirrors = describe(admin, names).await?;
    let first = mirrors.iter().find_map(|mirror| Some(no_cut(mirror, uncut(mirror).next()?)));
    first.map_or(Ok(mirrors), Err)
}

/// The mirrors, if each partition has its cut or no leader.
async fn with_cuts_or_offline(
    admin: &Admin,
    names: &[String],
) -> Result<Vec<MirrorDescription>, Obstacle> {
    let mirrors = describe(admin, names).await?;
    for mirror in mirrors.iter().filter(|mirror| uncut(mirror).next().is_some()) {
        let partitions = admin.describe_topic(&mirror.name).await?.partitions;
        let is_offline = |index: &usize| {
            mirror.source.promotion.is_some()
                && partitions.get(*index).is_some_and(|partition| partition.leader.is_none())
        };
        if let Some(index) = uncut(mirror).find(|index| !is_offline(index)) {
            return Err(no_cut(mirror, index));
        }
    }
    Ok(mirrors)
}

/// The indexes of the partitions that take no records.
fn uncut(mirror: &MirrorDescription) -> impl Iterator<Item = usize> {
    let states = mirror.partitions.iter().map(|partition| partition.state).enumerate();
    states.filter(|(_, state)| state.cut_offset().is_none()).map(|(index, _)| index)
}

fn no_cut(mirror: &MirrorDescription, index: usize) -> Obstacle {
    let name = &mirror.name;
    Obstacle::retriable(format_args!(
        "{name}/{index} takes no records yet; see varve why partition {name}/{index}"
    ))
}

/// The mirrors with these names.
pub(crate) async fn describe(
    admin: &Admin,
    names: &[String],
) -> Result<Vec<MirrorDescription>, Obstacle> {
    let mut missing = BTreeSet::from_iter(names);
    let mut mirrors = admin.describe_mirrors().await?.mirrors;
    mirrors.retain(|mirror| missing.remove(&mirror.name));
    // The metadata of a broker can lack a new topic.
    missing.first().map_or(Ok(mirrors), |name| {
        Err(Obstacle::retriable(format_args!("{name} is not a mirror")))
    })
}

pub(crate) fn first_error(findings: &[MirrorFinding]) -> Option<String> {
    let MirrorFinding { topic, text, .. } = findings.iter().find(|finding| finding.is_error)?;
    Some(if topic.is_empty() { text.to_string() } else { format!("{topic}: {text}") })
}
