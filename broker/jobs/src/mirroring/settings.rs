//! Gives mirrors the settings of their source.

use std::collections::BTreeSet;

use varve_client::{OffsetSpec, TopicPartition};
use varve_metadata::TopicImage;
use varve_metadata::topic_config::{ConfigEdit, ConfigMap, alter_topic_configs};
use varve_mirror::{Failure, Source, choose_settings, is_compacted};
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::mirror::CLEANUP_SETTINGS;
use varve_protocol::vocabulary::Offset;

use super::edits::commit_edits;
use super::scope::Mirroring;

/// What a round does about settings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SettingsRound<'a> {
    All,
    /// Also lets compaction pass the records that the source has now.
    Confirming,
    Only(&'a BTreeSet<&'a str>),
}

/// # Errors
/// One of the failures. The other topics have their settings.
pub(super) async fn copy_settings(
    mirroring: &Mirroring,
    source: &Source,
    name: &str,
    round: SettingsRound<'_>,
) -> Result<(), Failure> {
    let confirms = round == SettingsRound::Confirming;
    let image = mirroring.metadata.image();
    let is_following = |topic: &TopicImage| {
        !matches!(round, SettingsRound::Only(names) if !names.contains(&*topic.name))
            && topic.mirror_states().any(|(_, state)| state.is_following())
    };
    let mirrors: Vec<_> = image.mirrors_of(name).filter(|(topic, _)| is_following(topic)).collect();
    let names: Vec<_> = mirrors.iter().map(|(topic, _)| &*topic.name).collect();
    if names.is_empty() {
        return Ok(());
    }
    // The ends come first: the settings must be those after their records were written.
    let compacted = mirrors.iter().filter(|(topic, _)| confirms && is_compacted(&topic.configs));
    let wanted = compacted.flat_map(|(topic, _)| partitions(topic)).collect::<Vec<_>>();
    let ends = source.offsets(wanted.into_iter(), OffsetSpec::Latest).await?;
    let settings = source.settings_of(&names).await?;
    // A name may now stand for another topic. Then its leaders halt the mirror.
    let located = source.locate(&names).await?;
    let mut failure = None;
    let mut edits = Vec::new();
    for ((topic, mirror), effective) in mirrors.iter().zip(settings) {
        let mut settings = match located.followed(mirror).map(|_| effective) {
            Ok(Ok(effective)) => choose_settings(&effective),
            Ok(Err(error)) => {
                failure = Some(error);
                continue;
            }
            Err(_) => continue,
        };
        let differs = |settings: &ConfigMap| {
            settings.iter().any(|(key, value)| topic.configs.get(key) != Some(value))
        };
        let mut has_policy = true;
        if differs(&settings) {
            for (key, _) in remove_rejected(mirroring, &mut settings) {
                has_policy &= !CLEANUP_SETTINGS.contains(&&*key);
            }
        }
        let end =
            |partition| ends.get(&partition).copied().filter(|_| has_policy).unwrap_or(Offset(0));
        let ends: Vec<_> = partitions(topic).map(end).collect();
        if differs(&settings)
            || topic.mirror_states().zip(&ends).any(|((_, state), end)| state.policy_end < *end)
        {
            edits.push(MirrorEdit::Settings { topic_id: topic.id, settings, ends });
        }
    }
    commit_edits(mirroring, edits).await?;
    failure.map_or(Ok(()), Err)
}

fn partitions(topic: &TopicImage) -> impl Iterator<Item = TopicPartition> {
    (0..topic.partition_count()).map(|index| TopicPartition::new(&*topic.name, index))
}

/// Leaves out the values that this cluster rejects, and returns their names with the reasons.
pub(super) fn remove_rejected(
    mirroring: &Mirroring,
    settings: &mut ConfigMap,
) -> Vec<(String, String)> {
    let image = mirroring.metadata.image();
    let layers = mirroring.metadata.layers(&image);
    let mut rejected = Vec::new();
    settings.retain(|name, value| {
        let edits = [ConfigEdit::set(name.clone(), value.clone())];
        let checked = alter_topic_configs(&ConfigMap::new(), &edits, &layers);
        checked.map_err(|error| rejected.push((name.clone(), error.to_string()))).is_ok()
    });
    rejected
}
