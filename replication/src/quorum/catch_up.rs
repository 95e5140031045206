//! Decides when a broker that has started may vote, and when its acknowledgements count.
//!
//! Raft assumes that a disk keeps every vote and every acknowledged entry. A broker cannot always
//! tell whether its disk did, because an old copy looks intact. So after every start it asks the
//! others for their terms and logs. The reports give a [`Bound`] for what it may have forgotten.
//!
//! ```text
//! start ─► no bound: follows a leader, but does not vote or count
//!            │ without doubt: the other voters have reported, or do not respond
//!            │ in doubt: all other voters have reported
//!            ▼
//!          bound: counts; votes only in later terms, and for logs that reach the bound
//!            │ its own log reaches the bound, and has a committed entry of the current leader
//!            ▼
//!          caught up: plain Raft
//! ```
//!
//! The bound covers every forgotten vote, because a candidate stores its term before it asks. It
//! covers every committed entry, because each majority includes a voter that is not in doubt.
//!
//! Only a broker without doubt uses a timer. It cannot distinguish a dead voter from one that knows
//! better, and two intact voters must be able to elect a leader.
//!
//! A sole voter has no other voter to ask. Its log may be from before the cluster grew, so it waits
//! for the voters of its configuration instead, and its bound includes the logs of learners. If its
//! configuration is as old as its log, it may lead alone. The other voters then ignore it, elect a
//! leader, and replace its log.

use std::collections::{BTreeMap, BTreeSet};

use varve_protocol::vocabulary::BrokerId;

use super::entry::{Membership, QuorumDoubt};
use super::report::{Position, Report};
use super::vocabulary::QuorumOptions;

/// The wait for a voter that has connected, in election timeouts. Its report arrives on its own
/// connection, which it may open later.
const CONNECTED_TIMEOUTS: usize = 4;

/// The state of a broker that has not caught up since its start, or since it lost entries.
#[derive(Debug)]
pub(super) struct CatchUp {
    id: BrokerId,
    configured_voters: Vec<BrokerId>,
    doubt: Option<QuorumDoubt>,
    /// The broker started without a term and without entries.
    is_blank: bool,
    election_ticks: usize,
    ticks: usize,
    /// Brokers that have connected, and the tick at which the wait for each one ends.
    connected: BTreeMap<BrokerId, usize>,
    /// Brokers that have sent a query before their report.
    queries: BTreeSet<BrokerId>,
    reports: BTreeMap<BrokerId, Received>,
    /// The last leader that lacked an entry that this broker has committed, and its term.
    contradicting_leader: Option<(BrokerId, u64)>,
}

#[derive(Debug)]
struct Received {
    /// The term of the first report. Later terms began after this broker's start.
    first_term: u64,
    latest: Report,
    /// This broker's log lacked an entry that the sender has committed.
    is_ahead: bool,
    /// The sender counts as running before this tick.
    expiry: usize,
}

/// The state of this broker's log.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnLog<'a> {
    pub(super) committed: u64,
    pub(super) applied: u64,
    pub(super) membership: &'a Membership,
}

/// What a broker may have confirmed before its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bound {
    /// It may have voted in the terms up to this one.
    pub(super) term: u64,
    /// It may have acknowledged the entries up to this one.
    pub(super) log: Position,
    /// All voters have reported, and none has ever had a term.
    pub(super) is_new_cluster: bool,
}

impl CatchUp {
    pub(super) fn new(options: &QuorumOptions, doubt: Option<QuorumDoubt>, is_blank: bool) -> Self {
        Self {
            id: options.id,
            configured_voters: options.configured_voters.clone(),
            doubt,
            is_blank,
            election_ticks: options.election_ticks,
            ticks: 0,
            connected: BTreeMap::new(),
            queries: BTreeSet::new(),
            reports: BTreeMap::new(),
            contradicting_leader: None,
        }
    }

    pub(super) fn doubt(&self) -> Option<QuorumDoubt> {
        self.doubt
    }

    /// The log lacks an entry that this broker has acknowledged.
    pub(super) fn on_entries_lost(&mut self) {
        self.doubt.get_or_insert(QuorumDoubt::Lost);
    }

    /// There is no cluster yet, so the log has lost nothing.
    pub(super) fn clear_doubt(&mut self) {
        self.doubt = None;
    }

