//! Plans new mirrors: of new topics, of topics that follow in place, and of those that are copied again.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use futures_util::future::join_all;
use varve_controller::{MirrorError, check_mirror_reversal, check_mirror_start};
use varve_metadata::{MetadataImage, check_topic_name, is_internal_topic};
use varve_mirror::{
    Failure, GroupFilter, Inspection, Source, choose_acls, compile_pattern, inspect, is_compacted,
};
use varve_protocol::acl::{ANY_USER, Acl, Permission, ROLE_PREFIX, USER_PREFIX};
use varve_protocol::codec::Text;
use varve_protocol::messages::ManageMirrorsRequest;
use varve_protocol::messages::alter_mirrors::{MirrorEdit, MirrorStart};
use varve_protocol::messages::describe_mirrors::{MirrorDescription, MirrorPartition};
use varve_protocol::messages::manage_mirrors::{MirrorAction, MirrorFinding, TOPICS_MAX};
use varve_protocol::mirror::{MirrorOptions, MirrorRule, MirrorSource, Promotion};
use varve_protocol::vocabulary::TopicId;
use varve_security::AclMode;

use super::acls::{is_of_topic, plan_first_acls};
use super::edits::commit_edits;
use super::scope::Mirroring;
use super::settings::remove_rejected;

/// A check connects to all brokers of a source at once.
const SOURCE_BROKERS_MAX: usize = 1_000;
/// The users or roles that a warning names.
const LISTED_USERS_MAX: usize = 10;

/// What a request would do.
#[derive(Debug, Default)]
pub struct Plan {
    /// With the topic that each concerns.
    pub edits: Vec<(String, MirrorEdit)>,
    pub findings: Vec<MirrorFinding>,
    /// The topics that match the rules, or that the other cluster has taken over.
    pub topics: Vec<String>,
}

impl Plan {
    /// A topic that follows the other way inherits this from its former mirror.
    pub fn copies_acls(&self) -> bool {
        self.edits
            .iter()
            .any(|(_, edit)| new_source(edit).is_some_and(|source| source.options.copies_acls))
    }
}

/// For an action that [inspects](MirrorAction::inspects). It has an edit for each topic without an error.
///
/// # Errors
/// The source is unusable.
pub async fn plan_starts(
    mirroring: &Mirroring,
    source: &Source,
    request: &ManageMirrorsRequest,
) -> Result<Plan, Failure> {
    let names: Vec<_> = request.topics.iter().map(String::as_str).collect();
    let located = source.locate(&names).await?;
    if located.brokers.len() > SOURCE_BROKERS_MAX {
        return Err(Failure::Incomplete);
    }
    let links = join_all(located.brokers.iter().map(|id| source.link(*id))).await;
    let links = located.brokers.iter().zip(links).map(|(id, link)| Ok((*id, link?)));
    let links = links.collect::<Result<BTreeMap<_, _>, Failure>>()?;
    let bytes_max = mirroring.sources.bytes_max;
    let inspecting = names
        .iter()
        .map(|name| inspect(source, &located, &links, name, request.from_ms, bytes_max));
    let inspections = join_all(inspecting).await;
    // The other cluster proves that it has taken over from this one. A start asks too, because the watch
    // after a promotion needs the same right.
    let promoted = source.mirrors().await?.mirrors;
    let own_id = mirroring.metadata.load().cluster_id().to_owned();
    // After a planned promotion, the user may have returned to this cluster. So such a topic must be named.
    let taken_over = promoted.iter().filter(|mirror| {
        mirror.source.cluster_id == own_id
            && matches!(mirror.source.promotion, Some(Promotion::Failover | Promotion::Reversed))
    });
    let mut plan =
        Plan { topics: taken_over.map(|mirror| mirror.name.clone()).collect(), ..Plan::default() };
    let mut sources = Vec::new();
    for (name, inspected) in names.iter().zip(inspections) {
        let planned = inspected.map_err(|risk| risk.to_string()).and_then(|inspection| {
            let source = MirrorSource {
                name: request.source.clone(),
                cluster_id: located.cluster_id.clone(),
                topic: (*name).to_owned(),
                topic_id: inspection.topic_id,
                options: request.options.clone(),
                promotion: None,
            };
            sources.push(source.clone());
            let promoted = promoted.iter().find(|mirror| mirror.name == *name);
            let start = Start { mirroring, request, source, inspection, promoted };
            start.plan(&mut plan.findings).map_err(|error| error.to_string())
        });
        match planned {
            Ok(edit) => plan.edits.push(((*name).to_owned(), edit)),
            Err(error) => plan.findings.push(finding(name, true, &error)),
        }
    }
    let acls = plan_acls(mirroring, source, request, &plan.edits).await?;
    if request.action == MirrorAction::Start && request.validate_only {
        plan.findings.extend(check_groups(source, &sources).await);
        plan.findings.extend(check_sizes(mirroring, source, &located.brokers, &plan.edits).await);
    }
    // A reversal shows no warnings.
    let is_checked = request.validate_only && request.action != MirrorAction::Reverse;
    if is_checked && plan.copies_acls() && mirroring.security.acl_mode() != AclMode::Off {
        plan.findings.extend(check_acls(mirroring, source, request).await?);
    }
    plan.edits.extend(acls);
    Ok(plan)
}

