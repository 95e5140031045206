//! Each file in `testdata` has stories of the replica on broker 1, with their traces.
//!
//! A command is a verb with arguments `name=value`. The indented lines below it are its trace: changes
//! of the log, actions, the result, and the new state. A list of records is a list of their epochs.
//! `UPDATE_TRACES=1` rewrites the files. Read the diff before you accept it.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};

use varve_protocol::mirror::HaltReason;
use varve_protocol::records::{BatchBuilder, Compression, NewRecord, patch_base_offset_and_epoch};

use super::*;
use crate::{AckRule, Durability, MemoryLog, Recovery, check_position};

#[test]
fn stories_have_their_traces() {
    for file in
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/replica/testdata")).unwrap()
    {
        let path = file.unwrap().path();
        let expected = std::fs::read_to_string(&path).unwrap();
        let actual = trace(&expected);
        if std::env::var_os("UPDATE_TRACES").is_some() {
            std::fs::write(&path, actual).unwrap();
            continue;
        }
        for (number, (actual, expected)) in (1..).zip(actual.lines().zip(expected.lines())) {
            assert_eq!(actual, expected, "{}:{number}", path.display());
        }
        assert_eq!(actual, expected, "{}", path.display());
    }
}

#[test]
#[should_panic = "the replica knows its log end"]
fn an_append_that_the_leader_has_not_admitted_is_a_bug() {
    trace("open\nassign leader=1\nlog records=1");
}

#[test]
fn copied_batches_have_the_first_offsets_and_the_newest_epoch() {
    let batch = |offset, epoch| {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(NewRecord::default()).unwrap();
        let mut bytes = builder.build().unwrap().to_vec();
        patch_base_offset_and_epoch(&mut bytes, Offset(offset), LeaderEpoch(epoch)).unwrap();
        bytes
    };
    let copied = CopiedBatches::from(Bytes::from([batch(5, 1), batch(6, 3), batch(7, 2)].concat()));
    assert_eq!(copied.first, Some(Offset(5)..Offset(6)));
    assert_eq!(copied.newest_epoch, Some(LeaderEpoch(3)));
}

fn trace(text: &str) -> String {
    let mut output = String::new();
    let mut script = None;
    for line in text.lines().filter(|line| !line.starts_with(' ')) {
        writeln!(output, "{line}").unwrap();
        let mut words = line.split_whitespace();
        let Some(verb) = words.next().filter(|verb| *verb != "#") else { continue };
        let mut arguments =
            Arguments(words.map(|word| word.split_once('=').unwrap_or((word, "1"))).collect());
        if verb == "open" {
            script = Some(Script::open(&mut arguments));
        }
        for event in script.as_mut().unwrap().run(verb, &mut arguments) {
            writeln!(output, "    {event}").unwrap();
        }
        assert!(arguments.0.is_empty(), "unknown argument in: {line}");
    }
    output
}

struct Script {
    replica: Replica,
    log: TracedLog,
    now: MonotonicMs,
    /// `assign` changes only what it names.
    assignment: Assignment,
    actions: Vec<Action>,
    proposal: Option<Proposal>,
    copy_request: Option<CopyRequest>,
    deletion: Option<Deletion>,
    printed_state: String,
}

impl Script {
    fn open(arguments: &mut Arguments<'_>) -> Self {
        let mut log = MemoryLog::starting_at(arguments.offset("start").unwrap_or_default());
        arguments.change_log(&mut log);
        log.flush();
        Self {
            replica: Replica::new(
                arguments.settings(),
                &log,
                arguments.offset("committed").unwrap_or_default(),
            ),
            log: TracedLog { log, changes: Vec::new() },
            now: MonotonicMs(1_000),
            assignment: Assignment {
                leader_epoch: LeaderEpoch(1),
                partition_epoch: 0,
                replicas: (1..=3).map(|id| (BrokerId(id), None)).collect(),
                isr: (1..=3).map(BrokerId).collect(),
                rule: AckRule { replicas_min: 2, domains_min: 1 },
                ..Assignment::default()
            },
            actions: Vec::new(),
            proposal: None,
            copy_request: None,
            deletion: None,
            printed_state: String::new(),
        }
    }

