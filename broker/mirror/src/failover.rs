//! Makes mirrors writable without their source.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_client::{Admin, Client};
use varve_protocol::messages::ManageMirrorsRequest;
use varve_protocol::messages::describe_mirrors::{MirrorDescription, MirrorPartition};
use varve_protocol::messages::manage_mirrors::{MirrorAction, MirrorFinding};
use varve_protocol::mirror::Promotion;
use varve_protocol::vocabulary::Offset;

use crate::obstacle::{Obstacle, retry};
use crate::source::{Failure, Source};
use crate::verify::{RemoteSide, Side};

/// A leader that begins an epoch reports no progress for a moment, like a partition without a leader.
const NEW_EPOCH_TIME: Duration = Duration::from_secs(3);

/// A transaction of the source that a failover has aborted in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedAtCut {
    pub producer_id: i64,
    pub first_offset: Offset,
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
    if let Ok(promoted) =
        retry(NEW_EPOCH_TIME, |_| (), || with_cuts(admin, &names, |_| false)).await
    {
        return Ok(promoted);
    }
    let is_offline = |partition: &MirrorPartition| partition.progress.is_none();
    match retry(timeout, |_| (), || with_cuts(admin, &names, is_offline)).await {
        Ok(promoted) => Ok(promoted),
        Err(_) => describe(admin, &names).await,
    }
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

/// The mirrors, if each partition has its cut or is excused.
pub(crate) async fn with_cuts(
    admin: &Admin,
    names: &[String],
    is_excused: impl Fn(&MirrorPartition) -> bool,
) -> Result<Vec<MirrorDescription>, Obstacle> {
    let mirrors = describe(admin, names).await?;
    for mirror in &mirrors {
        let is_done = |partition: &MirrorPartition| {
            partition.state.cut.is_some_and(|cut| cut.offset.is_some() || is_excused(partition))
        };
        if let Some(index) = mirror.partitions.iter().position(|partition| !is_done(partition)) {
            let name = &mirror.name;
            return Err(Obstacle::retriable(format_args!(
                "{name}/{index} takes no records yet; see varve why partition {name}/{index}"
            )));
        }
    }
    Ok(mirrors)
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
