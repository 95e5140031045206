//! ManageMirrors and DescribeMirrors (varve's own APIs).

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;
use varve_controller::copies_acls;
use varve_jobs::mirroring::{Plan, finding, plan_rules, plan_starts, sync_now};
use varve_metadata::{check_topic_name, is_internal_topic};
use varve_mirror::{Failure, compile_pattern};
use varve_protocol::acl::{Acl, Operation, Resource, ResourceType};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::messages::describe_events::{AdminEvent, Subject};
use varve_protocol::messages::describe_mirrors::SourceDescription;
use varve_protocol::messages::manage_mirrors::{FROM_START, MirrorAction, TOPICS_MAX};
use varve_protocol::messages::{
    AlterMirrorsRequest, DescribeMirrorsRequest, DescribeMirrorsResponse, ManageMirrorsRequest,
    ManageMirrorsResponse,
};
use varve_protocol::mirror::Promotion;
use varve_protocol::release::ClusterVersion;
use varve_security::{AclMode, Denial};

use crate::broker::Broker;
use crate::handlers::admin_events::add_events;
use crate::handlers::{HandledBy, Handler, RequestContext};

/// Together, these end before a client's default timeout.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(20);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);

impl Handler for ManageMirrorsRequest {
    /// Each broker has its own file and its own way to a source.
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        match context.remotely(Box::pin(manage(broker, context, &self))).await {
            Ok(response) => response,
            Err(Denial { code, message }) => {
                context.note_error(code);
                ManageMirrorsResponse {
                    error_code: code.code(),
                    error_message: message,
                    ..Default::default()
                }
            }
        }
    }
}

impl Handler for DescribeMirrorsRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let shows = |resource: Resource<'_>| context.gate.shows(Operation::Describe, resource);
        let applied_index = broker.metadata.applied_index();
        let image = broker.metadata.image();
        let shown = image
            .topics()
            .filter(|topic| topic.source.is_some() && shows(Resource::topic(&topic.name)));
        let mut mirrors: Vec<_> =
            shown.filter_map(|topic| broker.jobs.mirroring.describe(topic)).collect();
        mirrors.sort_by(|one, other| one.name.cmp(&other.name));
        // The failures of a source name its topics and groups.
        let sees_all = context.gate.shows(Operation::Alter, Resource::CLUSTER);
        let describe_source = |name: &str| {
            let rules = image.mirror_rules().filter(|rule| rule.source == name);
            let mut sync = broker.jobs.mirroring.sync_progress(name);
            if let Some(sync) = &mut sync {
                sync.conflicts.retain(|group| shows(Resource::group(group)));
                sync.failures.retain(|_| sees_all);
            }
            SourceDescription {
                name: name.to_owned(),
                patterns: rules.map(|rule| rule.pattern.clone()).collect(),
                sync,
            }
        };
        let sources = image.mirror_sources().into_iter().map(describe_source).collect();
        let security = image.security();
        // A copy keeps its mark after the last mirror of its source is deleted.
        let mut copying = image.mirror_sources();
        copying.retain(|name| copies_acls(&image, name));
        let is_own = |acl: &&Acl| {
            matches!(acl.resource_type, ResourceType::Group | ResourceType::TransactionalId)
                && security.copied_acls.get(*acl).is_none_or(|source| !copying.contains(&**source))
        };
        let own_acls = match self.includes_own_acls {
            true => security.acls.iter().filter(is_own).cloned().collect(),
            false => Vec::new(),
        };
        DescribeMirrorsResponse { applied_index, mirrors, sources, own_acls, ..Default::default() }
    }
}

async fn manage(
    broker: &Broker,
    context: &RequestContext,
    request: &ManageMirrorsRequest,
) -> Result<ManageMirrorsResponse, Denial> {
    check(broker, request)?;
    let planned = plan(broker, request).await;
    if request.options.copies_acls || planned.as_ref().is_ok_and(Plan::copies_acls) {
        // Like CreateAcls, this is enforced even while denials are only reported.
        let is_allowed = context.gate.would_allow(Operation::Alter, Resource::CLUSTER);
        is_allowed.then_some(()).ok_or(ErrorCode::ClusterAuthorizationFailed)?;
    }
    let Plan { edits, mut findings, topics } =
        planned.map_err(|failure| invalid(&format_args!("failed to use the source: {failure}")))?;
    if request.action == MirrorAction::Sync
        && !request.validate_only
        && !findings.iter().any(|finding| finding.is_error)
    {
        let event = AdminEvent::new(Subject::Mirrors, "offsets of groups copied from the sources");
        add_events(broker, context, &[event]).await;
    }
    if !request.validate_only && !edits.is_empty() {
        let (names, edits): (Vec<_>, _) = edits.into_iter().unzip();
        let before = broker.metadata.image();
        let sent = broker
            .controller
            .edit_mirrors(AlterMirrorsRequest { actor: context.actor(), edits }, COMMIT_TIMEOUT)
            .await;
        let rejections = sent.map_err(|code| {
            rejected(code, &"the controller has not confirmed the change; repeat it")
        })?;
        for (name, rejection) in names.iter().zip(rejections) {
            findings.extend(rejection.map(|text| finding(name, true, &text)));
            let image = broker.metadata.load();
            let former = before.topic_id(name).and_then(|id| image.topic_by_id(id));
            if let Some(renamed) = former.filter(|topic| *topic.name != **name) {
                let text = format!("its former records are in {}", renamed.name);
                let note = finding(name, false, &text);
                // A topic can have several edits.
                findings.extend((!findings.contains(&note)).then_some(note));
            }
        }
    }
    Ok(ManageMirrorsResponse { findings, topics, ..Default::default() })
}

