//! Compares the groups, the settings and the ACLs of mirrors with those of their source.

use std::collections::BTreeSet;
use std::time::Duration;

use varve_protocol::messages::describe_mirrors::MirrorDescription;

use crate::acls::choose_acls;
use crate::groups::{GroupFilter, compare_offsets};
use crate::settings::choose_settings;
use crate::source::{Failure, Source};

/// Together, the attempts outlast three rounds of copies.
const ATTEMPTS_MAX: u32 = 16;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Returns the differences that the next rounds of copies do not remove. A promoted topic has its own settings and
/// ACLs, and a group may be further here than at the source.
///
/// # Errors
/// A cluster cannot be read.
pub async fn verify_metadata(
    source: &Source,
    own: &Source,
    mirrors: &[MirrorDescription],
) -> Result<Vec<String>, Failure> {
    let following: Vec<_> =
        mirrors.iter().filter(|mirror| mirror.source.promotion.is_none()).collect();
    let filter = GroupFilter::new(mirrors.iter().map(|mirror| &mirror.source))?;
    let groups = source.groups(&filter, &[], false).await?;
    let mut differences = Vec::new();
    for attempt in 0..ATTEMPTS_MAX {
        tokio::time::sleep(RETRY_BACKOFF * attempt.min(1)).await;
        let others = compare_offsets(own, &groups).await?;
        differences =
            others.iter().filter(|other| other.is_behind()).map(ToString::to_string).collect();
        differences.extend(compare_settings(source, own, &following).await?);
        differences.extend(compare_acls(source, own, &following).await?);
        if differences.is_empty() {
            break;
        }
    }
    Ok(differences)
}

async fn compare_settings(
    source: &Source,
    own: &Source,
    mirrors: &[&MirrorDescription],
) -> Result<Vec<String>, Failure> {
    let names: Vec<_> = mirrors.iter().map(|mirror| &*mirror.name).collect();
    let both = source.settings_of(&names).await?.into_iter().zip(own.settings_of(&names).await?);
    let mut differences = Vec::new();
    for (topic, (theirs, own)) in names.iter().zip(both) {
        let own = own?;
        let other = choose_settings(&theirs?)
            .into_iter()
            .filter(|(name, value)| own.get(name) != Some(value));
        differences.extend(
            other.map(|(name, value)| format!("only the source has {name}={value} for {topic}")),
        );
    }
    Ok(differences)
}

/// Local ACLs are no difference.
async fn compare_acls(
    source: &Source,
    own: &Source,
    mirrors: &[&MirrorDescription],
) -> Result<Vec<String>, Failure> {
    let copying = mirrors.iter().filter(|mirror| mirror.source.options.copies_acls);
    let mirrored: BTreeSet<_> = copying.map(|mirror| &*mirror.name).collect();
    if mirrored.is_empty() {
        return Ok(Vec::new());
    }
    let present = BTreeSet::from_iter(own.acls().await?);
    let wanted = choose_acls(&source.acls().await?, &mirrored)?;
    Ok(wanted
        .difference(&present)
        .map(|acl| format!("only the source has the ACL {acl}"))
        .collect())
}
