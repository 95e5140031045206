//! Quotas of a real broker. `just tenants` measures how exact they are.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::time::Duration;

use varve_client::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_harness::batches::batch_of;
use varve_harness::clock;
use varve_harness::connection::{
    FETCH_VERSION, PRODUCE_VERSION, create_topic_request, fetch_request, produce_request,
};
use varve_protocol::acl::{Operation, Resource, ResourceType};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::{
    ApiVersionsRequest, EndTxnRequest, InitProducerIdRequest, InitProducerIdResponse,
    MetadataRequest, ProduceRequest,
};
use varve_protocol::wire::{RequestHeader, encode_request};

use super::limits::when_loaded;
use super::tenant::Tenant;

fn set(tenant: &Tenant, entity: &QuotaEntity, key: QuotaKey, value: Option<f64>) {
    tenant.administer(async |admin| admin.alter_quotas(entity, &[(key, value)]).await).unwrap();
}

/// KAFKA-13341, KAFKA-9980, KAFKA-3586.
#[test]
fn a_default_applies_to_a_null_client_id_until_it_is_deleted() {
    let (tenant, key) = (Tenant::start(&[]), QuotaKey::ProducerByteRate);
    let default = QuotaEntity { client_id: EntityName::Default, ..QuotaEntity::default() };
    let throttle_time_ms = || {
        let header = RequestHeader {
            api_key: 0,
            api_version: PRODUCE_VERSION,
            correlation_id: 1,
            client_id: None,
        };
        let frame =
            encode_request(&header, &produce_request("open", 0, batch_of(vec![0; 100_000])))
                .unwrap();
        let mut ann = tenant.ann();
        ann.stream().write_all(&frame.to_bytes().unwrap()).unwrap();
        ann.receive::<ProduceRequest>(PRODUCE_VERSION, 1).unwrap().throttle_time_ms
    };
    set(&tenant, &default, key, Some(1_000.0));
    assert!((85_000..95_000).contains(&throttle_time_ms()));
    set(&tenant, &default, key, None);
    assert_eq!(throttle_time_ms(), 0);
}

/// KAFKA-9677.
#[test]
fn a_consumer_with_a_tiny_quota_makes_progress() {
    let mut tenant = Tenant::start(&[]);
    (0..100).for_each(|_| drop(tenant.admin.produce("open", 0, batch_of(vec![0; 5_000]))));
    set(&tenant, &QuotaEntity::user("ann"), QuotaKey::ConsumerByteRate, Some(100.0));
    let response = tenant.ann().call(FETCH_VERSION, &fetch_request("open", &[(0, 0)], 0)).unwrap();
    let bytes = response.responses[0].partitions[0].records.to_bytes().unwrap().len();
    assert!((5_000..6_000).contains(&bytes) && response.throttle_time_ms > 0, "{bytes} bytes");
}

#[test]
fn mutations_request_time_and_connections_have_quotas() {
    let (mut tenant, ann) = (Tenant::start(&[]), QuotaEntity::user("ann"));
    tenant.allow(Operation::Create, Resource::CLUSTER);
    set(&tenant, &ann, QuotaKey::ControllerMutationRate, Some(0.1));
    let create = |name| {
        tenant.ann().call(7, &create_topic_request(name, 20, 1)).unwrap().topics[0].error_code
    };
    assert_eq!([create("a"), create("b")], [0, 89]);

    set(&tenant, &ann, QuotaKey::RequestPercentage, Some(0.000_1));
    let mut connection = tenant.ann();
    assert!(
        (0..100).any(|_| connection
            .call(12, &MetadataRequest::default())
            .unwrap()
            .throttle_time_ms
            > 0)
    );

    let address =
        QuotaEntity { ip: EntityName::Named("127.0.0.1".into()), ..QuotaEntity::default() };
    set(&tenant, &address, QuotaKey::ConnectionCreationRate, Some(1.0));
    let mut connections: Vec<_> = (0..30).map(|_| tenant.broker.connect()).collect();
    let served = connections
        .iter_mut()
        .filter_map(|it| it.call(0, &ApiVersionsRequest::default()).ok())
        .count();
    assert!((10..20).contains(&served), "{served}");
}

