//! ManageMirrors and DescribeMirrors (varve's own APIs).

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use varve_controller::check_mirror_start;
use varve_metadata::topic_config::{ConfigEdit, ConfigMap, alter_topic_configs};
use varve_metadata::{TopicImage, check_topic_name, is_internal_topic};
use varve_mirror::{Failure, Inspection, inspect};
use varve_protocol::acl::{Operation, Resource};
use varve_protocol::codec::Text;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::alter_mirrors::MirrorEdit;
use varve_protocol::messages::describe_mirrors::{MirrorDescription, MirrorPartition};
use varve_protocol::messages::manage_mirrors::{
    FROM_START, MirrorAction, MirrorFinding, TOPICS_MAX,
};
use varve_protocol::messages::{
    AlterMirrorsRequest, DescribeMirrorsRequest, DescribeMirrorsResponse, ManageMirrorsRequest,
    ManageMirrorsResponse,
};
use varve_protocol::mirror::MirrorSource;
use varve_protocol::release::ClusterVersion;

use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};
use crate::mirroring::send_edits;
use crate::security::Denial;

/// Together, these end before a client's default timeout.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(20);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(8);
/// A check connects to all brokers of a source at once.
const SOURCE_BROKERS_MAX: usize = 1_000;

impl Handler for ManageMirrorsRequest {
    /// Each broker has its own file and its own way to a source.
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        match context.remotely(Box::pin(manage(broker, context, &self))).await {
            Ok(findings) => ManageMirrorsResponse { findings, ..Default::default() },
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
        let describe = |topic: &Arc<TopicImage>| {
            let source = topic.source.as_deref()?;
            context.gate.shows(Operation::Describe, Resource::topic(&topic.name)).then_some(())?;
            let partitions =
                topic.topic_id_partitions().zip(&topic.partitions).map(|(name, partition)| {
                    let led = broker.partitions.get(&name).filter(|handle| handle.is_leader());
                    MirrorPartition {
                        state: partition.mirror.unwrap_or_default(),
                        progress: led.map(|handle| broker.mirrors.progress(&handle)),
                    }
                });
            let partitions = partitions.collect();
            Some(MirrorDescription {
                name: topic.name.to_string(),
                source: source.clone(),
                partitions,
            })
        };
        let mut mirrors: Vec<_> = broker.metadata.image().topics().filter_map(describe).collect();
        mirrors.sort_by(|one, other| one.name.cmp(&other.name));
        DescribeMirrorsResponse { mirrors, ..Default::default() }
    }
}

async fn manage(
    broker: &Broker,
    context: &RequestContext,
    request: &ManageMirrorsRequest,
) -> Result<Vec<MirrorFinding>, Denial> {
    let rejected =
        |code, message: &dyn Display| Denial { code, message: Some(message.to_string()) };
    let invalid = |message: &dyn Display| rejected(ErrorCode::InvalidRequest, message);
    if request.topics.len() > TOPICS_MAX || request.from_ms < FROM_START {
        return Err(invalid(&format_args!(
            "a request has up to {TOPICS_MAX} topics, and a time after 1970"
        )));
    }
    for topic in &request.topics {
        check_topic_name(topic)
            .map_err(|error| rejected(ErrorCode::InvalidTopicException, &error))?;
        // Kafka would create it for a lookup.
        if is_internal_topic(topic) {
            return Err(invalid(&format_args!(
                "{topic} is an internal topic, and cannot be mirrored"
            )));
        }
    }
    // An older controller would close the connection.
    if broker.metadata.load().cluster_version() < ClusterVersion::MIRRORS {
        return Err(invalid(&varve_controller::MirrorError::OldClusterVersion));
    }
    let mut findings = Vec::new();
    let topics = request.topics.iter().cloned();
    let bytes_per_second_max = request.bytes_per_second_max;
    let edits: Vec<_> = match request.action {
        MirrorAction::Pause => {
            topics.map(|topic| (topic.clone(), MirrorEdit::Pause { topic })).collect()
        }
        MirrorAction::Resume => topics
            .map(|topic| (topic.clone(), MirrorEdit::Resume { topic, bytes_per_second_max }))
            .collect(),
        MirrorAction::Check | MirrorAction::Start => {
            let planned = tokio::time::timeout(
                INSPECTION_TIMEOUT,
                plan_starts(broker, request, &mut findings),
            );
            let late =
                Failure::Request(format!("it has not responded within {INSPECTION_TIMEOUT:?}"));
            let planned = planned.await.unwrap_or(Err(late));
            planned
                .map_err(|failure| invalid(&format_args!("failed to use the source: {failure}")))?
        }
    };
    if request.action == MirrorAction::Check || edits.is_empty() {
        return Ok(findings);
    }
    let (topics, edits): (Vec<_>, _) = edits.into_iter().unzip();
    let sent =
        send_edits(broker, AlterMirrorsRequest { actor: context.actor(), edits }, COMMIT_TIMEOUT)
            .await;
    let rejections = sent.map_err(|code| {
        rejected(code, &"the controller has not confirmed the change; repeat it")
    })?;
    for (topic, rejection) in topics.iter().zip(rejections) {
        findings.extend(rejection.map(|text| finding(topic, true, &text)));
    }
    Ok(findings)
}

