//! The operator, and the checks of the responses to an undo.
//!
//! - An undo brings back the old value of a setting.
//! - An undo can be repeated, and takes effect once.
//! - After the faults, every operation that is kept can be undone.

use std::sync::Arc;

use tokio::time::timeout;
use varve_metadata::{MetadataImage, TopicImage};
use varve_protocol::ErrorCode;
use varve_protocol::history::{Action, AdminOperation, OperationState, SettingsTarget};
use varve_protocol::messages::delete_records::{DeleteRecordsPartition, DeleteRecordsTopic};
use varve_protocol::messages::delete_topics::DeleteTopicState;
use varve_protocol::messages::incremental_alter_configs::{AlterConfigsResource, AlterableConfig};
use varve_protocol::messages::purge::PurgeScope;
use varve_protocol::messages::{
    DeleteRecordsRequest, DeleteTopicsRequest, IncrementalAlterConfigsRequest, PurgeRequest,
    UndoOperationRequest,
};
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicIdPartition};
use varve_protocol::wire::Request;
use varve_test::invariants::{CheckResult, SCRATCH_PREFIX, violated};

use super::clients::leader_of;
use super::model::Model;
use super::topics::{Kind, PREFIX, SHORT_DEFAULT, is_mistake, own_topics, wrong_setting};
use crate::world::link::{Link, SECOND};
use crate::world::workloads::administrator::{BROKER_RESOURCE, TOPIC_RESOURCE};

/// No topic is created again while this many are stored.
const TOPICS_MAX: usize = 6;
const TIMEOUT_MS: i32 = 1_000;
/// An undo without a response is sent this often.
const ATTEMPTS_MAX: usize = 3;
/// The operation of IncrementalAlterConfigs that removes a value.
const DELETE: i8 = 1;

pub(super) struct Operator {
    link: Link,
    model: Model,
    changes_cluster: bool,
}

impl Operator {
    pub(super) fn new(link: Link, model: Model, changes_cluster: bool) -> Self {
        Self { link, model, changes_cluster }
    }

    /// Some mistakes stay for a later round.
    pub(super) async fn make_and_undo_mistakes(&mut self) {
        for _ in 0..self.link.random.between(1, 4) {
            self.link.pause(400).await;
            self.make_mistake().await;
        }
        self.link.pause(1_500).await;
        let kept = self.kept_mistakes();
        if !kept.is_empty() && self.link.random.one_in(3) {
            let operation = &kept[self.link.random.index(kept.len())];
            self.undo(operation).await;
        }
        if !self.link.random.one_in(4) {
            self.undo_all().await;
        }
    }

    /// Undoes the mistakes, the newest first. Sets right what is left of wrong settings.
    pub(super) async fn undo_all(&mut self) {
        for operation in self.kept_mistakes().iter().rev() {
            self.undo(operation).await;
        }
        let image = self.image();
        if image.cluster_configs().contains_key(SHORT_DEFAULT.name) {
            self.set(None, SHORT_DEFAULT.name, SHORT_DEFAULT.repair).await;
        }
        for topic in own_topics(&image) {
            for wrong in kind_of(topic).wrong_settings() {
                if topic.configs.get(wrong.name).is_some_and(|own| own == wrong.value) {
                    self.set(Some(topic), wrong.name, wrong.repair).await;
                }
            }
        }
    }

    pub(super) fn check_none_is_left(&self) -> CheckResult {
        match self.kept_mistakes().last() {
            Some(left) => violated("an operation that is kept can be undone", format!("{left:?}")),
            None => Ok(()),
        }
    }

    fn image(&self) -> Arc<MetadataImage> {
        self.link.run.cluster.newest_image().unwrap_or_default()
    }

    /// Those whose topic is dropped have nothing left to undo.
    fn kept_mistakes(&self) -> Vec<Arc<AdminOperation>> {
        let image = self.image();
        let has_topic = |operation: &AdminOperation| {
            operation.action.topic_id().is_none_or(|id| image.stored_topic(id).is_some())
        };
        image.history().kept().filter(|it| is_mistake(it) && has_topic(it)).cloned().collect()
    }

