//! The cluster, the network and the victim of a fault.

use rand::rngs::StdRng;

use crate::bed::cluster::Cluster;
use crate::bed::network::Network;

/// What a fault needs.
#[derive(Debug)]
pub(in crate::bed) struct FaultContext<'a> {
    pub(in crate::bed) cluster: &'a mut Cluster,
    pub(in crate::bed) network: &'a Network,
    /// Decides the details of a fault.
    pub(in crate::bed) random: &'a mut StdRng,
    /// The number of the affected broker, for faults that affect one.
    pub(in crate::bed) victim: u8,
}

impl FaultContext<'_> {
    /// All hosts except the victim: the brokers, and with `with_clients` also the clients.
    pub(super) fn others(&self, with_clients: bool) -> Vec<u8> {
        let brokers = self.cluster.numbers();
        let is_meant = |host: &u8| *host != self.victim && (with_clients || brokers.contains(host));
        self.network.all().filter(is_meant).collect()
    }
}