    fn run(&mut self, verb: &str, arguments: &mut Arguments<'_>) -> Vec<String> {
        let result = self.command(verb, arguments);
        let mut events = std::mem::take(&mut self.log.changes);
        for action in self.actions.drain(..) {
            events.push(print(&action));
            match action {
                Action::Propose(proposal) => self.proposal = Some(proposal),
                Action::FetchCopies(request) => self.copy_request = Some(request),
                _ => {}
            }
        }
        events.extend((result != "()" && result != "Ok(())").then(|| format!("returns {result}")));
        if let Some(result) =
            self.deletion.and_then(|deletion| self.replica.deletion_result(deletion))
        {
            self.deletion = None;
            events.push(format!("deletion {}", print(&result)));
        }
        let view = self.replica.view();
        let Positions { log_start, durable_end, log_end, .. } = self.replica.positions();
        let state = format!(
            "= {:?}@{} isr {} log {log_start}..{log_end} durable {durable_end}{}{}",
            view.name,
            view.leader_epoch,
            print(&view.isr),
            if view.may_be_replaced { ", may be replaced" } else { "" },
            if self.replica.is_settled() { "" } else { ", needs ticks" }
        );
        if std::mem::replace(&mut self.printed_state, state.clone()) != state && verb != "open" {
            events.push(state);
        }
        events
    }

