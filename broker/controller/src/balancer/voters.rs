//! Chooses the voters of the metadata quorum, one change at a time.
//!
//! A voter is replaced by adding another one first. The next step then finds one voter too many,
//! so a new controller continues where the last one stopped.

use varve_metadata::topic_config::{VOTER_COUNT, VOTERS_AUTO};
use varve_metadata::{BrokerImage, BrokerIntent};
use varve_protocol::vocabulary::BrokerId;

use super::situation::{Availability, Situation};

/// One change of the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterStep {
    pub broker: BrokerId,
    /// To add it, or to remove it.
    pub votes: bool,
    pub reason: String,
}

pub(super) fn wanted_voter_count(situation: &Situation<'_>) -> usize {
    let set =
        situation.settings().broker_value(VOTER_COUNT).and_then(|(text, _)| text.parse().ok());
    set.unwrap_or(if situation.voters.len() >= 5 { 5 } else { 3 })
}

/// A voter that leaves is replaced at once. All other changes wait until the cluster `is_settled`.
pub(super) fn choose_voter_step(situation: &Situation<'_>, is_settled: bool) -> Option<VoterStep> {
    let Situation { image, voters, controller, .. } = *situation;
    let is_auto = situation.settings().broker_boolean(VOTERS_AUTO);
    let is_fit = |broker: &BrokerImage| broker.is_ready() && broker.stop_permit.is_none();
    let candidates = image.brokers().filter(|broker| {
        !voters.contains(&broker.id)
            && is_fit(broker)
            && broker.intent != BrokerIntent::Decommission
    });
    let candidates: Vec<_> = candidates.collect();
    let count = voters.len();
    let wanted = wanted_voter_count(situation);
    let is_replaceable = count >= wanted && count + candidates.len() > wanted;
    let why_leaving = |broker: &BrokerImage| match situation.availability(broker) {
        _ if broker.intent == BrokerIntent::Decommission => Some("decommissioned"),
        Availability::Gone if is_auto => Some("gone"),
        _ if is_auto && is_settled && is_replaceable => broker.ejected_for.map(|_| "ejected"),
        _ => None,
    };
    let members: Vec<&BrokerImage> =
        voters.iter().map(|id| Some(&**image.broker(*id)?)).collect::<Option<_>>()?;
    let staying_in_rack = |broker: &BrokerImage| {
        members
            .iter()
            .filter(|member| member.rack == broker.rack && why_leaving(member).is_none())
            .count()
    };
    let best = candidates.iter().min_by_key(|candidate| {
        (staying_in_rack(candidate), candidate.intent != BrokerIntent::Serve)
    });
    let worst = members.iter().max_by_key(|member| {
        let is_drained = member.intent != BrokerIntent::Serve;
        (
            why_leaving(member).is_some(),
            member.is_fenced,
            staying_in_rack(member),
            is_drained,
            member.id != controller,
        )
    })?;
    let add = |reason| best.map(|best| VoterStep { broker: best.id, votes: true, reason });
    let remove = |reason| Some(VoterStep { broker: worst.id, votes: false, reason });

    if let Some(why) = why_leaving(worst) {
        let reason = format!("broker {} is {why}", worst.id);
        let wanted = if is_auto { wanted } else { (count - 1) | 1 };
        let has_spare = count > wanted || (count.is_multiple_of(2) && best.is_none());
        return if has_spare { remove(reason) } else { add(reason) };
    }
    if !is_auto || !is_settled || !members.iter().all(|voter| is_fit(voter)) {
        return None;
    }
    let reason = format!("the quorum should have {wanted} voters");
    if count > wanted {
        remove(reason)
    } else if count < wanted && count + candidates.len() >= (count + 1) | 1 {
        add(reason)
    } else if count == wanted && staying_in_rack(best?) + 1 < staying_in_rack(worst) {
        add("spread the voters over more racks".to_owned())
    } else {
        None
    }
}
