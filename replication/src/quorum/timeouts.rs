//! The random numbers of elections. They depend only on a seed.

use varve_protocol::vocabulary::BrokerId;

use super::raft_ids::raft_id;

pub(super) const SKIPPED_TERMS_MIN: u64 = 1 << 10;

/// The raft crate draws random election timeouts whenever its clock restarts. These replace them.
pub(super) struct ElectionTimeouts {
    seed: u64,
    /// Counts the restarts of the clock.
    draws: u64,
    /// The last reading of the clock, in ticks.
    elapsed: usize,
}

impl ElectionTimeouts {
    pub(super) fn new(seed: u64, id: BrokerId) -> Self {
        Self { seed: seed ^ raft_id(id).rotate_left(32), draws: 0, elapsed: 0 }
    }

    /// The timeout that applies now, from `ticks_min` up to twice as many ticks.
    pub(super) fn next(&mut self, elapsed: usize, ticks_min: usize) -> usize {
        if elapsed < self.elapsed || elapsed == 0 {
            self.draws = self.draws.wrapping_add(1);
        }
        self.elapsed = elapsed;
        let ticks = ticks_min as u64;
        let mixed = splitmix64(self.seed ^ self.draws.rotate_left(16));
        usize::try_from(ticks + mixed % ticks).expect("ticks are few")
    }

    /// How many terms an election skips to find an unused one after `term`. Clients see terms as
    /// 31-bit numbers, so it is at most 2^16.
    pub(super) fn terms_to_skip(&self, term: u64) -> u64 {
        const END: u64 = 1 << 16;
        SKIPPED_TERMS_MIN + splitmix64(self.seed ^ !term) % (END - SKIPPED_TERMS_MIN)
    }
}

/// Steele and others' SplitMix64.
fn splitmix64(seed: u64) -> u64 {
    let z = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