    fn input<T>(&mut self, input: impl FnOnce(&mut Replica, &mut Context<'_>) -> T) -> T {
        input(
            &mut self.replica,
            &mut Context { log: &mut self.log, now: self.now, actions: &mut self.actions },
        )
    }

    fn printed<T: Debug>(
        &mut self,
        input: impl FnOnce(&mut Replica, &mut Context<'_>) -> T,
    ) -> String {
        print(&self.input(input))
    }

    fn command(&mut self, verb: &str, arguments: &mut Arguments<'_>) -> String {
        let epoch = arguments.epoch("epoch").unwrap_or(self.assignment.leader_epoch);
        match verb {
            "open" => print(&()),
            "assign" => {
                self.assignment.leader_epoch = epoch;
                arguments.change_assignment(&mut self.assignment);
                let assignment = self.assignment.clone();
                self.printed(|replica, cx| replica.on_assignment(assignment, cx))
            }
            "settings" => self.printed(|replica, cx| replica.on_settings(arguments.settings(), cx)),
            "log" => {
                arguments.change_log(&mut self.log.log);
                self.printed(Replica::on_log_changed)
            }
            "flush" => {
                self.log.log.flush();
                self.printed(Replica::on_log_changed)
            }
            "tick" => {
                self.now = self.now.after(arguments.number("ms").unwrap_or(500).into());
                self.printed(Replica::on_tick)
            }
            "wait" => {
                self.now = self.now.after(arguments.number("ms").unwrap().into());
                print(&())
            }
            "maintain" => self.printed(|replica, cx| replica.on_maintenance(cx)),
            "view" => {
                let RoleView { hidden_end, mirror, own_cut, .. } = self.replica.view();
                match mirror.and_then(|mirror| mirror.cut) {
                    Some(cut) => format!("cut {}, own cut {own_cut}", print(&cut.offset)),
                    None => format!("hidden end {hidden_end}"),
                }
            }
            "remove" => {
                let cause = match (arguments.flag("deleted"), arguments.flag("moved")) {
                    (true, _) => RemovalCause::TopicDeleted,
                    (_, true) => RemovalCause::Moved { election: arguments.epoch("election") },
                    _ => RemovalCause::Unknown,
                };
                arguments.change_assignment(&mut self.assignment);
                print(&choose_removal(cause, &self.assignment.remote, &self.log))
            }
            "fetched" | "diverging" | "out-of-range" => {
                let fetched = arguments.fetched(verb, epoch, self.log.facts().end);
                self.printed(|replica, cx| replica.on_fetched(&fetched, cx))
            }
            "copies" | "unreachable" => {
                let mut request = self.copy_request.unwrap();
                request.offset = arguments.offset("offset").unwrap_or(request.offset);
                let copies = Copies {
                    batches: arguments.batches(request.offset).bytes,
                    cleaned_end: arguments.offset("cleaned").unwrap_or_default(),
                };
                self.printed(|replica, cx| {
                    replica.on_copies(request, (verb == "copies").then_some(&copies), cx)
                })
            }
            "downloaded" => {
                let offset = arguments.offset("offset").unwrap();
                self.printed(|replica, cx| {
                    replica.on_bucket_copies(offset, &arguments.batches(offset).bytes, cx)
                })
            }
            "found" => self.printed(|replica, cx| {
                replica.on_found_in_bucket(arguments.range("offsets").unwrap(), cx)
            }),
            "loaded" => {
                let loaded = Loaded {
                    epoch,
                    cleaned_end: arguments.offset("cleaned"),
                    batches: arguments.batches(self.log.facts().end),
                };
                self.printed(|replica, cx| replica.on_loaded(&loaded, cx))
            }
            _ => self.leader_command(verb, epoch, arguments),
        }
    }

    fn leader_command(
        &mut self,
        verb: &str,
        epoch: LeaderEpoch,
        arguments: &mut Arguments<'_>,
    ) -> String {
        match verb {
            "append" => {
                let acks = match arguments.number("acks") {
                    Some(0) => Acks::None,
                    Some(_) => Acks::Leader,
                    None => Acks::All,
                };
                let is_from_client = !arguments.flag("coordinator");
                let names_epoch = !is_from_client && !arguments.flag("any_epoch");
                let request = AppendRequest {
                    acks,
                    epoch: names_epoch.then_some(epoch),
                    is_from_client,
                    has_producer: arguments.flag("producer"),
                    is_relayable: arguments.flag("relayable"),
                };
                let result = self.input(|replica, cx| replica.on_append_request(request, cx));
                if let Ok(admission) = result {
                    self.log.log.push(admission.epoch);
                    self.input(|replica, cx| replica.on_appended(cx.log.facts().end, cx));
                }
                print(&result)
            }
            "mirrored" => {
                let offset = arguments.offset("offset").unwrap_or(self.log.facts().end);
                let mirrored = Mirrored { epoch, offset, batches: arguments.batches(offset).bytes };
                self.printed(|replica, cx| replica.on_mirrored(&mirrored, cx))
            }
            "progress" => {
                let log_end = arguments.offset("end").unwrap();
                let report = ProgressReport {
                    leader_epoch: epoch,
                    log_start: arguments.offset("start").unwrap_or_default(),
                    durable_end: arguments.offset("durable").unwrap_or(log_end),
                    log_end,
                    compacted_end: arguments.offset("compacted").unwrap_or_default(),
                };
                let process = BrokerEpoch(arguments.number("process").unwrap_or(1).into());
                let followers = arguments.brokers("from").unwrap();
                self.printed(|replica, cx| {
                    followers
                        .into_iter()
                        .try_for_each(|id| replica.on_progress(id, process, report, cx))
                })
            }
            "accept" | "reject" => {
                let mut proposal =
                    Proposal { leader_epoch: epoch, ..self.proposal.clone().unwrap() };
                proposal.partition_epoch =
                    arguments.number("version").unwrap_or(proposal.partition_epoch);
                let decision = arguments.brokers("isr").map_or(Decision::Rejected, |isr| {
                    Decision::Committed { isr, partition_epoch: proposal.partition_epoch + 1 }
                });
                self.printed(|replica, cx| replica.on_decision(&proposal, decision, cx))
            }
            "delete" => {
                let result = self
                    .input(|replica, cx| replica.on_delete_records(arguments.offset("before"), cx));
                print(&result.map(|deletion| self.deletion = Some(deletion)))
            }
            "serve" => {
                let position = FollowerPosition {
                    leader_epoch: epoch,
                    fetch_offset: arguments.offset("offset").unwrap(),
                    last_fetched_epoch: arguments.epoch("last").unwrap_or(LeaderEpoch(-1)),
                };
                let role = self.replica.view();
                let facts = self.log.facts();
                let check = check_position(&role, facts.start..facts.end, position, |epoch| {
                    self.log.end_of_epoch(epoch)
                });
                print(&check) + if position.needs_producers(&role) { " with producers" } else { "" }
            }
            "reached" => {
                let reached = |awaited| (awaited, self.replica.reached_end(awaited));
                print(&[Awaited::Commit, Awaited::InSyncSet].map(reached))
            }
            "stalled" => {
                print(&Vec::from_iter(self.replica.leader().unwrap().stalled_followers(self.now)))
            }
            _ => panic!("unknown command {verb}"),
        }
    }
}

/// Each argument is removed when it is read.
struct Arguments<'a>(BTreeMap<&'a str, &'a str>);

impl Arguments<'_> {
    fn numbers(&mut self, name: &str) -> Option<Vec<i32>> {
        let words = self.0.remove(name)?.split([',', '.', ':']).filter(|word| !word.is_empty());
        Some(words.map(|word| word.parse().unwrap()).collect())
    }

    fn number(&mut self, name: &str) -> Option<i32> {
        Some(self.numbers(name)?[0])
    }

    fn flag(&mut self, name: &str) -> bool {
        self.number(name) == Some(1)
    }

    fn offsets(&mut self, name: &str) -> Option<Vec<Offset>> {
        Some(self.numbers(name)?.into_iter().map(|number| Offset(number.into())).collect())
    }

    fn offset(&mut self, name: &str) -> Option<Offset> {
        Some(self.offsets(name)?[0])
    }

    fn range(&mut self, name: &str) -> Option<Range<Offset>> {
        self.offsets(name).map(|ends| ends[0]..ends[1])
    }

    fn epoch(&mut self, name: &str) -> Option<LeaderEpoch> {
        self.number(name).map(LeaderEpoch)
    }

    fn brokers(&mut self, name: &str) -> Option<Vec<BrokerId>> {
        Some(self.numbers(name)?.into_iter().map(BrokerId).collect())
    }

    fn variant<T: Debug + Copy>(&mut self, name: &str, variants: &[T]) -> Option<T> {
        let value = self.0.remove(name)?;
        Some(*variants.iter().find(|variant| print(variant) == value).unwrap())
    }

    /// `first` has the offsets of the first batch, if that is not one record at `next`.
    fn batches(&mut self, next: Offset) -> CopiedBatches {
        let epochs = Vec::from_iter(self.numbers("records").into_iter().flatten().map(LeaderEpoch));
        match self.range("first") {
            Some(first) => CopiedBatches {
                first: Some(first.clone()),
                ..MemoryLog::batches(first.start, &epochs)
            },
            None => MemoryLog::batches(next, &epochs),
        }
    }

    fn settings(&mut self) -> ReplicaSettings {
        ReplicaSettings {
            broker: BrokerId(1),
            lag_ms_max: 30_000,
            durability: if self.flag("caching") { Durability::PageCache } else { Durability::Disk },
            tiering: self
                .variant("tiering", &[Tiering::Tiered, Tiering::ReadOnly, Tiering::Copied])
                .unwrap_or_default(),
            is_compacted: self.flag("compact"),
        }
    }

    fn fetched(&mut self, verb: &str, epoch: LeaderEpoch, log_end: Offset) -> Fetched {
        let offset = self.offset("offset").unwrap_or(log_end);
        let log_start = self.offset("start").unwrap_or_default();
        let response = match verb {
            "diverging" => LeaderResponse::Diverging {
                epoch: self.epoch("last").unwrap(),
                end_offset: self.offset("end").unwrap(),
            },
            "out-of-range" => LeaderResponse::OutOfRange { log_start },
            _ => LeaderResponse::Records(LeaderOffsets {
                high_watermark: self.offset("committed").unwrap_or_default(),
                log_start,
                epoch_start: self.offset("epoch_start").unwrap_or_default(),
                cleaned_end: self.offset("cleaned").unwrap_or_default(),
            }),
        };
        Fetched {
            epoch,
            offset,
            response,
            batches: self.batches(offset),
            producers: if self.flag("producers") { "state".into() } else { Bytes::new() },
        }
    }

    fn change_log(&mut self, log: &mut MemoryLog) {
        let batches = self.batches(log.stored.end);
        log.is_disk_full = false;
        log.apply(LogChange::Append(&batches.bytes)).unwrap();
        if let Some(start) = self.offset("deleted") {
            log.apply(LogChange::Remove(
                LogPart::Before(start),
                Disposal::Destroy(Proof::DeletedByPolicy),
            ))
            .unwrap();
        }
        log.is_disk_full = self.flag("full");
        log.unreadable.extend(self.offsets("unreadable").into_iter().flatten());
        set(&mut log.compacted_end, self.offset("compacted"));
        set(&mut log.transaction, self.range("transaction").map(Some));
        let stored = &mut log.stored;
        stored.is_space_low = self.flag("space_low");
        set(&mut stored.state, self.variant("state", &[LogState::TornEnd, LogState::Damaged]));
        set(&mut stored.confirmed_epoch, self.epoch("confirmed").map(Some));
        set(&mut stored.transactions_unknown_from, self.offset("transactions_unknown").map(Some));
        set(&mut stored.producers_start, self.offset("producers_start"));
        set(&mut stored.cleaned_end, self.offset("cleaned"));
        set(&mut stored.expired_end, self.offset("expired"));
    }

    fn change_assignment(&mut self, assignment: &mut Assignment) {
        assignment.partition_epoch =
            self.number("version").unwrap_or(assignment.partition_epoch + 1);
        assignment.is_handover_due = self.flag("handover");
        set(&mut assignment.leader, self.brokers("leader").map(|ids| ids.first().copied()));
        set(&mut assignment.adding, self.brokers("adding"));
        set(&mut assignment.isr, self.brokers("isr"));
        set(&mut assignment.elr, self.brokers("elr"));
        set(&mut assignment.ejected, self.brokers("ejected"));
        set(
            &mut assignment.replicas,
            self.brokers("replicas").map(|ids| ids.into_iter().map(|id| (id, None)).collect()),
        );
        set(
            &mut assignment.rule.replicas_min,
            self.number("min").map(|count| count.try_into().unwrap()),
        );
        set(
            &mut assignment.rule.domains_min,
            self.number("domains").map(|count| count.try_into().unwrap()),
        );
        let log_end = self
            .numbers("elected")
            .map(|end| LogEnd { epoch: Some(LeaderEpoch(end[0])), offset: Offset(end[1].into()) });
        set(
            &mut assignment.recovery,
            self.epoch("recovery").map(|epoch| Some(Recovery { epoch, log_end })),
        );
        set(&mut assignment.hidden_end, self.offset("hidden"));
        self.change_pointer(assignment);
        self.change_mirror(&mut assignment.mirror);
    }

    /// `dropped` is the end of a trim that can no longer be undone.
    fn change_pointer(&mut self, assignment: &mut Assignment) {
        if let Some(offsets) = self.range("bucket") {
            let lost = self.range("lost").unwrap_or_default();
            let end_epoch = self.epoch("end_epoch").unwrap_or(LeaderEpoch(1));
            let log = RemoteLog {
                log_start: offsets.start,
                end: offsets.end,
                end_epoch: (end_epoch.0 >= 0).then_some(end_epoch),
                lost_start: lost.start,
                lost_end: lost.end,
                marker_count: self.number("markers").unwrap_or(0),
                ..RemoteLog::default()
            };
            assignment.remote = if self.flag("backup") {
                log.into_backup()
            } else if self.flag("copy") {
                log.into_copy()
            } else {
                log.into_tier()
            };
        }
        if let Some(start) = self.offset("dropped") {
            assignment.remote = assignment.remote.starting_at(start);
        }
    }

    /// `promoted` is the first epoch after the promotion, and `cut` the offset in the metadata.
    fn change_mirror(&mut self, mirror: &mut Option<MirrorState>) {
        set(mirror, self.number("mirror").map(|flag| (flag == 1).then(MirrorState::default)));
        let Some(state) = mirror else { return };
        state.halt = self.flag("halted").then_some(HaltReason::Paused);
        set(&mut state.start, self.offset("mirror_start"));
        set(&mut state.policy_end, self.offset("policy_end"));
        if let Some(epoch) = self.epoch("promoted") {
            state.cut = Some(MirrorCut { epoch, ..MirrorCut::default() });
        }
        if let Some(cut) = &mut state.cut {
            set(&mut cut.offset, self.offset("cut").map(Some));
        }
    }
}

fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

/// The `Debug` text without the names of types.
fn print(value: &dyn Debug) -> String {
    let mut text = format!("{value:?}");
    for wrapper in ["Offset(", "LeaderEpoch(", "BrokerId(", "BrokerEpoch(", "Some("] {
        while let Some((before, rest)) = text.split_once(wrapper) {
            text = format!("{before}{}", rest.replacen(')', "", 1));
        }
    }
    let names = [
        "FollowerPosition ",
        "ProgressReport ",
        "Proposal ",
        "LogReport ",
        "LogEnd ",
        "CopyRequest ",
        "Admission ",
    ];
    names.iter().fold(text, |text, name| text.replace(name, ""))
}

struct TracedLog {
    log: MemoryLog,
    changes: Vec<String>,
}

impl ReplicaLog for TracedLog {
    fn facts(&self) -> LogFacts {
        self.log.facts()
    }

