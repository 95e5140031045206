//! Clients that log in at a second listener, while brokers fail and an administrator changes users and ACLs.
//!
//! - `denied` has no right on the secret topic in any state of the metadata, although ACLs that allow everything come and go.
//! - `former-N` has lost its password or its ACL, and each broker that ran at that time has applied this.
//! - `allowed` has its right in every state, through changing ACLs, and renews its sessions.

pub(super) mod returning;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use varve_client::{Admin, AdminError, Client, Dial, ProducerRecord, Stream, TopicId};
use varve_config::DurationMs;
use varve_metadata::MetadataImage;
use varve_protocol::ErrorCode;
use varve_protocol::acl::{ANONYMOUS, Acl, Operation, PatternType, Permission, Resource};
use varve_protocol::codec::Secret;
use varve_protocol::messages::*;
use varve_protocol::records::{BatchBuilder, Compression, NewRecord};
use varve_protocol::vocabulary::{BrokerId, TimestampMs};
use varve_test::invariants::{CheckResult, violated};
use varve_test::machine::Machine;
use varve_test::simulation::{Random, WALL_MS, call, host};

use super::index_of;
use super::link::{Run, SECOND, for_any_clock, repeat};

pub(super) const TOPIC: &str = "secret";
/// `denied` may use this name, so that a broker forwards a request that also names the secret topic.
const PUBLIC_TOPIC: &str = "public";
const PORT: u16 = 9093;
const PASSWORD: &str = "password";
const ROUNDS: u64 = 4;
/// The type of a topic in requests for settings.
const TOPIC_RESOURCE: i8 = 2;

/// An intruder tries another broker after this time without a response.
const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Findings {
    /// The users `former-0` up to this number, exclusive, have lost their right.
    revoked_count: u64,
    /// The requests that were served although their user may lose its right later.
    served_count: u64,
    acknowledged_count: u64,
}

impl Findings {
    fn has_successes(&self) -> bool {
        self.served_count > 0 && self.acknowledged_count > 0
    }
}

pub(super) fn configure(Machine { id, config, setup, .. }: &mut Machine) {
    let mut listener = config.listeners.kafka.clone();
    listener.bind.set_port(PORT);
    listener.advertised = Some(format!("{}:{PORT}", host(index_of(*id))));
    listener.auth = vec!["password".to_owned()];
    config.listeners.others.insert("login".to_owned(), listener);
    config.security.session_max_ms = Some(DurationMs(8_000));
    setup.admin_password = Some(Secret::new(PASSWORD));
    setup.snapshot_bytes_min = 500;
}

/// Allows everything to the other clients, which do not log in.
pub(super) async fn admit_anonymous(run: Run) -> CheckResult {
    let admin = log_in(&run, "admin").await.admin();
    let resources = [
        Resource::CLUSTER,
        Resource::topic("*"),
        Resource::group("*"),
        Resource::transactional_id("*"),
    ];
    grant(&run, &admin, &resources.map(|resource| Acl::allow(ANONYMOUS, Operation::All, resource)))
        .await
}

async fn grant(run: &Run, admin: &Admin, rights: &[Acl]) -> CheckResult {
    retry(|| admin.create_acls(rights)).await?;
    wait_until_applied(run, |image| rights.iter().all(|acl| image.security().acls.contains(acl)))
        .await;
    Ok(())
}

async fn log_in(run: &Run, user: &str) -> Client {
    wait_until_applied(run, |image| image.security().users.contains_key(user)).await;
    repeat(|| run.cluster.client_at(PORT).login(user, PASSWORD).build()).await
}

async fn wait_until_applied(run: &Run, is_applied: impl Fn(&MetadataImage) -> bool) {
    while run.cluster.newest_image().is_none() || !run.cluster.has_applied(&is_applied) {
        sleep(SECOND / 100).await;
    }
}

pub(super) async fn run(run: Run, mut random: Random) -> CheckResult {
    let admin = log_in(&run, "admin").await.admin();
    let topic_id = run.create_topic(&admin, TOPIC, for_any_clock(TOPIC, 1)).await;
    let formers: Vec<_> = (0..ROUNDS).map(|round| format!("former-{round}")).collect();
    for user in formers.iter().map(String::as_str).chain(["denied", "allowed"]) {
        retry(|| async { admin.set_password(user, &Secret::new(PASSWORD)).await }).await?;
    }
    let mut rights = vec![allowed_right(0), right("denied", PUBLIC_TOPIC)];
    rights.extend(formers.iter().map(|user| right(user, TOPIC)));
    grant(&run, &admin, &rights).await?;

    let findings = Arc::new(Mutex::new(Findings::default()));
    run.spawn(produce(run.clone(), Arc::clone(&findings)));
    for round in (0..ROUNDS).map(Some).chain([None, None]) {
        let intruder = Intruder { run: run.clone(), random: random.fork(), topic_id, round };
        run.spawn(intruder.run(Arc::clone(&findings)));
    }
    while !findings.lock().has_successes() {
        sleep(SECOND / 10).await;
    }
    for (round, former) in (0..).zip(&formers) {
        change_acls(&admin, round, &mut random).await?;
        revoke(&run, &admin, former, random.one_in(2)).await?;
        findings.lock().revoked_count += 1;
    }
    let (returned, ()) = tokio::join!(returning::run(&run, &admin, random), sleep(4 * SECOND));
    returned?;
    run.wait_for_end_of_faults().await;
    Ok(())
}