/// The edit for the ACLs of these starts, with the first topic.
async fn plan_acls(
    mirroring: &Mirroring,
    source: &Source,
    request: &ManageMirrorsRequest,
    starts: &[(String, MirrorEdit)],
) -> Result<Option<(String, MirrorEdit)>, Failure> {
    let mirrors = starts.iter().filter_map(|(_, edit)| new_source(edit).cloned());
    let has_replaced = request.action != MirrorAction::Start;
    let planned = plan_first_acls(mirroring, source, &Vec::from_iter(mirrors), has_replaced).await;
    let edit = planned
        .map_err(|failure| Failure::Request(format!("failed to read the ACLs: {failure}")))?;
    Ok(edit.map(|edit| (starts[0].0.clone(), edit)))
}

fn new_source(edit: &MirrorEdit) -> Option<&MirrorSource> {
    match edit {
        MirrorEdit::Start { source, .. } | MirrorEdit::Reverse { source, .. } => Some(source),
        _ => None,
    }
}

/// One topic that the source can serve.
struct Start<'a> {
    mirroring: &'a Mirroring,
    request: &'a ManageMirrorsRequest,
    source: MirrorSource,
    inspection: Inspection,
    /// The mirror with this name in the other cluster.
    promoted: Option<&'a MirrorDescription>,
}

