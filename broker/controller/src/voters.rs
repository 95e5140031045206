//! Adding and removing voters of the metadata quorum.
//!
//! One broker at a time, through the quorum's own log (Raft's single-server change, §4.1 of the
//! thesis): two sets of voters that follow each other always share a majority.
//!
//! A disk that hangs shows only when something is written. So the controller first writes an entry,
//! and counts only the brokers that have synced it.

use varve_metadata::record::{CauseRecord, VoterRecord};
use varve_metadata::{BrokerIntent, MetadataImage};
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerId, DirectoryId};
use varve_replication::quorum::{MembershipChange, QuorumStatus};

use super::change::{Change, ChangeError};
use super::planning::Planning;

/// More voters make every change slower, and survive no failure that happens.
const VOTERS_MAX: usize = 5;

/// A request to add a broker to the quorum's voters, or to remove it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterChange {
    pub broker: BrokerId,
    /// The expected id of its data directory; zero if it is not to be checked.
    pub directory: DirectoryId,
    /// To vote, or not to.
    pub votes: bool,
    /// The number of voters may become even.
    pub allow_even: bool,
    /// The controller replaces a voter, so there may be one more than the maximum.
    pub is_automatic: bool,
}

/// One of the two steps of a [`VoterChange`]. Both check all rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoterAttempt {
    pub change: VoterChange,
    /// A broker counts as alive only if it has synced the log up to this entry.
    pub synced_index: u64,
    /// Writes an entry without effect instead of the change.
    pub is_probe: bool,
}

/// Adds a [`VoterChange`] that was made to the list of events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VoterChanged {
    pub record: VoterRecord,
    /// `None` if a client has requested it.
    pub reason: Option<String>,
}

impl Change for VoterChanged {
    type Outcome = ();

    fn plan(self, planning: &mut Planning<'_>) -> Result<(), ChangeError> {
        if let Some(reason) = self.reason {
            planning.reason = reason;
        }
        planning.apply(vec![self.record.into()]);
        Ok(())
    }
}

/// Why the voters stay as they are.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VoterError {
    #[error(
        "broker {0} is not registered: start it with this cluster's cluster.voters first. If it has \
         created a cluster of its own, its log says so, and it needs an empty data directory"
    )]
    Unknown(BrokerId),
    /// Its data directory is another one.
    #[error("broker {0} does not have the given directory id")]
    OtherDirectory(BrokerId),
    #[error("broker {0} is decommissioned; to keep it, run varve cluster brokers recommission {0}")]
    Decommissioned(BrokerId),
    /// It does not vote.
    #[error("broker {0} is not a voter")]
    VotesNot(BrokerId),
    #[error("broker {0} is fenced; start it before you make it a voter")]
    Fenced(BrokerId),
    /// It has not got the log yet.
    #[error(
        "broker {broker} is {entries} entries behind; check it with varve cluster health, and try again when it has caught up"
    )]
    Behind {
        broker: BrokerId,
        /// The number of entries that it lacks.
        entries: u64,
    },
    /// There are as many voters as there can be.
    #[error("there are already {VOTERS_MAX} voters, the maximum; remove one first")]
    Full,
    /// There would be no voter.
    #[error("broker {0} is the only voter")]
    Last(BrokerId),
    #[error(
        "there would be {0} voters, and an even number tolerates no more failures than one voter \
         less; allow it with --allow-even on the way to another odd number"
    )]
    Even(usize),
    /// Too few of the voters would live.
    #[error(
        "only {alive} of the {voters} voters would be alive and without a permit to stop, which is \
         not a majority; start or repair the other voters first, or release their permits"
    )]
    NoMajority {
        /// How many there would be.
        voters: usize,
        /// How many of them live.
        alive: usize,
    },
    /// The controller cannot take its own vote.
    #[error("broker {0} was the controller and has transferred its leadership; try again")]
    IsController(BrokerId),
}

impl VoterError {
    /// The Kafka error code.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Unknown(_) => ErrorCode::BrokerIdNotRegistered,
            Self::OtherDirectory(_) => ErrorCode::InvalidVoterKey,
            Self::VotesNot(_) => ErrorCode::VoterNotFound,
            Self::IsController(_) => ErrorCode::NotController,
            Self::Behind { .. } => ErrorCode::RequestTimedOut,
            Self::Fenced(_)
            | Self::Decommissioned(_)
            | Self::Full
            | Self::Last(_)
            | Self::Even(_)
            | Self::NoMajority { .. } => ErrorCode::InvalidRequest,
        }
    }
}

