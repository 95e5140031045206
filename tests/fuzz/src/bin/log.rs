//! Compares a log with its model, for any sequence of operations and power cuts; see
//! `storage/tests/storage/fixture`.
#![no_main]

#[path = "../../../../storage/tests/storage/fixture/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the tests use more of it")]
mod fixture;

use fixture::{Choices, Fixture, run, tiny_options};
use libfuzzer_sys::fuzz_target;
use varve_storage::SimDisk;

/// The maximum number of power cuts for one input.
const CUTS_MAX: u64 = 4;
/// The maximum number of operations between two power cuts.
const STEPS_MAX: u64 = 200;

/// The input of a fuzzer as a source of choices. Each choice uses one byte, or two if necessary.
/// After the end, all bytes are zero.
struct Given<'a>(&'a [u8]);

impl Given<'_> {
    fn byte(&mut self) -> u64 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        u64::from(*first)
    }
}

impl Choices for Given<'_> {
    fn below(&mut self, end: u64) -> u64 {
        let low = self.byte();
        let word = if end > 256 { low | self.byte() << 8 } else { low };
        word % end
    }

    fn is_exhausted(&self) -> bool {
        self.0.is_empty()
    }
}

fuzz_target!(|input: &[u8]| {
    let mut choices = Given(input);
    let disk = SimDisk::new(choices.below(256));
    let mut fixture = Fixture::open(disk, tiny_options()).expect("the power is on");
    for _ in 0..CUTS_MAX {
        fixture.disk.power_cut_at_sync(choices.below(64));
        let is_cut = run(&mut fixture, &mut choices, STEPS_MAX).is_err() || fixture.disk.is_off();
        if !is_cut {
            fixture.check("without a cut");
        }
        // The power may also fail between two syncs.
        fixture.disk = fixture.disk.after_power_cut(choices.below(65_536));
        fixture.reopen().expect("the power is on");
        fixture.check("after the cut");
        fixture.adopt();
        fixture.check_duplicates("after the cut");
        fixture.check("after duplicates");
        if choices.is_exhausted() {
            break;
        }
    }
});