fn check(broker: &Broker, request: &ManageMirrorsRequest) -> Result<(), Denial> {
    let has_patterns = matches!(request.action, MirrorAction::AddRules | MirrorAction::RemoveRules);
    let count_max = match request.action.inspects() || has_patterns {
        true => TOPICS_MAX,
        false => TOPICS_MAX.max(broker.metadata.load().partition_count()),
    };
    if request.topics.len().max(request.topic_ids.len()) > count_max || request.from_ms < FROM_START
    {
        return Err(invalid(&format_args!(
            "this request has up to {count_max} topics, and a time after 1970"
        )));
    }
    for pattern in request.group_pattern.iter().chain([&request.options.groups]) {
        compile_pattern(pattern).map_err(|failure| invalid(&failure))?;
    }
    for topic in request.topics.iter().filter(|_| !has_patterns) {
        check_topic_name(topic)
            .map_err(|error| rejected(ErrorCode::InvalidTopicException, &error))?;
        // Kafka would create it for a lookup.
        if is_internal_topic(topic) {
            return Err(invalid(&format_args!(
                "{topic} is an internal topic, and cannot be mirrored"
            )));
        }
    }
    if request.options.copies_acls && broker.security.acl_mode() == AclMode::Off {
        let message =
            "this cluster has no logins, so it takes no ACLs; turn logins on, or leave out --acls";
        return Err(rejected(ErrorCode::SecurityDisabled, &message));
    }
    if request.promotion == Promotion::Reversed {
        return Err(invalid(&"a promotion is planned, or a failover"));
    }
    if request.action == MirrorAction::Sync && !broker.metadata.is_controller() {
        return Err(ErrorCode::NotController.into());
    }
    // An older controller would close the connection.
    if broker.metadata.load().cluster_version() < ClusterVersion::MIRRORS {
        return Err(invalid(&varve_controller::MirrorError::OldClusterVersion));
    }
    Ok(())
}

async fn plan(broker: &Broker, request: &ManageMirrorsRequest) -> Result<Plan, Failure> {
    let for_each = |edit: &dyn Fn(String) -> MirrorEdit| Plan {
        edits: request.topics.iter().map(|topic| (topic.clone(), edit(topic.clone()))).collect(),
        ..Plan::default()
    };
    Ok(match request.action {
        MirrorAction::Pause => for_each(&|topic| MirrorEdit::Pause { topic }),
        MirrorAction::Resume => for_each(&|topic| MirrorEdit::Resume {
            topic,
            bytes_per_second_max: request.bytes_per_second_max,
            group_pattern: request.group_pattern.clone(),
        }),
        MirrorAction::Forget => for_each(&|topic| MirrorEdit::Forget { topic }),
        MirrorAction::RemoveRules => for_each(&|pattern| MirrorEdit::RemoveRule { pattern }),
        MirrorAction::Promote => {
            let edit = MirrorEdit::Promote {
                topic_ids: request.topic_ids.clone(),
                promotion: request.promotion,
            };
            Plan { edits: vec![(String::new(), edit)], ..Plan::default() }
        }
        MirrorAction::Sync if request.validate_only => Plan::default(),
        MirrorAction::Sync => {
            let awaited = Mutex::new(None);
            let on_wait = |cause| *awaited.lock() = Some(cause);
            let findings =
                timeout(SOURCE_TIMEOUT, sync_now(&broker.jobs.mirroring, request, &on_wait))
                    .await
                    .unwrap_or_else(|_| {
                        let cause = awaited.lock().take().unwrap_or_else(late);
                        vec![finding(
                            "",
                            true,
                            &format_args!("failed to copy the offsets of groups: {cause}"),
                        )]
                    });
            Plan { findings, ..Plan::default() }
        }
        MirrorAction::Start
        | MirrorAction::Reverse
        | MirrorAction::Resync
        | MirrorAction::AddRules => {
            let planning = async {
                let source = broker
                    .jobs
                    .mirroring
                    .sources
                    .read(&request.source)
                    .await?
                    .settings
                    .connect()
                    .await?;
                match request.action.inspects() {
                    true => plan_starts(&broker.jobs.mirroring, &source, request).await,
                    false => plan_rules(&source, request).await,
                }
            };
            timeout(SOURCE_TIMEOUT, planning).await.map_err(|_| late())??
        }
    })
}

fn late() -> Failure {
    Failure::Request(format!("it has not responded within {SOURCE_TIMEOUT:?}"))
}

fn rejected(code: ErrorCode, message: &dyn Display) -> Denial {
    Denial { code, message: Some(message.to_string()) }
}

fn invalid(message: &dyn Display) -> Denial {
    rejected(ErrorCode::InvalidRequest, message)
}