impl Change for VoterAttempt {
    /// The index of the entry that was written. `None` if there is nothing to change.
    type Outcome = Result<Option<u64>, VoterError>;

    fn plan(self, planning: &mut Planning<'_>) -> Result<Self::Outcome, ChangeError> {
        let status = planning.quorum.status();
        let planned = plan_voter(&self, planning.image, &status, planning.broker);
        match planned {
            Ok(Some(_)) if self.is_probe => planning.apply(vec![CauseRecord::default().into()]),
            Ok(change) => planning.membership = change,
            Err(_) => {}
        }
        Ok(planned.map(|change| change.map(|_| status.last + 1)))
    }
}

/// The change of the members that a request leads to on the controller `own`. `None` if the
/// broker that should vote does so already.
fn plan_voter(
    attempt: &VoterAttempt,
    image: &MetadataImage,
    status: &QuorumStatus,
    own: BrokerId,
) -> Result<Option<MembershipChange>, VoterError> {
    let request = &attempt.change;
    let id = attempt.change.broker;
    let matched =
        |id| status.matched.iter().find(|matched| matched.0 == id).map(|matched| matched.1);
    let has_synced = |id| matched(id) >= Some(attempt.synced_index);
    let mut voters = status.membership.voters.clone();
    let registered = image.broker(id);
    let is_checked = request.directory != DirectoryId::ZERO;
    if is_checked && registered.is_some_and(|broker| broker.directory != request.directory) {
        return Err(VoterError::OtherDirectory(id));
    }
    let change = if request.votes {
        let broker = registered.ok_or(VoterError::Unknown(id))?;
        if voters.contains(&id) {
            return Ok(None);
        }
        if broker.intent == BrokerIntent::Decommission {
            return Err(VoterError::Decommissioned(id));
        }
        if broker.is_fenced {
            return Err(VoterError::Fenced(id));
        }
        if !has_synced(id) {
            let entries = status.last.saturating_sub(matched(id).unwrap_or(0));
            return Err(VoterError::Behind { broker: id, entries });
        }
        if voters.len() >= VOTERS_MAX + usize::from(request.is_automatic) {
            return Err(VoterError::Full);
        }
        voters.push(id);
        MembershipChange::AddVoter(id)
    } else {
        if !voters.contains(&id) {
            return Err(VoterError::VotesNot(id));
        }
        if voters.len() == 1 {
            return Err(VoterError::Last(id));
        }
        voters.retain(|voter| *voter != id);
        // It goes on getting the log, as all brokers do.
        MembershipChange::AddLearner(id)
    };
    if voters.len().is_multiple_of(2) && !request.allow_even {
        return Err(VoterError::Even(voters.len()));
    }
    let lives = |voter: &&BrokerId| {
        let broker = image.broker(**voter);
        (**voter == own || (has_synced(**voter) && broker.is_some_and(|broker| !broker.is_fenced)))
            && broker.is_none_or(|broker| broker.stop_permit.is_none())
    };
    let alive = voters.iter().filter(lives).count();
    if alive <= voters.len() / 2 {
        return Err(VoterError::NoMajority { voters: voters.len(), alive });
    }
    if !request.votes && id == own {
        return Err(VoterError::IsController(own));
    }
    Ok(Some(change))
}

#[cfg(test)]
mod tests {
    use varve_metadata::BrokerImage;
    use varve_metadata::record::MetadataRecord;
    use varve_protocol::vocabulary::{BrokerEpoch, IncarnationId};
    use varve_replication::quorum::{Membership, QuorumRole};

    use super::*;

    fn image(alive: &[i32], dead: &[i32]) -> MetadataImage {
        let mut image = MetadataImage::default();
        for (epoch, id) in (1..).zip(alive.iter().chain(dead)) {
            let record = BrokerImage {
                id: BrokerId(*id),
                incarnation: IncarnationId(1),
                epoch: BrokerEpoch(epoch),
                directory: DirectoryId(100 + id.unsigned_abs() as u128),
                is_fenced: dead.contains(id),
                ..BrokerImage::default()
            };
            image.apply_all(&[MetadataRecord::RegisterBroker(record)]).unwrap();
        }
        image
    }

    /// The registered brokers.
    #[derive(Clone, Copy)]
    struct Brokers {
        alive: &'static [i32],
        dead: &'static [i32],
    }

