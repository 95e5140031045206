//! What clients of one broker cost each other: a tenant above its quota, many ACLs, and many logins at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use varve_client::Client;
use varve_client::acl::{Acl, Operation, PatternType, Resource};
use varve_client::quota::{QuotaEntity, QuotaKey};
use varve_harness::batches::batch_of;
use varve_harness::certificates::Certificates;
use varve_harness::clock::{now, sleep};
use varve_harness::connection::{Connection, PRODUCE_VERSION, produce_request};
use varve_harness::process::{BrokerProcess, DEFAULT_JOURNAL};
use varve_harness::runtime::block_on;
use varve_harness::secured::{self, ADMIN, PASSWORD};
use varve_harness::spawn;
use varve_protocol::codec::Secret;
use varve_protocol::messages::{ProduceRequest, SaslAuthenticateRequest, SaslHandshakeRequest};

use crate::Failure;

const QUOTA_BYTES: usize = 1 << 20;
const LOGINS: usize = 1_000;
const ACLS: usize = 10_000;

/// Measures the isolation of tenants, and the cost of ACLs and logins.
#[derive(clap::Args)]
pub struct Options {
    /// The duration of the measurements with a quota.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// How often each of the two brokers gets its requests, for the cost of ACLs.
    #[arg(long, default_value_t = 15)]
    rounds: usize,
}

/// # Errors
/// A figure is beyond its limit.
pub fn run(options: &Options) -> Result<(), Failure> {
    let folder = tempfile::tempdir()?;
    let certificates = Certificates::make(&folder.path().join("certs"));
    let tls = certificates.settings();
    let further = [DEFAULT_JOURNAL, ("listeners.kafka.tls.plaintext", "true")];
    let broker = secured::start(
        folder.path(),
        &tls.iter().map(|(key, value)| (&**key, &**value)).chain(further).collect::<Vec<_>>(),
    );
    let mut admin = secured::log_in(&broker, ADMIN);
    for user in ["calm", "greedy"] {
        secured::set_password(&mut admin, user);
        secured::create_acls(
            &mut admin,
            [Acl::allow(&format!("User:{user}"), Operation::Write, Resource::topic(user))],
        );
        admin.create_topic(user, 1, &[("retention.bytes", "1000000")])?;
    }
    let (rate, slowdown) = with_quota(&broker, Duration::from_secs(options.seconds))?;
    let builder = Client::builder(&format!("tls://{}", broker.address()))
        .ca_file(certificates.ca())
        .login("greedy", PASSWORD);
    let scram_logins = move || {
        block_on(async {
            let mut logins = tokio::task::JoinSet::new();
            (0..LOGINS).for_each(|_| {
                drop(logins.spawn(builder.clone().connect_timeout(Duration::from_secs(60)).build()))
            });
            assert!(logins.join_all().await.iter().all(Result::is_ok));
        });
    };
    let slowest_ms = |latencies: Vec<Duration>| latencies[latencies.len() - 1].as_secs_f64() * 1e3;
    let figures = [
        ("rate of a tenant that sends ten times its quota, by its quota", rate, 0.9..1.1),
        ("p99 of another tenant, by its p99 before", slowdown, 0.0..2.0),
        (
            "slowest acknowledgement in ms during 1,000 logins with PLAIN",
            slowest_ms(beside(&broker, || plain_logins(&broker))),
            0.0..50.0,
        ),
        (
            "slowest acknowledgement in ms during 1,000 logins with TLS and SCRAM",
            slowest_ms(beside(&broker, scram_logins)),
            0.0..50.0,
        ),
        (
            "processor time of a request with 10,000 ACLs, by that without a login",
            cost_of_acls(&broker, options.rounds)?,
            0.0..1.03,
        ),
    ];
    for (name, value, allowed) in &figures {
        println!("{name}: {value:.3} (limit {})", allowed.end);
    }
    figures
        .iter()
        .all(|(_, value, allowed)| allowed.contains(value))
        .then_some(())
        .ok_or("beyond a limit".into())
}

/// The sorted latencies of a producer while `work` runs.
fn beside(broker: &BrokerProcess, work: impl FnOnce()) -> Vec<Duration> {
    let (mut connection, is_over) =
        (secured::log_in(broker, "calm"), Arc::new(AtomicBool::new(false)));
    let ends = Arc::clone(&is_over);
    let producer = spawn::thread("calm", move || {
        let mut latencies = Vec::new();
        while !ends.load(Ordering::Relaxed) {
            let began = now();
            assert_eq!(
                connection.produce("calm", 0, batch_of([0; 100])).expect("a response").error_code,
                0
            );
            latencies.push(now() - began);
            sleep(Duration::from_millis(2));
        }
        latencies.sort_unstable();
        latencies
    });
    work();
    is_over.store(true, Ordering::Relaxed);
    producer.join().expect("the producer has failed")
}

