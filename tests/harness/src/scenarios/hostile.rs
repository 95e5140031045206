//! Hostile requests of every API, before and after a login, beside an ordinary producer.
//!
//! The attacker may do everything with its own topics, groups and transactional IDs. It has no quota.

use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use varve_protocol::acl::{Acl, Operation, PatternType, Resource, ResourceType};
use varve_protocol::vocabulary::TopicId;
use varve_protocol::wire::ApiKey;

use crate::batches::batch_of;
use crate::clock::{now, sleep};
use crate::connection::Connection;
use crate::generated::{NAMES, Values};
use crate::secured::{self, ADMIN, PASSWORD};
use crate::spawn;

const ATTACKERS: u64 = 4;
/// The attacker abandons a request that waits longer.
const PATIENCE: Duration = Duration::from_millis(100);
const BUDGETS_MIB: [(&str, u64); 6] = [
    ("memory.request_bytes_max", 64),
    ("memory.response_bytes_max", 32),
    ("memory.shard_queue_bytes_max", 16),
    ("memory.fetch_session_bytes_max", 8),
    ("memory.group_bytes_max", 16),
    ("memory.transaction_bytes_max", 8),
];
/// What a broker may use beyond its budgets.
const UNCOUNTED_MIB: u64 = 256;

/// What the requests have done to the broker.
#[derive(Debug, Default)]
pub struct Harm {
    pub requests: u64,
    pub requests_before_login: u64,
    pub responses: u64,
    pub acknowledgements: u64,
    pub slowest_acknowledgement: Duration,
    /// Sampled with each acknowledgement.
    pub memory_peak_mib: u64,
    pub memory_max_mib: u64,
}

impl Harm {
    pub fn is_bounded(&self) -> bool {
        self.slowest_acknowledgement < Duration::from_secs(1)
            && self.memory_peak_mib <= self.memory_max_mib
    }
}

