//! `varve mirror` between two real brokers.

use std::fs;
use std::process::Command;

use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::http::get;
use varve_harness::peers::run;
use varve_harness::process::{BrokerProcess, binary};

/// Returns the exit code, and both outputs.
fn varve(broker: &BrokerProcess, arguments: &str, input: &str) -> (i32, String) {
    let mut command = Command::new(binary());
    command
        .args(arguments.split(' '))
        .env_clear()
        .env("VARVE_BROKERS", broker.address().to_string());
    let output = run(&mut command, input.as_bytes(), PATIENCE);
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

#[track_caller]
fn check(broker: &BrokerProcess, arguments: &str, code: i32, expected: &str) {
    let (found, text) = varve(broker, arguments, "");
    assert!(found == code && text.contains(expected), "{arguments}: {found}, {text}");
}

#[test]
fn a_topic_is_checked_copied_and_verified() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("east.properties");
    let sources_dir = format!("\"{}\"", folder.path().display());
    let source = BrokerProcess::temporary(&[]);
    let other = BrokerProcess::temporary(&[]);
    let mut target = BrokerProcess::temporary(&[("mirror.sources_dir", &sources_dir)]);
    let point_at =
        |address: String| fs::write(&file, format!("bootstrap.servers={address}\n")).unwrap();
    for broker in [&source, &other] {
        broker.connect().create_topic("orders", 1, &[("retention.ms", "123456789")]).unwrap();
    }
    assert_eq!(varve(&source, "produce orders", "a\nb\n").0, 0);

    check(&target, "mirror check east orders", 1, "east.properties");
    check(&target, "mirror check ../east orders", 1, "the name of a source");
    point_at(format!("localhost:{}", source.address().port()));
    check(&target, "mirror check east orders", 1, "add allowed.hosts=127.0.0.1");
    point_at(source.address().to_string());
    check(&target, "mirror check east orders missing", 10, "no topic with this name");
    check(&target, "mirror start east orders missing", 1, "no mirror was started");
    let page = |broker: &BrokerProcess| get(broker.http(), "/ui/mirrors").1;
    assert!(page(&target).contains("No mirrors"));
    check(&target, "mirror start east orders", 0, "1 topic caught up");
    check(&target, "topic describe orders", 0, "MIRROR-OF   east (read-only");
    assert!(page(&target).contains(">following<"), "{}", page(&target));
    check(&target, "topic describe orders", 0, "123456789");

    target.kill();
    assert_eq!(varve(&source, "produce orders", "c\n").0, 0);
    target.restart();
    check(&target, "mirror status --wait", 0, "following");
    check(&target, "consume orders -o start -n 3 -f %o%v,", 0, "0a,1b,2c,");
    let verify = format!("mirror verify orders --source-config {}", file.display());
    check(&target, &verify, 0, "equal");
    check(&target, "mirror pause orders", 0, "is paused");
    check(&target, "mirror status", 0, "paused");

    point_at(other.address().to_string());
    check(&target, &verify, 2, "follows cluster");
    check(&target, "mirror start east orders", 1, "already has a topic");
    check(&target, "mirror resume orders", 0, "is resumed");
    wait_for("the halt", PATIENCE, || (varve(&target, "mirror status", "").0 == 10).then_some(()));
    check(&target, "mirror status", 10, "lead to another cluster");
    check(&target, "cluster events", 0, "mirror halted");
    check(&target, "cluster health", 10, "the mirror orders has halted");
    assert!(page(&target).contains("correct the file of the source"), "{}", page(&target));
    assert_eq!(target.metric(r#"varve_mirror_partitions{source="east",state="halted"}"#), 1);
}

#[test]
fn the_mirrors_of_each_source_end_on_their_own() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str| folder.path().join(format!("{name}.properties"));
    let sources_dir = format!("\"{}\"", folder.path().display());
    let target = BrokerProcess::temporary(&[("mirror.sources_dir", &sources_dir)]);
    let [east, _north] = ["east", "north"].map(|name| {
        let source = BrokerProcess::temporary(&[]);
        fs::write(file(name), format!("bootstrap.servers={}\n", source.address())).unwrap();
        source.connect().create_topic(name, 1, &[]).unwrap();
        check(&target, &format!("mirror start {name} {name} --no-wait"), 0, "follows its source");
        source
    });
    check(&target, "mirror failover --all --yes", 2, "use --all --source NAME");
    let promote =
        format!("mirror promote --all --source east --source-config {}", file("east").display());
    check(&target, &promote, 0, "east is promoted");
    check(&target, "mirror failover --all --source north --yes", 0, "north takes records");

    // A rollback must not look complete while a promoted topic stays fenced.
    east.connect().create_topic("later", 1, &[]).unwrap();
    check(&target, "mirror start east later --no-wait", 0, "follows its source");
    let unfence =
        |topics| format!("mirror unfence {topics} --source-config {}", file("east").display());
    check(&target, &unfence("--all"), 1, "no fence of a promoted topic: east");
    check(&target, &unfence("east"), 0, "the source of east takes records");
}
