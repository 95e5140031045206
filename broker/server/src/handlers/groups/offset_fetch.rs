//! OffsetFetch (API 9): returns the committed offsets of a group.
//!
//! With `require_stable`, a partition whose offset an open transaction may still change gets an error
//! instead (KIP-447).

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use varve_coordinator::groups::{Committed, Group, Offsets, PendingOffsets};
use varve_metadata::MetadataImage;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopics, OffsetFetchResponse, OffsetFetchResponseGroup,
    OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};

use crate::broker::Broker;
use crate::handlers::repeats::retain_first;
use crate::handlers::{HandledBy, Handler, RequestContext, response_size};

/// The first version with several groups per request (KIP-709).
const BATCH_VERSION_MIN: i16 = 8;
/// The first version with an error code for the whole group.
const GROUP_ERROR_VERSION_MIN: i16 = 2;
/// How long a request waits for the newest metadata, if a topic of its group is deleted.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The requested topics and partitions. `None` requests all.
type RequestedPartitions = Option<Vec<(String, Vec<i32>)>>;
/// The committed offsets, in the order of the request.
type Found = Vec<(String, Vec<(i32, Position)>)>;

#[derive(Clone)]
struct Position {
    offset: i64,
    leader_epoch: i32,
    metadata: String,
    error: ErrorCode,
}

impl Position {
    /// The value for a partition without a committed offset.
    const fn none() -> Self {
        Self { offset: -1, leader_epoch: -1, metadata: String::new(), error: ErrorCode::None }
    }

    /// The value for a partition whose offset depends on an open transaction.
    fn unstable() -> Self {
        Self { error: ErrorCode::UnstableOffsetCommit, ..Self::none() }
    }

    fn of(committed: &Committed) -> Self {
        Self {
            offset: committed.offset.0,
            leader_epoch: committed.leader_epoch,
            metadata: committed.metadata.clone(),
            error: ErrorCode::None,
        }
    }
}

impl Handler for OffsetFetchRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let has_waited = !broker.is_up_to_date();
        context.remotely(broker.until_up_to_date()).await;
        let only_group = self.group_id.clone();
        let response = respond(broker, context, self).await;
        let of_groups = response.groups.iter().map(|group| (&group.group_id, group.error_code));
        let mut results = of_groups
            .chain(response.groups.is_empty().then_some((&only_group, response.error_code)));
        let codes = results.clone().map(|(_, code)| code);
        // A partitioned coordinator does not know the offsets that its successor committed. No error
        // code makes every client look for the new coordinator: librdkafka never sends the request
        // again (its issue 5586). Closing the connection does. That also applies if the group may
        // have moved just after the client joined it.
        let has = |code: ErrorCode| codes.clone().any(|found| found == code.code());
        let has_moved = (has_waited || broker.is_ejected()) && has(ErrorCode::NotCoordinator);
        if has_moved || results.any(|(group, code)| code == 0 && !broker.has_latest_of_group(group))
        {
            context.note_error(ErrorCode::NotCoordinator);
            context.close_connection();
        }
        context.note_codes(codes);
        response
    }
}