/// # Panics
/// If the broker panics, or rejects a record of the producer.
pub fn run(folder: &Path, requests: u64, seed: u64) -> Harm {
    let budgets = BUDGETS_MIB.map(|(key, mib)| (key, format!("\"{mib}MiB\"")));
    let further = [("limits.request_bytes_max", "\"8MiB\""), ("limits.partitions_max", "2000")];
    let mut broker = secured::start(
        folder,
        &budgets.iter().map(|(key, value)| (*key, &**value)).chain(further).collect::<Vec<_>>(),
    );
    let mut admin = secured::log_in(&broker, ADMIN);
    secured::set_password(&mut admin, "attacker");
    let own = |kind| Acl {
        pattern_type: PatternType::Prefixed,
        ..Acl::allow("User:attacker", Operation::All, Resource { kind, name: NAMES[0] })
    };
    secured::create_acls(
        &mut admin,
        [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId].map(own),
    );
    let topic_ids = NAMES.map(|name| {
        admin
            .create_topic(name, 1, &[])
            .and_then(|()| admin.topic_metadata(name))
            .expect("it is created")
            .topic_id
    });
    let address = broker.address();
    let attack = |number| {
        spawn::thread("attacker", move || {
            attack(
                address,
                topic_ids,
                requests.div_ceil(ATTACKERS),
                seed.wrapping_add(number << 32),
            )
        })
    };
    let attackers: Vec<_> = (0..ATTACKERS).map(attack).collect();
    let memory_max_mib = BUDGETS_MIB.iter().map(|(_, mib)| mib).sum::<u64>() + UNCOUNTED_MIB;
    let mut harm = Harm { memory_max_mib, ..Harm::default() };
    while attackers.iter().any(|attacker| !attacker.is_finished()) {
        let began = now();
        let response = admin.produce(NAMES[1], 0, batch_of("record")).expect("a response");
        assert_eq!((response.error_code, response.base_offset), (0, harm.acknowledgements as i64));
        harm.acknowledgements += 1;
        harm.slowest_acknowledgement = harm.slowest_acknowledgement.max(now() - began);
        harm.memory_peak_mib = harm.memory_peak_mib.max(broker.figures().anonymous_bytes >> 20);
        sleep(Duration::from_millis(10));
    }
    for part in
        attackers.into_iter().map(|attacker| attacker.join().expect("an attacker has failed"))
    {
        harm.requests += part.requests;
        harm.requests_before_login += part.requests_before_login;
        harm.responses += part.responses;
    }
    broker.assert_running();
    let log = std::fs::read_to_string(folder.join("broker.log")).expect("it is text");
    let bad = log.lines().find(|line| {
        line.contains("panicked") || line.contains(r#""level":"ERROR""#) || line.contains('\x1b')
    });
    assert_eq!(bad, None);
    harm
}

fn attack(address: SocketAddr, topic_ids: [TopicId; 2], requests: u64, seed: u64) -> Harm {
    let (mut random, mut harm, mut session) = (StdRng::seed_from_u64(seed), Harm::default(), None);
    let connect = || Connection::open(address).expect("the broker accepts connections");
    while harm.requests < requests {
        let is_stranger = random.random_ratio(1, 10);
        let Some(frame) = hostile_frame(&mut random, topic_ids, is_stranger) else { continue };
        let mut connection = match session.take_if(|_| !is_stranger) {
            Some(connection) => connection,
            None if is_stranger => stranger(connect(), &mut random),
            None => {
                let mut connection = connect();
                connection.log_in("attacker", PASSWORD).expect("the user exists");
                connection
            }
        };
        connection
            .stream()
            .set_read_timeout(Some(if is_stranger { PATIENCE / 20 } else { PATIENCE }))
            .expect("it is not zero");
        harm.requests += 1;
        harm.requests_before_login += u64::from(is_stranger);
        match connection.stream().write_all(&frame).and_then(|()| connection.receive_frame()) {
            Ok(_) => {
                harm.responses += 1;
                session = session.or((!is_stranger).then_some(connection));
            }
            Err(error) => assert_ne!(error.kind(), ErrorKind::InvalidData),
        }
    }
    harm
}

/// Half of the strangers are in the middle of a login.
fn stranger(mut connection: Connection, random: &mut StdRng) -> Connection {
    if let Some(mechanism) = ["PLAIN", "SCRAM-SHA-256"].get(random.random_range(..4_usize)) {
        let request =
            varve_protocol::messages::SaslHandshakeRequest { mechanism: (*mechanism).to_owned() };
        connection.call(random.random_range(0..=1), &request).expect("a response");
    }
    connection
}

/// `None` if the version cannot express the values.
fn hostile_frame(
    random: &mut StdRng,
    topic_ids: [TopicId; 2],
    is_stranger: bool,
) -> Option<Vec<u8>> {
    let of_login = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
    let apis = if is_stranger && random.random() { &of_login } else { ApiKey::ALL };
    let api = apis[random.random_range(..apis.len())];
    let version = random.random_range(api.codec_versions()).min(api.announced().max_version);
    let bytes_max = match random.random_range(..1_000_u32) {
        0 => 6 << 20,
        1..20 => 200 << 10,
        _ => 1 << 10,
    };
    let values = Values::new(api, topic_ids, usize::from(random.random_ratio(1, 8)));
    let mut frame =
        values.hostile(StdRng::from_rng(random), bytes_max).frame(version).ok()?.to_vec();
    if random.random_ratio(1, if is_stranger { 2 } else { 50 }) {
        // Becomes a huge length if it hits one, in the old and in the compact form.
        let position = random.random_range(..frame.len() - 4);
        frame[position..position + 4].copy_from_slice(
            [&[0x7f, 0xff, 0xff, 0xff], &[0xff, 0xff, 0xff, 0x7f]][random.random_range(..2_usize)],
        );
    }
    Some(frame)
}
