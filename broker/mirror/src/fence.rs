//! Stops the writes to the topics of a source, with the login of the operator.
//!
//! Open transactions can end behind each of these fences. That rules out `max.message.bytes=0`: Kafka then
//! refuses the marker, and the transaction hangs. `min.insync.replicas` does not stop `acks=1`.

use std::collections::BTreeSet;
use std::fmt;

use futures_util::future::join_all;
use varve_client::{AdminError, ConfigChange, ConfigOperation, ConfigResource};
use varve_protocol::acl::{
    ANY_USER, Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, Resource,
    ResourceType, WILDCARD,
};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::DescribeAclsRequest;
use varve_protocol::messages::describe_mirrors::MirrorDescription;
use varve_protocol::mirror::Promotion;

use crate::obstacle::Obstacle;
use crate::source::{Failure, Link, Source, checked};

pub(crate) const READ_ONLY: &str = "read.only";
pub(crate) const MESSAGE_BYTES: &str = "max.message.bytes";
/// The size of a marker.
pub(crate) const FENCE_BYTES: &str = "78";
const OPEN_WITHOUT_ACLS: &str = "allow.everyone.if.no.acl.found";
/// The topics whose settings are changed at the same time.
const CONCURRENT_TOPICS_MAX: usize = 32;

/// How a source rejects records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    /// Only varve has it. Nothing passes.
    ReadOnly,
    /// Super users pass.
    Acl,
    /// For Kafka without an authorizer. Records of up to 10 bytes pass.
    Size,
}

impl Fence {
    /// The best one that the source has.
    pub(crate) async fn choose(source: &Source, topic: &str) -> Result<Self, Obstacle> {
        if source.settings(topic).await?.contains_key(READ_ONLY) {
            return Ok(Self::ReadOnly);
        }
        match source.client().admin().describe_acls(&filter_of(&fence_acl(topic))).await {
            Ok(_) => Ok(Self::Acl),
            Err(AdminError::Rejected { code: ErrorCode::SecurityDisabled, .. }) => Ok(Self::Size),
            Err(error) => Err(error.into()),
        }
    }

    /// Finds what would make [`Self::set`] fail or do harm. Changes nothing.
    pub(crate) async fn check(self, source: &Source, topics: &[&str]) -> Result<(), Obstacle> {
        match self.setting() {
            Some((name, value)) => {
                alter(source, &unfenced(source, topics, name, value).await?, true).await
            }
            None => check_readers(source, topics).await,
        }
    }

    /// Succeeds once each broker of the source shows the fence.
    pub(crate) async fn set(self, source: &Source, topics: &[&str]) -> Result<(), Obstacle> {
        match self.setting() {
            Some((name, value)) => {
                alter(source, &unfenced(source, topics, name, value).await?, false).await?
            }
            None => {
                let acls: Vec<_> = topics.iter().map(|topic| fence_acl(topic)).collect();
                source.client().admin().create_acls(&acls).await?;
            }
        }
        let brokers = source.locate(&[]).await?.brokers;
        let asking = brokers.iter().map(async |broker| {
            match self.is_shown(&source.link(*broker).await?, topics).await? {
                true => Ok(()),
                false => Err(Obstacle::retriable(format_args!(
                    "broker {broker} of the source does not show it"
                ))),
            }
        });
        join_all(asking).await.into_iter().collect()
    }

    /// Whether one broker of the source shows it for all topics.
    pub(crate) async fn is_set(self, source: &Source, topics: &[&str]) -> Result<bool, Failure> {
        let broker = *source.locate(&[]).await?.brokers.first().ok_or(Failure::Incomplete)?;
        self.is_shown(&source.link(broker).await?, topics).await
    }

    async fn is_shown(self, link: &Link, topics: &[&str]) -> Result<bool, Failure> {
        if let Some((name, value)) = self.setting() {
            let settings =
                link.settings_of(topics).await?.into_iter().collect::<Result<Vec<_>, _>>()?;
            return Ok(settings
                .iter()
                .all(|settings| settings.get(name).is_some_and(|found| found == value)));
        }
        let request = DescribeAclsRequest {
            resource_type_filter: ResourceType::Topic as i8,
            resource_name_filter: None,
            pattern_type_filter: PatternType::Literal as i8,
            principal_filter: Some(ANY_USER.to_owned()),
            host_filter: Some(WILDCARD.to_owned()),
            operation: Operation::Write as i8,
            permission_type: Permission::Deny as i8,
        };
        let response = link.connection().request(&request, i16::MAX).await?;
        let resources = checked(response.error_code, &response.resources)?;
        let fenced: BTreeSet<_> =
            resources.iter().map(|resource| &*resource.resource_name).collect();
        Ok(topics.iter().all(|topic| fenced.contains(topic)))
    }

    fn setting(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::ReadOnly => Some((READ_ONLY, "true")),
            Self::Size => Some((MESSAGE_BYTES, FENCE_BYTES)),
            Self::Acl => None,
        }
    }
}

impl fmt::Display for Fence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.setting() {
            Some((name, value)) => write!(f, "{name}={value}"),
            None => write!(f, "an ACL that denies Write to {ANY_USER}"),
        }
    }
}

