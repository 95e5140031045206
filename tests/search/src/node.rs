//! A broker with one real [`Replica`]. It keeps each action until an event performs it.

use varve_protocol::mirror::MirrorReport;
use varve_protocol::vocabulary::{
    Acks, BrokerEpoch, BrokerId, LeaderEpoch, MonotonicMs, Offset, Tiering,
};
use varve_replication::{
    Action, AppendRequest, BucketRequest, Context, Copies, CopyRequest, Durability, Fetched,
    FollowerPosition, LeaderOffsets, LeaderResponse, LogReport, MemoryLog, Mirrored, PositionCheck,
    ProgressReport, Proposal, Replica, ReplicaLog, ReplicaSettings, check_position,
};

/// Only ticks have a time other than 0, so that states do not differ by their age. This one ends all backoffs.
pub(crate) const SOON: MonotonicMs = MonotonicMs(5_000);
/// At this time, a follower has lagged for too long, and a candidate has waited for long enough.
pub(crate) const LATE: MonotonicMs = MonotonicMs(60_000);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Node {
    pub(crate) replica: Replica,
    pub(crate) log: MemoryLog,
    /// `None` from a crash until the registration.
    pub(crate) epoch: Option<BrokerEpoch>,
    pub(crate) proposal: Option<Proposal>,
    pub(crate) copy_request: Option<CopyRequest>,
    pub(crate) following: Option<(BrokerId, FollowerPosition)>,
    progress: Option<ProgressReport>,
    bucket_requests: Vec<BucketRequest>,
}

impl Node {
    /// The stored high watermark is as old as it can be.
    pub(crate) fn start(broker: BrokerId, tiering: Tiering, log: MemoryLog) -> Self {
        let settings = ReplicaSettings {
            broker,
            lag_ms_max: 30_000,
            durability: Durability::Disk,
            tiering,
            is_compacted: false,
        };
        Self {
            replica: Replica::new(settings, &log, Offset(0)),
            log,
            epoch: None,
            proposal: None,
            copy_request: None,
            following: None,
            progress: None,
            bucket_requests: Vec::new(),
        }
    }

    pub(crate) fn id(&self) -> BrokerId {
        self.replica.settings().broker
    }

    /// Everything that is not flushed is lost.
    pub(crate) fn crash(&mut self) {
        self.log.truncate(self.log.stored.durable_end);
        *self = Self::start(self.id(), self.replica.settings().tiering, self.log.clone());
    }