async fn respond(
    broker: &Arc<Broker>,
    context: &RequestContext,
    mut request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    retain_first(&mut request.groups, |group| group.group_id.clone());
    if context.api_version < BATCH_VERSION_MIN {
        return handle_single(broker, context, request).await;
    }
    let mut groups = Vec::with_capacity(request.groups.len());
    for group in request.groups {
        let ids: Vec<_> = group.topics.iter().flatten().map(|topic| topic.topic_id).collect();
        let wanted = |image: &MetadataImage| {
            let topics = group.topics.as_ref()?;
            Some(topics.iter().map(|topic| by_name(image, topic.clone())).collect())
        };
        let member_id = group.member_id.as_deref().unwrap_or_default();
        let fetched = match check_member(broker, &group.group_id, member_id, group.member_epoch)
            .await
        {
            Ok(()) => fetch(broker, context, &group.group_id, wanted, request.require_stable).await,
            Err(error) => Err(error),
        };
        let (found, error) = match fetched {
            Ok(found) => (found, ErrorCode::None),
            Err(error) => (Vec::new(), error),
        };
        // A request for all topics has no IDs.
        let mut ids = ids.into_iter();
        let image = broker.metadata.committed();
        let topics = found.into_iter().filter_map(|(name, partitions)| {
            let topic_id = ids.next().or_else(|| image.topic_id(&name))?;
            let partitions = partitions.into_iter().map(batch_partition).collect();
            Some(OffsetFetchResponseTopics { name, topic_id, partitions })
        });
        groups.push(OffsetFetchResponseGroup {
            group_id: group.group_id,
            topics: topics.collect(),
            error_code: error.code(),
        });
    }
    OffsetFetchResponse { groups, ..Default::default() }
}

/// From version 10, a request has the ID of a topic instead of its name.
fn by_name(image: &MetadataImage, topic: OffsetFetchRequestTopics) -> (String, Vec<i32>) {
    let name = image.topic_by_id(topic.topic_id).map_or(topic.name, |known| known.name.to_string());
    (name, topic.partition_indexes)
}

/// A member of a consumer group needs its exact epoch (KIP-848).
async fn check_member(
    broker: &Broker,
    group_id: &str,
    member_id: &str,
    epoch: i32,
) -> Result<(), ErrorCode> {
    if member_id.is_empty() && epoch < 0 {
        return Ok(());
    }
    let checked = broker.groups.step(group_id, |core, _| {
        core.group(group_id)?
            .and_then(|group| group.modern())
            .map_or(Ok(()), |group| group.validate_fetch(member_id, epoch))
    });
    // The fetch itself reports a missing coordinator.
    checked.await.unwrap_or(Ok(()))
}

fn batch_partition((partition_index, position): (i32, Position)) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: position.offset,
        committed_leader_epoch: position.leader_epoch,
        metadata: Some(position.metadata),
        error_code: position.error.code(),
    }
}

async fn handle_single(
    broker: &Arc<Broker>,
    context: &RequestContext,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let version = context.api_version;
    let wanted: RequestedPartitions = request.topics.map(|topics| {
        topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
    });
    let fetched =
        fetch(broker, context, &request.group_id, |_| wanted.clone(), request.require_stable).await;
    let (found, error) = match fetched {
        Ok(found) => (found, ErrorCode::None),
        Err(error) if version >= GROUP_ERROR_VERSION_MIN => (Vec::new(), error),
        // Version 1 has an error code for each partition only.
        Err(error) => {
            let none = |(name, partitions): (String, Vec<i32>)| {
                let partitions = partitions.into_iter();
                (name, partitions.map(|index| (index, Position::none())).collect())
            };
            (wanted.unwrap_or_default().into_iter().map(none).collect(), error)
        }
    };
    let topics = found.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().map(|(partition_index, position)| {
            let error = if error == ErrorCode::None { position.error } else { error };
            OffsetFetchResponsePartition {
                partition_index,
                committed_offset: position.offset,
                committed_leader_epoch: position.leader_epoch,
                metadata: Some(position.metadata),
                error_code: error.code(),
            }
        });
        OffsetFetchResponseTopic { name, partitions: partitions.collect() }
    });
    let topics = topics.collect();
    OffsetFetchResponse { topics, error_code: error.code(), ..Default::default() }
}

