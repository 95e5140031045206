//! The first minutes with `varve security`, as docs/tasks/security.md describes them.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::peers::run;
use varve_harness::ports::free_addresses;
use varve_harness::process::binary;

/// Runs a line of a shell. Returns the exit code, and both outputs.
fn shell(home: &Path, line: &str) -> (i32, String) {
    let mut command = Command::new("sh");
    command
        .args(["-c", &format!("varve() {{ \"$0\" \"$@\"; }}; {line}")])
        .arg(binary())
        .current_dir(home);
    let output = run(command.env("VARVE_PROFILE", home.join("profile.toml")), b"", PATIENCE);
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

struct Broker(Child);

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn a_new_cluster_has_an_administrator_who_grants_and_explains() {
    let home = tempfile::tempdir().unwrap();
    let check = |line: &str, code, expected: &str| {
        let (found, text) = shell(home.path(), line);
        assert!(found == code && text.contains(expected), "{line}: {found}: {text}");
    };
    let [kafka, internal] = free_addresses(2)[..] else { unreachable!() };
    check(&format!("varve security init --port {}", kafka.port()), 0, "varve-cluster/varve.toml");
    check("varve security init", 1, "has the files of a cluster");
    check(
        "varve security init prod --service --host a.example,b.example --no-profile",
        0,
        "a directory for each host",
    );
    let renewal = "varve security cert issue prod --broker 2 --host b.example";
    check(
        &format!("{renewal} && cmp prod/broker-2.pem prod/hosts/b.example/broker-2.pem"),
        0,
        "Copy them",
    );
    check("mv prod/ca-key.pem . && varve security init prod", 1, "has the files of a cluster");
    check("cat prod/hosts/b.example/varve.toml", 0, "data_dir = \"/var/lib/varve\"\n");
    let moved =
        "sed -i \"s|/etc/varve|$PWD/prod/hosts/b.example|\" prod/hosts/b.example/varve.toml";
    check(
        &format!("{moved} && varve broker --check -c prod/hosts/b.example/varve.toml"),
        0,
        "is valid",
    );
    check("cat prod/prometheus/prometheus.yml", 0, r#"["a.example:9644", "b.example:9644"]"#);
    check(
        "grep -c '^    \\(scheme\\|tls_config\\|basic_auth\\):' prod/prometheus/prometheus.yml",
        0,
        "3",
    );
    let sets = [
        format!("listeners.internal.bind={internal}"),
        format!("listeners.internal.advertised={internal}"),
        format!("cluster.voters=[\"1@{internal}\"]"),
        "http.bind=off".to_owned(),
        "storage.journal_bytes=4MiB".to_owned(),
    ];
    let mut broker = Command::new(binary());
    broker
        .args(["broker", "-c", "varve-cluster/varve.toml"])
        .args(sets.map(|set| format!("--set={set}")));
    let _broker = Broker(
        broker.env_remove("VARVE_BIN").current_dir(&home).stderr(Stdio::null()).spawn().unwrap(),
    );
    wait_for("the broker", PATIENCE, || {
        (shell(home.path(), "varve topic create orders payments.eu").0 == 0).then_some(())
    });

    check(
        "varve security user create billing --produce orders --consume 'payments.*' --for java > java.properties",
        0,
        "Read on Group:billing.*",
    );
    check("varve security user create prometheus --monitor", 0, "Describe on Cluster");
    check("echo a | varve produce orders --command-config java.properties", 0, "offset 0");
    check(
        "varve topic delete orders --command-config java.properties",
        1,
        "User:billing lacks Delete on Topic:orders",
    );
    check("varve security denials billing", 0, "Delete on Topic:orders");
    check(
        "varve security explain billing read topic:payments.eu",
        0,
        "allowed: Allow User:billing Read on Topic:payments.*",
    );
    check(
        "varve security explain billing read topic:orders",
        10,
        "to allow it: varve security acl allow User:billing Read Topic:orders",
    );
    check(
        "varve security grant role:readers --consume orders && varve security role add readers billing",
        0,
        "Added",
    );
    check("varve consume orders -o :end -f %v --command-config java.properties", 0, "a");
    check(
        "varve security acl deny billing all 'topic:ord*'; varve security explain billing read topic:orders",
        10,
        "delete --deny User:billing All 'Topic:ord*'",
    );
    check("varve security acl allow billing write group:billing", 2, "would never match");
    check(
        "varve security quota set billing producer_byte_rate=1MiB && varve security quota list",
        0,
        "user=billing  producer_byte_rate  1048576",
    );
    check(
        "varve security user password billing --for env > env && . ./env && varve security user list",
        1,
        "lacks Describe on Cluster",
    );
    check("varve topic list --command-config java.properties", 1, "wrong user name or password");
    check(
        "varve security role add administrators ghost && varve security role remove administrators admin",
        1,
        "cannot remove themselves",
    );
    check("varve security user delete admin --yes", 1, "cannot remove themselves");
    check("varve security cert dev-ca varve-cluster --force", 1, "has the CA of a cluster");
    for option in ["topic list --command-config", "broker -c"] {
        let line = format!(
            "varve {option} varve-cluster/admin-password 2>&1 | grep -cf varve-cluster/admin-password"
        );
        check(&line, 1, "0");
    }
    check("varve security user password admin > /dev/full; varve topic list", 0, "orders");
    check("varve topic list -X sasl.password=secret", 2, "can read arguments");
    check(
        "varve security user password admin && varve security user delete billing",
        0,
        "Deleted the user billing",
    );
    check(
        "varve security quota list --format json; varve security acl list billing --format json",
        0,
        "[]\n[]",
    );
    check(
        "varve security cert issue varve-cluster --broker 1 --host other && varve broker -c varve-cluster/varve.toml --check",
        0,
        "valid",
    );
    assert_eq!(
        varve_server::certificate_hosts(&home.path().join("varve-cluster/broker-1.pem")),
        ["127.0.0.1", "broker-1.varve.internal", "localhost", "other"]
    );
    check(
        "varve profile create other -b localhost:1 && varve profile use varve-cluster && stat -c %a profile.toml",
        0,
        "600",
    );
}
