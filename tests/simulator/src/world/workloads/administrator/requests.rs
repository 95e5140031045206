//! The requests of the administrator. They go to any broker, which forwards them to the controller.

use varve_protocol::messages::add_raft_voter::{AddRaftVoterRequest, Listener};
use varve_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use varve_protocol::messages::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use varve_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use varve_protocol::messages::delete_topics::DeleteTopicsRequest;
use varve_protocol::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use varve_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use varve_protocol::messages::init_producer_id::InitProducerIdRequest;
use varve_protocol::messages::remove_raft_voter::RemoveRaftVoterRequest;
use varve_protocol::vocabulary::TopicIdPartition;
use varve_protocol::wire::Request;
use varve_test::coverage::Branch;
use varve_test::invariants::violated;
use varve_test::machine::INTERNAL_PORT;

use super::TOPIC_RESOURCE;
use crate::world::World;
use crate::world::connections::Route;

const REPLICAS: i16 = 3;
const TIMEOUT_MS: i32 = 5_000;

impl World {
    pub(crate) fn any_broker(&mut self) -> Route {
        Route::to(self.random.index(self.machines.len()))
    }

    /// Sends a request, and counts the branch that `branch_of` finds in its response.
    pub(crate) fn submit<R: Request + std::fmt::Debug + 'static>(
        &mut self,
        route: Route,
        request: &R,
        branch_of: fn(R::Response) -> Option<Branch>,
    ) {
        self.trace.line(self.now_us, format_args!("administrator: {request:?}"));
        self.request(route, request, move |world, response| {
            response.and_then(branch_of).into_iter().for_each(|it| world.coverage.hit(it));
            Ok(())
        });
    }

    pub(crate) fn create_topics(&mut self, topics: Vec<CreatableTopic>) {
        let request = CreateTopicsRequest { topics, timeout_ms: TIMEOUT_MS, validate_only: false };
        let route = self.any_broker();
        self.submit(route, &request, |_| None);
    }

    /// A protected topic only loses its protection, so that a later call deletes it.
    pub(crate) fn delete_topics(&mut self, topic_names: Vec<String>) {
        for name in &topic_names {
            if self.invariants.newest.image.topic(name).is_some_and(|topic| topic.is_protected()) {
                self.set_topic_config(name, "deletion.protection", "false");
            }
        }
        let request =
            DeleteTopicsRequest { topics: Vec::new(), topic_names, timeout_ms: TIMEOUT_MS };
        let route = self.any_broker().version(5);
        self.submit(route, &request, |_| None);
    }

    pub(crate) fn set_topic_config(&mut self, topic: &str, name: &str, value: &str) {
        self.set_config(TOPIC_RESOURCE, topic, name, value);
    }

    pub(crate) fn set_config(
        &mut self,
        resource_type: i8,
        resource: &str,
        name: &str,
        value: &str,
    ) {
        let (name, value) = (name.to_owned(), Some(value.to_owned()));
        let resources = vec![AlterConfigsResource {
            resource_type,
            resource_name: resource.to_owned(),
            configs: vec![AlterableConfig { name, value, ..Default::default() }],
        }];
        let route = self.any_broker();
        self.submit(
            route,
            &IncrementalAlterConfigsRequest { resources, validate_only: false },
            |it| (it.responses.first()?.error_code == 0).then_some(Branch::SettingsChanged),
        );
    }

    /// Without replicas, cancels a reassignment.
    pub(super) fn move_replicas(&mut self, tp: TopicIdPartition, replicas: Option<Vec<i32>>) {
        let partitions = vec![ReassignablePartition { partition_index: tp.partition.0, replicas }];
        let topics = vec![ReassignableTopic { name: self.topic_name(tp), partitions }];
        let request = AlterPartitionReassignmentsRequest {
            topics,
            timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let route = self.any_broker();
        self.submit(route, &request, |_| None);
    }

    pub(super) fn elect_preferred(&mut self, tp: TopicIdPartition) {
        let topic =
            TopicPartitions { topic: self.topic_name(tp), partitions: vec![tp.partition.0] };
        let request = ElectLeadersRequest {
            topic_partitions: Some(vec![topic]),
            timeout_ms: TIMEOUT_MS,
            election_type: 0,
        };
        let route = self.any_broker();
        self.submit(route, &request, |it| {
            let result = it.replica_election_results.first()?.partition_result.first()?;
            (result.error_code == 0).then_some(Branch::Elected)
        });
    }

    /// Adds a broker to the voters, or removes it if more than three are left.
    pub(super) fn change_voters(&mut self) {
        let index = self.random.index(self.machines.len());
        let (machine, cluster_id) = (&self.machines[index], None);
        let Some(broker) = &machine.broker else { return };
        let (voter_id, status) = (machine.id.0, broker.metadata().status);
        let registered = self.invariants.newest.image.broker(machine.id);
        let voter_directory_id = registered.map(|broker| broker.directory).unwrap_or_default();
        let host = machine.address.clone();
        let (is_voter, route) = (status.membership.voters.contains(&machine.id), self.any_broker());
        if !is_voter {
            let listeners =
                vec![Listener { name: "internal".to_owned(), host, port: INTERNAL_PORT }];
            let request = AddRaftVoterRequest {
                cluster_id,
                timeout_ms: TIMEOUT_MS,
                voter_id,
                voter_directory_id,
                listeners,
                ack_when_committed: true,
                allow_even: true,
            };
            self.submit(route, &request, |it| {
                (it.error_code == 0).then_some(Branch::VotersChanged)
            });
        } else if status.membership.voters.len() > 3 {
            let request = RemoveRaftVoterRequest {
                cluster_id,
                voter_id,
                voter_directory_id,
                allow_even: true,
            };
            self.submit(route, &request, |it| {
                (it.error_code == 0).then_some(Branch::VotersChanged)
            });
        }
    }

    /// No producer ID is assigned twice.
    pub(super) fn request_producer_id(&mut self) {
        let request = InitProducerIdRequest { transactional_id: None, ..Default::default() };
        let route = self.any_broker();
        self.request(route, &request, |world, response| {
            let Some(response) = response.filter(|it| it.error_code == 0) else { return Ok(()) };
            match world.clients.administrator.producer_ids.insert(response.producer_id) {
                true => Ok(()),
                false => violated("each producer ID is assigned once", format!("{response:?}")),
            }
        });
    }

    /// Asks the leader of a partition to delete the records before an offset.
    pub(crate) fn request_deletion(&mut self, tp: TopicIdPartition, before: i64) {
        let index = self.look_up(tp);
        self.invariants.deletion_rules.on_requested(tp, before);
        let partitions =
            vec![DeleteRecordsPartition { partition_index: tp.partition.0, offset: before }];
        let topics = vec![DeleteRecordsTopic { name: self.topic_name(tp), partitions }];
        let request = DeleteRecordsRequest { topics, timeout_ms: TIMEOUT_MS };
        self.request(Route::to(index), &request, move |world, response| {
            let result =
                response.map(|mut response| response.topics.remove(0).partitions.remove(0));
            let Some(result) = result.filter(|it| it.error_code == 0) else { return Ok(()) };
            world.coverage.hit(Branch::RecordsDeleted);
            let machine = &world.machines[index];
            if result.low_watermark < before {
                let what =
                    format!("{tp} on {}: {result:?}, but {before} was requested", machine.id);
                return violated("DeleteRecords moves the log start", what);
            }
            if let Some(view) = machine.broker.as_ref().and_then(|broker| broker.replica(&tp)) {
                world.invariants.on_deleted(tp, before, view.role.leader_epoch);
            }
            Ok(())
        });
    }
}

/// A topic with three replicas.
pub(crate) fn new_topic(name: &str, partitions: i32, configs: &[(&str, &str)]) -> CreatableTopic {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    CreatableTopic {
        name: name.to_owned(),
        num_partitions: partitions,
        replication_factor: REPLICAS,
        assignments: Vec::new(),
        configs: configs.iter().map(config).collect(),
    }
}