    /// `request` is such as `+4` or `-1`, with `even` behind it where that is allowed; broker 1 is
    /// the controller, and all that are registered have the log but 9, which is far behind.
    #[track_caller]
    fn check(voters: &[i32], brokers: Brokers, request: &str, expected: &str) {
        let Brokers { alive, dead } = brokers;
        let ids = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect::<Vec<_>>();
        let members = [alive, dead].concat();
        let behind = |id: &i32| (BrokerId(*id), if *id == 9 { 10 } else { 5_000 });
        let status = QuorumStatus {
            role: QuorumRole { term: 1, leader: Some(BrokerId(1)), is_leader: true },
            commit: 5_000,
            applied: 5_000,
            last: 5_000,
            membership: Membership { voters: ids(voters), learners: Vec::new() },
            first_voters: ids(voters),
            matched: members.iter().map(behind).collect(),
            doubt: None,
            is_catching_up: false,
        };
        let (number, allow_even) = match request.split_once(' ') {
            Some((number, _)) => (number, true),
            None => (request, false),
        };
        let broker = BrokerId(number[1..].parse().unwrap());
        let request = VoterChange {
            broker,
            directory: DirectoryId(0),
            votes: number.starts_with('+'),
            allow_even,
            is_automatic: false,
        };
        let attempt = VoterAttempt { change: request, synced_index: 5_000, is_probe: false };
        let planned = match plan_voter(&attempt, &image(alive, dead), &status, BrokerId(1)) {
            Ok(change) => format!("{change:?}"),
            Err(rejected) => rejected.to_string(),
        };
        assert!(planned.contains(expected), "{planned}");
    }

    #[test]
    fn voters_change_only_where_that_is_safe() {
        let four = Brokers { alive: &[1, 2, 3, 4], dead: &[] };
        check(&[1, 2, 3], four, "+4", "there would be 4 voters");
        check(&[1, 2, 3], four, "+4 even", "AddVoter(BrokerId(4))");
        check(&[1, 2], four, "+4", "AddVoter(BrokerId(4))");
        check(&[1, 2, 3], four, "-3 even", "AddLearner(BrokerId(3))");
        check(&[1, 2, 3, 4], four, "-3", "AddLearner(BrokerId(3))");
        check(&[1, 2, 3], four, "-3", "there would be 2 voters");
        check(&[1], four, "-1", "the only voter");
        check(&[1, 2, 3, 4], four, "-1", "has transferred its leadership");
        check(&[1, 2, 3], four, "+3", "None");
        check(&[1, 2, 3], four, "-4", "is not a voter");
        check(&[1, 2, 3], four, "+5 even", "is not registered");
        let six = Brokers { alive: &[1, 2, 3, 4, 5, 6], dead: &[] };
        check(&[1, 2, 3, 4, 5], six, "+6 even", "the maximum");
    }

    #[test]
    fn a_change_must_leave_a_live_majority() {
        let some_dead = Brokers { alive: &[1, 2, 4, 9], dead: &[3, 5] };
        check(&[1, 2, 3], some_dead, "+5 even", "is fenced");
        check(&[1, 2, 3], some_dead, "+9 even", "4990 entries behind");
        check(&[1, 2, 3], some_dead, "-2 even", "only 1 of the 2 voters would be alive");
        check(&[1, 2, 9], some_dead, "-2 even", "only 1 of the 2 voters would be alive");
        check(&[1, 2, 3], some_dead, "-3 even", "AddLearner(BrokerId(3))");
        check(&[1, 2, 3, 5], some_dead, "-5", "AddLearner(BrokerId(5))");
        check(&[1, 2, 3], some_dead, "+4 even", "AddVoter(BrokerId(4))");
    }

    #[test]
    fn another_directory_is_another_broker() {
        let image = image(&[1, 2], &[]);
        let status = QuorumStatus {
            role: QuorumRole::default(),
            commit: 0,
            applied: 0,
            last: 0,
            membership: Membership { voters: vec![BrokerId(1)], learners: vec![BrokerId(2)] },
            first_voters: vec![BrokerId(1)],
            matched: vec![(BrokerId(2), 0)],
            doubt: None,
            is_catching_up: false,
        };
        let broker = BrokerId(2);
        let request = |directory| VoterChange {
            broker,
            directory,
            votes: true,
            allow_even: true,
            is_automatic: false,
        };
        let attempt =
            |change| VoterAttempt { change: request(change), synced_index: 0, is_probe: false };
        let plan = |directory| plan_voter(&attempt(directory), &image, &status, BrokerId(1));
        assert_eq!(plan(DirectoryId(102)), Ok(Some(MembershipChange::AddVoter(broker))));
        assert_eq!(plan(DirectoryId(7)), Err(VoterError::OtherDirectory(broker)));
    }
}
