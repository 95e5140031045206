//! The console and `varve consume` with a schema registry: real records, who sees a schema, and a hostile registry.
//!
//! `tests/suites/decoding` uses a real registry. With `--record`, it writes the fixture that these tests replay.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use varve_harness::batches::{batch_of, batch_of_all};
use varve_harness::clock::{now, wait_for};
use varve_harness::cluster::PATIENCE;
use varve_harness::http::{get, get_with};
use varve_harness::peers::run;
use varve_harness::process::{BrokerProcess, binary};
use varve_harness::secured::{self, ADMIN, PASSWORD};
use varve_harness::spawn;
use varve_protocol::acl::{Acl, Operation, Resource};

use super::certificates::{Authority, provider};

/// Serves requests until the process ends, and returns its URL. `respond` gets the path and the header
/// `Authorization`, and returns the status and the body. Without them, the request gets no response.
fn start_registry(
    authority: Option<&Authority>,
    respond: impl Fn(&str, &str) -> Option<(u16, Value)> + Send + 'static,
) -> String {
    let tls = authority.map(|authority| {
        authority.issue("registry", true);
        let (chain, key) = authority.pair("registry");
        let builder = rustls::ServerConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        Arc::new(builder.with_single_cert(chain, key).unwrap())
    });
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = format!("{scheme}://{}", listener.local_addr().unwrap());
    spawn::thread("registry", move || {
        for socket in listener.incoming().flatten() {
            let Some(tls) = &tls else {
                serve(socket, &respond);
                continue;
            };
            let connection = rustls::ServerConnection::new(Arc::clone(tls)).unwrap();
            serve(rustls::StreamOwned::new(connection, socket), &respond);
        }
    });
    url
}

fn serve(mut stream: impl Read + Write, respond: &impl Fn(&str, &str) -> Option<(u16, Value)>) {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let Some(path) = head.first().and_then(|line| line.split([' ', '?']).nth(1)) else { return };
    let login = head.iter().find_map(|line| line.strip_prefix("authorization: "));
    if let Some((status, body)) = respond(path, login.unwrap_or_default()) {
        let body = body.to_string();
        let head =
            format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {}", body.len());
        let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
    }
    let _ = stream.flush().and_then(|()| std::io::copy(&mut stream, &mut std::io::sink()));
}

fn fixture() -> Value {
    serde_json::from_str(include_str!("../../fixtures/serializers.json")).unwrap()
}

fn replay(path: &str) -> Option<(u16, Value)> {
    Some(fixture()["responses"].get(path).map_or((404, json!({})), |body| (200, body.clone())))
}

fn bytes_of(record: &Value, field: &str) -> Vec<u8> {
    STANDARD.decode(record["bytes"][field].as_str().unwrap()).unwrap()
}

fn framed(id: i32, payload: &[u8]) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes(), payload].concat()
}

/// Returns the exit code, the standard output and the standard error.
fn varve(broker: &BrokerProcess, arguments: &str, input: &str) -> (i32, String, String) {
    let mut command = Command::new(binary());
    command.env_clear().env("VARVE_BROKERS", broker.address().to_string());
    let output = run(command.args(arguments.split(' ')), input.as_bytes(), PATIENCE);
    let [printed, notes] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    (output.status.code().unwrap(), printed, notes)
}

/// A page does not wait long for the registry, so a busy machine may need several attempts.
fn wait_for_page(broker: &BrokerProcess, path: &str, headers: &str, text: &str) {
    let headers = format!("Host: localhost{headers}");
    let has_text = || get_with(broker.http(), path, &headers).1.contains(text).then_some(());
    wait_for(&format!("{text} on {path}"), PATIENCE, has_text);
}

