//! A topic moves between the clusters of `varve dev --sites`, with the commands that it prints.

use std::fs;
use std::process::{Child, Command, Stdio};

use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::http::get;
use varve_harness::peers::run_ok;
use varve_harness::process::binary;

/// The brokers end with `varve dev`.
struct Dev(Child);

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a command that must succeed, and returns its output.
fn shell(line: &str) -> String {
    let script = format!("varve() {{ \"$0\" \"$@\"; }}; {line}");
    let mut command = Command::new("/bin/sh");
    run_ok(command.args(["-c", &script]).arg(binary()).env_clear(), b"", PATIENCE)
}

#[test]
fn a_topic_is_promoted_fails_over_and_is_copied_again() {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("dev.log");
    let mut command = Command::new(binary());
    command.args(["dev", "--sites", "--any-port", "--persist"]).arg(folder.path());
    command.stdin(Stdio::null()).stdout(fs::File::create(&log).unwrap());
    let _dev = Dev(command.spawn().unwrap());
    let banner = wait_for("the banner", PATIENCE, || {
        fs::read_to_string(&log).ok().filter(|text| text.contains("Ctrl-C"))
    });
    let line = |part: &str| banner.lines().find(|line| line.contains(part)).unwrap();
    let word = |part, index| line(part).split_whitespace().nth(index).unwrap();
    let east = word("  east  ", 1);
    let west = word("  west  ", 1);
    let east_http = word("  east  ", 3).split('/').nth(2).unwrap().parse().unwrap();
    let values = |site| shell(&format!("varve consume orders -o :end -f %o:%v, -b {site}"));

    for step in ["topic create", "produce", "mirror start", "mirror promote"] {
        shell(line(&format!("varve {step}")));
    }
    shell(&format!("echo moved | varve produce orders -b {west}"));
    shell(line("status --wait"));
    wait_for("the copy", PATIENCE, || (values(east) == "0:hello varve,1:moved,").then_some(()));
    let metrics = || get(east_http, "/metrics").1;
    assert!(metrics().contains("varve_mirror_lag{source=\"west\",topic=\"orders\"} 0\n"));

    // East never gets this record.
    shell(&format!("varve mirror pause orders -b {east}"));
    shell(&format!("echo lost | varve produce orders -b {west}"));
    shell(line("dev kill"));
    assert_eq!(shell(line("mirror failover")), "orders takes records\n");
    shell(&format!("echo back | varve produce orders -b {east}"));
    shell(line("dev revive"));
    let strays =
        r#"stray_last_offset{source="west",topic="orders",partition="0",first_offset="2"} 2"#;
    wait_for("the lost record", PATIENCE, || metrics().contains(strays).then_some(()));
    assert!(get(east_http, "/ui/mirrors").1.contains("at the offsets 2 to 2"));
    assert!(get(east_http, "/v1/cluster/health").1.contains("after the cut of topic orders"));

    let resynced = shell(line("mirror resync"));
    assert_eq!(values(west), "0:hello varve,1:moved,2:back,");
    let former = resynced.lines().find_map(|line| line.split_once(" are in ")).unwrap().1;
    assert_eq!(shell(&format!("varve consume {former} -o 2:3 -f %v -b {west}")), "lost");
    shell(&format!("varve mirror forget --all -b {east}"));
    assert!(shell(&format!("varve mirror status -b {east}")).contains("has no mirrors"));
}
