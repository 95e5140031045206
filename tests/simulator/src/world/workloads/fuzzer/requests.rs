//! Sends arbitrary requests, and waits for their responses.

use std::fmt::Debug;

use varve_protocol::ApiKey;
use varve_protocol::messages;
use varve_protocol::vocabulary::{BrokerId, PartitionIndex, TopicIdPartition};
use varve_protocol::wire::Request;
use varve_test::coverage::Branch;

use super::values::{Subject, Values};
use super::{MAINTAINED_BROKER, MAINTENANCE};

use crate::world::connections::Route;
use crate::world::workloads::administrator::{BROKER_RESOURCE, partition_for};
use crate::world::workloads::clients::ClientEvent;
use crate::world::{Event, World};

/// The requests of a short run, approximately.
const REQUESTS: u64 = 2_000;

/// Half of the requests have these APIs, because their effects depend on earlier requests.
const FREQUENT: &[ApiKey] = &[
    ApiKey::Produce,
    ApiKey::Fetch,
    ApiKey::CreateTopics,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::JoinGroup,
    ApiKey::JoinGroup,
    ApiKey::SyncGroup,
    ApiKey::Heartbeat,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::ShareGroupHeartbeat,
    ApiKey::ShareFetch,
    ApiKey::OffsetCommit,
    ApiKey::InitProducerId,
    ApiKey::AddPartitionsToTxn,
    ApiKey::AddOffsetsToTxn,
    ApiKey::TxnOffsetCommit,
    ApiKey::EndTxn,
];

macro_rules! senders {
    (clients {
        $($api:ident = $key:literal, $versions:expr, $module:ident::{$request:ident, $response:ident};)*
    } $($between_brokers:tt)*) => {
        fn sender(api: ApiKey) -> fn(&mut World) {
            match api {
                $(ApiKey::$api => World::send_arbitrary::<messages::$request>,)*
                _ => unreachable!("only brokers send {api:?}"),
            }
        }
    };
}

varve_protocol::with_apis!(senders);

impl World {
    pub(crate) fn fuzz(&mut self) {
        if self.is_healed {
            return;
        }
        let delay_us = self.random.below(2 * self.profile.faults_us / REQUESTS);
        self.after(delay_us, Event::Client(ClientEvent::Fuzz));
        // Brokers would create the internal topics with other settings.
        if !self.clients.administrator.coordinator_partitions.is_empty() {
            let apis = if self.random.one_in(2) { FREQUENT } else { ApiKey::ALL };
            sender(apis[self.random.index(apis.len())])(self);
        }
    }

    fn send_arbitrary<R: Request<Response: Debug + 'static> + Debug>(&mut self) {
        let client = self.random.index(self.fuzzer.clients.len());
        let (state, image) = (&self.fuzzer.clients[client], &self.invariants.newest.image);
        let mut values = Values::new(R::API, client, state, image, self.random.fork());
        let request = R::generate(("", ""), &mut values).expect("a struct has a value");
        let administrator = &self.clients.administrator;
        let tp = values.subject().and_then(|subject| match subject {
            Subject::Group(id) => Some(partition_for(&administrator.group_partitions, &id)),
            Subject::Transaction(id) => {
                Some(partition_for(&administrator.coordinator_partitions, &id))
            }
            Subject::Topic(name) => {
                let topic_id = image.topic_id(&name)?;
                Some(TopicIdPartition { topic_id, partition: PartitionIndex(0) })
            }
        });
        let machine = match tp.filter(|_| !self.random.one_in(8)) {
            Some(tp) => self.look_up(tp),
            None => self.random.index(self.machines.len()),
        };
        let versions = R::API.announced().min_version..=R::API.announced().max_version;
        let versions: Vec<_> = versions.filter(|it| R::VERSIONS.contains(it)).collect();
        // The newest version is as likely as all others together.
        let version = versions[self.random.index(2 * versions.len()).min(versions.len() - 1)];
        let id = self.machines[machine].id;
        self.trace.line(self.now_us, format_args!("fuzzer to {id}: v{version} {request:?}"));
        self.fuzzer.pending.push(R::NAME);
        self.request(Route::to(machine).version(version), &request, move |world, response| {
            let position = world.fuzzer.pending.iter().position(|name| *name == R::NAME);
            world.fuzzer.pending.swap_remove(position.expect("it was sent"));
            let Some(response) = response else { return Ok(()) };
            world.coverage.hit(Branch::ArbitraryRequest);
            world.fuzzer.clients[client].on_response(&response);
            world
                .trace
                .line(world.now_us, format_args!("  {id} responds to the fuzzer: {response:?}"));
            Ok(())
        });
    }

    /// Returns what is left of the arbitrary requests, and ends a maintenance.
    pub(crate) fn unfinished_fuzzing(&mut self) -> Option<String> {
        if let Some(name) = self.fuzzer.pending.first() {
            return Some(format!("a {name} has no response, but its connection is open"));
        }
        let settings = self.invariants.newest.image.broker_configs(BrokerId(1))?;
        settings.get(MAINTENANCE).filter(|value| *value == "true")?;
        self.set_config(BROKER_RESOURCE, MAINTAINED_BROKER, MAINTENANCE, "false");
        Some("a broker is in maintenance".to_owned())
    }
}
