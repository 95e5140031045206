//! What the broker enforces for the console, whatever its pages offer. `tests/suites/console` uses the
//! pages in a browser.

use base64::Engine as _;
use varve_client::{Client, ProducerRecord};
use varve_harness::batches::batch_of;
use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::http::{get, get_with, post};
use varve_harness::process::BrokerProcess;
use varve_harness::secured::{self, ADMIN, PASSWORD};
use varve_protocol::acl::{Acl, Operation, Resource};

use crate::transports::block_on;

const OWN_PAGE: &str = "Host: localhost\r\nOrigin: http://localhost";
/// Every request that changes a topic or a group.
const CHANGES: [(&str, &str); 7] = [
    ("/ui/topics", "name=new"),
    ("/ui/topics/t", "value=x"),
    ("/ui/topics/t/records/0/0", ""),
    ("/ui/topics/t/settings", "name=segment.ms&value=100000"),
    ("/ui/group/reset", "name=g&topic=t&offsets=0:0&confirm=g"),
    ("/ui/topics/t/empty", "confirm=t"),
    ("/ui/topics/t/delete", "confirm=t"),
];
const SECURITY_CHANGES: [(&str, &str); 3] = [
    ("/ui/security/user", "user=eve&password=x"),
    ("/ui/security/role", "role=administrators&user=ann"),
    (
        "/ui/security/acl",
        "principal=User:ann&host=*&permission=Allow&operation=All&resource_type=Cluster&pattern_type=Literal",
    ),
];

fn with_record(broker: BrokerProcess) -> BrokerProcess {
    broker.connect().create_topic("t", 1, &[]).unwrap();
    broker.connect().produce("t", 0, batch_of("secret")).unwrap();
    broker
}

#[test]
fn a_change_needs_a_page_of_the_console_and_a_destructive_one_the_name() {
    let broker = with_record(BrokerProcess::temporary(&[]));
    for (path, form) in CHANGES {
        for foreign in [
            "Origin: http://evil.example",
            "Origin: null",
            "Origin: http://localhost\r\nSec-Fetch-Site: same-site",
            "X: y",
        ] {
            assert_eq!(
                post(broker.http(), path, &format!("Host: localhost\r\n{foreign}"), form).0,
                403,
                "{path} {foreign}"
            );
        }
        assert_eq!(
            post(broker.http(), path, "Host: evil.example\r\nOrigin: http://evil.example", form).0,
            421
        );
        if let Some((rest, _)) = form.split_once("confirm=") {
            assert_eq!(post(broker.http(), path, OWN_PAGE, rest).0, 400, "{path}");
        }
        assert_eq!(post(broker.http(), path, OWN_PAGE, form).0, 303, "{path}");
    }
}

#[test]
fn a_destructive_form_names_the_cluster_and_what_would_go() {
    let broker = with_record(BrokerProcess::temporary(&[]));
    let reset = "name=g&topic=t&offsets=0:0&confirm=g";
    assert_eq!(post(broker.http(), "/ui/group/reset", OWN_PAGE, reset).0, 303);
    assert!(get(broker.http(), "/ui/topics/t/settings").1.contains("data-impact"));
    for (path, part) in [
        ("impact?action=/ui/topics/t/delete", "Group g has not read 1 record (about "),
        ("impact?action=/ui/topics/t/settings&name=retention.ms&value=1s", "t loses 1 record"),
        ("impact?action=/ui/topics/t/settings&name=cleanup.policy&value=compact", "be undone"),
        ("group/reset?name=g&topic=t&to=end", "Group g skips 1 record"),
    ] {
        let (_, page) = get(broker.http(), &format!("/ui/{path}"));
        assert!(page.contains("<strong>Cluster ") && page.contains(part), "{path}: {page}");
    }
}

#[test]
fn the_order_of_a_table_covers_all_its_pages() {
    let broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    for number in 0..=100 {
        connection.create_topic(&format!("t{number:03}"), 1 + number / 100, &[]).unwrap();
    }
    let (_, page) = get(broker.http(), "/ui/topics?sort=-Partitions");
    assert!(page.find(">t100<").unwrap() < page.find(">t000<").unwrap(), "{page}");
    assert!(page.contains("?sort=-Partitions&amp;page=1") && !page.contains(">t099<"), "{page}");
    assert!(get(broker.http(), "/ui/topics?sort=-Partitions&page=1").1.contains(">t099<"));
}

