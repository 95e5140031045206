//! The names in the certificates of brokers.

use rustls_pki_types::ServerName;
use varve_protocol::vocabulary::BrokerId;

/// The placeholder for a broker's number in [`PeerNames`].
pub const ID_PLACEHOLDER: &str = "{id}";

/// The pattern for the names in the brokers' certificates: a DNS name with [`ID_PLACEHOLDER`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerNames(String);

impl PeerNames {
    /// Parses a pattern such as `broker-{id}.varve.internal`; none if the results are no DNS names
    /// or do not differ between brokers.
    #[must_use]
    pub fn parse(pattern: &str) -> Option<PeerNames> {
        let names = PeerNames(pattern.to_owned());
        let is_one = pattern.matches(ID_PLACEHOLDER).count() == 1;
        (is_one && names.server_name(BrokerId(i32::MAX)).is_some()).then_some(names)
    }

    /// The name of a broker.
    #[must_use]
    pub fn of(&self, broker: BrokerId) -> String {
        self.0.replace(ID_PLACEHOLDER, &broker.0.to_string())
    }

    /// The name for TLS; none if the number is invalid.
    pub fn server_name(&self, broker: BrokerId) -> Option<ServerName<'static>> {
        ServerName::try_from(self.of(broker)).ok().filter(|_| broker.0 >= 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_gives_each_broker_its_own_name() {
        let names = PeerNames::parse("broker-{id}.varve.internal").unwrap();
        assert_eq!(names.of(BrokerId(12)), "broker-12.varve.internal");
        for wrong in ["broker.varve.internal", "{id}-{id}.a", "", "{id} .a", "a_{id}..b"] {
            assert_eq!(PeerNames::parse(wrong), None, "{wrong}");
        }
    }
}