    async fn make_mistake(&mut self) {
        let image = self.image();
        let topics = own_topics(&image);
        let random = &mut self.link.random;
        let Some(topic) = topics.get(random.index(topics.len().max(1))) else {
            return self.recreate(Kind::Plain).await;
        };
        let kind = kind_of(topic);
        match random.below(10) {
            0..=2 => self.delete(topic).await,
            3..=5 if kind != Kind::Compacted => self.trim(topic).await,
            6 if self.changes_cluster => {
                self.set(None, SHORT_DEFAULT.name, Some(SHORT_DEFAULT.value)).await;
            }
            _ => {
                let wrong = kind.wrong_settings()[random.index(kind.wrong_settings().len())];
                self.set(Some(topic), wrong.name, Some(wrong.value)).await;
            }
        }
    }

    async fn delete(&mut self, topic: &TopicImage) {
        let topics = vec![DeleteTopicState { name: None, topic_id: topic.id }];
        let request = DeleteTopicsRequest { topics, timeout_ms: TIMEOUT_MS, ..Default::default() };
        self.send(None, 6, &request).await;
        if self.link.random.one_in(3) {
            self.recreate(kind_of(topic)).await;
        }
    }

    /// As a client does that creates its topics when they are missing.
    async fn recreate(&mut self, kind: Kind) {
        let image = self.image();
        if image.stored_topics().filter(|it| it.name.starts_with(PREFIX)).count() < TOPICS_MAX {
            let run = &self.link.run;
            let creating =
                async { run.client().await.admin().create_topic(kind.successor()).await };
            drop(timeout(SECOND, creating).await);
        }
    }

    /// Often trims a partition again and again, as Kafka Streams does.
    async fn trim(&mut self, topic: &TopicImage) {
        let partition = PartitionIndex(self.link.random.index(topic.partitions.len()) as i32);
        let tp = TopicIdPartition { topic_id: topic.id, partition };
        for _ in 0..if self.link.random.one_in(3) { 6 } else { 1 } {
            let image = self.image();
            let Some(known) = image.partition(&tp) else { return };
            let start = known.hidden_end().max(known.remote.log_start).0;
            let Ok(count @ 1..) = u64::try_from(self.model.end(tp) - start) else { return };
            let end = start + self.link.random.between(1, count).cast_signed();
            self.delete_records(topic, tp, end).await;
            self.link.pause(100).await;
        }
    }