/// Returns the rate of the greedy tenant by its quota, and how much slower the other one gets.
fn with_quota(broker: &BrokerProcess, time: Duration) -> Result<(f64, f64), Failure> {
    block_on(async {
        let admin = Client::builder(&broker.address().to_string())
            .login(ADMIN, PASSWORD)
            .build()
            .await?
            .admin();
        Ok::<_, Failure>(
            admin
                .alter_quotas(
                    &QuotaEntity::user("greedy"),
                    &[(QuotaKey::ProducerByteRate, Some(QUOTA_BYTES as f64))],
                )
                .await?,
        )
    })?;
    let (mut greedy, batch) =
        (secured::log_in(broker, "greedy"), batch_of(vec![0; QUOTA_BYTES / 100]));
    // It ignores the throttle time.
    let mut flood = |time| {
        let (began, mut count) = (now(), 0);
        while now() - began < time {
            assert_eq!(
                greedy.produce("greedy", 0, batch.clone()).expect("a response").error_code,
                0
            );
            count += 1;
            sleep((began + Duration::from_millis(count)).saturating_duration_since(now()));
        }
        count as f64 * batch.len() as f64 / (now() - began).as_secs_f64()
    };
    let before = beside(broker, || sleep(time));
    // A quota allows a burst of ten seconds.
    flood(Duration::from_secs(3));
    let mut rate = 0.0;
    let during = beside(broker, || rate = flood(time));
    let p99 = |latencies: &[Duration]| latencies[latencies.len() * 99 / 100].as_secs_f64();
    Ok((rate / QUOTA_BYTES as f64, p99(&during) / p99(&before)))
}

/// With PLAIN, the broker derives the key of each password.
fn plain_logins(broker: &BrokerProcess) {
    let request =
        SaslAuthenticateRequest { auth_bytes: Secret::new(format!("\0greedy\0{PASSWORD}")) };
    let mut connections: Vec<_> = (0..LOGINS).map(|_| broker.connect()).collect();
    for connection in &mut connections {
        connection
            .call(1, &SaslHandshakeRequest { mechanism: "PLAIN".to_owned() })
            .expect("a response");
    }
    let ids: Vec<_> =
        connections.iter_mut().map(|it| it.send(1, &request).expect("it is open")).collect();
    for (connection, id) in connections.iter_mut().zip(ids) {
        assert_eq!(
            connection.receive::<SaslAuthenticateRequest>(1, id).expect("a response").error_code,
            0
        );
    }
}

/// Both brokers get the smallest Produce requests in turn, one at a time. Returns the median of the ratios.
fn cost_of_acls(broker: &BrokerProcess, rounds: usize) -> Result<f64, Failure> {
    let acls = (0..ACLS).map(|number| {
        let user = if number % 10 == 0 {
            "User:calm".to_owned()
        } else {
            format!("User:user-{}", number / 10)
        };
        let pattern_type =
            if number % 4 == 0 { PatternType::Prefixed } else { PatternType::Literal };
        Acl {
            pattern_type,
            ..Acl::allow(&user, Operation::Write, Resource::topic(&format!("calm-{number}")))
        }
    });
    secured::create_acls(&mut secured::log_in(broker, ADMIN), acls);
    let open = BrokerProcess::temporary(&[DEFAULT_JOURNAL]);
    open.connect().create_topic("calm", 1, &[("retention.bytes", "1000000")])?;
    let request = produce_request("calm", 0, batch_of([0; 100]));
    let cost = |broker: &BrokerProcess, connection: &mut Connection| {
        let (before, began, mut count) = (broker.figures().cpu, now(), 0.0);
        while now() - began < Duration::from_secs(2) {
            let response =
                connection.call::<ProduceRequest>(PRODUCE_VERSION, &request).expect("a response");
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
            count += 1.0;
        }
        (broker.figures().cpu - before).as_secs_f64() / count
    };
    let (mut with, mut without) = (secured::log_in(broker, "calm"), open.connect());
    let mut ratios: Vec<_> =
        (0..rounds).map(|_| cost(broker, &mut with) / cost(&open, &mut without)).collect();
    ratios.sort_by(f64::total_cmp);
    println!("ratios of the rounds with and without ACLs: {ratios:.2?}");
    Ok(ratios[rounds / 2])
}
