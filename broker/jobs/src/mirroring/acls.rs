//! Gives mirrors the ACLs of their source.

use std::collections::BTreeSet;

use varve_mirror::{Failure, Source, choose_acls};
use varve_protocol::acl::{Acl, Permission, ResourceType};
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::mirror::MirrorSource;
use varve_security::AclMode;

use super::edits::commit_edits;
use super::scope::Mirroring;

/// In each list of one edit.
const ACL_CHANGES_MAX: usize = 10_000;

/// One round. Does not need the source if no mirror takes its ACLs.
///
/// # Errors
/// Nothing is removed after a failed listing.
pub(super) async fn copy_acls(
    mirroring: &Mirroring,
    source: Result<&Source, Failure>,
    name: &str,
) -> Result<(), Failure> {
    let image = mirroring.metadata.image();
    let following = image.mirrors_of(name).filter(|(topic, _)| topic.is_mirror());
    let copying: Vec<_> = following
        .map(|(_, mirror)| mirror)
        .filter(|mirror| takes_acls(mirroring, mirror))
        .collect();
    let Some(first) = copying.first() else { return Ok(()) };
    let source = source?;
    let originals = source.acls().await?;
    let names: Vec<_> = copying.iter().map(|mirror| &*mirror.topic).collect();
    let located = source.locate(&names).await?;
    if located.cluster_id != first.cluster_id {
        return Err(Failure::OtherCluster);
    }
    // The ACLs of a recreated topic must not open the records of the former one.
    let lost = copying.iter().filter(|mirror| located.followed(mirror).is_err());
    let lost: BTreeSet<_> = lost.map(|mirror| &*mirror.topic).collect();
    let may_change = |acl: &&Acl| !(is_of_topic(acl) && lost.contains(&*acl.name));

    let wanted = choose_acls(&originals, &names.into_iter().collect())?;
    let security = image.security();
    let missing = wanted.iter().filter(|acl| !security.acls.contains(acl));
    let mut added: Vec<_> = missing.filter(may_change).cloned().collect();
    // Clusters can copy from each other, also in a ring. A deleted ACL must not return from its copy.
    if !added.iter().all(is_of_topic)
        && let Some(own) = source.own_acls().await?
    {
        let own = BTreeSet::from_iter(own);
        added.retain(|acl| is_of_topic(acl) || own.contains(acl));
    }
    let copies = security.copied_acls.iter().filter(|(_, known)| *known == name);
    let revoked = copies.map(|(acl, _)| acl).filter(|acl| !wanted.contains(acl));
    let removed = revoked.filter(may_change).cloned().collect();
    commit_edits(mirroring, Vec::from_iter(edit(name, added, removed, Vec::new()))).await
}

/// The edit that follows the starts of these mirrors, so that no client reads them without their denials.
///
/// If they replace topics of this cluster, the rights that both clusters have become copies. Otherwise this one
/// would keep each right that the other one revokes.
///
/// # Errors
/// The listing fails.
pub(super) async fn plan_first_acls(
    mirroring: &Mirroring,
    source: &Source,
    mirrors: &[MirrorSource],
    has_replaced: bool,
) -> Result<Option<MirrorEdit>, Failure> {
    let copying: Vec<_> = mirrors.iter().filter(|mirror| takes_acls(mirroring, mirror)).collect();
    let Some(first) = copying.first() else { return Ok(None) };
    let names = copying.iter().map(|mirror| &*mirror.topic).collect();
    let wanted = choose_acls(&source.acls().await?, &names)?;
    let image = mirroring.metadata.image();
    let (mut adopted, mut added): (Vec<_>, Vec<_>) =
        wanted.into_iter().partition(|acl| image.security().acls.contains(acl));
    // A denial stays, because it may restrict a pattern of this cluster.
    adopted.retain(|acl| has_replaced && acl.permission == Permission::Allow);
    added.retain(is_of_topic);
    Ok(edit(&first.name, added, Vec::new(), adopted))
}

/// Without logins, the first ACL would lock out all clients, and no administrator could delete it.
fn takes_acls(mirroring: &Mirroring, mirror: &MirrorSource) -> bool {
    mirror.options.copies_acls && mirroring.security.acl_mode() != AclMode::Off
}

pub(super) fn is_of_topic(acl: &Acl) -> bool {
    acl.resource_type == ResourceType::Topic
}

fn edit(
    source: &str,
    mut added: Vec<Acl>,
    mut removed: Vec<Acl>,
    mut adopted: Vec<Acl>,
) -> Option<MirrorEdit> {
    // If they need several rounds, no user gains a right in between.
    added.sort_by_key(|acl| acl.permission != Permission::Deny);
    removed.sort_by_key(|acl| acl.permission == Permission::Deny);
    for list in [&mut added, &mut removed, &mut adopted] {
        list.truncate(ACL_CHANGES_MAX);
    }
    let has_change = [&added, &removed, &adopted].iter().any(|list| !list.is_empty());
    has_change.then(|| MirrorEdit::Acls { source: source.to_owned(), added, removed, adopted })
}