    pub(crate) fn input<T>(
        &mut self,
        input: impl FnOnce(&mut Replica, &mut Context<'_>) -> T,
    ) -> T {
        let mut actions = Vec::new();
        let result = input(
            &mut self.replica,
            &mut Context { log: &mut self.log, now: MonotonicMs(0), actions: &mut actions },
        );
        for action in actions {
            match action {
                Action::Follow(leader, position) => self.following = Some((leader, position)),
                Action::Unfollow => {
                    self.following = None;
                    self.progress = None;
                }
                Action::ReportProgress(_, report) => self.progress = Some(report),
                Action::Propose(proposal) => self.proposal = Some(proposal),
                Action::FetchCopies(request) => self.copy_request = Some(request),
                Action::UseBucket(requests) => self.bucket_requests = requests,
                // Each tick repeats it.
                Action::ReportLog(..) => {}
                // The invariants take every record below a high watermark as acknowledged.
                Action::CompleteAppends { .. }
                | Action::RejectAppends
                | Action::ReturnAppends(_)
                | Action::AbandonAppends
                | Action::PublishRole
                | Action::PublishCommit { .. }
                | Action::PublishStart
                | Action::NoteRepaired => {}
            }
        }
        result
    }

    /// Returns the report for an election.
    pub(crate) fn tick(&mut self, now: MonotonicMs) -> Option<(LeaderEpoch, LogReport)> {
        if self.replica.is_settled() {
            return None;
        }
        self.input(|replica, cx| {
            cx.now = now;
            replica.on_tick(cx);
            cx.actions.iter().find_map(|action| match *action {
                Action::ReportLog(epoch, report) => Some((epoch, report)),
                _ => None,
            })
        })
    }

    /// Appends with `acks=1`, which a leader accepts in more states than `acks=all`. If the leader
    /// rejects that, it gets a record from the source, which only a mirror accepts.
    pub(crate) fn produce(&mut self) {
        let request = AppendRequest {
            acks: Acks::Leader,
            epoch: None,
            is_from_client: true,
            has_producer: false,
            is_relayable: false,
        };
        if let Ok(admission) = self.input(|replica, cx| replica.on_append_request(request, cx)) {
            self.log.push(admission.epoch);
            self.input(|replica, cx| replica.on_appended(cx.log.facts().end, cx));
        } else {
            let epoch = self.replica.view().leader_epoch;
            let offset = self.log.stored.end;
            let batches = MemoryLog::batches(offset, &[epoch]).bytes;
            let mirrored = Mirrored { epoch, offset, batches };
            let _ = self.input(|replica, cx| replica.on_mirrored(&mirrored, cx));
        }
    }

    /// The leader of a promoted mirror reports its cut once its whole log is committed.
    pub(crate) fn cut_report(&self) -> Option<MirrorReport> {
        let role = self.replica.view();
        let positions = self.replica.positions();
        let is_due =
            role.mirror?.cut?.offset.is_none() && positions.high_watermark == positions.log_end;
        is_due.then_some(MirrorReport::Cut { offset: role.own_cut, aborted_count: 0 })
    }

    pub(crate) fn flush(&mut self) {
        self.log.flush();
        self.input(Replica::on_log_changed);
    }

    /// Sends the progress, and fetches one batch.
    pub(crate) fn fetch_from(&mut self, leader: &mut Self) {
        let (Some((source, position)), Some(epoch)) = (self.following, self.epoch) else { return };
        // It is kept, as for a new connection. So a tick that repeats it makes no new state.
        if let Some(report) = self.progress {
            let _ = leader.input(|replica, cx| replica.on_progress(self.id(), epoch, report, cx));
        }
        if let Some(fetched) = leader.respond(position)
            && let Ok(next) = self.input(|replica, cx| replica.on_fetched(&fetched, cx))
        {
            self.following = Some((source, next));
        }
    }

    fn respond(&self, position: FollowerPosition) -> Option<Fetched> {
        let role = self.replica.view();
        let own = self.replica.positions();
        let offsets = LeaderOffsets {
            high_watermark: own.high_watermark,
            log_start: own.log_start,
            epoch_start: role.epoch_start,
            cleaned_end: Offset(0),
        };
        let mut fetched = Fetched {
            epoch: position.leader_epoch,
            offset: position.fetch_offset,
            response: LeaderResponse::Records(offsets),
            batches: Default::default(),
            producers: Default::default(),
        };
        match check_position(&role, own.log_start..own.log_end, position, |epoch| {
            self.log.end_of_epoch(epoch)
        }) {
            PositionCheck::NotLeader | PositionCheck::Fenced | PositionCheck::UnknownEpoch => {
                return None;
            }
            PositionCheck::Diverging { epoch, end_offset } => {
                fetched.response = LeaderResponse::Diverging { epoch, end_offset }
            }
            PositionCheck::OutOfRange(log_start) => {
                fetched.response = LeaderResponse::OutOfRange { log_start }
            }
            PositionCheck::Nothing | PositionCheck::Records => {
                fetched.batches = self.log.read(position.fetch_offset);
                if position.needs_producers(&role) {
                    fetched.producers = "producers".into();
                }
            }
        }
        Some(fetched)
    }

    pub(crate) fn copy_from(&mut self, source: &Self) {
        let Some(request) = self.copy_request.take() else { return };
        let copies = source.epoch.map(|_| Copies {
            batches: source.log.read(request.offset).bytes,
            cleaned_end: Offset(0),
        });
        self.input(|replica, cx| replica.on_copies(request, copies.as_ref(), cx));
    }

    /// Local retention chooses all uploaded records, and the bucket responds to all requests.
    pub(crate) fn use_bucket(&mut self, committed: &[LeaderEpoch]) {
        self.log.stored.expired_end = self.log.stored.end;
        self.input(Replica::on_log_changed);
        for request in self.bucket_requests.clone() {
            match request {
                BucketRequest::Load(_) => {
                    unreachable!("there are no markers and no copies to load")
                }
                BucketRequest::Producers => self.log.stored.producers_start = Offset(0),
                BucketRequest::Copies(offset) => {
                    let batches = MemoryLog::batches(
                        offset,
                        &committed[usize::try_from(offset.0).expect("it is not negative")..],
                    );
                    self.input(|replica, cx| replica.on_bucket_copies(offset, &batches.bytes, cx));
                }
                BucketRequest::Find(end) => self
                    .input(|replica, cx| replica.on_found_in_bucket(cx.log.facts().start..end, cx)),
            }
        }
        self.log.stored.expired_end = Offset(0);
        self.input(Replica::on_log_changed);
    }
}
