//! The requests of the inspection, and what their responses must contain.

use std::collections::BTreeSet;
use std::fmt::Debug;

use varve_metadata::MetadataImage;
use varve_protocol::messages::describe_configs::DescribeConfigsResource;
use varve_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsTopic};
use varve_protocol::messages::{
    DescribeClusterRequest, DescribeConfigsRequest, DescribeLogDirsRequest,
    DescribeTopicPartitionsRequest, FindCoordinatorRequest, ListGroupsRequest, ListOffsetsRequest,
    ListTransactionsRequest, MetadataRequest,
};
use varve_protocol::vocabulary::{BrokerId, TopicIdPartition};
use varve_protocol::wire::Request;

use super::Question;
use crate::world::connections::Route;
use crate::world::workloads::administrator::{TOPIC, TOPIC_RESOURCE, partition_for};
use crate::world::workloads::clients::ClientEvent;
use crate::world::{Event, World};

/// The endpoints of the HTTP port, with a part of their response in a healthy cluster.
const ENDPOINTS: &[(&str, &str)] = &[
    ("/livez", "ok"),
    ("/readyz", "ready"),
    ("/readyz?verbose", r#""ready":true"#),
    ("/startupz", r#""started":true"#),
    ("/metrics", "varve_disk_space_alert"),
    ("/metrics/partitions", ""),
    ("/v1/cluster/health", r#""healthy":true"#),
    ("/v1/brokers", r#""controller":true"#),
    ("/v1/brokers/1/safe-to-stop", r#""broker":1"#),
    ("/v1/partitions", TOPIC),
    ("/v1/partitions?state=leaderless", "[]"),
];
/// The calls during the faults, approximately.
const SCRAPES: u64 = 10;
/// The source of a value that is set for the topic, in DescribeConfigs.
const TOPIC_SOURCE: i8 = 1;

impl World {
    /// Calls any endpoint during the faults. The broker must not panic.
    pub(crate) fn scrape(&mut self) {
        if !self.is_healed {
            let delay_us = self.random.below(2 * self.profile.faults_us / SCRAPES);
            self.after(delay_us, Event::Client(ClientEvent::Scrape));
            let (path, _) = ENDPOINTS[self.random.index(ENDPOINTS.len())];
            drop(self.simulation.http_get(self.random.index(self.machines.len()), path));
        }
    }

    /// Repeats the questions without a right response, and returns one of them.
    pub(crate) fn inspect(&mut self) -> Option<String> {
        let image = self.invariants.newest.image.clone();
        for machine in 0..self.machines.len() {
            self.inspect_metadata(machine, &image);
            self.inspect_logs(machine, &image);
            if !self.has_lost_transactions() {
                self.inspect_coordinators(machine, &image);
            }
        }
        self.inspect_http(self.seed as usize % self.machines.len());
        self.inspection.results.iter().find_map(|((machine, question), result)| {
            Some(format!("{question} of broker {}: {}", machine + 1, result.as_ref().err()?))
        })
    }

    fn inspect_metadata(&mut self, machine: usize, image: &MetadataImage) {
        let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect::<Vec<_>>();
        let mut partitions = BTreeSet::new();
        for topic in image.topics() {
            partitions.extend((0..).zip(&topic.partitions).map(|(index, it)| {
                let leader = (it.leader.map_or(-1, |id| id.0), it.leader_epoch.0);
                (topic.id, index, leader, ids(&it.replicas), ids(&it.isr))
            }));
        }
        // The two responses have different types with the same fields.
        macro_rules! partitions_of {
            ($topics:expr) => {
                $topics.into_iter().flat_map(|topic| {
                    topic.partitions.into_iter().map(move |it| {
                        let leader = (it.leader_id, it.leader_epoch);
                        (topic.topic_id, it.partition_index, leader, it.replica_nodes, it.isr_nodes)
                    })
                })
            };
        }
        let request = MetadataRequest { topics: None, ..Default::default() };
        self.expect(machine, &request, partitions.clone(), |it| {
            partitions_of!(it.topics).collect()
        });
        let request = DescribeTopicPartitionsRequest::default();
        self.expect(machine, &request, partitions, |it| partitions_of!(it.topics).collect());

        let brokers = image.brokers().map(|broker| broker.id.0).collect::<BTreeSet<_>>();
        let cluster = (image.cluster_id().to_owned(), brokers);
        self.expect(machine, &DescribeClusterRequest::default(), cluster, |it| {
            (it.cluster_id, it.brokers.iter().map(|broker| broker.broker_id).collect())
        });

        let resources = vec![DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: TOPIC.to_owned(),
            configuration_keys: None,
        }];
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let settings = image.topic(TOPIC).map(|topic| topic.configs.clone()).unwrap_or_default();
        self.expect(machine, &request, settings, |response| {
            let configs =
                response.results.into_iter().flat_map(|result| result.configs.into_value());
            let own = configs.filter(|config| config.config_source == TOPIC_SOURCE);
            own.map(|config| (config.name, config.value.unwrap_or_default())).collect()
        });
    }

    fn inspect_logs(&mut self, machine: usize, image: &MetadataImage) {
        let (id, tps) = (self.machines[machine].id, self.clients.tps());
        let broker = self.machines[machine].broker.as_ref();
        let size = |tp: &TopicIdPartition| Some((tp.partition.0, broker?.replica(tp)?.size_bytes));
        let sizes: BTreeSet<_> = tps.iter().filter_map(size).collect();
        self.expect(machine, &DescribeLogDirsRequest { topics: None }, sizes, |response| {
            let topics = response.results.into_iter().flat_map(|directory| directory.topics);
            let logs = topics.filter(|topic| topic.name == TOPIC).flat_map(|it| it.partitions);
            logs.map(|log| (log.partition_index, log.partition_size.unsigned_abs())).collect()
        });

        let latest = |tp: &TopicIdPartition| ListOffsetsPartition {
            partition_index: tp.partition.0,
            timestamp: -1,
            ..Default::default()
        };
        let (name, partitions) = (TOPIC.to_owned(), tps.iter().map(latest).collect());
        let topics = vec![ListOffsetsTopic { name, partitions }];
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        let end = |tp| (leader(image, tp) == Some(id)).then(|| self.committed_end(tp));
        let ends: Vec<_> = tps.into_iter().map(end).collect();
        self.expect(machine, &request, ends, |response| {
            let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
            partitions.map(|it| (it.error_code == 0).then_some(it.offset)).collect()
        });
    }

    fn inspect_coordinators(&mut self, machine: usize, image: &MetadataImage) {
        let (id, administrator) = (self.machines[machine].id, &self.clients.administrator);
        let coordinator = |tps, key: &str| leader(image, partition_for(tps, key));
        let (mut groups, mut transactions) = (self.members.groups(), self.transactions.ids());
        let (all_groups, all_transactions) = (groups.clone(), transactions.clone());
        let first =
            groups.first().map(|it| (it.clone(), coordinator(&administrator.group_partitions, it)));
        groups.retain(|it| coordinator(&administrator.group_partitions, it) == Some(id));
        transactions
            .retain(|it| coordinator(&administrator.coordinator_partitions, it) == Some(id));
        if let Some((key, found)) = first {
            let request =
                FindCoordinatorRequest { coordinator_keys: vec![key], ..Default::default() };
            self.expect(machine, &request, found, |it| Some(BrokerId(it.coordinators[0].node_id)));
        }
        self.expect(machine, &ListGroupsRequest::default(), groups, move |response| {
            let listed = response.groups.into_iter().map(|group| group.group_id);
            listed.filter(|id| all_groups.contains(id)).collect()
        });
        self.expect(machine, &ListTransactionsRequest::default(), transactions, move |response| {
            let listed = response.transaction_states.into_iter().map(|it| it.transactional_id);
            listed.filter(|id| all_transactions.contains(id)).collect()
        });
    }

    fn inspect_http(&mut self, machine: usize) {
        // A cluster that has lost its bucket to a restore reports that. So does one with a hanging transaction.
        let may_be_unhealthy =
            self.cluster.bucket().has_other_writers() || self.has_lost_transactions();
        for (path, expected) in ENDPOINTS {
            let expected =
                if may_be_unhealthy && path.ends_with("/health") { "healthy" } else { expected };
            let question = (machine, *path);
            let scrape = self.inspection.scrapes.remove(&question);
            if let Some((_, body)) = scrape.and_then(|mut it| it.try_recv().ok()) {
                let result = if body.contains(expected) { Ok(()) } else { Err(body) };
                self.inspection.results.insert(question, result);
            }
            if self.is_open(question) {
                self.inspection.scrapes.insert(question, self.simulation.http_get(machine, path));
            }
        }
    }

    /// Sends a request, unless this broker has already given the right response.
    fn expect<R: Request, T: Debug + PartialEq + 'static>(
        &mut self,
        machine: usize,
        request: &R,
        expected: T,
        summary: impl FnOnce(R::Response) -> T + 'static,
    ) {
        let question = (machine, R::API.name());
        if self.is_open(question) {
            self.request(Route::to(machine), request, move |world, response| {
                let result = match response.map(summary) {
                    Some(found) if found == expected => Ok(()),
                    found => Err(format!("{found:?} instead of {expected:?}")),
                };
                world.inspection.results.insert(question, result);
                Ok(())
            });
        }
    }

    fn is_open(&mut self, question: Question) -> bool {
        let result = self.inspection.results.entry(question);
        result.or_insert_with(|| Err("no response".to_owned())).is_err()
    }
}

fn leader(image: &MetadataImage, tp: TopicIdPartition) -> Option<BrokerId> {
    image.partition(&tp)?.leader
}