fn right(user: &str, topic: &str) -> Acl {
    Acl::allow(&format!("User:{user}"), Operation::All, Resource::topic(topic))
}

/// The ACL of `allowed` at the start of a round. No two are equal, so a late deletion from an
/// earlier round does not match the current one.
fn allowed_right(round: u64) -> Acl {
    // docs/explanation/guarantees.md: "An administrative request that a client has given up or
    // repeated can still take effect later"
    let rights: [Acl; ROUNDS as usize + 1] = [
        right("allowed", TOPIC),
        right("allowed", "*"),
        Acl { operation: Operation::Write, ..right("allowed", TOPIC) },
        Acl { operation: Operation::Write, ..right("allowed", "*") },
        Acl { pattern_type: PatternType::Prefixed, ..right("allowed", TOPIC) },
    ];
    rights[round as usize].clone()
}

/// Each step keeps `denied` out and `allowed` in. One request adds a denial and then allows everything (KAFKA-14214).
async fn change_acls(admin: &Admin, round: u64, random: &mut Random) -> CheckResult {
    let on_cluster = Acl::allow("User:denied", Operation::All, Resource::CLUSTER);
    let denials = [right("denied", TOPIC), on_cluster.clone()]
        .map(|acl| Acl { permission: Permission::Deny, ..acl });
    let everything = [right("denied", "*"), on_cluster];
    let [old, new] = [round, round + 1].map(|round| [allowed_right(round)]);
    let added = [&denials[..], &everything, &new].concat();
    retry(|| admin.create_acls(&added)).await?;
    for deleted in [&old[..], &everything, &denials] {
        sleep(Duration::from_millis(random.below(600))).await;
        let filters: Vec<_> = deleted.iter().cloned().map(Into::into).collect();
        retry(|| admin.delete_acls(&filters)).await?;
    }
    Ok(())
}

/// Brokers that do not run at the end must not serve the user when they start.
async fn revoke(run: &Run, admin: &Admin, user: &str, deletes_user: bool) -> CheckResult {
    let acl = right(user, TOPIC);
    let filters = [acl.clone().into()];
    match deletes_user {
        true => retry(|| admin.delete_user(user)).await?,
        false => retry(|| admin.delete_acls(&filters)).await?,
    }
    let is_applied = |image: &MetadataImage| {
        !image.security().users.contains_key(user) || !image.security().acls.contains(&acl)
    };
    wait_until_applied(run, is_applied).await;
    Ok(())
}

async fn retry<T, F: Future<Output = Result<T, AdminError>>>(call: impl Fn() -> F) -> CheckResult {
    loop {
        match call().await {
            Ok(_) => return Ok(()),
            Err(error) if error.is_retriable() => sleep(SECOND / 10).await,
            Err(error) => {
                return violated("an allowed user is never denied", format!("admin: {error}"));
            }
        }
    }
}

async fn produce(run: Run, findings: Arc<Mutex<Findings>>) {
    let client = log_in(&run, "allowed").await;
    let producer = repeat(|| client.producer().build()).await;
    loop {
        match producer.send(ProducerRecord::new(TOPIC, "record")).await {
            Ok(_) => findings.lock().acknowledged_count += 1,
            Err(error)
                if error.is_fatal()
                    || error.code() == Some(ErrorCode::TopicAuthorizationFailed) =>
            {
                run.check(false, "an allowed user is never denied", || error.to_string());
            }
            Err(_) => {}
        }
        sleep(SECOND / 10).await;
    }
}

/// Sends its requests to any broker.
struct Intruder {
    run: Run,
    random: Random,
    topic_id: TopicId,
    /// The round in which it loses its right; `None` for `denied`.
    round: Option<u64>,
}

