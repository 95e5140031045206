//! Which brokers the metadata offers for new replicas.

use varve_metadata::{BrokerImage, BrokerIntent, MetadataImage};
use varve_replication::Candidate;

/// The brokers that are to be given new replicas, by id: those that are ready and have no permit to
/// stop, and as few others as it takes to have `needed` many. A drained broker is never among them.
#[must_use]
pub(crate) fn candidates(image: &MetadataImage, needed: usize) -> Vec<Candidate> {
    let rank = |broker: &BrokerImage| {
        (broker.is_fenced, !broker.is_ready() || broker.stop_permit.is_some())
    };
    let serving = image.brokers().filter(|broker| broker.intent == BrokerIntent::Serve);
    let (mut chosen, mut others): (Vec<_>, Vec<_>) =
        serving.partition(|broker| rank(broker) == (false, false));
    while chosen.len() < needed {
        let shares_rack =
            |broker: &BrokerImage| chosen.iter().any(|other| other.rack == broker.rack);
        let best = (0..others.len()).min_by_key(|at| (rank(others[*at]), shares_rack(others[*at])));
        let Some(best) = best else { break };
        chosen.push(others.remove(best));
    }
    chosen.sort_by_key(|broker| broker.id);
    chosen.into_iter().map(|broker| candidate(broker)).collect()
}

fn candidate(broker: &BrokerImage) -> Candidate {
    Candidate { id: broker.id, rack: broker.rack.clone() }
}
