//! The IP addresses of host names, as the brokers learn them. Lookups can be slow, silent or stale.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

/// A lookup without an answer fails after this time.
const TIMEOUT_US: u64 = 5_000_000;
const FIRST_IP: u32 = Ipv4Addr::new(10, 0, 0, 0).to_bits();

#[derive(Debug, Default)]
pub(crate) struct NameServer {
    names: BTreeMap<String, Record>,
    ip_count: u32,
    /// How long a lookup takes, and until when.
    delay: (u64, u64),
}

#[derive(Debug)]
struct Record {
    ip: IpAddr,
    /// An earlier address, and until when lookups return it.
    stale: Option<(IpAddr, u64)>,
}

impl NameServer {
    /// Returns how long a lookup takes, and its answer.
    pub(crate) fn look_up(&mut self, host: &str, now_us: u64) -> (u64, Option<IpAddr>) {
        let (delay_us, until_us) = self.delay;
        let delay_us = if now_us < until_us { delay_us } else { 0 };
        if delay_us >= TIMEOUT_US {
            return (TIMEOUT_US, None);
        }
        if !self.names.contains_key(host) {
            self.renumber(host, 0);
        }
        let Record { ip, stale } = self.names[host];
        (
            delay_us,
            Some(stale.filter(|(_, until_us)| now_us < *until_us).map_or(ip, |(old, _)| old)),
        )
    }

    /// The name that has this address now.
    pub(crate) fn host_at(&self, ip: IpAddr) -> Option<&str> {
        self.names.iter().find(|(_, record)| record.ip == ip).map(|(host, _)| &**host)
    }

    pub(crate) fn delay(&mut self, delay_us: u64, until_us: u64) {
        self.delay = (delay_us, until_us);
    }

    /// Gives a name a new address. Lookups return the old one for some more time.
    pub(crate) fn renumber(&mut self, host: &str, stale_until_us: u64) {
        self.ip_count += 1;
        let ip = Ipv4Addr::from_bits(FIRST_IP + self.ip_count).into();
        let stale = self.names.get(host).map(|old| (old.ip, stale_until_us));
        self.names.insert(host.to_owned(), Record { ip, stale });
    }
}