#[test]
fn the_records_of_confluents_serializers_are_decoded_with_tls_and_a_login() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::create(folder.path());
    let url = start_registry(Some(&authority), |path, login| {
        let is_known = login == format!("Basic {}", STANDARD.encode("ann:secret"));
        if is_known { replay(path) } else { Some((401, json!({}))) }
    });
    let ca = authority.path("ca").display().to_string();
    let password = folder.path().join("password").display().to_string();
    std::fs::write(&password, "secret\n").unwrap();
    let broker = BrokerProcess::temporary(&[
        ("schema_registry.url", &format!("{url:?}")),
        ("schema_registry.user", "\"ann\""),
        ("schema_registry.password_file", &format!("{password:?}")),
        ("schema_registry.ca", &format!("{ca:?}")),
    ]);
    let login = format!("--schema-registry-user ann --schema-registry-password-file {password}");
    let options = format!("--schema-registry {url} --schema-registry-ca {ca} {login}");
    for record in fixture()["records"].as_array().unwrap() {
        let topic = record["topic"].as_str().unwrap();
        let [key, value] = ["key", "value"].map(|field| record["bytes"][field].as_str().unwrap());
        broker.connect().create_topic(topic, 1, &[]).unwrap();
        let produce = format!("produce {topic} -f %k{{base64}},%v{{base64}}\\n");
        assert_eq!(varve(&broker, &produce, &format!("{key},{value}\n")).0, 0);
        let (_, printed, notes) = varve(&broker, &format!("consume {topic} -n 1 {options}"), "");
        let printed: Value = serde_json::from_str(&printed).expect(&notes);
        assert_eq!([&printed["key"], &printed["value"]], [&record["key"], &record["value"]]);
        assert!(printed["value_schema_id"].is_u64());
    }
    // The bytes have none of these texts.
    for search in [
        "orders?search=PAID",
        "orders?search=-12.05",
        "parcels?search=SENT",
        "parcels?search=42&field=key",
    ] {
        wait_for_page(&broker, &format!("/ui/topics/{search}"), "", "/records/0/0");
    }
    assert!(get(broker.http(), "/ui/topics/orders?search=NEW").1.contains("No record matches"));
    let page = get(broker.http(), "/ui/topics/orders/records/0/0").1;
    assert!(page.contains("&lt;b&gt;fragile") && !page.contains("<b>fragile"), "{page}");

    let printed = varve(&broker, &format!("consume scans -n 1 -f %k%v {options}"), "").1;
    assert_eq!(printed, r#"{"text":"first"}{"change":-7}"#);
    assert!(varve(&broker, "consume orders -n 1", "").1.contains("value_base64"));
    for (options, code, text) in [
        ("-d".to_owned(), 1, "none is configured"),
        (format!("--schema-registry {url} --schema-registry-ca {ca}"), 1, "status 401"),
        (format!("--schema-registry {url} {login}"), 1, "certificate"),
        (format!("--schema-registry http://registry.invalid {login}"), 2, "without TLS"),
        ("--schema-registry https://ann:secret@localhost".to_owned(), 2, "without a user"),
    ] {
        let (found, printed, notes) = varve(&broker, &format!("consume orders -n 1 {options}"), "");
        assert!(found == code && printed.is_empty() && notes.contains(text), "{options}: {notes}");
    }

    // Each truncation is an error or a shorter value.
    let records = fixture()["records"].as_array().unwrap().clone();
    let values: Vec<_> = records.iter().map(|record| bytes_of(record, "value")).collect();
    let cut: Vec<_> =
        values.iter().flat_map(|value| (0..value.len()).map(|end| &value[..end])).collect();
    broker.connect().create_topic("cut", 1, &[]).unwrap();
    broker.connect().produce("cut", 0, batch_of_all(&cut)).unwrap();
    let (code, printed, notes) = varve(&broker, &format!("consume cut -o :end {options}"), "");
    assert_eq!((code, printed.lines().count()), (0, cut.len()), "{notes}");
    assert!(notes.contains("failed to decode the data with schema"), "{notes}");
}