/// Regression: the consumers of a user were not read while its producers were throttled.
#[test]
fn a_new_connection_waits_only_for_the_quota_that_counts_its_request() {
    let tenant = Tenant::start(&[]);
    set(&tenant, &QuotaEntity::user("ann"), QuotaKey::ProducerByteRate, Some(100.0));
    let produce = |size| produce_request("open", 0, batch_of(vec![0; size]));
    assert!(
        tenant.ann().call(PRODUCE_VERSION, &produce(100_000)).unwrap().throttle_time_ms > 900_000
    );
    let mut throttled = tenant.ann();
    throttled.send(PRODUCE_VERSION, &produce(1)).unwrap();
    // It waits for a second record, which the new connection must not append.
    let fetched =
        tenant.ann().call(FETCH_VERSION, &fetch_request("open", &[(0, 1)], 1_000)).unwrap();
    assert_eq!(fetched.responses[0].partitions[0].high_watermark, 1);
}

/// Regression: each connection could send one request above the quota, and all waiting connections
/// passed together.
#[test]
fn connections_that_wait_for_a_quota_pass_one_at_a_time() {
    let tenant = Tenant::start(&[]);
    set(&tenant, &QuotaEntity::user("ann"), QuotaKey::ProducerByteRate, Some(1_000.0));
    let produce = |size| produce_request("open", 0, batch_of(vec![0; size]));
    let mut connections: Vec<_> = (0..5).map(|_| tenant.ann()).collect();
    for connection in &mut connections[1..] {
        connection.call(PRODUCE_VERSION, &produce(1)).unwrap();
    }
    // The others must wait for a second.
    tenant.ann().call(PRODUCE_VERSION, &produce(20_500)).unwrap();
    for connection in &mut connections {
        connection.send(PRODUCE_VERSION, &produce(50_000)).unwrap();
    }
    let log_end_after = |offset, wait_ms| {
        let fetch = fetch_request("open", &[(0, offset)], wait_ms);
        tenant.ann().call(FETCH_VERSION, &fetch).unwrap().responses[0].partitions[0].high_watermark
    };
    assert_eq!(log_end_after(5, 10_000), 6);
    assert_eq!(log_end_after(6, 1_000), 6);
}

#[test]
fn a_request_that_never_arrives_uses_no_quota() {
    let tenant = Tenant::start(&[]);
    set(&tenant, &QuotaEntity::user("ann"), QuotaKey::ProducerByteRate, Some(1_000.0));
    let mut abandoned = tenant.ann();
    // The size and the first bytes of a Produce request.
    abandoned.stream().write_all(&[0, 0x10, 0, 0]).unwrap();
    abandoned.stream().write_all(&[0; 1_500]).unwrap();
    abandoned.stream().shutdown(Shutdown::Write).unwrap();
    assert_eq!(abandoned.stream().read(&mut [0]).unwrap(), 0);
    let produce = produce_request("open", 0, batch_of("record"));
    assert_eq!(tenant.ann().call(PRODUCE_VERSION, &produce).unwrap().throttle_time_ms, 0);
}

/// A tenant whose user is a quarter of an hour above its produce quota, with one record in the log.
fn far_above_the_quota() -> Tenant {
    let tenant = Tenant::start(&[]);
    set(&tenant, &QuotaEntity::user("ann"), QuotaKey::ProducerByteRate, Some(100.0));
    let produce = produce_request("open", 0, batch_of(vec![0; 100_000]));
    tenant.ann().call(PRODUCE_VERSION, &produce).unwrap();
    tenant
}

