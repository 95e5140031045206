//! The state of mirrors for operators: descriptions and conditions.

use varve_metadata::TopicImage;
use varve_protocol::condition::Condition;
use varve_protocol::messages::describe_mirrors::{
    MirrorDescription, MirrorPartition, OFFSETS_AGE_MS_MAX,
};
use varve_protocol::mirror::HaltReason;

use super::scope::Mirroring;

impl Mirroring {
    /// With the progress of the partitions that this broker leads. `None` if the topic has no source.
    pub fn describe(&self, topic: &TopicImage) -> Option<MirrorDescription> {
        let partitions = topic.mirror_states().map(|(name, state)| {
            let led = self.partitions.get(&name).filter(|handle| handle.is_leader());
            MirrorPartition { state, progress: led.map(|handle| self.progress(&handle)) }
        });
        Some(MirrorDescription {
            name: topic.name.to_string(),
            topic_id: topic.id,
            source: topic.source.as_deref()?.clone(),
            partitions: partitions.collect(),
        })
    }

    /// Only the controller has some.
    pub fn conditions(&self) -> Vec<Condition> {
        if !self.metadata.is_controller() {
            return Vec::new();
        }
        let image = self.metadata.image();
        let mut conditions = Vec::new();
        let halted = image.topics().filter(|topic| topic.is_mirror()).filter_map(|topic| {
            let mut reasons = topic.mirror_states().filter_map(|(_, state)| state.halt);
            Some((topic.name.to_string(), reasons.find(|reason| *reason != HaltReason::Paused)?))
        });
        let halted: Vec<_> = halted.collect();
        if let Some((topic, reason)) = halted.iter().min_by_key(|it| !it.1.is_problem()).cloned() {
            let other_count = halted.len() as u64 - 1;
            conditions.push(Condition::MirrorHalted { topic, reason, other_count });
        }
        let mut split = image.topics().filter(|topic| topic.source.is_some()).filter(|topic| {
            topic
                .mirror_states()
                .filter_map(|(_, state)| state.cut)
                .any(|cut| cut.strays().is_some())
        });
        if let Some(topic) = split.next() {
            let topic = topic.name.to_string();
            conditions.push(Condition::MirrorSplit { topic, other_count: split.count() as u64 });
        }
        conditions.extend(image.mirror_sources().into_iter().filter_map(|source| {
            let age_ms = self.sync_progress(source)?.offsets_age_ms;
            (age_ms >= OFFSETS_AGE_MS_MAX)
                .then(|| Condition::MirrorOffsetsOld { source: source.to_owned(), age_ms })
        }));
        conditions
    }
}
