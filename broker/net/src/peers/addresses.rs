//! The possible addresses of the other brokers, and the order in which they are tried.
//!
//! Any address can be outdated: the metadata has the address from before a broker was restarted
//! elsewhere, and a configuration file may name replaced hosts. So `dial` tries all of them, and
//! the hello shows whether the right broker responds.
//!
//! [`AddressBook`] is a value: the links of a broker and the simulator use the same one.

use std::collections::BTreeMap;

use varve_config::Voter;
use varve_metadata::{Endpoint, MetadataImage};
use varve_protocol::vocabulary::BrokerId;
use varve_sabotage::{self as sabotage, Sabotage};

use super::INTERNAL_LISTENER;

/// Learned addresses that are kept for each broker, besides those of the metadata and the file.
const LEARNED_MAX: usize = 4;

/// All addresses of other brokers that this process knows.
#[derive(Clone, Debug)]
pub(crate) struct AddressBook {
    /// This broker, whose own address is never stored.
    own: BrokerId,
    /// From `cluster.voters`.
    configured: BTreeMap<BrokerId, String>,
    /// From metadata entries that were in the log at the start, and that the image may not contain
    /// yet.
    recovered: BTreeMap<BrokerId, String>,
    /// Learned since the start, the most likely one first.
    ///
    /// Invariant: 1 to `LEARNED_MAX` addresses for each broker, none of them twice.
    learned: BTreeMap<BrokerId, Vec<String>>,
}

impl AddressBook {
    pub(crate) fn new(
        own: BrokerId,
        voters: &[Voter],
        recovered: BTreeMap<BrokerId, String>,
    ) -> AddressBook {
        let configured = voters.iter().map(|voter| (BrokerId(voter.id), voter.address.clone()));
        AddressBook { own, configured: configured.collect(), recovered, learned: BTreeMap::new() }
    }

    /// The broker reported this address itself, or was reached there. Returns whether that changes
    /// anything.
    pub(crate) fn on_confirmed(&mut self, broker: BrokerId, address: &str) -> bool {
        // The image contains by now what the log did.
        self.recovered.remove(&broker);
        let learned = self.learned.entry(broker).or_default();
        if learned.first().is_some_and(|first| first == address) {
            return false;
        }
        learned.retain(|known| known != address);
        learned.insert(0, address.to_owned());
        learned.truncate(LEARNED_MAX);
        true
    }

    /// Another broker reported this address. Addresses that the broker confirmed itself stay first.
    /// Returns whether that changes anything.
    pub(crate) fn on_reported(&mut self, broker: BrokerId, address: &str) -> bool {
        if broker == self.own {
            return false;
        }
        let learned = self.learned.entry(broker).or_default();
        if learned.iter().any(|known| known == address) {
            return false;
        }
        learned.truncate(LEARNED_MAX - 1);
        learned.push(address.to_owned());
        true
    }

    /// The most likely learned address of each broker.
    pub(crate) fn learned(&self) -> Vec<(BrokerId, String)> {
        let first = |(broker, learned): (&BrokerId, &Vec<String>)| {
            learned.first().map(|address| (*broker, address.clone()))
        };
        self.learned.iter().filter_map(first).collect()
    }

    /// The addresses of all other known brokers, each list in the order in which it is tried.
    pub(crate) fn all(&self, image: &MetadataImage) -> BTreeMap<BrokerId, Vec<String>> {
        let learned = self
            .learned
            .iter()
            .flat_map(|(broker, learned)| learned.iter().map(|address| (*broker, address.clone())));
        let registered = image.brokers().filter_map(|broker| {
            internal_address(&broker.endpoints).map(|address| (broker.id, address))
        });
        let written = self.recovered.iter().chain(&self.configured);
        let written = written.map(|(broker, address)| (*broker, address.clone()));
        let mut all: BTreeMap<BrokerId, Vec<String>> = BTreeMap::new();
        for (broker, address) in learned.chain(registered).chain(written) {
            let addresses = all.entry(broker).or_default();
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        all.remove(&self.own);
        if sabotage::is_on(Sabotage::TryOneAddress) {
            all.values_mut().for_each(|addresses| addresses.truncate(1));
        }
        all
    }
}

/// The address at which other brokers reach a broker with these listeners.
pub fn internal_address(endpoints: &[Endpoint]) -> Option<String> {
    let endpoint = endpoints.iter().find(|endpoint| endpoint.listener == INTERNAL_LISTENER)?;
    Some(join(&endpoint.host, endpoint.port))
}

/// An IPv6 address stands in brackets before a port.
fn join(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: BrokerId = BrokerId(1);
    const PEER: BrokerId = BrokerId(2);

    fn book() -> AddressBook {
        let voters = [Voter { id: 2, address: "file:1".to_owned() }];
        AddressBook::new(OWN, &voters, BTreeMap::from([(PEER, "log:1".to_owned())]))
    }

    #[track_caller]
    fn check(book: &AddressBook, expected: &[&str]) {
        assert_eq!(book.all(&MetadataImage::default())[&PEER], expected);
    }

    #[test]
    fn the_last_confirmed_address_is_tried_first() {
        let mut book = book();
        check(&book, &["log:1", "file:1"]);
        assert!(book.on_reported(PEER, "reported:1"));
        assert!(book.on_confirmed(PEER, "confirmed:1"));
        assert!(!book.on_reported(PEER, "confirmed:1"));
        check(&book, &["confirmed:1", "reported:1", "file:1"]);
        assert!(book.on_confirmed(PEER, "file:1"));
        assert!(!book.on_confirmed(PEER, "file:1"));
        check(&book, &["file:1", "confirmed:1", "reported:1"]);
        assert_eq!(book.learned(), [(PEER, "file:1".to_owned())]);
    }

    #[test]
    fn the_own_address_is_not_learned() {
        let mut book = book();
        assert!(!book.on_reported(OWN, "reported:1"));
        assert!(!book.all(&MetadataImage::default()).contains_key(&OWN));
    }

    #[test]
    fn learned_addresses_are_bounded() {
        let mut book = book();
        for port in 0..10 {
            book.on_confirmed(PEER, &format!("confirmed:{port}"));
            book.on_reported(PEER, &format!("reported:{port}"));
        }
        let all = book.all(&MetadataImage::default());
        assert_eq!(all[&PEER].len(), LEARNED_MAX + 1);
        assert_eq!(all[&PEER][..2], ["confirmed:9", "confirmed:8"]);
    }
}