impl Intruder {
    async fn run(mut self, findings: Arc<Mutex<Findings>>) {
        let user = self.round.map_or("denied".to_owned(), |round| format!("former-{round}"));
        let brokers = self.run.cluster.brokers();
        loop {
            sleep(Duration::from_millis(self.random.below(800))).await;
            let broker = brokers[self.random.index(brokers.len())];
            let Ok(Some(mut stream)) = timeout(10 * PATIENCE, self.log_in(broker, &user)).await
            else {
                continue;
            };
            loop {
                let is_denied =
                    self.round.is_none_or(|round| round < findings.lock().revoked_count);
                let Ok(Some((api, is_served))) =
                    timeout(PATIENCE, self.try_request(&mut stream)).await
                else {
                    break;
                };
                if is_served && is_denied && (self.round.is_some() || !self.has_lost_denial()) {
                    let what = format!("broker {broker} has served {api} for {user}");
                    self.run.check(false, "a denied user never succeeds", || what);
                }
                findings.lock().served_count += u64::from(is_served);
                sleep(Duration::from_millis(self.random.below(200))).await;
            }
        }
    }

    /// Whether the metadata allows `denied`, because the deletion of an earlier round has come late.
    fn has_lost_denial(&self) -> bool {
        // docs/explanation/guarantees.md: "An administrative request that a client has given up or
        // repeated can still take effect later"
        let denial = Acl { permission: Permission::Deny, ..right("denied", TOPIC) };
        !self.run.cluster.has_applied(|image| {
            let acls = &image.security().acls;
            acls.contains(&denial) || !acls.contains(&right("denied", "*"))
        })
    }

    /// Connects as early as a starting broker allows.
    async fn log_in(&self, broker: BrokerId, user: &str) -> Option<Box<dyn Stream>> {
        let mut stream = loop {
            match self.run.cluster.simulation().dialer().dial(&host(index_of(broker)), PORT).await {
                Ok(stream) => break stream,
                Err(_) => sleep(SECOND / 50).await,
            }
        };
        call(&mut stream, 1, &SaslHandshakeRequest { mechanism: "PLAIN".to_owned() }).await?;
        let auth_bytes = Secret::new(format!("\0{user}\0{PASSWORD}"));
        (call(&mut stream, 1, &SaslAuthenticateRequest { auth_bytes }).await?.error_code == 0)
            .then_some(stream)
    }

    /// Returns the API, and whether the broker has served the request.
    async fn try_request(&mut self, stream: &mut Box<dyn Stream>) -> Option<(&'static str, bool)> {
        let (name, topic_id) = (TOPIC.to_owned(), self.topic_id);
        // The later versions name topics by their IDs.
        let version = self.random.between(12, 13) as i16;
        Some(match self.random.below(5) {
            0 => {
                let response =
                    call(stream, 12, &MetadataRequest { topics: None, ..Default::default() })
                        .await?;
                ("Metadata", response.topics.iter().any(|topic| topic.topic_id == topic_id))
            }
            1 => {
                let mut batch = BatchBuilder::new(Compression::None);
                batch
                    .push(NewRecord { timestamp: TimestampMs(WALL_MS), ..NewRecord::default() })
                    .expect("it fits");
                let partition_data =
                    vec![produce::PartitionProduceData { index: 0, records: batch.build().ok() }];
                let topic_data = vec![produce::TopicProduceData { name, topic_id, partition_data }];
                let response = call(
                    stream,
                    version,
                    &ProduceRequest { acks: 1, timeout_ms: 200, topic_data, ..Default::default() },
                )
                .await?;
                (
                    "Produce",
                    response
                        .responses
                        .iter()
                        .flat_map(|it| &it.partition_responses)
                        .any(|it| it.error_code == 0),
                )
            }
            2 => {
                let partitions =
                    vec![fetch::FetchPartition { partition_max_bytes: 100, ..Default::default() }];
                let topics = vec![fetch::FetchTopic { topic: name, topic_id, partitions }];
                let response =
                    call(stream, version, &FetchRequest { topics, ..Default::default() }).await?;
                (
                    "Fetch",
                    response
                        .responses
                        .iter()
                        .flat_map(|it| &it.partitions)
                        .any(|it| it.error_code == 0),
                )
            }
            3 => {
                let resource = |name: &str| incremental_alter_configs::AlterConfigsResource {
                    resource_type: TOPIC_RESOURCE,
                    resource_name: name.to_owned(),
                    configs: Vec::new(),
                };
                let resources = vec![resource(PUBLIC_TOPIC), resource(TOPIC)];
                let request = IncrementalAlterConfigsRequest { resources, validate_only: true };
                let results = call(stream, 1, &request).await?.responses;
                let secret = results.iter().find(|result| result.resource_name == TOPIC);
                ("IncrementalAlterConfigs", secret.is_some_and(|result| result.error_code == 0))
            }
            _ => {
                let creations = vec![right("accomplice", TOPIC).into_wire()];
                let response = call(stream, 2, &CreateAclsRequest { creations }).await?;
                ("CreateAcls", response.results.iter().any(|it| it.error_code == 0))
            }
        })
    }
}
