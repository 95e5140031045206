//! Tokens, and the sources of their keys. `tests/suites/logins` uses real providers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;
use varve_client::{ClientBuilder, ConnectError, Token};
use varve_harness::clock::wall_ms;
use varve_harness::cluster::PATIENCE;
use varve_harness::process::BrokerProcess;
use varve_harness::runtime::block_on;
use varve_harness::{secured, spawn};
use varve_protocol::acl::{Acl, Operation, Resource};

use super::certificates::{Authority, provider};
use super::tenant::Tenant;

fn key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap()
}

fn token(user: &str, role: &str) -> String {
    let claims = json!({"iss": "issuer", "aud": "varve", "exp": wall_ms() / 1_000 + 600, "name": user, "realm": {"roles": [role]}});
    sign(claims)
}

fn public_key() -> serde_json::Value {
    json!({"kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key().public_key())})
}

fn sign(claims: serde_json::Value) -> String {
    let signed = [json!({"alg": "EdDSA"}), claims]
        .map(|it| URL_SAFE_NO_PAD.encode(it.to_string()))
        .join(".");
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key().sign(signed.as_bytes())))
}

/// Responds to every request with the keys and a token, until the process ends. Returns its URL.
fn start_provider(authority: &Authority) -> String {
    authority.issue("provider", true);
    let (chain, private) = authority.pair("provider");
    let config = Arc::new(
        rustls::ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, private)
            .unwrap(),
    );
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}/", listener.local_addr().unwrap());
    let keys = [public_key()];
    let body = json!({"keys": keys, "access_token": token("app", "readers"), "expires_in": 600})
        .to_string();
    spawn::thread("provider", move || {
        for socket in listener.incoming().flatten() {
            let mut stream = rustls::StreamOwned::new(
                rustls::ServerConnection::new(Arc::clone(&config)).unwrap(),
                socket,
            );
            let _ = BufReader::new(&mut stream).read_line(&mut String::new());
            let _ =
                write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _ = stream.flush().and_then(|()| std::io::copy(&mut stream, &mut std::io::sink()));
        }
    });
    url
}

/// The topics that the client sees.
fn topics(builder: ClientBuilder) -> Result<Vec<String>, ConnectError> {
    block_on(async {
        Ok(builder
            .build()
            .await?
            .admin()
            .list_topics()
            .await
            .unwrap()
            .into_iter()
            .map(|it| it.name)
            .collect())
    })
}