/// Lets the source of these mirrors take records again. `own` is their cluster.
///
/// # Errors
/// A promoted topic has records that the source lacks, or a request fails.
pub async fn unfence(
    source: &Source,
    own: &Source,
    mirrors: &[MirrorDescription],
) -> Result<(), Obstacle> {
    let topics: Vec<_> = mirrors.iter().map(|mirror| &*mirror.name).collect();
    let Some(first) = topics.first() else { return Ok(()) };
    let located = source.locate(&topics).await?;
    let fence = Fence::choose(source, first).await?;
    // This cluster learns of a reversal only some seconds later.
    let theirs = source.mirrors().await?.mirrors;
    let following = theirs.iter().filter(|mirror| mirror.source.promotion.is_none());
    let following: BTreeSet<_> = following.map(|mirror| &mirror.name).collect();
    for mirror in mirrors {
        located.followed(&mirror.source)?;
        if mirror.source.promotion == Some(Promotion::Reversed)
            || mirror.source.promotion.is_some() && following.contains(&mirror.name)
        {
            return Err(Obstacle::fatal(format_args!(
                "the source of {} is a mirror; promote it there",
                mirror.name
            )));
        }
        let is_unchanged = mirror.partitions.iter().all(|partition| {
            let end = partition.progress.as_ref().map(|progress| progress.end);
            partition.state.cut.is_none_or(|cut| cut.offset.is_some() && cut.offset == end)
        });
        if !is_unchanged {
            return Err(Obstacle::fatal(format_args!(
                "{} is promoted, and may have records that the source lacks; docs/tasks/migrate.md describes the way back",
                mirror.name
            )));
        }
    }
    let Some((name, value)) = fence.setting() else {
        let filters: Vec<_> = topics.iter().map(|topic| filter_of(&fence_acl(topic))).collect();
        return Ok(source.client().admin().delete_acls(&filters).await.map(drop)?);
    };
    // A mirror never copies the fence, so it has the former value.
    let both = source.settings_of(&topics).await?.into_iter().zip(own.settings_of(&topics).await?);
    let mut changes = Vec::new();
    for (topic, (theirs, own)) in topics.iter().zip(both) {
        if theirs?.get(name).is_some_and(|found| found == value) {
            let former = own?.remove(name).filter(|_| name != READ_ONLY);
            changes.push((
                *topic,
                former.map_or(ConfigChange::delete(name), |former| ConfigChange::set(name, former)),
            ));
        }
    }
    alter(source, &changes, false).await
}

pub(crate) fn fence_acl(topic: &str) -> Acl {
    Acl {
        permission: Permission::Deny,
        ..Acl::allow(ANY_USER, Operation::Write, Resource::topic(topic))
    }
}

fn filter_of(acl: &Acl) -> AclFilter {
    AclFilter {
        resource_type: Some(acl.resource_type),
        pattern: PatternFilter::Only(acl.pattern_type),
        name: Some(acl.name.clone()),
        principal: Some(acl.principal.clone()),
        host: Some(acl.host.clone()),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}

/// The changes for the topics that lack the value.
async fn unfenced<'a>(
    source: &Source,
    topics: &[&'a str],
    name: &str,
    value: &str,
) -> Result<Vec<(&'a str, ConfigChange)>, Failure> {
    let mut changes = Vec::new();
    for (topic, settings) in topics.iter().zip(source.settings_of(topics).await?) {
        if settings?.get(name).is_none_or(|found| found != value) {
            changes.push((*topic, ConfigChange::set(name, value)));
        }
    }
    Ok(changes)
}

async fn alter(
    source: &Source,
    changes: &[(&str, ConfigChange)],
    validate_only: bool,
) -> Result<(), Obstacle> {
    let admin = source.client().admin();
    let alter_one = async |(topic, change): &(&str, ConfigChange)| {
        let resource = ConfigResource::Topic((*topic).to_owned());
        match admin.alter_config(&resource, std::slice::from_ref(change), validate_only).await {
            Err(AdminError::Transport { source, .. })
                if matches!(*source, varve_client::RequestError::Unsupported { .. }) =>
            {
                let advice = match &change.operation {
                    ConfigOperation::Set(value) => format!("set {}={value}", change.name),
                    _ => format!("delete {}", change.name),
                };
                Err(Obstacle::fatal(format_args!(
                    "Kafka before 2.3 cannot change a single setting; {advice} on {topic} with kafka-configs"
                )))
            }
            altered => Ok(altered?),
        }
    };
    for part in changes.chunks(CONCURRENT_TOPICS_MAX) {
        join_all(part.iter().map(alter_one)).await.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// The first ACL of a topic can close it for all users, also for the mirror. Kafka hides whether it was open,
/// and an ACL for all could open a closed one. So the operator decides.
async fn check_readers(source: &Source, topics: &[&str]) -> Result<(), Obstacle> {
    let acls = source.acls().await?;
    let has_acl = |topic: &str| {
        acls.iter().any(|acl| acl.resource_type == ResourceType::Topic && acl.covers(topic))
    };
    let open = Vec::from_iter(topics.iter().copied().filter(|topic| !has_acl(topic)));
    if open.is_empty() {
        return Ok(());
    }
    let broker = *source.locate(&[]).await?.brokers.first().ok_or(Failure::Incomplete)?;
    let entries = source.client().admin().describe_config(&ConfigResource::Broker(broker)).await;
    let is_closed = entries.is_ok_and(|entries| {
        entries
            .iter()
            .all(|entry| entry.name != OPEN_WITHOUT_ACLS || entry.value.as_deref() == Some("false"))
    });
    is_closed.then_some(()).ok_or_else(|| {
        Obstacle::fatal(format_args!(
            "the source has no ACL for {}, so the fence would lock out readers if {OPEN_WITHOUT_ACLS} is true; \
             if it is, first allow {ANY_USER} All on each, which keeps the present rights; if it is not, allow \
             the mirror Read on each",
            open.join(", ")
        ))
    })
}
