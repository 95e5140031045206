//! Which brokers the metadata offers for new replicas.

use varve_metadata::{BrokerImage, BrokerIntent, MetadataImage};
use varve_replication::Candidate;

/// The brokers that are to be given new replicas, by id: those that are ready, as
/// long as they are `needed` many; else those that are alive, else all. A drained broker is never among them.
#[must_use]
pub(crate) fn candidates(image: &MetadataImage, needed: usize) -> Vec<Candidate> {
    let of = |is_wanted: fn(&BrokerImage) -> bool| {
        let wanted = image.brokers().filter(|it| it.intent == BrokerIntent::Serve && is_wanted(it));
        wanted.map(|broker| candidate(broker)).collect::<Vec<_>>()
    };
    let ready = of(BrokerImage::is_ready);
    if ready.len() >= needed {
        return ready;
    }
    let alive = of(|broker| !broker.is_fenced);
    if alive.len() >= needed { alive } else { of(|_| true) }
}

fn candidate(broker: &BrokerImage) -> Candidate {
    Candidate { id: broker.id, rack: broker.rack.clone() }
}
