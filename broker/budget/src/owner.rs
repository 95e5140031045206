//! Whom connections, memory and work are counted for.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// A user, or the address of a client without a login.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    Address(IpAddr),
    /// `User:` and the name.
    Principal(Arc<str>),
    /// The broker itself, and stored state whose records name no owner.
    #[default]
    Unknown,
}

impl Owner {
    /// One machine can have all IPv6 addresses of a /64 network.
    #[must_use]
    pub fn of_address(address: IpAddr) -> Self {
        Self::Address(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        })
    }

    /// Reads what [`fmt::Display`] has written.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        match text.parse() {
            Ok(address) => Self::Address(address),
            Err(_) if text.contains(':') => Self::Principal(text.into()),
            Err(_) => Self::Unknown,
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(f),
            Self::Principal(principal) => principal.fmt(f),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_an_owner_names_the_same_owner() {
        let address = |text: &str| Owner::of_address(text.parse().unwrap());
        assert_eq!(address("fd00::1"), address("fd00::2"));
        assert_eq!(address("::ffff:10.0.0.1"), address("10.0.0.1"));
        let user = Owner::Principal("User:10.0.0.1".into());
        for owner in [address("fd00::1"), address("10.0.0.1"), user, Owner::Unknown] {
            assert_eq!(Owner::parse(&owner.to_string()), owner);
        }
    }
}
