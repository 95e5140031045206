//! The state of mirrors for operators: descriptions, conditions and metrics.

use varve_metadata::TopicImage;
use varve_protocol::condition::Condition;
use varve_protocol::messages::describe_mirrors::{
    MirrorDescription, MirrorPartition, OFFSETS_AGE_MS_MAX,
};
use varve_protocol::mirror::HaltReason;
use varve_runtime::metrics::Exposition;

use crate::broker::Broker;
use crate::http;

/// With the progress of the partitions that this broker leads. `None` if the topic has no source.
pub(crate) fn describe(broker: &Broker, topic: &TopicImage) -> Option<MirrorDescription> {
    let partitions = topic.mirror_states().map(|(name, state)| {
        let led = broker.partitions.get(&name).filter(|handle| handle.is_leader());
        MirrorPartition { state, progress: led.map(|handle| broker.mirrors.progress(&handle)) }
    });
    Some(MirrorDescription {
        name: topic.name.to_string(),
        topic_id: topic.id,
        source: topic.source.as_deref()?.clone(),
        partitions: partitions.collect(),
    })
}

/// Only the controller has some.
pub(crate) fn conditions(broker: &Broker) -> Vec<Condition> {
    if !broker.metadata.is_controller() {
        return Vec::new();
    }
    let image = broker.metadata.image();
    let mut conditions = Vec::new();
    let mut halted = image.topics().filter(|topic| topic.is_mirror()).filter_map(|topic| {
        let mut reasons = topic.mirror_states().filter_map(|(_, state)| state.halt);
        Some((topic.name.to_string(), reasons.find(|reason| *reason != HaltReason::Paused)?))
    });
    if let Some((topic, reason)) = halted.next() {
        let other_count = halted.count() as u64;
        conditions.push(Condition::MirrorHalted { topic, reason, other_count });
    }
    let mut split = image.topics().filter(|topic| topic.source.is_some()).filter(|topic| {
        topic.mirror_states().filter_map(|(_, state)| state.cut).any(|cut| cut.strays().is_some())
    });
    if let Some(topic) = split.next() {
        let topic = topic.name.to_string();
        conditions.push(Condition::MirrorSplit { topic, other_count: split.count() as u64 });
    }
    conditions.extend(image.mirror_sources().into_iter().filter_map(|source| {
        let age_ms = broker.mirrors.sync_progress(source)?.offsets_age_ms;
        (age_ms >= OFFSETS_AGE_MS_MAX)
            .then(|| Condition::MirrorOffsetsOld { source: source.to_owned(), age_ms })
    }));
    conditions
}

pub(crate) fn write_metrics(broker: &Broker, out: &mut Exposition) {
    let image = broker.metadata.image();
    let mirrors: Vec<_> = image.topics().filter_map(|topic| describe(broker, topic)).collect();
    let sources = image.mirror_sources().into_iter();
    let syncs: Vec<_> = sources
        .filter_map(|source| Some((source, broker.mirrors.sync_progress(source)?)))
        .collect();
    http::write_mirrors(&mirrors, &syncs, out);
}