fn log_end(tenant: &Tenant) -> i64 {
    let fetched = tenant.ann().call(FETCH_VERSION, &fetch_request("open", &[(0, 0)], 0)).unwrap();
    fetched.responses[0].partitions[0].high_watermark
}

/// Regression: requests waited beyond their timeout. Clients sent them again, and all were written.
#[test]
fn a_request_that_cannot_wait_for_its_quota_is_rejected_in_time() {
    let tenant = far_above_the_quota();
    let produce = ProduceRequest { timeout_ms: 2_000, ..produce_request("open", 0, batch_of("a")) };
    let response = tenant.ann().call(PRODUCE_VERSION, &produce).unwrap();
    let code = response.responses[0].partition_responses[0].error_code;
    assert_eq!(code, ErrorCode::RequestTimedOut.code());
    assert_eq!(log_end(&tenant), 1);
}

#[test]
fn an_abandoned_request_is_written_only_without_acknowledgements() {
    for (acks, expected) in [(1, 1), (0, 2)] {
        let tenant = Tenant::start(&[]);
        set(&tenant, &QuotaEntity::user("ann"), QuotaKey::ProducerByteRate, Some(1_000.0));
        let produce = |size| produce_request("open", 0, batch_of(vec![0; size]));
        let mut abandoned = tenant.ann();
        // The next request must wait for three seconds.
        tenant.ann().call(PRODUCE_VERSION, &produce(23_000)).unwrap();
        abandoned.send(PRODUCE_VERSION, &ProduceRequest { acks, ..produce(1) }).unwrap();
        abandoned.stream().shutdown(Shutdown::Write).unwrap();
        abandoned.stream().read_to_end(&mut Vec::new()).unwrap();
        let fetch = fetch_request("open", &[(0, 1)], 1_000);
        tenant.ann().call(FETCH_VERSION, &fetch).unwrap();
        assert_eq!(log_end(&tenant), expected);
    }
}

/// Regression: consumers timed out while their fetches waited for the quota.
#[test]
fn a_fetch_that_cannot_wait_for_its_quota_gets_no_records() {
    let tenant = far_above_the_quota();
    set(&tenant, &QuotaEntity::user("ann"), QuotaKey::ConsumerByteRate, Some(100.0));
    assert_eq!(log_end(&tenant), 1);
    let response = tenant.ann().call(FETCH_VERSION, &fetch_request("open", &[(0, 0)], 0)).unwrap();
    assert!(response.responses.is_empty());
    assert_eq!((response.error_code, response.throttle_time_ms), (0, 10_000));
}

/// Regression: no EndTxn waited for the write rate, although each one stores the transactional ID.
#[test]
fn aborts_without_a_transaction_wait_for_the_write_rate() {
    let mut tenant = Tenant::start(&[]);
    tenant.allow(Operation::Write, Resource { kind: ResourceType::TransactionalId, name: "*" });
    set(&tenant, &QuotaEntity::user("ann"), QuotaKey::ProducerByteRate, Some(1.0));
    let id = "x".repeat(32_000);
    let init = InitProducerIdRequest {
        transactional_id: Some(id.clone()),
        transaction_timeout_ms: 1_000,
        ..Default::default()
    };
    let mut ann = tenant.ann();
    assert_eq!(when_loaded(&mut ann, 1, |ann| ann.call(4, &init).unwrap().error_code), 0);
    let InitProducerIdResponse { producer_id, producer_epoch, .. } = ann.call(4, &init).unwrap();
    let mut abort =
        EndTxnRequest { transactional_id: id, producer_id, producer_epoch, committed: false };

    // The lowest rate allows 4 MiB at once, and needs 2 s for the rest.
    let began = clock::now();
    for _ in 0..200 {
        let response = ann.call(5, &abort).unwrap();
        assert_eq!(response.error_code, 0);
        abort.producer_epoch = response.producer_epoch;
    }
    let took = clock::now() - began;
    assert!(took >= Duration::from_secs(2), "{took:?}");
}