    fn epochs(&self) -> Vec<(LeaderEpoch, Offset)> {
        self.log.epochs()
    }

    fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.log.epoch_at(offset)
    }

    fn end_of_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.log.end_of_epoch(epoch)
    }

    fn first_unstable(&self, high_watermark: Offset) -> Option<Offset> {
        self.log.first_unstable(high_watermark)
    }

    fn first_unreadable(&self, from: Offset) -> Option<Offset> {
        self.log.first_unreadable(from)
    }

    fn wanted_copies(&self) -> Vec<Offset> {
        self.log.wanted_copies()
    }

    fn compacted_end(&self) -> Offset {
        self.log.compacted_end()
    }

    fn confirm_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        let is_confirmed = self.log.confirm_epoch(epoch, start);
        self.changes
            .extend((!is_confirmed).then(|| format!("log: confirm epoch {epoch} at {start}")));
        is_confirmed
    }

    fn apply(&mut self, change: LogChange<'_>) -> Result<(), LogError> {
        let text = match change {
            LogChange::ClearDoubt if self.log.stored.state == LogState::Intact => return Ok(()),
            LogChange::Append(_) => "Append".to_owned(),
            LogChange::AddCopies(offset, _) => format!("AddCopies({offset})"),
            _ => print(&change),
        };
        let result = self.log.apply(change);
        self.changes.push(format!("log: {text}{}", if result.is_ok() { "" } else { " fails" }));
        result
    }
}