/// Pulsar CVE-2026-105869, CVE-2022-33684; Kafka CVE-2026-33558.
#[test]
fn roles_come_only_from_tokens_whose_keys_came_over_verified_tls() {
    let [trusted, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (authority, stranger) =
        (Authority::create(trusted.path()), Authority::create(other.path()));
    let url = start_provider(&authority);
    let mut tenant = Tenant::start(&[
        ("listeners.kafka.auth", r#"["password", "oidc"]"#),
        ("log.filter", "\"trace\""),
        ("security.oidc.issuer", "\"issuer\""),
        ("security.oidc.audience", "\"varve\""),
        ("security.oidc.jwks_url", &format!("{url:?}")),
        ("security.oidc.ca", &format!("{:?}", authority.path("ca"))),
        ("security.oidc.user_claim", "\"name\""),
        ("security.super_users", r#"["User:ann"]"#),
        ("security.oidc.roles_claim", "\"realm.roles\""),
    ]);
    secured::create_acls(
        &mut tenant.admin,
        [Acl::allow("Group:readers", Operation::Read, Resource::topic("closed"))],
    );
    let builder = tenant.builder();
    let with = |token: String| {
        builder
            .clone()
            .tokens_from(move || std::future::ready(Ok::<_, String>(Token::new(&token, PATIENCE))))
    };
    assert_eq!(topics(with(token("app", "readers"))).unwrap(), ["closed"]);
    assert!(
        topics(
            with(token("app", "administrators"))
                .property("sasl.oauthbearer.extensions", "groups=readers")
        )
        .unwrap()
        .is_empty()
    );
    for invalid in
        [token("admin", "readers"), token("ann", "readers"), token("app", "readers") + "A"]
    {
        assert!(matches!(topics(with(invalid)), Err(ConnectError::Authentication { .. })));
    }
    let fetching = |authority: &Authority| {
        let properties =
            [("token.endpoint.url", &*url), ("client.id", "app"), ("client.secret", "secret")];
        let builder = properties.iter().fold(builder.clone(), |it, (name, value)| {
            it.property(&format!("sasl.oauthbearer.{name}"), value)
        });
        topics(builder.property("https.ca.location", authority.path("ca").to_str().unwrap()))
    };
    assert!(
        fetching(&authority).is_ok()
            && matches!(fetching(&stranger), Err(ConnectError::Token { .. }))
    );
    assert!(!tenant.read("broker.log").contains(&token("app", "")[..30]));

    tenant.broker.kill();
    tenant.broker.set("security.oidc.ca", &format!("{:?}", stranger.path("ca")));
    tenant.broker.restart();
    assert!(matches!(fetching(&authority), Err(ConnectError::Authentication { .. })));
}

/// Whether a token with this `client_id` and without `aud` logs in.
fn logs_in(tenant: &Tenant, client_id: &str) -> bool {
    let expiry = wall_ms() / 1_000 + 600;
    let token = sign(json!({"iss": "issuer", "client_id": client_id, "exp": expiry, "sub": "app"}));
    let supply = move || std::future::ready(Ok::<_, String>(Token::new(&token, PATIENCE)));
    topics(tenant.builder().tokens_from(supply)).is_ok()
}

const WITHOUT_AUD: [(&str, &str); 4] = [
    ("listeners.kafka.auth", r#"["password", "oidc"]"#),
    ("security.oidc.issuer", r#""issuer""#),
    ("security.oidc.audience", r#"["billing", "shipping"]"#),
    ("security.oidc.audience_claim", r#""client_id""#),
];

#[test]
fn keys_come_from_a_file_and_another_claim_has_the_audience() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), json!({"keys": [public_key()]}).to_string()).unwrap();
    let url = format!("\"file://{}\"", file.path().display());
    let mut settings = WITHOUT_AUD.to_vec();
    settings.push(("security.oidc.jwks_url", url.as_str()));
    let tenant = Tenant::start(&settings);
    assert!(logs_in(&tenant, "billing") && logs_in(&tenant, "shipping"));
    assert!(!logs_in(&tenant, "stranger"));
}

#[test]
fn keys_come_over_plain_http_only_if_that_is_allowed() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    // This address leads to the local machine, but is no loopback address.
    let url = format!("\"http://0.0.0.0:{}/\"", listener.local_addr().unwrap().port());
    let body = json!({"keys": [public_key()]}).to_string();
    spawn::thread("provider", move || {
        for mut socket in listener.incoming().flatten() {
            let _ = BufReader::new(&mut socket).read_line(&mut String::new());
            let _ =
                write!(socket, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _ = std::io::copy(&mut socket, &mut std::io::sink());
        }
    });
    let mut settings = WITHOUT_AUD.to_vec();
    settings.push(("security.oidc.jwks_url", url.as_str()));
    let folder = tempfile::tempdir().unwrap();
    let log = BrokerProcess::begin(folder.path(), &settings).wait_rejected();
    assert!(log.contains("security.oidc.allow_insecure_http"), "{log}");
    settings.push(("security.oidc.allow_insecure_http", "true"));
    assert!(logs_in(&Tenant::start(&settings), "billing"));
}

/// Kafka CVE-2026-110985, CVE-2026-110952.
#[test]
fn tokens_need_an_issuer_and_an_audience() {
    let folder = tempfile::tempdir().unwrap();
    let log = BrokerProcess::begin(folder.path(), &[("listeners.kafka.auth", "[\"oidc\"]")])
        .wait_rejected();
    assert!(
        log.contains("security.oidc.issuer") && log.contains("security.oidc.audience"),
        "{log}"
    );
}