impl<'a> Start<'a> {
    /// The mirror of this cluster's topic in the other cluster.
    fn find_successor(&self, image: &MetadataImage) -> Result<&'a MirrorDescription, MirrorError> {
        if self.source.cluster_id == image.cluster_id() {
            return Err(MirrorError::OwnCluster);
        }
        let mirror = self.promoted.filter(|mirror| mirror.source.cluster_id == image.cluster_id());
        let mirror = mirror.ok_or(MirrorError::OtherTopic)?;
        // Each turn of the direction raises the epochs, and the other cluster may have missed the last one.
        let own = image
            .topic_by_id(mirror.source.topic_id)
            .into_iter()
            .flat_map(|topic| &topic.partitions);
        let mut both = own.zip(&mirror.partitions);
        match both.any(|(own, theirs)| own.leader_epoch >= theirs.state.first_epoch) {
            true => Err(MirrorError::TakenOverHere),
            false => Ok(mirror),
        }
    }

    fn plan(mut self, findings: &mut Vec<MirrorFinding>) -> Result<MirrorEdit, MirrorError> {
        let image = self.mirroring.metadata.image();
        let name = self.source.topic.clone();
        let mut replaces = TopicId::ZERO;
        let exists = check_mirror_start(&image, &self.source, replaces) == Ok(true);
        if self.request.action != MirrorAction::Start && !exists {
            let promoted = self.find_successor(&image)?;
            replaces = promoted.source.topic_id;
            // A rate limit was chosen for the other direction.
            self.source.options =
                MirrorOptions { bytes_per_second_max: 0, ..promoted.source.options.clone() };
            if self.request.action == MirrorAction::Reverse {
                return self.plan_reversal(&image, promoted);
            }
            if promoted.source.promotion.is_none() {
                return Err(MirrorError::NotTakenOver);
            }
        }
        check_mirror_start(&image, &self.source, replaces)?;
        if exists && self.request.action == MirrorAction::Start {
            findings.push(finding(
                &name,
                false,
                &"the mirror exists already, and keeps its first offsets and its options",
            ));
        }
        let Inspection { settings: mut configs, partitions, warnings, .. } = self.inspection;
        findings.extend(warnings.iter().map(|risk| finding(&name, false, risk)));
        for (key, error) in remove_rejected(self.mirroring, &mut configs) {
            findings.push(finding(
                &name,
                false,
                &format_args!("the setting {key} is not copied: {error}"),
            ));
        }
        Ok(MirrorEdit::Start { source: self.source, configs, partitions, replaces })
    }

    fn plan_reversal(
        self,
        image: &MetadataImage,
        promoted: &MirrorDescription,
    ) -> Result<MirrorEdit, MirrorError> {
        let topic_id = promoted.source.topic_id;
        check_mirror_reversal(image, &self.source, topic_id)?;
        // The promotion of a mirror that still follows sets the fence.
        match promoted.source.promotion {
            Some(Promotion::Planned)
                if image.topic_by_id(topic_id).is_some_and(|topic| topic.is_read_only()) => {}
            None if self.request.validate_only => {}
            None => return Err(MirrorError::NotTakenOver),
            Some(_) => return Err(MirrorError::NotFenced),
        }
        let start = |(partition, start): (&MirrorPartition, &MirrorStart)| {
            Some(MirrorStart { offset: partition.state.cut_offset()?, ..*start })
        };
        let starts: Option<Vec<_>> =
            promoted.partitions.iter().zip(&self.inspection.partitions).map(start).collect();
        let partitions =
            starts.or(self.request.validate_only.then(Vec::new)).ok_or(MirrorError::NoCut)?;
        Ok(MirrorEdit::Reverse { topic_id, source: self.source, partitions })
    }
}

async fn check_groups(source: &Source, mirrors: &[MirrorSource]) -> Option<MirrorFinding> {
    let filter = GroupFilter::new(mirrors.iter()).ok().filter(|filter| !filter.is_empty())?;
    let unreadable = |cause: &dyn Display| {
        let text = format!("failed to read the offsets of groups: {cause}; --groups chooses fewer");
        Some(finding("", true, &text))
    };
    match source.groups(&filter, &[], false).await {
        Err(failure) => unreadable(&failure),
        Ok(groups) if groups.is_empty() => {
            let text = "the source shows no group with offsets of these topics; if it has some, allow Describe on them there";
            Some(finding("", false, &text))
        }
        Ok(groups) => {
            let (id, failure) =
                groups.iter().find_map(|group| Some((&group.id, group.offsets.as_ref().err()?)))?;
            unreadable(&format_args!("group {id:?}: {failure}"))
        }
    }
}

