//! One simulated broker with two users, whose steps are measured.
//!
//! It is no `TestCluster`, because the invariants of that keep copies of all records. The simulated
//! disk is in memory too, so the memory of a broker is defined as what its end frees.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Runtime;
use varve_config::{ByteSize, Sources};
use varve_protocol::codec::Secret;
use varve_protocol::messages::alter_client_quotas::{EntityData, EntryData, OpData};
use varve_protocol::messages::alter_configs::AlterConfigsResource;
use varve_protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use varve_protocol::messages::create_acls::AclCreation;
use varve_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig};
use varve_protocol::messages::{
    AlterClientQuotasRequest, AlterConfigsRequest, AlterUserScramCredentialsRequest,
    CreateAclsRequest, CreateTopicsRequest, DeleteGroupsRequest, FindCoordinatorRequest,
    ListConfigResourcesRequest, ListGroupsRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use varve_protocol::scram::ScramMechanism;
use varve_protocol::vocabulary::TopicId;
use varve_protocol::wire::{
    Reader, Request, RequestHeader, ResponseHeader, decode_body, encode_request,
};
use varve_storage::SimDisk;
use varve_test::machine::Machine;
use varve_test::simulation::{MemoryStream, Random, Simulation, Timing};
use varve_test::{ClusterHandle, SimBucket};

/// Each budget for state. They are small, so that a case can fill them.
pub(crate) const STATE_BUDGET_BYTES: u64 = 1 << 20;
/// Of the attacker's topic. Each makes the start of a broker slower.
pub(crate) const PARTITIONS: usize = 24;
pub(crate) const SEGMENT_MS: u64 = 1_000;

const SETTINGS: &[&str] = &[
    "listeners.kafka.auth=password",
    "shards=1",
    "storage.compaction_bytes_max=4MiB",
    "auto_create_topics=false",
    "groups.initial_rebalance_delay_ms=0",
    "groups.offsets_partitions=3",
    "groups.groups_max=200",
    "transactions.state_partitions=7",
    "transactions.ids_max=200",
    "groups.offsets_retention_ms=5m",
    "transactions.id_expiration_ms=5m",
    "limits.producer_id_expiration_ms=5m",
    "memory.response_bytes_max=2MiB",
    "storage.journal_append_bytes_max=8KiB",
];
const STATE_BUDGETS: &[&str] = &[
    "memory.group_bytes_max",
    "memory.transaction_bytes_max",
    "memory.fetch_session_bytes_max",
    "memory.share_session_bytes_max",
];

const PASSWORD: &str = "a-password-for-all-users";
const PATIENCE: Duration = Duration::from_secs(10);
/// The client discards the rest of a longer response.
const RESPONSE_BYTES_MAX: usize = 256 << 10;

pub(crate) type Connection = MemoryStream;

/// A prepared disk, from which each case starts.
pub(crate) struct Template {
    disk: SimDisk,
    pub(crate) attacker: User,
    pub(crate) bystander: User,
}

/// May use the topics, groups and transactional IDs that start with its name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct User {
    pub(crate) name: &'static str,
    plain: Topic,
    compacted: Topic,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Topic {
    pub(crate) name: &'static str,
    pub(crate) id: TopicId,
}

pub(crate) struct Testbed {
    machine: Machine,
    cluster: ClusterHandle,
    abandoned: Vec<Connection>,
    /// Receives responses, so that the client allocates nothing during a measurement.
    buffer: Vec<u8>,
    pub(crate) meter: Meter,
    runtime: Runtime,
}

/// Counts from the start of a broker.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meter {
    /// Includes the growth of the disk.
    pub(crate) live_bytes: i64,
    peak_bytes: i64,
    /// The task whose step has reached the peak.
    pub(crate) peak_task: &'static str,
    pub(crate) allocations: u64,
    pub(crate) steps: u64,
    /// The most allocations of a step that delays other tasks, and the name of its task.
    pub(crate) largest_step: (u64, &'static str),
    /// The same for processor time.
    pub(crate) longest_step: (Duration, &'static str),
    /// Includes earlier runs of the broker.
    pub(crate) written_bytes: u64,
    pub(crate) requests: u64,
    pub(crate) received_bytes: u64,
    pub(crate) request_bytes_max: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Charges {
    pub(crate) bytes: u64,
    /// A part of `bytes`.
    pub(crate) fetch_session_bytes: u64,
    /// The operations in the history. It has a limit of its own instead of a budget.
    pub(crate) operation_count: u64,
}

/// The memory of a broker that has ended.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Memory {
    pub(crate) held_bytes: u64,
    pub(crate) peak_bytes: u64,
}

impl Template {
    pub(crate) fn prepare() -> Self {
        let mut testbed = Testbed::on(SimDisk::new(1));
        let mut admin = testbed.log_in("admin");
        // Short names make the smallest requests.
        let attacker = testbed.create_user(&mut admin, ["a", "a-compacted"], PARTITIONS);
        let bystander = testbed.create_user(&mut admin, ["b", "b-compacted"], 1);
        // Creates the internal topics.
        for key_type in [0, 1] {
            let coordinator_keys = vec!["a".to_owned()];
            let request =
                FindCoordinatorRequest { key_type, coordinator_keys, ..Default::default() };
            testbed.call(&mut admin, &request);
        }
        testbed.wait(PATIENCE);
        Self { disk: testbed.machine.disk.after_kill(), attacker, bystander }
    }

    pub(crate) fn start(&self) -> Testbed {
        Testbed::on(self.disk.after_kill())
    }
}

impl User {
    pub(crate) fn topic(&self, is_compacted: bool) -> Topic {
        if is_compacted { self.compacted } else { self.plain }
    }
}

impl Testbed {
    fn on(disk: SimDisk) -> Self {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        let timing = Timing { latency_us: 20, sync_us: 20, task_delays_us: Vec::new() };
        let simulation = runtime.block_on(async { Simulation::new(1, timing, 1) });
        let cluster = ClusterHandle::new(Arc::new(simulation), SimBucket::new(1), Random::new(1));

        let mut machine = Machine::new(&cluster, 0, disk);
        let budgets = STATE_BUDGETS.iter().map(|key| format!("{key}={STATE_BUDGET_BYTES}B"));
        let settings = SETTINGS.iter().map(ToString::to_string).chain(budgets);
        machine.config = Sources::builder().sets(settings).build().load().unwrap().config;
        // Below the minimum of the setting, because each case copies the disk.
        machine.config.storage.journal_bytes = ByteSize::kib(128);
        machine.setup.admin_password = Some(Secret::new(PASSWORD));
        machine.setup.reserve_bytes = 0;
        machine.setup.storage.small_flush_bytes_max = 32 << 10;
        machine.setup.storage.allocation_step_bytes_max = 4 << 10;
        // Space that is allocated ahead is memory in a simulated disk.
        machine.setup.storage.fast_append_bytes = u64::MAX;
        // Compaction waits for a checkpoint.
        machine.setup.storage.checkpoint_interval_ms = 1_000;

        let buffer = vec![0; 2 * RESPONSE_BYTES_MAX];
        let meter = Meter::default();
        let mut testbed = Self { machine, cluster, abandoned: Vec::new(), buffer, meter, runtime };
        testbed.start();
        testbed
    }

    pub(crate) fn start(&mut self) {
        self.meter = Meter::default();
        self.runtime.block_on(async { self.machine.start() });
        while !self.runtime.block_on(async { self.cluster.is_ready() }) {
            self.wait(Duration::from_millis(10));
        }
        // The coordinators load their state.
        self.wait(Duration::from_millis(100));
    }

    /// Ends the broker as a crash does.
    pub(crate) fn kill(&mut self) -> Memory {
        self.disconnect();
        let disk = self.machine.disk.after_kill();
        let _context = self.runtime.enter();
        let live_bytes = self.meter.live_bytes;
        self.meter.measure(|| {
            self.cluster.simulation().kill(0);
            self.machine.broker = None;
        });
        self.machine.disk = disk;
        let above_disk = |bytes: i64| u64::try_from(bytes - self.meter.live_bytes).unwrap_or(0);
        Memory { held_bytes: above_disk(live_bytes), peak_bytes: above_disk(self.meter.peak_bytes) }
    }

    pub(crate) fn now(&self) -> Duration {
        let _context = self.runtime.enter();
        self.cluster.now()
    }

    /// What the broker reports as the use of its budgets.
    pub(crate) fn charges(&mut self) -> Charges {
        let meter = self.meter;
        let cluster = self.cluster.clone();
        let response =
            self.run(PATIENCE, async { cluster.simulation().http_get(0, "/metrics").await });
        let metrics = response.unwrap().unwrap().1;
        // The request for metrics is no part of the case.
        self.meter = meter;
        let mut charges = Charges::default();
        for line in metrics.lines() {
            let is_budget = line.starts_with("varve_budget_used{") && line.contains("bytes");
            let value = || line.rsplit(' ').next().unwrap().parse::<f64>().unwrap() as u64;
            if is_budget || line.starts_with("varve_memory_bytes{") {
                charges.bytes += value();
                charges.fetch_session_bytes += if line.contains("fetch") { value() } else { 0 };
            } else if line.starts_with("varve_history_operations") {
                charges.operation_count = value();
            }
        }
        charges
    }

    pub(crate) fn wait(&mut self, time: Duration) {
        self.run(time, std::future::pending::<()>());
        // A real broker writes them twice a second. Until then, they count for the peak.
        let _context = self.runtime.enter();
        if let Some(broker) = self.cluster.simulation().broker(0) {
            self.meter.measure(|| broker.discard_audit_events());
        }
    }

    /// Lets time pass in which the broker does not run, which is much faster.
    pub(crate) fn skip(&mut self, time: Duration) {
        self.runtime.block_on(tokio::time::advance(time));
    }

    pub(crate) fn log_in(&mut self, user: &str) -> Connection {
        let requests = self.meter.requests;
        let connect = async { self.cluster.simulation().connect_directly(0) };
        let mut connection = self.runtime.block_on(connect).unwrap().unwrap();
        self.call(&mut connection, &SaslHandshakeRequest { mechanism: "PLAIN".to_owned() });
        let auth_bytes = Secret::new(format!("\0{user}\0{PASSWORD}"));
        let response = self.call(&mut connection, &SaslAuthenticateRequest { auth_bytes });
        assert_eq!(response.error_code, 0, "{user} cannot log in");
        self.meter.requests = requests;
        connection
    }

    /// Returns the body of the response. `None` if it is late, or the connection has ended.
    pub(crate) fn exchange(
        &mut self,
        connection: &mut Connection,
        frame: &Bytes,
        patience: Duration,
    ) -> Option<Bytes> {
        self.meter.requests += 1;
        self.meter.received_bytes += frame.len() as u64;
        self.meter.request_bytes_max = self.meter.request_bytes_max.max(frame.len() as u64);
        let mut buffer = std::mem::take(&mut self.buffer);
        let size = self.run(patience, async {
            connection.write_all(frame).await.ok()?;
            let size = connection.read_u32().await.ok()? as usize;
            for start in (0..size).step_by(RESPONSE_BYTES_MAX) {
                let piece = &mut buffer[start.min(RESPONSE_BYTES_MAX)..];
                let piece_len = RESPONSE_BYTES_MAX.min(size - start);
                connection.read_exact(&mut piece[..piece_len]).await.ok()?;
            }
            Some(size.min(RESPONSE_BYTES_MAX))
        });
        self.buffer = buffer;

        let response = Bytes::copy_from_slice(&self.buffer[..size??]);
        let request = RequestHeader::decode(&mut Reader::new(frame.slice(4..))).unwrap();
        let api = varve_protocol::ApiKey::from_code(request.api_key).unwrap();
        let mut reader = Reader::new(response.clone());
        ResponseHeader::decode(&mut reader, api, request.api_version).unwrap();
        Some(response.slice(reader.position()..))
    }

    /// Keeps the connection open and unread until [`Self::disconnect`].
    pub(crate) fn abandon(&mut self, connection: Connection) {
        self.abandoned.push(connection);
    }

    pub(crate) fn disconnect(&mut self) {
        let _context = self.runtime.enter();
        self.meter.measure(|| self.abandoned.clear());
    }

    pub(crate) fn set_quota(&mut self, user: User, bytes_per_second: u64) {
        let entity_name = Some(user.name.to_owned());
        let entity = vec![EntityData { entity_type: "user".to_owned(), entity_name }];
        let value = (bytes_per_second as f64).into();
        let ops = vec![OpData { key: "producer_byte_rate".to_owned(), value, remove: false }];
        let entries = vec![EntryData { entity, ops }];
        let mut admin = self.log_in("admin");
        self.call(&mut admin, &AlterClientQuotasRequest { entries, validate_only: false });
        self.abandon(admin);
    }

    /// Deletes what does not expire in Kafka either: the settings of groups, and share groups. A group
    /// that still has members stays.
    pub(crate) fn delete_lasting_state(&mut self) {
        const GROUP: i8 = 32;
        let mut admin = self.log_in("admin");

        let request = ListConfigResourcesRequest { resource_types: vec![GROUP] };
        let configured = self.call(&mut admin, &request).config_resources;
        let resources = configured.into_iter().map(|resource| AlterConfigsResource {
            resource_type: GROUP,
            resource_name: resource.resource_name,
            configs: Vec::new(),
        });
        let request = AlterConfigsRequest { resources: resources.collect(), validate_only: false };
        self.call(&mut admin, &request);

        let types_filter = vec!["share".to_owned()];
        let request = ListGroupsRequest { types_filter, states_filter: Vec::new() };
        let groups = self.call(&mut admin, &request).groups;
        let groups_names = groups.into_iter().map(|group| group.group_id).collect();
        self.call(&mut admin, &DeleteGroupsRequest { groups_names });

        self.abandon(admin);
        self.disconnect();
    }

    /// Takes the names of its two topics. The first is also the name of the user.
    fn create_user(
        &mut self,
        admin: &mut Connection,
        [name, compacted]: [&'static str; 2],
        partition_count: usize,
    ) -> User {
        const ITERATIONS: i32 = 4_096;
        const SHA_256: i8 = 1;
        const TOPIC: i8 = 2;
        const GROUP: i8 = 3;
        const TRANSACTIONAL_ID: i8 = 5;
        const ALL: i8 = 2;
        const READ: i8 = 3;
        const WRITE: i8 = 4;
        const DESCRIBE_CONFIGS: i8 = 10;
        const PREFIXED: i8 = 4;
        const ALLOW: i8 = 3;

        let salt = [7; 16];
        let mechanism = ScramMechanism::from_code(SHA_256).unwrap();
        let upsertions = vec![ScramCredentialUpsertion {
            name: name.to_owned(),
            mechanism: SHA_256,
            iterations: ITERATIONS,
            salt: Secret::new(salt),
            salted_password: mechanism.salt_password(PASSWORD.as_bytes(), &salt, ITERATIONS),
        }];
        self.call(admin, &AlterUserScramCredentialsRequest { upsertions, deletions: Vec::new() });

        let rights = [
            (TOPIC, READ),
            (TOPIC, WRITE),
            (TOPIC, DESCRIBE_CONFIGS),
            (GROUP, ALL),
            (TRANSACTIONAL_ID, ALL),
        ];
        let creations = rights.map(|(resource_type, operation)| AclCreation {
            resource_type,
            resource_name: name.to_owned(),
            resource_pattern_type: PREFIXED,
            principal: format!("User:{name}"),
            host: "*".to_owned(),
            operation,
            permission_type: ALLOW,
        });
        self.call(admin, &CreateAclsRequest { creations: creations.into() });

        let compaction = [
            ("cleanup.policy", "compact"),
            ("segment.ms", &SEGMENT_MS.to_string()),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        User {
            name,
            plain: self.create_topic(admin, name, partition_count, &[]),
            compacted: self.create_topic(admin, compacted, 1, &compaction),
        }
    }

    fn create_topic(
        &mut self,
        admin: &mut Connection,
        name: &'static str,
        partition_count: usize,
        settings: &[(&str, &str)],
    ) -> Topic {
        let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
            name: (*name).to_owned(),
            value: Some((*value).to_owned()),
        };
        let topics = vec![CreatableTopic {
            name: name.to_owned(),
            num_partitions: partition_count as i32,
            replication_factor: 1,
            assignments: Vec::new(),
            configs: settings.iter().map(config).collect(),
        }];
        let response = self.call(admin, &CreateTopicsRequest { topics, ..Default::default() });
        assert_eq!(response.topics[0].error_code, 0, "{response:?}");
        Topic { name, id: response.topics[0].topic_id }
    }

    fn call<R: Request>(&mut self, connection: &mut Connection, request: &R) -> R::Response {
        let api_version = R::API.announced().max_version;
        let header = RequestHeader {
            api_key: R::API.code(),
            api_version,
            correlation_id: 1,
            client_id: None,
        };
        let frame = encode_request(&header, request).unwrap().to_bytes().unwrap();
        let body = self.exchange(connection, &frame, PATIENCE);
        decode_body(body.unwrap_or_else(|| panic!("{} has no response", R::NAME)), api_version)
            .unwrap()
    }

    /// Runs the broker until the future is complete, or the time is over.
    fn run<T>(&mut self, time_max: Duration, future: impl Future<Output = T>) -> Option<T> {
        let Self { runtime, cluster, meter, machine, .. } = self;
        let _context = runtime.enter();
        let mut future = pin!(tokio::time::timeout(time_max, future));
        let output = runtime.block_on(tokio::task::unconstrained(poll_fn(|context| {
            if let Poll::Ready(output) = meter.measure(|| future.as_mut().poll(context)) {
                return Poll::Ready(output.ok());
            }
            let mut started = thread_time();
            loop {
                let before = *meter;
                let polled =
                    meter.measure(|| cluster.simulation().poll_step(context, u64::MAX >> 16));
                let Poll::Ready(Some(step)) = polled else { return Poll::Pending };
                assert!(step.exit.is_none(), "the broker has ended: {:?}", step.exit);
                let ended = thread_time();
                meter.on_step(step.task, &before, ended - started);
                started = ended;
            }
        })));
        meter.written_bytes = machine.disk.counts().bytes_written;
        output
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        // Destructors of tasks read tokio's clock.
        let _context = self.runtime.enter();
        self.abandoned.clear();
        self.cluster.simulation().kill(0);
    }
}

impl Meter {
    fn measure<T>(&mut self, action: impl FnOnce() -> T) -> T {
        let mut output = None;
        let counted = allocation_counter::measure(|| output = Some(action()));
        self.peak_bytes = self.peak_bytes.max(self.live_bytes + counted.bytes_max.cast_signed());
        self.live_bytes += counted.bytes_current;
        self.allocations += counted.count_total;
        output.unwrap()
    }

    fn on_step(&mut self, task: &'static str, before: &Self, time: Duration) {
        self.steps += 1;
        if self.peak_bytes > before.peak_bytes {
            self.peak_task = task;
        }
        // These have threads of their own, or run before the broker serves.
        if !matches!(task, "blocking job" | "compaction" | "main") {
            self.largest_step =
                self.largest_step.max((self.allocations - before.allocations, task));
            self.longest_step = self.longest_step.max((time, task));
        }
    }
}

fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}
