//! The only source of randomness. All random values of a run depend on its seed.

/// The SplitMix64 generator by Steele et al.
#[derive(Clone, Debug)]
pub struct Random {
    state: u64,
}

impl Random {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Creates an independent generator. Later draws from this one do not change it.
    #[must_use]
    pub fn fork(&mut self) -> Self {
        Self { state: self.draw() }
    }

    /// Returns 64 random bits.
    pub fn draw(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = self.state;
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a value below `end`, which must not be 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.draw() % end
    }

    /// Returns a value in `from..=last`.
    pub fn between(&mut self, from: u64, last: u64) -> u64 {
        from + self.below(last - from + 1)
    }

    /// Returns true with a probability of 1 in `n`.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns an index into a list of length `len`, which must not be 0.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).expect("it is below a length")
    }

    /// Returns a value that is usually near `mean`, and sometimes much larger. The range doubles
    /// with a probability of 1/2 for each step, up to six times.
    pub fn skewed(&mut self, mean: u64) -> u64 {
        let bits = self.draw();
        let doublings = (bits | 1 << 40).trailing_zeros().min(6);
        let spread = (mean << doublings) / 2;
        spread / 2 + (bits >> 32) % (spread + 1)
    }
}