    /// Whether all other voters have reported that they have no doubt. The first election of a
    /// cluster waits for this. Otherwise a voter that is still new and one that loses its disk could
    /// be a majority in doubt.
    pub(super) fn are_others_intact(&self, own: OwnLog<'_>) -> bool {
        let mut reports = self.reports_of(&self.membership(own).voters);
        self.missing_voters(own).next().is_none() && reports.all(|report| report.doubt.is_none())
    }

    /// Returns the number of ticks so far.
    pub(super) fn on_tick(&mut self) -> usize {
        self.ticks += 1;
        self.ticks
    }

    pub(super) fn on_peer_connected(&mut self, peer: BrokerId) {
        let end = self.ticks + CONNECTED_TIMEOUTS * self.election_ticks;
        self.connected.entry(peer).or_insert(end);
    }

    pub(super) fn on_peer_lost(&mut self, peer: BrokerId) {
        self.connected.remove(&peer);
        if let Some(received) = self.reports.get_mut(&peer) {
            received.expiry = 0;
        }
    }

    pub(super) fn on_report(&mut self, from: BrokerId, latest: Report, is_ahead: bool) {
        let first_term = self.reports.get(&from).map_or(latest.term, |known| known.first_term);
        let expiry = self.ticks + self.election_ticks;
        self.reports.insert(from, Received { first_term, latest, is_ahead, expiry });
    }

    /// Returns whether to ask the sender now. An earlier query may have had no connection.
    pub(super) fn on_query(&mut self, from: BrokerId) -> bool {
        !self.has_report(from) && self.queries.insert(from)
    }

    fn has_report(&self, from: BrokerId) -> bool {
        self.reports.contains_key(&from)
    }

    /// The brokers to ask. The own membership may be out of date.
    pub(super) fn peers(&self, own: OwnLog<'_>) -> BTreeSet<BrokerId> {
        let Membership { voters, learners } = self.membership(own);
        let all =
            voters.iter().chain(learners).chain(self.connected.keys()).chain(self.awaited(own));
        all.copied().filter(|peer| *peer != self.id).collect()
    }

    pub(super) fn on_contradicting_leader(&mut self, leader: BrokerId, term: u64) {
        self.contradicting_leader = Some((leader, term));
    }

    /// Whether a majority of the voters, or a leader that other voters have elected, has committed
    /// other entries than this broker.
    pub(super) fn has_diverged(&self, own: OwnLog<'_>) -> bool {
        let voters = &own.membership.voters;
        let is_elected =
            |peer| self.is_contradicting_leader(peer) && !self.has_led_alone(peer, own);
        self.reports_of(voters).filter(|report| report.has_diverged).count() > voters.len() / 2
            || self.reports.keys().copied().any(is_elected)
    }

    /// Whether a broker has committed other entries as the sole voter, although this broker's log
    /// has other voters. One old disk is enough for that, so those entries do not count.
    pub(super) fn has_led_alone(&self, peer: BrokerId, own: OwnLog<'_>) -> bool {
        self.reports.get(&peer).is_some_and(|Received { latest, .. }| {
            latest.membership.voters == [peer]
                && own.membership.voters != [peer]
                && (latest.has_diverged || self.is_contradicting_leader(peer))
        })
    }

    /// Only a report from the same term shows the voters of that leader.
    fn is_contradicting_leader(&self, peer: BrokerId) -> bool {
        let reported = self.reports.get(&peer).map(|received| (peer, received.latest.term));
        reported.is_some() && reported == self.contradicting_leader
    }

    /// Whether a running voter has committed an entry that this broker lacks. In plain Raft such a
    /// broker cannot win an election. After a divergence it can, if its terms are later.
    pub(super) fn lacks_committed(&self, own: OwnLog<'_>) -> bool {
        self.lacked_entries(own).next().is_some()
    }

