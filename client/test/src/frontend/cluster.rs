//! Requests about metadata: topics, configuration and leaders.
//!
//! Changes go to the controller, like in a broker that forwards them. If there is none, the broker
//! rejects them.

use varve_broker::controller::{ChangeError, CreateTopics, NewTopic};
use varve_broker::metadata::{MetadataImage, check_topic_name, is_internal_topic};
use varve_broker::simulation::{ChangeOutcome, ClusterChange, ClusterRequest, ClusterResponse};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::describe_cluster::DescribeClusterBroker;
use varve_protocol::messages::metadata::MetadataResponseBroker;
use varve_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, DescribeClusterRequest,
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, MetadataRequest,
};
use varve_protocol::vocabulary::{BrokerId, TopicId};

use super::Kind;
use crate::address;
use crate::world::{World, index_of};

impl World {
    pub(super) fn metadata(&mut self, number: u64, mut request: MetadataRequest) {
        let Some(broker) = self.broker(number) else { return };
        let image = broker.metadata().image;
        let may_create = std::mem::take(&mut request.allow_auto_topic_creation);
        let missing = match may_create {
            true => missing_topics(&image, &request),
            false => Vec::new(),
        };
        if missing.is_empty() {
            let version = self.version(number);
            return self.ask_cluster(number, false, ClusterRequest::Metadata(version, request));
        }
        let topics = missing.into_iter().map(|name| NewTopic {
            partition_count: Some(1),
            replication_factor: Some(self.options.replicas()),
            ..NewTopic::named(name)
        });
        let topics = topics.collect();
        self.wait_for(number, Kind::Create(request));
        self.change(number, CreateTopics { topics, validate_only: false });
    }

    pub(super) fn create_topics(&mut self, number: u64, mut request: CreateTopicsRequest) {
        for topic in &mut request.topics {
            // -1: the cluster's default.
            if topic.assignments.is_empty() && topic.replication_factor == -1 {
                topic.replication_factor = self.options.replicas();
            }
        }
        self.ask_cluster(number, true, ClusterRequest::CreateTopics(request));
    }

    pub(super) fn delete_topics(&mut self, number: u64, request: DeleteTopicsRequest) {
        self.ask_cluster(number, true, ClusterRequest::DeleteTopics(request));
    }

    pub(super) fn create_partitions(&mut self, number: u64, request: CreatePartitionsRequest) {
        self.ask_cluster(number, true, ClusterRequest::CreatePartitions(request));
    }

    pub(super) fn describe_configs(&mut self, number: u64, request: DescribeConfigsRequest) {
        self.ask_cluster(number, false, ClusterRequest::DescribeConfigs(request));
    }

    pub(super) fn alter_configs(&mut self, number: u64, request: IncrementalAlterConfigsRequest) {
        self.ask_cluster(number, true, ClusterRequest::IncrementalAlterConfigs(request));
    }

    pub(super) fn describe_cluster(&mut self, number: u64, request: DescribeClusterRequest) {
        self.ask_cluster(number, false, ClusterRequest::DescribeCluster(request));
    }

    /// Passes a request to the broker that received it, or with `must_decide` to the controller.
    fn ask_cluster(&mut self, number: u64, must_decide: bool, call: ClusterRequest) {
        if let Some(request) = self.frontend.requests.get_mut(&number)
            && matches!(request.kind, Kind::New)
        {
            request.kind = Kind::Cluster;
        }
        let Some((index, run)) = self.asked(number, must_decide) else { return };
        let part = self.frontend.part(number, 0);
        self.step(index, run, "ask", |broker| broker.ask_cluster(part, call));
    }

    /// Submits a change of the metadata to the controller.
    pub(super) fn change(&mut self, number: u64, change: impl Into<ClusterChange>) {
        let Some((index, run)) = self.asked(number, true) else { return };
        let part = self.frontend.part(number, 0);
        self.step(index, run, "change", |broker| broker.change(part, change.into()));
    }

    /// The machine that processes a request, and the run of its process.
    fn asked(&mut self, number: u64, must_decide: bool) -> Option<(usize, u64)> {
        let (index, run) = self.frontend.requests.get(&number)?.machine;
        if !must_decide {
            return Some((index, run));
        }
        let controller = self.broker(number)?.metadata().controller.map(index_of);
        let is_reached = |other: &usize| {
            self.machines[*other].broker.is_some()
                && !self.is_stopped(*other)
                && !self.network.is_stalled(index, *other)
                && !self.network.is_stalled(*other, index)
        };
        let decides = controller.filter(is_reached).unwrap_or(index);
        self.frontend.requests.get_mut(&number)?.decides = Some(decides);
        Some((decides, self.machines[decides].run))
    }

    pub(crate) fn on_answered(&mut self, part: u64, answer: ClusterResponse) {
        let Some((number, _)) = self.take_part(part) else { return };
        match answer {
            ClusterResponse::Metadata(mut response) => {
                let Some(broker) = self.broker(number) else { return };
                let image = broker.metadata().image;
                let alive = image.brokers().filter(|broker| !broker.is_fenced);
                let brokers = alive.map(|broker| MetadataResponseBroker {
                    node_id: broker.id.0,
                    host: address::host(broker.id),
                    port: i32::from(address::PORT),
                    rack: broker.rack.clone(),
                });
                response.brokers = brokers.collect();
                self.answer(number, &response);
            }
            ClusterResponse::DescribeCluster(mut response) => {
                for DescribeClusterBroker { broker_id, host, port, .. } in &mut response.brokers {
                    *host = address::host(BrokerId(*broker_id));
                    *port = i32::from(address::PORT);
                }
                self.answer(number, &response);
            }
            ClusterResponse::CreateTopics(response) => self.answer(number, &response),
            ClusterResponse::DeleteTopics(response) => self.answer(number, &response),
            ClusterResponse::CreatePartitions(response) => self.answer(number, &response),
            ClusterResponse::DescribeConfigs(response) => self.answer(number, &response),
            ClusterResponse::IncrementalAlterConfigs(response) => self.answer(number, &response),
        }
    }

    pub(crate) fn on_changed(&mut self, part: u64, result: Result<ChangeOutcome, ChangeError>) {
        let Some((number, _)) = self.take_part(part) else { return };
        let Some(request) = self.frontend.requests.get_mut(&number) else { return };
        match std::mem::replace(&mut request.kind, Kind::Cluster) {
            Kind::Create(request) => {
                // The controller's metadata has the new topics first. The response lacks topics that were not created.
                let version = self.version(number);
                self.ask_cluster(number, true, ClusterRequest::Metadata(version, request));
            }
            Kind::ProducerId(request) => {
                let allocated = match result {
                    Ok(ChangeOutcome::AllocateProducerIds(block)) => Ok(block.start),
                    _ => Err(ErrorCode::CoordinatorNotAvailable),
                };
                self.on_producer_id(number, request, allocated);
            }
            other => request.kind = other,
        }
    }
}

/// The requested topics that do not exist and can be created.
fn missing_topics(image: &MetadataImage, request: &MetadataRequest) -> Vec<String> {
    let named = request.topics.iter().flatten().filter(|topic| topic.topic_id == TopicId::ZERO);
    let names = named.filter_map(|topic| topic.name.as_deref());
    let is_missing = |name: &&str| {
        check_topic_name(name).is_ok() && !is_internal_topic(name) && image.topic(name).is_none()
    };
    names.filter(is_missing).map(str::to_owned).collect()
}