/// Whether this broker can be sure that no undo has brought back a topic of the group. A consumer may
/// have learned of the undo from another broker, and would reset its position without an offset.
async fn knows_topics(
    broker: &Broker,
    group_id: &str,
    wanted: impl Fn(&MetadataImage) -> RequestedPartitions,
) -> bool {
    let image = broker.metadata.committed();
    let Some(forwarder) = &broker.forwarder else { return true };
    if broker.metadata.is_controller() {
        return true;
    }
    // This broker may also have missed the deletion of a topic that has returned under another name.
    let is_unknown = wanted(&image).iter().flatten().any(|(name, _)| image.topic(name).is_none());
    let is_in_doubt = broker.groups.step(group_id, |core, _| {
        let offsets = core.group(group_id)?.map(Group::offsets).filter(|all| !all.is_empty());
        Ok(offsets.is_some_and(|offsets| is_unknown || offsets.has_deleted_topic(&image)))
    });
    match is_in_doubt.await.flatten() {
        Ok(false) => true,
        Ok(true) => timeout(CATCH_UP_TIMEOUT, forwarder.catch_up()).await.unwrap_or(false),
        Err(_) => false,
    }
}

/// `wanted` returns the requested partitions, with the names that their topics have in an image.
async fn fetch(
    broker: &Arc<Broker>,
    context: &RequestContext,
    group_id: &str,
    wanted: impl Fn(&MetadataImage) -> RequestedPartitions,
    require_stable: bool,
) -> Result<Found, ErrorCode> {
    let knows_topics = context.remotely(knows_topics(broker, group_id, &wanted)).await;
    let none = |image: &MetadataImage| {
        pick(&Offsets::default(), &wanted(image).unwrap_or_default(), image)
    };
    let step = broker.groups.step(group_id, |core, _| {
        let image = broker.metadata.committed();
        let Some(group) = core.group(group_id)? else { return Ok(none(&image)) };
        let mut found = match wanted(&image) {
            Some(wanted) => pick(group.offsets(), &wanted, &image),
            None => all(group.offsets(), &image),
        };
        let mut positions = found.iter().flat_map(|(_, partitions)| partitions);
        if !knows_topics && positions.any(|(_, position)| position.offset < 0) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        if require_stable {
            reject_unstable(&mut found, group.pending_offsets(), &image);
        }
        let bytes = response_size::of_list(&found, |(topic, partitions)| {
            let of_position =
                |(_, position): &(i32, Position)| response_size::of_text(&position.metadata);
            response_size::of_text(topic) + response_size::of_list(partitions, of_position)
        });
        context.reserve(broker, bytes).map(|()| found)
    });
    match step.await {
        Ok(found) => found,
        Err(error) if super::no_group_exists(broker, error) => {
            Ok(none(&broker.metadata.committed()))
        }
        Err(error) => Err(error),
    }
}

fn pick(offsets: &Offsets, wanted: &[(String, Vec<i32>)], image: &MetadataImage) -> Found {
    // A stored offset can have kilobytes of metadata, so it is returned once.
    let mut seen = HashSet::new();
    let topics = wanted.iter().map(|(topic, partitions)| {
        let offset_of = image.topic(topic).map(|topic| offsets.of_topic(topic));
        let partitions = partitions.iter().filter_map(|index| {
            match offset_of.as_ref().and_then(|offset_of| offset_of(*index)) {
                Some(committed) => {
                    seen.insert((topic, *index)).then(|| (*index, Position::of(committed)))
                }
                None => Some((*index, Position::none())),
            }
        });
        (topic.clone(), partitions.collect())
    });
    topics.collect()
}

/// Replaces the offsets that open transactions may still change.
fn reject_unstable(found: &mut Found, pending: &PendingOffsets, image: &MetadataImage) {
    let mut unstable = BTreeMap::new();
    for (topic, partitions) in found {
        let Some(topic) = image.topic(topic) else { continue };
        let unstable = unstable.entry(topic.id).or_insert_with(|| pending.partitions_of(topic));
        for (partition, position) in partitions {
            if unstable.contains(partition) {
                *position = Position::unstable();
            }
        }
    }
}

fn all(offsets: &Offsets, image: &MetadataImage) -> Found {
    let positions = offsets.live(image);
    let positions =
        positions.map(|(topic, index, committed)| (topic, (index, Position::of(committed))));
    super::grouped(positions).map(|(topic, partitions)| (topic.to_owned(), partitions)).collect()
}