    async fn delete_records(&mut self, topic: &TopicImage, tp: TopicIdPartition, end: i64) {
        let partitions =
            vec![DeleteRecordsPartition { partition_index: tp.partition.0, offset: end }];
        let topics = vec![DeleteRecordsTopic { name: topic.name.to_string(), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS };
        self.link.run.cluster.note_deletion(&request);
        let response = self.send(leader_of(&self.link.run, tp), 2, &request).await;
        let result = response.and_then(|mut response| response.topics.pop()?.partitions.pop());
        let image = self.image();
        let trims = image.partition(&tp).into_iter().flat_map(|known| &known.trims);
        let mut operations = trims
            .filter(|trim| trim.end.0 == end)
            .filter_map(|it| image.history().get(it.operation));
        match operations.find(|operation| matches!(operation.action, Action::Trim { .. })) {
            Some(operation) if result.is_some_and(|result| result.error_code == 0) => {
                self.model.on_trimmed(tp, end, operation.id);
            }
            _ => self.model.on_unconfirmed_trim(kind_of(topic), tp.partition, end),
        }
    }

    /// Changes a setting of a topic, or of the cluster.
    async fn set(&mut self, topic: Option<&TopicImage>, name: &str, value: Option<&str>) {
        let config = AlterableConfig {
            name: name.to_owned(),
            config_operation: if value.is_some() { 0 } else { DELETE },
            value: value.map(str::to_owned),
        };
        let resources = vec![AlterConfigsResource {
            resource_type: if topic.is_some() { TOPIC_RESOURCE } else { BROKER_RESOURCE },
            resource_name: topic.map(|topic| topic.name.to_string()).unwrap_or_default(),
            configs: vec![config],
        }];
        self.send(None, 1, &IncrementalAlterConfigsRequest { resources, validate_only: false })
            .await;
    }

    async fn undo(&mut self, operation: &AdminOperation) {
        let request = self.choose_request(operation);
        for _ in 0..ATTEMPTS_MAX {
            let Some(response) = self.send(None, 0, &request).await else { continue };
            if response.error_code == 0 {
                self.check_setting(operation);
                if self.link.random.one_in(3) {
                    self.repeat(&request).await;
                }
            } else if response.error_code == ErrorCode::PolicyViolation.code() {
                self.give_up_scratch_topics(operation).await;
            }
            return;
        }
    }

    /// Arbitrary requests may have shortened the retention of their own topics since. That is a true conflict.
    async fn give_up_scratch_topics(&mut self, operation: &AdminOperation) {
        let image = self.image();
        for topic in image.stored_topics().filter(|topic| topic.name.starts_with(SCRATCH_PREFIX)) {
            if topic.former_retention(operation.id).is_some() {
                let scope = PurgeScope::Topic { name: topic.name.to_string() };
                self.send(None, 0, &PurgeRequest { scope, ..Default::default() }).await;
            }
        }
    }

    /// A deleted topic returns under its name, under another one, or in place of its successor.
    fn choose_request(&mut self, operation: &AdminOperation) -> UndoOperationRequest {
        let mut request = UndoOperationRequest { id: operation.id, ..Default::default() };
        if let Action::DeleteTopic { name, .. } = &operation.action {
            let is_in_use = self.image().topic(name).is_some();
            request.replaces_topic = is_in_use && self.link.slips(2);
            if !request.replaces_topic && (is_in_use || self.link.slips(5)) {
                let kind = Kind::of(name).expect("the operator has deleted it");
                request.topic_name = Some(format!("{}-{}", kind.name(), operation.id));
            }
        }
        request
    }

    /// As if the response had been lost.
    async fn repeat(&mut self, request: &UndoOperationRequest) {
        let Some(response) = self.send(None, 0, request).await else { return };
        let is_right = match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => response.was_undone,
            ErrorCode::ResourceNotFound | ErrorCode::TopicAlreadyExists => false,
            // The controller can be unavailable, and a late request can delete the topic again.
            _ => true,
        };
        self.link
            .run
            .check(is_right, "an undo can be repeated", || format!("{request:?}: {response:?}"));
    }

    fn check_setting(&self, operation: &AdminOperation) {
        let Some(mistake @ (target, wrong)) = wrong_setting(&operation.action) else { return };
        let image = self.image();
        let state = image.history().get(operation.id).map(|now| &now.state);
        let values = match target {
            SettingsTarget::Topic { id, .. } => image.stored_topic(*id).map(|topic| &topic.configs),
            _ => Some(image.cluster_configs()),
        };
        let mut later = image.history().iter().filter(|later| later.id > operation.id);
        let is_repeated = later.any(|later| {
            later.action.topic_id() == operation.action.topic_id()
                && wrong_setting(&later.action).is_some_and(|(_, other)| other == wrong)
        });
        let has_stayed = state == Some(&OperationState::Undone)
            && values.and_then(|values| values.get(wrong.name)).is_some_and(|it| it == wrong.value);
        self.link.run.check(
            is_repeated || !has_stayed,
            "an undo brings back the old value",
            || format!("{mistake:?} after the undo of {}", operation.id),
        );
    }

    /// Each request has a connection of its own, and is sent once.
    async fn send<R: Request + std::fmt::Debug>(
        &mut self,
        broker: Option<BrokerId>,
        version: i16,
        request: &R,
    ) -> Option<R::Response>
    where
        R::Response: std::fmt::Debug,
    {
        self.link.open = None;
        tracing::info!(?request, "sent a request of the operator");
        let response = self.link.call(broker, version, request).await;
        tracing::info!(?response, "received a response for the operator");
        response
    }
}

fn kind_of(topic: &TopicImage) -> Kind {
    Kind::of(&topic.name).expect("it is a topic of the operator")
}