    /// The committed entries of running voters that this broker lacked when they reported.
    pub(super) fn lacked_entries<'a>(&'a self, own: OwnLog<'a>) -> impl Iterator<Item = Position> {
        let voters = own.membership.voters.iter().filter(move |id| !self.has_led_alone(**id, own));
        let received = voters.filter_map(|voter| self.reports.get(voter));
        let ahead = received.filter(|received| received.is_ahead && self.ticks < received.expiry);
        ahead.map(|received| received.latest.committed)
    }

    /// Whether this broker's log may be an old copy, as far as the reports show.
    pub(super) fn may_be_old(&self, own: OwnLog<'_>) -> bool {
        self.doubt.is_some() || self.lacks_reports(own) || self.may_have_grown(own)
    }

    pub(super) fn lacks_reports(&self, own: OwnLog<'_>) -> bool {
        self.missing_voters(own).next().is_some()
    }

    /// Whether this broker is the sole voter, but not a cluster by itself.
    fn may_have_grown(&self, own: OwnLog<'_>) -> bool {
        self.membership(own).voters == [self.id] && !self.configured_voters.is_empty()
    }

    /// Returns `None` while reports are missing.
    pub(super) fn bound(&self, own: OwnLog<'_>) -> Option<Bound> {
        let voters = &self.membership(own).voters;
        let is_sole = *voters == [self.id];
        // Brokers that its configuration does not name get time to connect.
        let is_early =
            self.may_have_grown(own) && self.ticks < CONNECTED_TIMEOUTS * self.election_ticks;
        let is_complete = self.missing_voters(own).next().is_none() && !is_early;
        let term = self.reports.values().map(|received| received.first_term).max().unwrap_or(0);
        // A learner has only entries that it received from a voter.
        let log = self
            .reports
            .iter()
            .filter(|(from, _)| !is_complete || is_sole || voters.contains(from))
            .map(|(from, received)| self.required_by(*from, received, voters))
            .max()
            .unwrap_or_default();
        let is_new_cluster = is_complete && self.is_blank && term == 0;
        let is_known = if self.doubt.is_none() {
            !is_early && self.missing_voters(own).all(|voter| self.ticks >= self.wait_end(voter))
        } else if voters.contains(&self.id) {
            is_new_cluster || (is_complete && self.is_doubt_covered(voters))
        } else {
            // It does not vote, and a majority shows that no later entry changes that.
            let intact = self.reports_of(voters).filter(|report| report.doubt.is_none());
            is_new_cluster || (intact.count() > voters.len() / 2 && own.applied >= log.index)
        };
        is_known.then_some(Bound { term, log, is_new_cluster })
    }

    /// The position that a log must reach because of one report.
    ///
    /// Every valid leader has the committed entries, so they never block an election. Later entries
    /// may be committed too. A broker without doubt requires them only while their voter runs and
    /// can be elected instead.
    fn required_by(&self, from: BrokerId, received: &Received, voters: &[BrokerId]) -> Position {
        let report = &received.latest;
        let is_electable = self.ticks < received.expiry
            && report.doubt.is_none()
            && report.membership.voters.contains(&from);
        if report.has_diverged {
            Position::default()
        } else if voters.contains(&from) && (self.doubt.is_some() || is_electable) {
            report.last
        } else {
            report.committed
        }
    }

    /// Whether every majority includes a voter without doubt. If not, committed entries may be
    /// lost, and only an operator can accept that.
    fn is_doubt_covered(&self, voters: &[BrokerId]) -> bool {
        let others = self.reports_of(voters).filter_map(|report| report.doubt);
        let doubts: Vec<QuorumDoubt> = others.chain(self.doubt).collect();
        doubts.len() <= voters.len() / 2 || !doubts.contains(&QuorumDoubt::Lost)
    }

    fn wait_end(&self, voter: BrokerId) -> usize {
        self.connected.get(&voter).copied().unwrap_or(self.election_ticks)
    }

    /// The brokers whose reports this one waits for, and maybe itself.
    fn awaited<'a>(&'a self, own: OwnLog<'a>) -> &'a [BrokerId] {
        let voters = &self.membership(own).voters;
        if *voters == [self.id] { &self.configured_voters } else { voters }
    }

    fn missing_voters<'a>(&'a self, own: OwnLog<'a>) -> impl Iterator<Item = BrokerId> {
        let voters = self.awaited(own).iter().copied();
        voters.filter(|voter| *voter != self.id && !self.has_report(*voter))
    }

    fn reports_of<'a>(&'a self, voters: &'a [BrokerId]) -> impl Iterator<Item = &'a Report> {
        voters.iter().filter_map(|voter| Some(&self.reports.get(voter)?.latest))
    }

    /// The newest membership that this broker or a report has.
    fn membership<'a>(&'a self, own: OwnLog<'a>) -> &'a Membership {
        let reports = self.reports.values().map(|received| &received.latest);
        reports
            .filter(|report| !report.has_diverged && report.committed.index > own.committed)
            .max_by_key(|report| report.committed.index)
            .map_or(own.membership, |report| &report.membership)
    }
}
