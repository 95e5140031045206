//! The random numbers of the environment.

use crate::current::with_environment;

/// Returns 64 random bits.
#[must_use]
pub fn number() -> u64 {
    with_environment(|environment| environment.random())
}

/// Returns 128 random bits, for an ID that must be unique.
#[must_use]
pub fn id() -> u128 {
    u128::from(number()) << 64 | u128::from(number())
}
