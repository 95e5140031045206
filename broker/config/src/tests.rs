use varve_metadata::topic_config::{BROKER_CONFIGS, ConfigScope};

use super::*;

#[track_caller]
fn rejected(text: &str) -> String {
    let sources = Sources::builder().text("varve.toml", text).build();
    sources.load().expect_err("must be rejected").to_string()
}

#[track_caller]
fn accepted(text: &str) -> BrokerConfig {
    let sources = Sources::builder().text("varve.toml", text).build();
    match sources.load() {
        Ok(loaded) => loaded.config,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn an_empty_file_gives_the_defaults() {
    assert_eq!(accepted(""), BrokerConfig::default());
}

#[test]
fn sizes_and_durations_take_units_and_plain_numbers() {
    let config = accepted(
        r#"
        data_dir = "/srv/varve"
        [limits]
        request_bytes_max = "64MiB"
        connection_idle_ms = "1.5h"
        shutdown_ms = 250
        [topic_defaults]
        retention_ms = -1
        retention_bytes = "1GB"
        "#,
    );
    assert_eq!(config.limits.request_bytes_max, ByteSize::mib(64));
    assert_eq!(config.limits.connection_idle_ms, DurationMs(5_400_000));
    assert_eq!(config.limits.shutdown_ms, DurationMs(250));
    assert_eq!(config.topic_defaults.retention_ms, None);
    assert_eq!(config.topic_defaults.retention_bytes, Some(ByteSize(1_000_000_000)));
}

#[test]
fn all_problems_are_reported_with_their_lines() {
    let message = rejected(
        "data_dir = 7\n\
         retentoin_ms = \"7d\"\n\
         [listeners.kafka]\n\
         bnid = \"127.0.0.1:9092\"\n\
         [limits]\n\
         connections_max = \"many\"\n",
    );
    let expected = r#"error[VV0103]: invalid value 7 for `data_dir`: expected a path in quotes
 --> varve.toml:1:12
1 | data_dir = 7
  |            ^

error[VV0102]: unknown key `retentoin_ms`
 --> varve.toml:2:1
2 | retentoin_ms
  | ^^^^^^^^^^^^
  = did you mean `retention.ms`? Then this is a topic configuration: varve topic alter-config TOPIC --set retention.ms=7d

error[VV0102]: unknown key `listeners.kafka.bnid`
 --> varve.toml:4:1
4 | bnid
  | ^^^^
  = did you mean `listeners.kafka.bind`?

error[VV0103]: invalid value "many" for `limits.connections_max`: expected an integer from 0 to 4294967295
 --> varve.toml:6:19
6 | connections_max = "many"
  |                   ^^^^^^

The configuration has 4 problems; the broker was not started."#;
    assert_eq!(message, expected);
}

#[test]
fn the_text_of_an_unknown_key_is_not_repeated() {
    let in_file = rejected("[schema_registry]\nauth = 'ann:hunter2'\nuserinfo = ['hunter2']\n");
    let sources = Sources::builder().sets(["pass=hunter2".to_owned()]).build();
    for message in [in_file, sources.load().unwrap_err().to_string()] {
        assert!(message.contains("unknown key") && !message.contains("hunter2"), "{message}");
    }
}

#[test]
fn topic_and_kafka_keys_name_the_command_or_the_right_key() {
    let message = rejected("\"retention.ms\" = 5\n\"log.dirs\" = \"/x\"\n");
    assert!(message.contains("varve topic alter-config TOPIC --set retention.ms=5"), "{message}");
    assert!(message.contains("use `data_dir = \"/x\"` instead of Kafka's `log.dirs`"), "{message}");
    for (line, hint) in [
        // The number would mean milliseconds.
        ("offsets.retention.minutes = 10080", "use `groups.offsets_retention_ms = \"7d\"`"),
        ("log.retention.hours = 3", "use `topic_defaults.retention_ms = \"3h\"`"),
        ("log.retension.hours = 3", "use `topic_defaults.retention_ms = \"3h\"`"),
        ("min.insync.replicas = 2", "use `topic_defaults.min_insync_replicas = 2`"),
        ("log.cleanup.policy = 'compact'", "varve cluster config set log.cleanup.policy=compact"),
        ("listeners = 'PLAINTEXT://:9092'", "use `listeners.kafka.bind`"),
        ("advertized.listeners = 'PLAINTEXT://a:9092'", "use `listeners.kafka.advertised`"),
        ("ssl.keystore.location = 'a.jks'", "use the section `listeners.kafka.tls`"),
        ("sasl.enabled.mechanisms = 'PLAIN'", "use `listeners.kafka.auth`"),
        ("num_partition = 3", "did you mean `num_partitions`?\n"),
        ("process.roles = 'broker'", "remove it"),
    ] {
        let message = rejected(line);
        assert!(message.contains(hint), "{message}");
    }
}

/// Each of these was accepted with another meaning.
#[test]
fn values_in_kafkas_form_are_not_misread() {
    for line in [
        "listeners.kafka.advertised = 'PLAINTEXT://a:9092'",
        "listeners.kafka.advertised = 'a:9092,b:9093'",
        "listeners.kafka.advertised = '0.0.0.0:9092'",
        "cluster.voters = ['1@a:9093,2@b:9093,3@c:9093']",
        "data_dir = '/a,/b'",
        "security.super_users = 'User:a;User:b'",
        "security.super_users = ['User:a,User:b']",
        "security.oidc.audience = 'a,b'",
    ] {
        let key = line.split(' ').next().unwrap();
        assert!(rejected(line).contains(&format!("`{key}`")), "{line}");
    }
    accepted("security.super_users = 'User:CN=a,O=b'\nlisteners.kafka.advertised = 'a_1.b-2:1'");
}

#[test]
fn other_settings_of_the_cluster_get_their_first_values() {
    let config = accepted("cluster.settings = ['log.cleanup.policy = compact']");
    let stored = config.static_config(([127, 0, 0, 1], 7).into(), "broker:7").cluster_settings();
    assert_eq!(stored["log.cleanup.policy"], "compact");
    for (setting, expected) in [
        ("log.cleanup.policy", "NAME=VALUE"),
        ("log.cleanup.policy=keep", "Invalid value keep"),
        ("log.dirs=/a", "no setting of the cluster"),
        ("num.partitions=3", "use the key `num_partitions`"),
    ] {
        let message = rejected(&format!("cluster.settings = ['{setting}']"));
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn syntax_errors_are_reported_with_other_errors() {
    let message = rejected("data_dir = = 3\nrack = 4\n");
    assert!(message.contains("error[VV0101]"), "{message}");
    assert!(message.contains("varve.toml:2:8"), "{message}");
}

/// Each listener that other machines can reach without authentication needs its own permission.
#[test]
fn listening_beyond_loopback_must_be_allowed_for_each_listener() {
    let text = "http.bind = \"0.0.0.0:9644\"\ncluster.voters = [\"1@a:9192\"]\n\
         [listeners.kafka]\nbind = \"0.0.0.0:9092\"\nadvertised = \"broker:9092\"\n\
         [listeners.internal]\nbind = \"0.0.0.0:9192\"\nadvertised = \"broker:9192\"\n[security]\n";
    let listeners = [
        ("listeners.kafka.bind", "allow_insecure_kafka"),
        ("listeners.internal.bind", "allow_insecure_internal"),
        ("http.bind", "allow_insecure_http"),
    ];
    let allow = |keys: &[&str]| -> String {
        keys.iter().fold(text.to_owned(), |text, key| format!("{text}{key} = true\n"))
    };
    for (_, allowed) in listeners {
        let message = rejected(&allow(&[allowed]));
        for (bind, key) in listeners {
            let is_rejected =
                message.contains(&format!("`{bind}` accepts connections from other machines"));
            assert_eq!(is_rejected, key != allowed, "{message}");
            let advice = match key {
                "allow_insecure_kafka" => "listeners.kafka.allow_insecure = true".to_owned(),
                key => format!("security.{key} = true"),
            };
            assert_eq!(message.contains(&advice), key != allowed, "{message}");
        }
    }
    let all = allow(&listeners.map(|(_, key)| key));
    accepted(&all);
    let further = all + "[listeners.other]\nbind = '10.0.0.1:9094'\n";
    let message = rejected(&further);
    assert!(message.contains("listeners.other.allow_insecure = true"), "{message}");
    accepted(&(further + "allow_insecure = true"));
}

#[test]
fn mechanisms_and_versions_must_be_known_and_usable() {
    for (keys, expected) in [
        ("auth = 'password', sasl_mechanisms = ['PLAIN', 'SCRAM']", "can only have"),
        ("auth = 'password', sasl_mechanisms = 'OAUTHBEARER'", "needs one of"),
        ("sasl_mechanisms = 'PLAIN'", "has no effect"),
        ("tls.versions = ['TLSv1.1', 'TLSv1.2']", "must have one or both"),
        ("tls.versions = []", "must have one or both"),
        ("tls.versions = 'TLSv1.2', quic = true", "needs \"TLSv1.3\""),
    ] {
        let message = rejected(&format!("listeners.kafka = {{ {keys} }}"));
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn errors_and_the_dump_leave_out_secrets() {
    let check = |sources: SourcesBuilder| {
        let printed = match sources.build().load() {
            Ok(loaded) => loaded.dump(true),
            Err(error) => error.to_string(),
        };
        assert!(!printed.contains("hunter2"), "{printed}");
    };
    for (key, value) in [
        ("remote_storage_url", "s3://key:hunter2/+@bucket/a"),
        ("remote.storage.url", "az://bucket/a?sig=hunter2"),
        ("schema_registry.url", "https://ann:hunter2@registry"),
        ("schema_registry.url", "ann:hunter2 !@registry:8081"),
        ("schema_registry.password", "hunter2"),
        ("security.oidc.jwks_url", "https://id.example/keys?key=hunter2"),
        ("security.oidc.issuer", "http://ann:hunter2@id.example"),
        ("ssl.keystore.password", "hunter2"),
        ("listeners.kafka.bind", "tls://ann:hunter2@a:1"),
        ("listeners", "SSL://ann:hunter2@a:1"),
        (
            "listeners.kafka.tls.key",
            "-----BEGIN PRIVATE KEY-----\nhunter2\n-----END PRIVATE KEY-----",
        ),
        ("cluster.settings", "ssl.key.password=hunter2"),
        ("cluster.settings", "remote.storage.url=s3://key:hunter2@bucket"),
    ] {
        let with_quotes = format!("{key} = {value:?}");
        let without_quotes = format!("{key} = {value}");
        check(Sources::builder().text("varve.toml", &with_quotes));
        check(Sources::builder().text("varve.toml", &without_quotes));
        check(Sources::builder().text("server.properties", &without_quotes));
        check(Sources::builder().sets([format!("{key}={value}")]));
        let variable = format!("VARVE_{}", key.to_uppercase().replace('.', "__"));
        check(Sources::builder().env([(variable, value.to_owned())]));
    }
}

/// A private key or a password in place of its path was repeated. No text reveals that it is a secret.
#[test]
fn a_credential_file_is_named_only_if_it_exists() {
    let printed = |sources: SourcesBuilder| match sources.build().load() {
        Ok(loaded) => loaded.dump(true),
        Err(error) => error.to_string(),
    };
    let others = ["data_dir", "mirror.sources_dir", "security.audit_file"];
    let keys = BrokerConfig::keys().into_iter().filter(|key| key.expected.contains("a path"));
    let keys = keys.map(|key| key.name).filter(|key| !others.contains(&key.as_str()));
    for key in keys.chain(["listeners.other.tls.key".to_owned()]) {
        let (section, name) = key.rsplit_once('.').unwrap();
        let variable = format!("VARVE_{}", key.to_uppercase().replace('.', "__"));
        let files = [
            format!("{key} = 'hunter2/a+'"),
            format!("{key} = ['hunter2']"),
            format!("{key} = hunter2/a+\nhunter2\nhunter2=\nhunter2==\n"),
            format!("{section} = {{ {name} = 'hunter2', unknown = 1 }}"),
            format!("{section} = 'hunter2'"),
        ];
        let files = files.map(|text| Sources::builder().text("varve.toml", &text));
        for sources in files.into_iter().chain([
            Sources::builder().sets([format!("{key}=hunter2")]),
            Sources::builder().env([(variable.clone(), "hunter2".to_owned())]),
            Sources::builder().env([(variable + "_FILE", "hunter2".to_owned())]),
        ]) {
            let printed = printed(sources);
            assert!(!printed.contains("hunter2"), "{key}: {printed}");
        }
    }
    let folder = env!("CARGO_MANIFEST_DIR");
    let tls = format!("[http.tls]\ncert = '{folder}/Cargo.toml'\nkey = '{folder}/src/a/hunter2'");
    let dump = printed(Sources::builder().text("varve.toml", &tls));
    for line in [format!("cert = \"{folder}/Cargo.toml\""), format!("key = \"{folder}/src/***\"")] {
        assert!(dump.contains(&format!("http.tls.{line}")), "{dump}");
    }
    assert!(dump.contains("http.tls.crl = \"none\""), "{dump}");
}

#[test]
fn a_cluster_has_one_three_or_five_voters() {
    let config = accepted(
        r#"
        [node]
        id = 2
        [cluster]
        id = "AQIDBAUGBwgJCgsMDQ4PEA"
        voters = ["1@10.0.0.1:9192", "2@[::1]:9192", "3@c.example:9192"]
        [listeners.internal]
        bind = "127.0.0.1:0"
        advertised = "b.example:9192"
        "#,
    );
    let voters: Vec<String> = config.cluster.voters.iter().map(Voter::to_string).collect();
    assert_eq!(voters, ["1@10.0.0.1:9192", "2@[::1]:9192", "3@c.example:9192"]);
    assert_eq!(config.cluster.voters[2].id, 3);
    assert_eq!(config.cluster.voters[2].address, "c.example:9192");
    for (voters, sentence) in [
        (r#"["1@a:1", "2@b:1"]"#, "has 2 voters"),
        (r#"["1@a:1", "1@b:1", "3@c:1"]"#, "has voter 1 twice"),
        (r#"["1@a:1", "2@b:1", "3@a:1"]"#, "has the same address a:1 for the voters 1 and 3"),
        (r#"["1@a:1", "2@b", "3@c:1"]"#, r#"value ["1@a:1", "2@b", "3@c:1"]"#),
        (r#"["a:1"]"#, r#"expected a list such as"#),
        (r#"["-1@a:1"]"#, r#"expected a list such as"#),
        (r#"["1@a:0"]"#, r#"expected a list such as"#),
    ] {
        let message = rejected(&format!("[cluster]\nvoters = {voters}\n"));
        assert!(
            message.contains("`cluster.voters`") && message.contains(sentence),
            "{voters}: {message}"
        );
    }
    let message = rejected("[cluster]\nid = \"prod\"\n");
    assert!(message.contains("`cluster.id` is not a cluster id"), "{message}");
}

#[test]
fn voters_can_be_one_word() {
    for (list, count) in
        [("1@a:1, 2@b:1,3@c:1", 3), (r#"["1@a:1", "2@b:1", "3@[::1]:1"]"#, 3), ("[]", 0)]
    {
        let loaded = Sources::builder().sets([format!("cluster.voters={list}")]).build().load();
        assert_eq!(loaded.expect(list).config.cluster.voters.len(), count);
    }
}

/// A cluster of one broker has no internal listener, so its configuration is not checked.
#[test]
fn the_internal_listener_of_a_cluster_must_be_reachable() {
    let text = "[listeners.internal]\nbind = \"0.0.0.0:9192\"\n";
    accepted(text);
    let message = rejected(&format!("{text}[cluster]\nvoters = [\"1@a:9192\"]\n"));
    assert!(message.contains("`listeners.internal.advertised` must be set"), "{message}");
    assert!(
        message.contains("`listeners.internal.bind` accepts connections from other machines"),
        "{message}"
    );
}

/// All problems are reported together. A broker without certificates may only listen on loopback.
#[test]
fn brokers_show_each_other_certificates_or_none() {
    let cluster = "[cluster]\nvoters = [\"1@a:9192\"]\n";
    let internal = "[listeners.internal]\nbind = \"10.0.0.1:9192\"\n";
    let message = rejected(&format!("{cluster}{internal}quic = true\n"));
    assert!(message.contains("`listeners.internal.quic` needs certificates"), "{message}");
    assert!(
        message.contains("`listeners.internal.bind` accepts connections from other machines"),
        "{message}"
    );
    let message = rejected(&format!(
        "{cluster}{internal}[listeners.internal.tls]\ncert = \"c.pem\"\npeer_name = \"broker\"\n"
    ));
    assert!(message.contains("`listeners.internal.tls.key` is not set"), "{message}");
    assert!(message.contains("`listeners.internal.tls.ca` is not set"), "{message}");
    assert!(message.contains("`listeners.internal.tls.peer_name` must be a DNS name"), "{message}");
    let tls = "[listeners.internal.tls]\ncert = \"c.pem\"\nkey = \"k.pem\"\nca = \"ca.pem\"\n";
    let config = accepted(&format!("{cluster}{internal}quic = true\n{tls}"));
    assert!(config.listeners.internal.quic);
    assert_eq!(config.listeners.internal.tls.peer_name, "broker-{id}.varve.internal");
}

#[test]
fn later_layers_win() {
    let sources = Sources::builder()
        .text("varve.toml", "rack = \"file\"\nshards = 1\nworkers = 1\nnum_partitions = 2\n")
        .env([
            ("VARVE_RACK".to_owned(), "env".to_owned()),
            ("VARVE_SHARDS".to_owned(), "2".to_owned()),
            ("VARVE_WORKERS".to_owned(), "2".to_owned()),
            ("VARVE_LISTENERS__KAFKA__BIND".to_owned(), "127.0.0.1:1".to_owned()),
            ("VARVE_BROKERS".to_owned(), "elsewhere:9092".to_owned()),
            ("HOME".to_owned(), "/root".to_owned()),
        ])
        .sets(["shards=3".to_owned(), "workers=3".to_owned()])
        .flag("--port", "workers", 4)
        .build();
    let loaded = sources.load().expect("all layers are right");
    assert_eq!(loaded.config.num_partitions, 2);
    assert_eq!(loaded.config.rack.as_deref(), Some("env"));
    assert_eq!(loaded.config.shards, 3);
    assert_eq!(loaded.config.workers, 4);
    assert_eq!(loaded.config.listeners.kafka.bind.port(), 1);
    let dump = loaded.dump(true);
    assert!(dump.contains("num_partitions = 2  # varve.toml:4"), "{dump}");
    assert!(dump.contains("rack = \"env\"  # environment VARVE_RACK"), "{dump}");
    assert!(dump.contains("node.id = 1  # default"), "{dump}");
}

/// An unset variable in a template gave `auth = []`, which switched the login off.
#[test]
fn only_brackets_give_an_empty_list() {
    let load = |name: &str, value: &str| {
        let file = Sources::builder().text("varve.toml", "listeners.kafka.auth = ['password']");
        file.env([(name.to_owned(), value.to_owned())]).build().load()
    };
    let lists = BrokerConfig::keys().into_iter().filter(|key| key.default.starts_with('['));
    for key in lists.map(|key| key.name).chain(["listeners.other.auth".to_owned()]) {
        let variable = format!("VARVE_{}", key.to_uppercase().replace('.', "__"));
        let of_variables = ["", " ", ";", "\"\""].map(|value| load(&variable, value));
        for loaded in of_variables.into_iter().chain([
            load(&format!("{variable}_FILE"), "/dev/null"),
            Sources::builder().sets([format!("{key}=")]).build().load(),
            Sources::builder().text("varve.toml", &format!("{key} = ''")).build().load(),
        ]) {
            let message = loaded.expect_err(&key).to_string();
            assert!(message.contains(&key) && message.contains("or [] for none"), "{message}");
        }
    }
    assert!(!load("VARVE_LISTENERS__KAFKA__AUTH", "[]").unwrap().config.listeners.authenticate());
}

#[test]
fn an_empty_variable_replaces_no_value() {
    let file = || Sources::builder().text("varve.toml", "remote_storage_url = 'file:///bucket'");
    let load = |name: &str, value: &str| {
        let loaded = file().env([(name.to_owned(), value.to_owned())]).build().load();
        loaded.map(|loaded| loaded.config).map_err(|error| error.to_string())
    };
    let message = load("VARVE_REMOTE_STORAGE_URL", "").unwrap_err();
    assert!(message.contains("the value of `remote_storage_url` (varve.toml:1)"), "{message}");
    let message = load("VARVE_SECURITY__OIDC__ROLES_CLAIM", "").unwrap_err();
    assert!(message.contains("`security.oidc.roles_claim` (default)"), "{message}");
    assert_eq!(load("VARVE_REMOTE_STORAGE_URL", "\"\"").unwrap().remote_storage_url, None);
    let set = |value: &str| file().sets([format!("remote_storage_url={value}")]).build().load();
    assert!(set("").is_err());
    assert_eq!(set("\"\"").unwrap().config.remote_storage_url, None);
    // The chart passes this for a node without a zone.
    assert_eq!(load("VARVE_RACK", "").unwrap().rack, None);
}

#[test]
fn unknown_variables_are_rejected() {
    // The broker ignores the variables of tests and of the command line.
    let others = [
        "VARVE_TEST_BROKER",
        "VARVE_SEED",
        "VARVE_BROKERS",
        "VARVE_PROFILE",
        "VARVE_CA",
        "VARVE_TLS_CERT",
        "VARVE_TLS_KEY",
    ];
    let others = others.map(|name| (name.to_owned(), "x".to_owned()));
    assert!(Sources::builder().env(others).build().load().is_ok());
    let sources = Sources::builder().env([("VARVE_DATADIR".to_owned(), "/x".to_owned())]).build();
    let message = sources.load().expect_err("no such key").to_string();
    assert!(message.contains("environment variable VARVE_DATADIR"), "{message}");
    assert!(message.contains("did you mean `data_dir`?"), "{message}");
}

#[test]
fn a_dumped_configuration_loads_unchanged() {
    let rack = Some("a \"quoted\" rack".to_owned());
    let mut config = BrokerConfig { rack, ..BrokerConfig::default() };
    config.topic_defaults.retention_ms = None;
    config.http.bind = None;
    config.cluster.voters = vec![Voter { id: 1, address: "a:1".to_owned() }];
    let loaded =
        Loaded { config: config.clone(), origins: Default::default(), kafka: Default::default() };
    assert_eq!(accepted(&loaded.dump(true)), config);
}

#[test]
fn the_reference_file_has_the_defaults() {
    let reference = BrokerConfig::reference_file();
    assert_eq!(accepted(&reference), BrokerConfig::default());
    check_generated("config/varve.toml", &reference);
}

#[test]
fn the_reference_page_is_up_to_date() {
    check_generated("docs/reference/configuration.md", &BrokerConfig::reference_page());
}

/// Compares a file in the repository with its generated content. If `BLESS` is set, writes the file
/// instead.
#[track_caller]
fn check_generated(file: &str, text: &str) {
    let path = format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("BLESS").is_some() {
        std::fs::write(&path, text).expect("the file can be written");
    }
    let stored = std::fs::read_to_string(&path).expect("the file exists");
    assert!(stored == text, "{file} does not match the schema: run `just reference`");
}

/// DescribeConfigs returns the configured value of a read-only key, or a constant of this version.
/// `replica.lag.time.max.ms` and others returned Kafka's default, whatever the file contained.
#[test]
fn read_only_keys_follow_the_file() {
    // These keys repeat another key in a different unit, or cannot be changed in the file.
    const CONSTANT: &[&str] = &[
        "log.cleaner.enable",
        "log.retention.hours",
        "log.retention.minutes",
        "log.roll.hours",
        "offsets.retention.check.interval.ms",
        "offsets.retention.minutes",
        "offsets.topic.replication.factor",
        "offsets.topic.segment.bytes",
        "process.roles",
        "transaction.state.log.min.isr",
        "transaction.state.log.replication.factor",
        "transaction.state.log.segment.bytes",
        "varve.version",
    ];
    let text = "
        rack = 'r1'
        data_dir = '/elsewhere'
        auto_create_topics = false
        delete_topics = false
        num_partitions = 7
        node.id = 7
        cluster.voters = ['1@a:1', '2@b:1', '7@c:1']
        cluster.replica_lag_max_ms = 7
        limits = { request_bytes_max = 7000000, fetch_bytes_max = 7, connections_max = 7, \
                   connection_idle_ms = 7, fetch_sessions_max = 7, producer_id_expiration_ms = 7 }
        storage.maintenance_ms = 7
        groups = { initial_rebalance_delay_ms = 7, session_timeout_min_ms = 7, \
                   session_timeout_max_ms = 77, members_max = 7, offsets_retention_ms = 700000, \
                   offsets_partitions = 7, offset_metadata_bytes_max = 7 }
        transactions = { timeout_max_ms = 7, id_expiration_ms = 7, state_partitions = 7 }
    ";
    let fixed = accepted(text).static_config(([127, 0, 0, 1], 7).into(), "broker:7");
    for key in BROKER_CONFIGS.iter().filter(|key| key.scope == ConfigScope::ReadOnly) {
        let follows = fixed.get(key.name).is_some();
        assert_eq!(follows, !CONSTANT.contains(&key.name), "{}", key.name);
    }
}

/// The reference and the warnings name exactly the keys that a new cluster stores.
#[test]
fn cluster_keys_supply_the_first_values_of_their_settings() {
    let stored = |text: &str| {
        let fixed = accepted(text).static_config(([127, 0, 0, 1], 7).into(), "broker:7");
        fixed.cluster_settings().into_keys().collect::<Vec<_>>()
    };
    assert_eq!(stored(""), Vec::<String>::new());
    for key in BrokerConfig::keys() {
        let value = match key.default.as_str() {
            "true" => "false",
            "false" => "true",
            _ if key.name == "remote_storage_url" => "'s3://bucket'",
            _ => "777",
        };
        let text = format!("{} = {value}", key.name);
        if let Some(setting) = cluster_setting(&key.name) {
            assert_eq!(stored(&text), [setting]);
        } else if Sources::builder().text("file", &text).build().load().is_ok() {
            assert_eq!(stored(&text), Vec::<String>::new(), "{text}");
        }
    }
}

#[test]
fn the_files_of_a_cluster_fit_together() {
    let configs: Vec<BrokerConfig> = (1..=3)
        .map(|id| {
            let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../config/cluster");
            let path = format!("{folder}/broker-{id}.toml");
            accepted(&std::fs::read_to_string(path).expect("the file is there"))
        })
        .collect();
    for (id, config) in (1..).zip(&configs) {
        assert_eq!(config.node.id, id);
        assert_eq!(config.cluster.voters, configs[0].cluster.voters);
        let own = config.cluster.voters.iter().find(|voter| voter.id == id).expect("a voter");
        assert_eq!(own.address, config.listeners.internal.bind.to_string());
    }
    let ports = configs.iter().flat_map(|config| {
        let http = config.http.bind.expect("it has HTTP").port();
        [config.listeners.kafka.bind.port(), config.listeners.internal.bind.port(), http]
    });
    let distinct: std::collections::BTreeSet<u16> = ports.collect();
    assert_eq!(distinct.len(), 9);
}

#[test]
fn budgets_that_reject_every_client_are_invalid() {
    let mut config = BrokerConfig::default();
    config.memory.group_bytes_max.0 = 0;
    config.memory.transaction_bytes_max.0 = 256;
    config.memory.producer_bytes_max.0 = 0;
    config.groups.groups_max = 1;
    let keys: Vec<String> = config.invalid_values().into_iter().map(|(key, _)| key).collect();
    let expected = [
        "memory.group_bytes_max",
        "memory.transaction_bytes_max",
        "memory.producer_bytes_max",
        "groups.groups_max",
    ];
    assert_eq!(keys, expected);
}