#[test]
fn a_download_is_limited() {
    let broker = with_record(BrokerProcess::temporary(&[]));
    broker.connect().produce("t", 0, batch_of("x".repeat(1_000_000))).unwrap();
    assert_eq!(get(broker.http(), "/ui/topics/t/records/0/0/value"), (200, "secret".to_owned()));
    for (place, count, status) in
        [("0:0", 50, 200), ("0:0", 51, 400), ("0:1", 13, 400), ("0", 1, 400)]
    {
        let path = format!("/ui/topics/t/download?records={}", vec![place; count].join(","));
        assert_eq!(get(broker.http(), &path).0, status, "{count} times {place}");
    }
}

#[test]
fn a_transaction_is_listed_while_it_is_open() {
    let broker = with_record(BrokerProcess::temporary(&[]));
    block_on(async {
        let client = Client::connect(&broker.address().to_string()).await.unwrap();
        let producer = client.producer().transactional_id("<writer>").build().await.unwrap();
        let transaction = producer.begin().await.unwrap();
        transaction.send(ProducerRecord::new("t", "open")).await.unwrap();
        let page = || get(broker.http(), "/ui/transactions").1;
        let open = page();
        assert!(open.contains("&lt;writer&gt;") && open.contains(">t/0<"), "{open}");
        transaction.commit().await.unwrap();
        wait_for("the end", PATIENCE, || page().contains("No open transactions").then_some(()));
    });
}

#[test]
fn a_read_only_console_changes_nothing() {
    let broker = with_record(BrokerProcess::temporary(&[("http.console", "\"read-only\"")]));
    for (path, form) in CHANGES.into_iter().chain(SECURITY_CHANGES) {
        assert_eq!(post(broker.http(), path, OWN_PAGE, form).0, 403, "{path}");
    }
    assert!(get(broker.http(), "/ui/topics/t").1.contains("secret"));
    assert_eq!(get(broker.http(), "/ui/topics/unknown").0, 404);
    assert!(!get(broker.http(), "/ui/topics").1.contains("unknown"));
}

#[test]
fn an_open_port_for_metrics_does_not_open_the_console() {
    let open = [("http.bind", "\"0.0.0.0:0\""), ("security.allow_insecure_http", "true")];
    for (mode, status) in [("\"auto\"", 401), ("\"on\"", 200), ("\"off\"", 404)] {
        let broker = BrokerProcess::temporary(&[open[0], open[1], ("http.console", mode)]);
        assert_eq!(
            get(([127, 0, 0, 1], broker.http().port()).into(), "/ui/topics").0,
            status,
            "{mode}"
        );
    }
}

#[test]
fn a_user_has_the_rights_of_its_acls() {
    let folder = tempfile::tempdir().unwrap();
    let broker = secured::start(folder.path(), &[]);
    let mut admin = secured::log_in(&broker, ADMIN);
    ["t", "hidden"].iter().for_each(|name| admin.create_topic(name, 1, &[]).unwrap());
    admin.produce("t", 0, batch_of("secret")).unwrap();
    secured::set_password(&mut admin, "ann");
    // No listener admits anonymous clients, so the second one must not open the console.
    let acls = [("User:ann", Operation::Describe), ("User:ANONYMOUS", Operation::All)];
    secured::create_acls(
        &mut admin,
        acls.map(|(user, it)| Acl::allow(user, it, Resource::topic("t"))),
    );
    let basic = base64::engine::general_purpose::STANDARD.encode(format!("ann:{PASSWORD}"));
    let ann = format!("{OWN_PAGE}\r\nAuthorization: Basic {basic}");
    for (path, form) in CHANGES.into_iter().chain(SECURITY_CHANGES) {
        assert_eq!(post(broker.http(), path, OWN_PAGE, form).0, 401, "{path}");
        assert_eq!(post(broker.http(), path, &ann, form).0, 403, "{path}");
    }
    let pages = [
        ("", 200),
        ("/topics", 200),
        ("/topics/t", 200),
        ("/impact?action=/ui/topics/t/delete", 200),
        ("/topics/t/live", 403),
        ("/topics/t/records/0/0", 403),
        ("/topics/t/records/0/0/value", 403),
        ("/topics/t/download?records=0:0", 403),
        ("/brokers", 403),
        ("/moves", 403),
        ("/backups", 403),
        ("/mirrors", 403),
        ("/quotas", 403),
        ("/transactions", 200),
        ("/security", 403),
        ("/group?name=g", 403),
    ];
    for (path, expected) in pages {
        let (status, page) = get_with(broker.http(), &format!("/ui{path}"), &ann);
        assert!(
            status == expected && !page.contains("secret") && !page.contains("/hidden"),
            "{path}: {page}"
        );
        assert_eq!(get(broker.http(), &format!("/ui{path}")).0, 401);
    }
}
