//! `varve bench` counts a stall for every record that it delays, and `--verify` finds foreign records.

use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use varve_harness::batches::batch_of;
use varve_harness::clock::wait_for;
use varve_harness::cluster::PATIENCE;
use varve_harness::peers::run;
use varve_harness::process::{BrokerProcess, binary};

fn bench(broker: &BrokerProcess, arguments: &str) -> (i32, Value) {
    let mut command = Command::new(binary());
    command.args(["--brokers", &broker.address().to_string(), "bench"]).args(arguments.split(' '));
    let output = run(command.args(["--verify", "--format", "json"]), b"", PATIENCE);
    let errors = String::from_utf8_lossy(&output.stderr);
    (output.status.code().unwrap(), serde_json::from_slice(&output.stdout).expect(&errors))
}

#[test]
fn a_stall_shows_in_the_percentiles_and_all_records_are_verified() {
    let broker = BrokerProcess::temporary(&[]);
    broker.connect().create_topic("t", 2, &[]).unwrap();
    let (code, report) = std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_for("a record", PATIENCE, || {
                (broker.connect().offset_at("t", 0, -1).ok()? > 0).then_some(())
            });
            // The latencies must include this stall.
            broker.pause();
            std::thread::sleep(Duration::from_secs(2));
            broker.resume();
        });
        bench(&broker, "e2e t --rate 100 --duration 5s --warmup 0s")
    });
    assert_eq!((code, &report["consumed"]["records"]), (0, &500.into()), "{report}");
    // Two fifths of the records were due in the stall, and half of those waited for over a second.
    for side in ["produced", "consumed"] {
        assert!(report[side]["latency_us"]["p90"].as_u64().unwrap() > 1_000_000, "{report}");
    }
    assert_eq!(bench(&broker, "produce t --rate 100 --duration 1s").0, 0);
    broker.connect().produce("t", 0, batch_of("foreign")).unwrap();
    let (code, report) = bench(&broker, "consume t");
    assert_eq!(
        (code, &report["consumed"]["records"], &report["verified"]["corrupt"]),
        (10, &601.into(), &1.into())
    );
}
