//! Tests of `write.caching`: records are acknowledged from the page cache, and synced about a
//! second later.

use varve_protocol::vocabulary::Offset;
use varve_storage::SimDisk;
use varve_storage::config::LogConfig;

use crate::fixture::{Fixture, Random, partition, tiny_config, tiny_options};

#[test]
fn cached_appends_are_synced_by_the_next_maintenance() {
    let mut fixture = Fixture::open(SimDisk::new(3), tiny_options()).unwrap();
    fixture.config = LogConfig { write_caching: true, ..tiny_config() };
    fixture.create(0).unwrap();
    fixture.config = tiny_config();
    fixture.create(1).unwrap();
    let ends = |disk: &SimDisk| -> Vec<i64> {
        let end = |seed| {
            let after = Fixture::open(disk.after_power_cut(seed), tiny_options()).unwrap();
            after.shard.unwrap().log(&partition(0)).map_or(0, |log| log.log_end().0)
        };
        (0..20).map(end).collect()
    };
    for turn in 1..=3 {
        for _ in 0..10 {
            fixture.append(0, 5, 200, None).unwrap();
        }
        assert!(fixture.shard().take_flush().is_none(), "nothing waits for a sync");
        let log = fixture.shard().log(&partition(0)).unwrap();
        assert_eq!(log.durable_end(), Offset(turn * 50));
        assert!(ends(&fixture.disk).iter().any(|end| *end < turn * 50));
        let before = fixture.disk.counts().syncs;
        fixture.maintain(1_000).unwrap();
        let syncs = fixture.disk.counts().syncs - before;
        assert!((1..10).contains(&syncs), "{syncs}");
        assert_eq!(ends(&fixture.disk), [turn * 50; 20]);
        let before = fixture.disk.counts().syncs;
        fixture.maintain(10).unwrap();
        assert_eq!(fixture.disk.counts().syncs, before, "once is enough");
    }
}

/// Regression: after the setting was turned off, a record was acknowledged from the journal while
/// earlier ones were only in the page cache. A power failure left a gap, and the log was corrupt.
#[test]
fn without_write_caching_acknowledged_records_are_durable() {
    let mut after = Fixture::open(SimDisk::new(0), tiny_options()).unwrap();
    for seed in 0..80 {
        let mut random = Random(seed);
        let mut fixture = Fixture::with_log(seed);
        for _ in 0..8 {
            let write_caching = random.below(2) == 0;
            fixture.configure(LogConfig { write_caching, ..tiny_config() });
            for _ in 0..1 + random.below(8) {
                // Some appends close a segment, some are too large for the journal, and some were
                // fetched by a follower.
                let size = [40, 400, 1_700][usize::try_from(random.below(3)).unwrap()];
                if random.below(3) == 0 {
                    fixture.follow(0, &[0, 2], size, None).unwrap();
                } else {
                    fixture.append(0, 2, size, Some(7)).unwrap();
                }
            }
            match random.below(6) {
                0 => fixture.maintain(1_000).unwrap(),
                1 => {
                    let end = fixture.logs[&0].end;
                    let offset = end - i64::try_from(random.below(end.unsigned_abs())).unwrap();
                    fixture.truncate(0, offset).unwrap();
                }
                _ => {}
            }
            if !write_caching {
                fixture.flush().unwrap();
                assert_eq!(fixture.logs[&0].durable, fixture.logs[&0].end);
            }
            after.logs = fixture.logs.clone();
            for image in 0..3 {
                after.disk = fixture.disk.after_power_cut(image);
                after.reopen().unwrap();
                after.check(&format!("seed {seed}, image {image}"));
            }
        }
    }
}
