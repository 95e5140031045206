//! The environment of a client besides monotonic time: connections, randomness, the date, tokens. Tests can
//! replace them to make a run reproducible.

use super::dial::Dial;
use super::token::TokenSupplier;
use crate::clock;
use parking_lot::Mutex;
use std::fmt;
use std::sync::Arc;

/// Returns milliseconds since 1970.
pub(crate) type WallClock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// Where they come from; the system, unless something else is set.
#[derive(Clone, Default)]
pub(crate) struct Environment {
    pub(crate) dial: Option<Arc<dyn Dial>>,
    /// What is left of the seed; shared by all clients made from one builder.
    random: Option<Arc<Mutex<u64>>>,
    pub(crate) wall_clock: Option<WallClock>,
    pub(crate) tokens: Option<TokenSupplier>,
}

impl Environment {
    pub(crate) fn set_seed(&mut self, seed: u64) {
        self.random = Some(Arc::new(Mutex::new(seed)));
    }

    /// 64 random bits.
    pub(crate) fn draw(&self) -> u64 {
        let Some(state) = &self.random else { return rand::random() };
        let mut state = state.lock();
        // Steele and others' SplitMix64.
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Milliseconds since 1970, for the timestamps of records.
    pub(crate) fn wall_ms(&self) -> i64 {
        self.wall_clock.as_ref().map_or_else(clock::wall_ms, |clock| clock())
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment")
            .field("dial", &self.dial)
            .field("is_seeded", &self.random.is_some())
            .field("has_wall_clock", &self.wall_clock.is_some())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_twice() {
        let draws = |seed| {
            let mut environment = Environment::default();
            environment.set_seed(seed);
            [environment.draw(), environment.clone().draw(), environment.draw()]
        };
        assert_eq!(draws(7), draws(7));
        assert_ne!(draws(7), draws(8));
        assert_ne!(draws(7)[0], draws(7)[1]);
    }
}