/// Only if the user of the brokers may read the sizes of the source's logs.
async fn check_sizes(
    mirroring: &Mirroring,
    source: &Source,
    brokers: &[i32],
    edits: &[(String, MirrorEdit)],
) -> Vec<MirrorFinding> {
    let Ok(sizes) = source.sizes(brokers).await else { return Vec::new() };
    let image = mirroring.metadata.image();
    let mut findings = Vec::new();
    let mut total = 0_u64;
    for (name, edit) in edits.iter().filter(|(name, _)| image.topic(name).is_none()) {
        let (MirrorEdit::Start { source, configs, .. }, Some(bytes)) = (edit, sizes.get(name))
        else {
            continue;
        };
        total = total.saturating_add(*bytes);
        let copy_ms = bytes.saturating_mul(1_000).checked_div(source.options.bytes_per_second_max);
        let retention_ms = configs.get("retention.ms").and_then(|value| value.parse::<u64>().ok());
        if copy_ms.zip(retention_ms).is_some_and(|(copy_ms, retention_ms)| copy_ms > retention_ms)
            && !is_compacted(configs)
        {
            findings.push(finding(name, false, &"at this rate, the copy takes longer than the retention of the source; raise --rate"));
        }
    }
    let count = image.brokers().count().max(1);
    let replicas = mirroring.metadata.layers(&image).default_replication_factor(count);
    let share = total.saturating_mul(replicas as u64) / count as u64;
    let disk = mirroring.vitals.disk();
    if disk.total_bytes > 0 && share > disk.free_bytes {
        let text = format!(
            "the topics need about {} MiB on each broker, which is more than is free",
            share >> 20
        );
        findings.push(finding("", false, &text));
    }
    findings
}

async fn check_acls(
    mirroring: &Mirroring,
    source: &Source,
    request: &ManageMirrorsRequest,
) -> Result<Vec<MirrorFinding>, Failure> {
    let names = request.topics.iter().map(String::as_str).collect();
    let originals = source.acls().await?;
    let wanted = choose_acls(&originals, &names)?;
    let image = mirroring.metadata.image();
    let mut findings = Vec::new();
    if !wanted.is_subset(&BTreeSet::from_iter(originals)) {
        let text = "each mirror gets its own ACLs in place of the source's patterns; create patterns for future topics yourself";
        findings.push(finding("", false, &text));
    }
    let security = image.security();
    let mut name_acls = |acls: Vec<&Acl>, consequence| {
        let text = |acl| format!("{consequence}: {} of them, such as \"{acl}\"", acls.len());
        findings.extend(acls.first().map(|acl| finding("", false, &text(acl))));
    };
    // They may be from an earlier mirror, or from before the loss of this site.
    let has_replaced = request.action != MirrorAction::Start;
    let stays = |acl: &&Acl| match wanted.contains(*acl) {
        true => !has_replaced,
        false => is_of_topic(acl) && names.contains(&*acl.name),
    };
    let rights = security.acls.iter().filter(|acl| acl.permission == Permission::Allow);
    let own = rights.filter(|acl| !security.copied_acls.contains_key(*acl));
    name_acls(
        own.filter(stays).collect(),
        "this cluster has rights of its own, which the source cannot revoke",
    );
    if let Some(passed) = source.own_acls().await? {
        let passed = BTreeSet::from_iter(passed);
        let lacking = wanted.iter().filter(|acl| !is_of_topic(acl) && !security.acls.contains(acl));
        let lacking = lacking.filter(|acl| !passed.contains(*acl));
        name_acls(
            lacking.collect(),
            "ACLs that the source has copied itself are left out, so create them here",
        );
    }
    let warning = |prefix, exists: &dyn Fn(&str) -> bool, consequence| {
        let principals = wanted.iter().map(|acl| &acl.principal).filter(|name| *name != ANY_USER);
        let names = principals.filter_map(|principal| principal.strip_prefix(prefix));
        let missing: BTreeSet<_> = names.filter(|name| !exists(name)).collect();
        let listed = Vec::from_iter(missing.iter().take(LISTED_USERS_MAX));
        let text = format!("{consequence}: {} of them, such as {listed:?}", missing.len());
        (!missing.is_empty()).then(|| finding("", false, &text))
    };
    findings.extend(warning(
        USER_PREFIX,
        &|user| security.users.contains_key(user),
        "passwords cannot be copied, and users of the ACLs have none here",
    ));
    findings.extend(warning(
        ROLE_PREFIX,
        &|role| security.roles.contains_key(role),
        "roles are not copied, so their ACLs allow and deny nothing here",
    ));
    Ok(findings)
}