#[test]
fn a_forged_id_does_not_show_the_schema_of_another_topic() {
    let folder = tempfile::tempdir().unwrap();
    let url = start_registry(None, |path, _| replay(path));
    let broker = secured::start(folder.path(), &[("schema_registry.url", &format!("{url:?}"))]);
    let mut admin = secured::log_in(&broker, ADMIN);
    admin.create_topic("own", 1, &[]).unwrap();
    admin.produce("own", 0, batch_of(bytes_of(&fixture()["records"][0], "value"))).unwrap();
    secured::set_password(&mut admin, "ann");
    let may_read = |topic| [Acl::allow("User:ann", Operation::Read, Resource::topic(topic))];
    secured::create_acls(&mut admin, may_read("own"));
    let [as_admin, as_ann] = [ADMIN, "ann"].map(|user| {
        format!("\r\nAuthorization: Basic {}", STANDARD.encode(format!("{user}:{PASSWORD}")))
    });
    // The schema is in the cache afterwards.
    wait_for_page(&broker, "/ui/topics/own", &as_admin, "PAID");
    for path in ["", "/records/0/0", "?search=PAID"] {
        let headers = format!("Host: localhost{as_ann}");
        let (_, page) = get_with(broker.http(), &format!("/ui/topics/own{path}"), &headers);
        assert!(
            page.contains("no topic that you may read") && !page.contains("customer"),
            "{page}"
        );
    }
    secured::create_acls(&mut admin, may_read("*"));
    wait_for_page(&broker, "/ui/topics/own", &as_ann, "customer");
    let permission = varve_protocol::acl::Permission::Deny;
    secured::create_acls(&mut admin, may_read("orders").map(|acl| Acl { permission, ..acl }));
    wait_for_page(&broker, "/ui/topics/own", &as_ann, "no topic that you may read");
}

