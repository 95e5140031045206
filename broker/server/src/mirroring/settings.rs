//! Gives mirrors the settings and the ACLs of their source.

use std::collections::BTreeSet;

use varve_client::{OffsetSpec, TopicPartition};
use varve_metadata::TopicImage;
use varve_metadata::topic_config::{ConfigEdit, ConfigMap, alter_topic_configs};
use varve_mirror::{Failure, Source, choose_acls, choose_settings, is_compacted};
use varve_protocol::acl::Permission;
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::mirror::CLEANUP_SETTINGS;
use varve_protocol::vocabulary::Offset;

use super::edits::commit_edits;
use crate::broker::Broker;
use crate::security::AclMode;

/// The ACLs that one round adds, and those that it removes.
const ACL_CHANGES_MAX: usize = 10_000;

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
    broker: &Broker,
    source: &Source,
    name: &str,
    round: SettingsRound<'_>,
) -> Result<(), Failure> {
    let confirms = round == SettingsRound::Confirming;
    let image = broker.metadata.image();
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
            for (key, _) in remove_rejected(broker, &mut settings) {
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
    commit_edits(broker, edits).await?;
    failure.map_or(Ok(()), Err)
}

fn partitions(topic: &TopicImage) -> impl Iterator<Item = TopicPartition> {
    (0..topic.partition_count()).map(|index| TopicPartition::new(&*topic.name, index))
}

/// Leaves out the values that this cluster rejects, and returns their names with the reasons.
pub(super) fn remove_rejected(broker: &Broker, settings: &mut ConfigMap) -> Vec<(String, String)> {
    let image = broker.metadata.image();
    let layers = broker.metadata.layers(&image);
    let mut rejected = Vec::new();
    settings.retain(|name, value| {
        let edits = [ConfigEdit::set(name.clone(), value.clone())];
        let checked = alter_topic_configs(&ConfigMap::new(), &edits, &layers);
        checked.map_err(|error| rejected.push((name.clone(), error.to_string()))).is_ok()
    });
    rejected
}

/// Does not need the source if no mirror takes its ACLs.
///
/// # Errors
/// Nothing is removed after a failed listing.
pub(super) async fn copy_acls(
    broker: &Broker,
    source: Result<&Source, Failure>,
    name: &str,
) -> Result<(), Failure> {
    // The first ACL would lock out all clients, and no administrator could delete it.
    if broker.security.acl_mode() == AclMode::Off {
        return Ok(());
    }
    let image = broker.metadata.image();
    let copying = image
        .mirrors_of(name)
        .filter(|(topic, mirror)| topic.is_mirror() && mirror.options.copies_acls);
    let copying: Vec<_> = copying.map(|(_, mirror)| mirror).collect();
    let Some(first) = copying.first() else { return Ok(()) };
    let source = source?;
    let originals = source.acls().await?;
    if source.locate(&[]).await?.cluster_id != first.cluster_id {
        return Err(Failure::OtherCluster);
    }
    let wanted = choose_acls(&originals, &copying.iter().map(|mirror| &*mirror.topic).collect())?;
    let security = image.security();
    let mut added: Vec<_> =
        wanted.iter().filter(|acl| !security.acls.contains(acl)).cloned().collect();
    let removed =
        security.copied_acls.iter().filter(|(acl, known)| *known == name && !wanted.contains(acl));
    let mut removed: Vec<_> = removed.map(|(acl, _)| acl.clone()).collect();
    // If they need several rounds, no user gains a right in between.
    added.sort_by_key(|acl| acl.permission != Permission::Deny);
    removed.sort_by_key(|acl| acl.permission == Permission::Deny);
    added.truncate(ACL_CHANGES_MAX);
    removed.truncate(ACL_CHANGES_MAX);
    if added.is_empty() && removed.is_empty() {
        return Ok(());
    }
    commit_edits(broker, vec![MirrorEdit::Acls { source: name.to_owned(), added, removed }]).await
}