/// For [`MirrorAction::AddRules`].
///
/// # Errors
/// The source is unusable, or an expression is invalid.
pub async fn plan_rules(source: &Source, request: &ManageMirrorsRequest) -> Result<Plan, Failure> {
    let cluster_id = source.locate(&[]).await?.cluster_id;
    let rule = |pattern: &String| MirrorRule {
        source: request.source.clone(),
        pattern: pattern.clone(),
        cluster_id: cluster_id.clone(),
        options: request.options.clone(),
    };
    let rules: Vec<_> = request.topics.iter().map(rule).collect();
    let topics = matching_topics(source, &rules).await?.into_keys().collect();
    let edits = rules
        .into_iter()
        .map(|rule| (rule.pattern.clone(), MirrorEdit::AddRule { rule }))
        .collect();
    Ok(Plan { edits, findings: Vec::new(), topics })
}

/// The topics of the source, each with the first rule that matches it.
async fn matching_topics<'a>(
    source: &Source,
    rules: &'a [MirrorRule],
) -> Result<BTreeMap<String, &'a MirrorRule>, Failure> {
    let patterns =
        rules.iter().map(|rule| compile_pattern(&rule.pattern)).collect::<Result<Vec<_>, _>>()?;
    let names = source
        .topics()
        .await?
        .into_iter()
        .filter(|name| check_topic_name(name).is_ok() && !is_internal_topic(name));
    Ok(names
        .filter_map(|name| {
            patterns
                .iter()
                .position(|pattern| pattern.is_match(&name))
                .map(|index| (name, &rules[index]))
        })
        .collect())
}

/// Starts the mirrors that the rules of a source ask for. Does not need the source if it has no rule.
///
/// # Errors
/// The first topic that cannot be mirrored.
///
/// Returns why one topic is left out. A tenant can cause that, for example by taking its name.
pub(super) async fn apply_rules(
    mirroring: &Mirroring,
    source: Result<&Source, Failure>,
    name: &str,
) -> Result<Option<Failure>, Failure> {
    let rules: Vec<_> = mirroring
        .metadata
        .image()
        .mirror_rules()
        .filter(|rule| rule.source == name)
        .cloned()
        .collect();
    if rules.is_empty() {
        return Ok(None);
    }
    let source = source?;
    let matching = matching_topics(source, &rules).await?;
    let is_taken = |topic: &&String| {
        let image = mirroring.metadata.load();
        image
            .topic(topic)
            .is_some_and(|local| local.source.as_ref().is_none_or(|source| source.name != name))
    };
    let taken = matching.keys().find(is_taken);
    let mut left_out =
        taken.map(|topic| Failure::Request(format!("{topic}: {}", MirrorError::NameInUse)));
    for rule in &rules {
        let image = mirroring.metadata.image();
        let missing = matching
            .iter()
            .filter(|(topic, first)| **first == rule && image.topic(topic).is_none());
        let missing: Vec<_> = missing.map(|(topic, _)| topic.clone()).collect();
        for topics in missing.chunks(TOPICS_MAX) {
            let request = ManageMirrorsRequest {
                source: name.to_owned(),
                topics: topics.to_vec(),
                options: rule.options.clone(),
                ..Default::default()
            };
            let plan = plan_starts(mirroring, source, &request).await?;
            let edits: Vec<_> = plan.edits.into_iter().map(|(_, edit)| edit).collect();
            if edits.iter().any(|edit| matches!(edit, MirrorEdit::Start { source, .. } if source.cluster_id != rule.cluster_id)) {
                return Err(Failure::OtherCluster);
            }
            // Otherwise each further part would cost as many requests, and fail too.
            commit_edits(mirroring, edits).await?;
            if let Some(error) = plan.findings.iter().find(|finding| finding.is_error) {
                left_out = Some(Failure::Request(format!("{}: {}", error.topic, error.text)));
            }
        }
    }
    Ok(left_out)
}

pub fn finding(topic: &str, is_error: bool, text: &dyn Display) -> MirrorFinding {
    MirrorFinding { topic: topic.to_owned(), is_error, text: Text::new(text) }
}
