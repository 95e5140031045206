//! Tests in which the wall clock is set. Intervals depend on the elapsed time, not on the time of
//! day.

use varve_protocol::vocabulary::TimestampMs;
use varve_storage::LogShard;
use varve_storage::config::ShardId;

use crate::fixture::{Fixture, tiny_options};

const HOUR_MS: i64 = 3_600_000;

/// The number of journal entries that a start after a kill replays.
fn replayed(fixture: &Fixture) -> usize {
    let now = TimestampMs(fixture.now);
    let disk = fixture.disk.after_kill();
    LogShard::open(disk, ShardId(0), tiny_options(), now).unwrap().1.journal_entries
}

fn written() -> Fixture {
    let mut fixture = Fixture::filled();
    assert_eq!(replayed(&fixture), 0);
    fixture.write(0, 10, 60, Some(7));
    assert!(replayed(&fixture) > 0);
    fixture
}

#[test]
fn checkpoints_continue_when_the_clock_is_set_back() {
    let mut fixture = written();
    let interval_ms = fixture.options.checkpoint_interval_ms;
    fixture.maintain(-HOUR_MS).unwrap();
    fixture.maintain(interval_ms - 1).unwrap();
    assert!(replayed(&fixture) > 0, "before its time");
    fixture.maintain(1).unwrap();
    assert_eq!(replayed(&fixture), 0);
    fixture.check("afterwards");
}

/// A checkpoint that a full disk has postponed is repeated a second later, even if the clock was
/// set back by an hour.
#[test]
fn a_postponed_checkpoint_comes_when_the_clock_is_set_back() {
    let mut fixture = written();
    fixture.disk.set_capacity(Some(fixture.disk.bytes_used()));
    fixture.maintain(fixture.options.checkpoint_interval_ms).unwrap();
    assert!(replayed(&fixture) > 0, "there was room");
    fixture.disk.set_capacity(None);
    fixture.maintain(-HOUR_MS).unwrap();
    fixture.write(0, 10, 60, Some(7));
    fixture.maintain(fixture.options.checkpoint_interval_ms).unwrap();
    assert_eq!(replayed(&fixture), 0);
    fixture.check("afterwards");
}