#[test]
fn references_and_responses_are_limited() {
    let url = start_registry(None, |path, _| {
        let uses = |subject: &str, version: i32| json!({ "schema": "\"int\"", "references": [{ "name": "a", "subject": subject, "version": version }] });
        let body = match Vec::from_iter(path.split('/').skip(1))[..] {
            ["schemas", "ids", "1"] | ["subjects", "cycle", ..] => uses("cycle", 1),
            ["schemas", "ids", "2"] => uses("chain", 1),
            ["subjects", "chain", _, version] => uses("chain", version.parse::<i32>().unwrap() + 1),
            ["schemas", "ids", "3"] => json!({ "schema": " ".repeat(3 << 20) }),
            ["schemas", "ids", "4"] => uses("../a b", 1),
            ["subjects", "..%2Fa%20b", _, _] => json!({ "schema": "\"int\"" }),
            ["schemas", "ids", "5"] => uses("absent", 1),
            ["schemas", "ids", "7"] => return Some((302, json!({}))),
            _ => return Some((404, json!({}))),
        };
        Some((200, body))
    });
    let broker = BrokerProcess::temporary(&[]);
    broker.connect().create_topic("t", 1, &[]).unwrap();
    broker.connect().produce("t", 0, batch_of_all((1..=7).map(|id| framed(id, &[42])))).unwrap();
    let (code, printed, notes) =
        varve(&broker, &format!("consume t -o :end --schema-registry {url}"), "");
    let expected = [
        "a cycle",
        "100 references",
        "2 MiB",
        "lacks its reference",
        "has no schema 6",
        "status 302",
    ];
    assert!(notes.lines().zip(expected).all(|(line, text)| line.contains(text)), "{notes}");
    assert_eq!((code, notes.lines().count(), printed.lines().count()), (1, 6, 6), "{notes}");
    assert!(printed.contains(r#""value":21,"value_schema_id":4"#), "{printed}");
}

#[test]
fn a_page_neither_waits_for_a_slow_registry_nor_floods_a_fast_one() {
    for responds in [false, true] {
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&requests);
        let url = start_registry(None, move |_, _| {
            counter.fetch_add(1, Ordering::Relaxed);
            responds.then(|| (404, json!({})))
        });
        let broker = BrokerProcess::temporary(&[("schema_registry.url", &format!("{url:?}"))]);
        broker.connect().create_topic("t", 1, &[]).unwrap();
        broker
            .connect()
            .produce("t", 0, batch_of_all((1..=1_000).map(|id| framed(id, &[]))))
            .unwrap();
        let began = now();
        let (status, page) = get(broker.http(), "/ui/topics/t?search=absent");
        assert!(status == 200 && page.contains("the search sees only their bytes"), "{page}");
        // A download may take ten seconds.
        assert!(now() - began < Duration::from_secs(10));
        assert!(requests.load(Ordering::Relaxed) <= 64);
    }
}

/// Each record has a few bytes, and expands to 400,000 values.
#[test]
fn a_search_pauses_in_records_that_expand() {
    let nulls = json!({ "schema": r#"{"type":"array","items":"null"}"# });
    let url = start_registry(None, move |path, _| {
        Some(if path == "/schemas/ids/1" { (200, nulls.clone()) } else { (404, json!({})) })
    });
    let broker = BrokerProcess::temporary(&[("schema_registry.url", &format!("{url:?}"))]);
    broker.connect().create_topic("t", 1, &[]).unwrap();
    let cheap = std::iter::repeat_n(framed(1, &[0]), 3_000);
    let costly = std::iter::repeat_n(framed(1, &[0x80, 0xea, 0x30, 0]), 10_000);
    broker.connect().produce("t", 0, batch_of_all(cheap.chain(costly))).unwrap();
    wait_for_page(&broker, "/ui/topics/t/records/0/3000", "", "[null,null");
    let (status, page) = get(broker.http(), "/ui/topics/t?from=oldest&search=absent");
    assert!(status == 200 && page.contains("Search further"), "{page}");
}

/// A stack overflow would abort the broker.
#[test]
fn the_thread_of_the_console_has_room_for_the_deepest_records() {
    let url = start_registry(None, |path, _| {
        let avro = r#"{"type":"record","name":"R","fields":[{"name":"a","type":"R"}]}"#;
        let protobuf = "message M { optional M a = 1; }";
        Some(match path {
            "/schemas/ids/1" => (200, json!({ "schema": avro })),
            "/schemas/ids/2" => (200, json!({ "schema": protobuf, "schemaType": "PROTOBUF" })),
            _ => (404, json!({})),
        })
    });
    let broker = BrokerProcess::temporary(&[("schema_registry.url", &format!("{url:?}"))]);
    let nested = (0..63).rev().flat_map(|depth| [0x0a, 2 * depth]);
    let values = [framed(1, &[]), framed(2, &Vec::from_iter([0].into_iter().chain(nested)))];
    broker.connect().create_topic("t", 1, &[]).unwrap();
    broker.connect().produce("t", 0, batch_of_all(values)).unwrap();
    for path in ["/ui/topics/t", "/ui/topics/t/records/0/0"] {
        wait_for_page(&broker, path, "", "nested deeper");
    }
    wait_for_page(&broker, "/ui/topics/t", "", "Protobuf</span> {");
}

#[test]
fn json_schema_and_integer_keys_need_no_registry() {
    let broker = BrokerProcess::temporary(&[]);
    broker.connect().create_topic("t", 1, &[]).unwrap();
    let input = format!("000004d2,{}\n", STANDARD.encode(framed(21, br#"{"framed":2}"#)));
    assert_eq!(varve(&broker, "produce t -f %k{hex},%v{base64}\\n", &input).0, 0);
    let page = get(broker.http(), "/ui/topics/t").1;
    assert!(
        page.contains("int32</span> 1234") && page.contains("{&quot;framed&quot;:2}"),
        "{page}"
    );
    assert_eq!(varve(&broker, "consume t -n 1 -d -f %k%v", "").1, r#"1234{"framed":2}"#);
}