/// Returns an edit for each topic without an error.
async fn plan_starts(
    broker: &Broker,
    request: &ManageMirrorsRequest,
    findings: &mut Vec<MirrorFinding>,
) -> Result<Vec<(String, MirrorEdit)>, Failure> {
    let sources = &broker.mirrors.sources;
    let source = sources.read(&request.source).await?.settings.connect().await?;
    let names: Vec<_> = request.topics.iter().map(String::as_str).collect();
    let located = source.locate(&names).await?;
    if located.brokers.len() > SOURCE_BROKERS_MAX {
        return Err(Failure::Incomplete);
    }
    let links = join_all(located.brokers.iter().map(|id| source.link(*id))).await;
    let links = located.brokers.iter().zip(links).map(|(id, link)| Ok((*id, link?)));
    let links = links.collect::<Result<BTreeMap<_, _>, Failure>>()?;
    let inspecting = names
        .iter()
        .map(|name| inspect(&source, &located, &links, name, request.from_ms, sources.bytes_max));
    let mut edits = Vec::new();
    for (name, inspected) in names.iter().zip(join_all(inspecting).await) {
        let Inspection { topic_id, settings, partitions, warnings } = match inspected {
            Ok(inspection) => inspection,
            Err(risk) => {
                findings.push(finding(name, true, &risk));
                continue;
            }
        };
        let source = MirrorSource {
            name: request.source.clone(),
            cluster_id: located.cluster_id.clone(),
            topic: (*name).to_owned(),
            topic_id,
            bytes_per_second_max: request.bytes_per_second_max.unwrap_or(0),
        };
        match check_mirror_start(&broker.metadata.image(), &source) {
            Ok(false) => {}
            Ok(true) => {
                let text =
                    "the mirror exists already, and keeps its first offsets and its rate limit";
                findings.push(finding(name, false, &text));
            }
            Err(error) => {
                findings.push(finding(name, true, &error));
                continue;
            }
        }
        findings.extend(warnings.iter().map(|risk| finding(name, false, risk)));
        let configs =
            accepted_settings(broker, settings, |text| findings.push(finding(name, false, &text)));
        edits.push(((*name).to_owned(), MirrorEdit::Start { source, configs, partitions }));
    }
    Ok(edits)
}

/// Leaves out the values that this cluster rejects.
fn accepted_settings(
    broker: &Broker,
    mut settings: ConfigMap,
    mut warn: impl FnMut(String),
) -> ConfigMap {
    let image = broker.metadata.image();
    let layers = broker.metadata.layers(&image);
    settings.retain(|name, value| {
        let edits = [ConfigEdit::set(name.clone(), value.clone())];
        let checked = alter_topic_configs(&ConfigMap::new(), &edits, &layers);
        checked.map_err(|error| warn(format!("the setting {name} is not copied: {error}"))).is_ok()
    });
    settings
}

fn finding(topic: &str, is_error: bool, text: &dyn Display) -> MirrorFinding {
    MirrorFinding { topic: topic.to_owned(), is_error, text: Text::new(text) }
}
