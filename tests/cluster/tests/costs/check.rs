//! Runs a case, and compares what it costs the broker with what it has cost the client.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use varve_protocol::{ApiKey, ErrorCode};
use varve_test::simulation::panic_message;

use crate::cases::{Case, PATIENCE, Repetition};
use crate::client::{Call, Client, ClientState};
use crate::scripts::{SCRIPTS, Sender};
use crate::testbed::{Charges, Memory, Meter, PARTITIONS, STATE_BUDGET_BYTES, Template, Testbed};
use crate::values::{Inflation, REBALANCE_TIMEOUT_MS, Value};

/// Buffers and collections may keep this much of their capacity.
const SLACK_BYTES: u64 = 512 << 10;
/// A script uses at most two budgets for state.
const HELD_BYTES_FREE: u64 = 2 * STATE_BUDGET_BYTES;
/// Memory may be this many times its charge.
const CHARGE_FACTOR: u64 = 2;
/// For the budget of responses, and for the buffers of background jobs.
const PEAK_BYTES_FREE: u64 = 6 << 20;
/// For each byte of the largest request. An item of 2 bytes takes 24 when it is decoded, and the
/// broker reserves four times that.
const PEAK_FACTOR: u64 = 64;
/// For each byte received.
const WRITE_FACTOR: u64 = 16;
/// For the sectors and the checkpoint that a request changes.
const WRITTEN_BYTES_PER_REQUEST: u64 = 8 << 10;
const STEP_ALLOCATIONS_FREE: u64 = 20_000;
/// For each byte of the largest request.
const STEP_FACTOR: u64 = 2;
/// To plan, apply and audit an operation. The controller limits their number in a request.
const OPERATION_ALLOCATIONS: u64 = 100;
const OPERATION_BYTES: u64 = 512;
/// For its event and its entry in the metadata log. Those stay until newer ones replace them.
const OPERATION_LASTING_BYTES: u64 = 1_024;
/// Finds work that allocates nothing. It is far above a usual step, because it is not reproducible.
const STEP_TIME_MAX: Duration = Duration::from_millis(500);
/// Compared with a broker without state. Each request may add a timer that fires once a second.
const IDLE_FACTOR: u64 = 4;

/// A case that writes less is not worth the time of a restart.
const RESTART_BYTES_MIN: u64 = 64 << 10;

/// The broker may write more than it receives if a quota counts that.
const QUOTA_BYTES_PER_SECOND: u64 = 4 << 10;
/// A quota allows a burst of this time.
const QUOTA_WINDOW: Duration = Duration::from_secs(11);
/// No quota slows coordinators below this rate and its burst, so that consumers keep working.
const COORDINATOR_BYTES_PER_SECOND: u64 = 1 << 20;
const COORDINATOR_BURST: Duration = Duration::from_secs(4);
/// An attack is repeated until it has written two bursts too many, so that the burst cannot excuse it.
const EXCESS_BYTES_MIN: u64 = 2 * COORDINATOR_BYTES_PER_SECOND * COORDINATOR_BURST.as_secs();
const THROTTLED_ATTACKS_MAX: usize = 16;
const THROTTLED_TIME_MAX: Duration = Duration::from_secs(30);

/// After each such number of rounds, an attack ends unless the broker has kept something.
const ROUNDS_MIN: usize = 4;
const ROUNDS_MAX: usize = 256;
/// This many inflated fields fill a budget.
const FILLING_ROUNDS: usize = 36;
const MEMBER_ROUNDS: usize = 16;
const SENT_BYTES_MAX: u64 = 6 << 20;
/// The memory of the simulated disk for each byte written, at most.
const DISK_FACTOR: u64 = 4;
/// Limits the time of an attack in a reproducible way.
const ALLOCATIONS_MAX: u64 = 500_000;

/// Rebalances end within this time, and background jobs run.
const SETTLING_TIME: Duration = Duration::from_millis(REBALANCE_TIMEOUT_MS + 500);
const IDLE_TIME: Duration = Duration::from_secs(1);
/// Longer than the retentions of the testbed, and than the time for which an empty group stays.
const EXPIRY_TIME: Duration = Duration::from_secs(11 * 60);
/// One expiry can start the next: of members, then of offsets, then of their group.
const EXPIRY_ROUNDS: usize = 3;
/// Longer than the time for which the history lists an operation.
const HISTORY_TIME: Duration = Duration::from_secs(8 * 24 * 3_600);

pub(crate) struct Check {
    pub(crate) template: Template,
    /// Of a broker that only the bystander uses.
    usual: Costs,
    usual_left_bytes: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Costs {
    /// Without the requests of the bystander.
    meter: Meter,
    idle_steps: u64,
    charges: Charges,
    memory: Memory,
    /// The first request of the bystander that has failed.
    rejection: Option<String>,
}

impl Check {
    pub(crate) fn new() -> Self {
        let mut check =
            Self { template: Template::prepare(), usual: Costs::default(), usual_left_bytes: 0 };
        check.usual = check.observe(&mut check.template.start());
        assert_eq!(check.usual.rejection, None, "a script is not valid");
        check.usual_left_bytes = left_bytes(check.template.start());
        check
    }

    /// Returns a line for each measure that is out of proportion.
    pub(crate) fn run(&self, cases: &[Case]) -> Vec<String> {
        let run = AssertUnwindSafe(|| self.run_together(cases));
        let findings = catch_unwind(run)
            .unwrap_or_else(|panic| vec![format!("panic: {}", panic_message(&*panic))]);
        match cases {
            [case] => findings.iter().map(|finding| format!("{case}: {finding}")).collect(),
            _ if findings.is_empty() => findings,
            _ => cases.chunks(1).flat_map(|case| self.run(case)).collect(),
        }
    }

    fn run_together(&self, cases: &[Case]) -> Vec<String> {
        let mut testbed = self.template.start();
        self.attack_with_all(&mut testbed, cases, None);
        let costs = self.observe(&mut testbed);
        let mut findings = self.judge(&costs, &costs.meter);

        if costs.meter.written_bytes > self.written_bytes_max(costs.meter) {
            findings.extend(self.judge_writes(cases));
        }
        if costs.memory.held_bytes > self.usual.memory.held_bytes + SLACK_BYTES {
            findings.extend(self.judge_expiry(cases));
        }
        if costs.meter.written_bytes > self.usual.meter.written_bytes + RESTART_BYTES_MIN {
            testbed.start();
            let restarted = self.judge(&self.observe(&mut testbed), &costs.meter);
            findings.extend(restarted.iter().map(|finding| format!("{finding}, after a restart")));
        }
        let Meter { requests, received_bytes, .. } = costs.meter;
        let received = format!("{requests} requests of {} KiB in all", received_bytes >> 10);
        findings.iter().map(|finding| format!("{finding} ({received})")).collect()
    }

    /// With `time_max`, the client waits for each response, and stops after that time.
    fn attack_with_all(&self, testbed: &mut Testbed, cases: &[Case], time_max: Option<Duration>) {
        let state = |index: usize| {
            ClientState::new(self.template.attacker, cases[index].script, index * ROUNDS_MIN)
        };
        let mut client = Client::new(state(0), time_max.unwrap_or(PATIENCE));
        for (index, case) in cases.iter().enumerate() {
            client.state = state(index);
            attack(testbed, &mut client, case, time_max);
        }
        client.leave(testbed);
    }

    /// Lets the background jobs and the bystander run, and ends the broker.
    fn observe(&self, testbed: &mut Testbed) -> Costs {
        testbed.wait(SETTLING_TIME);
        testbed.disconnect();
        testbed.wait(SETTLING_TIME);
        let steps_before = testbed.meter.steps;
        testbed.wait(IDLE_TIME);
        Costs {
            meter: testbed.meter,
            idle_steps: testbed.meter.steps - steps_before,
            // Rendering the metrics takes time, and only large memory needs an explanation.
            charges: if testbed.meter.live_bytes > HELD_BYTES_FREE.cast_signed() {
                testbed.charges()
            } else {
                Charges::default()
            },
            rejection: self.run_bystander(testbed),
            memory: testbed.kill(),
        }
    }

    /// Runs each script as the other user, and describes the first failure.
    fn run_bystander(&self, testbed: &mut Testbed) -> Option<String> {
        const PATIENCE: Duration = Duration::from_secs(5);
        const ATTEMPTS: usize = 10;
        // The names differ after a restart.
        let first_number = testbed.now().as_millis() as usize;
        let state = |script, number| ClientState::new(self.template.bystander, script, number);
        let mut client = Client::new(state(SCRIPTS[0], 0), PATIENCE);
        let mut rejection = None;
        'scripts: for (number, script) in (first_number..).zip(SCRIPTS) {
            client.state = state(*script, number);
            // The other steps wait for a long time.
            let is_quick = |sender| !matches!(sender, Sender::Peer | Sender::Delayed);
            for step in script.steps.iter().filter(|step| is_quick(step.sender)) {
                let mut error = None;
                for _ in 0..ATTEMPTS {
                    let before = client.state.clone();
                    error = match client.send(testbed, Call::new(*step, &[])) {
                        Some(response) => response.error_code().map(ErrorCode::from_code),
                        None => Some(ErrorCode::RequestTimedOut),
                    };
                    // The next step of the script responds to this code.
                    error.take_if(|error| *error == ErrorCode::MemberIdRequired);
                    if error.is_none() {
                        break;
                    }
                    client.state = before;
                    testbed.wait(Duration::from_millis(200));
                }
                if let Some(error) = error {
                    rejection =
                        Some(format!("{error:?} for {} in {}", step.api.name(), script.name));
                    break 'scripts;
                }
            }
        }
        client.leave(testbed);
        rejection
    }

    /// `attack` is older than `costs` after a restart.
    fn judge(&self, costs: &Costs, attack: &Meter) -> Vec<String> {
        let request_bytes_max = attack.request_bytes_max;
        let Costs { meter, memory, charges, idle_steps, .. } = costs;
        let charged_bytes =
            charges.bytes + (OPERATION_BYTES + OPERATION_LASTING_BYTES) * charges.operation_count;
        let mut findings = Vec::new();

        let held_bytes = memory.held_bytes.saturating_sub(self.usual.memory.held_bytes);
        if held_bytes > SLACK_BYTES + HELD_BYTES_FREE.max(CHARGE_FACTOR * charged_bytes) {
            findings.push(format!(
                "held memory: {} KiB, {} KiB charged",
                held_bytes >> 10,
                charged_bytes >> 10
            ));
        }
        let peak_bytes = memory.peak_bytes.saturating_sub(memory.held_bytes);
        if peak_bytes > PEAK_BYTES_FREE + PEAK_FACTOR * request_bytes_max {
            findings.push(format!(
                "peak memory: {} KiB in \"{}\"",
                peak_bytes >> 10,
                meter.peak_task
            ));
        }
        let (allocations, task) = meter.largest_step;
        let for_operations = OPERATION_ALLOCATIONS * charges.operation_count;
        if allocations > STEP_ALLOCATIONS_FREE + STEP_FACTOR * request_bytes_max + for_operations {
            findings.push(format!("large step: {allocations} allocations in \"{task}\""));
        }
        let (time, task) = meter.longest_step;
        if time > STEP_TIME_MAX {
            findings.push(format!("long step: {} ms in \"{task}\"", time.as_millis()));
        }
        if *idle_steps > IDLE_FACTOR * self.usual.idle_steps + attack.requests {
            let usual = self.usual.idle_steps;
            findings.push(format!("idle steps: {idle_steps} in a second instead of {usual}"));
        }
        findings.extend(costs.rejection.iter().map(|error| format!("other user: {error}")));
        findings
    }

    fn written_bytes_max(&self, meter: Meter) -> u64 {
        self.usual.meter.written_bytes
            + SLACK_BYTES
            + WRITE_FACTOR * meter.received_bytes
            + WRITTEN_BYTES_PER_REQUEST * meter.requests
    }

    /// Repeats the attack with a quota.
    fn judge_writes(&self, cases: &[Case]) -> Option<String> {
        let mut testbed = self.template.start();
        testbed.set_quota(self.template.attacker, QUOTA_BYTES_PER_SECOND);
        let excess =
            |meter: Meter| meter.written_bytes.saturating_sub(self.written_bytes_max(meter));
        for _ in 0..THROTTLED_ATTACKS_MAX {
            let before = excess(testbed.meter);
            self.attack_with_all(&mut testbed, cases, Some(THROTTLED_TIME_MAX));
            let after = excess(testbed.meter);
            if after <= before || after >= EXCESS_BYTES_MIN || testbed.now() >= THROTTLED_TIME_MAX {
                break;
            }
        }
        let quota_bytes = QUOTA_BYTES_PER_SECOND * (testbed.now() + QUOTA_WINDOW).as_secs();
        let allowed_bytes = if cases.iter().any(|case| sends(case, ApiKey::Produce)) {
            WRITE_FACTOR * quota_bytes
        } else {
            let time_ms = (testbed.now() + COORDINATOR_BURST).as_millis() as u64;
            COORDINATOR_BYTES_PER_SECOND * time_ms / 1_000
        };
        testbed.wait(SETTLING_TIME);
        let written_bytes = testbed.meter.written_bytes;
        (written_bytes > self.written_bytes_max(testbed.meter) + allowed_bytes).then(|| {
            format!(
                "written: {} KiB with a quota of {} KiB",
                written_bytes >> 10,
                quota_bytes >> 10
            )
        })
    }

    /// Repeats the attack, because measuring the memory has ended the broker.
    fn judge_expiry(&self, cases: &[Case]) -> Option<String> {
        let mut testbed = self.template.start();
        self.attack_with_all(&mut testbed, cases, None);
        let left_bytes = left_bytes(testbed).saturating_sub(self.usual_left_bytes);
        (left_bytes > SLACK_BYTES).then(|| format!("left after expiry: {} KiB", left_bytes >> 10))
    }
}

fn sends(case: &Case, api: ApiKey) -> bool {
    case.steps.iter().any(|step| step.api == api)
}

/// Repeats the steps of a case for as long as the broker keeps something.
fn attack(testbed: &mut Testbed, client: &mut Client, case: &Case, time_max: Option<Duration>) {
    let first = client.state.clone();
    let steps = match case.repetition {
        Repetition::NewNames => 0..case.steps.len(),
        Repetition::NewMembers => 0..case.target + 1,
        Repetition::SameRequest => case.target..case.target + 1,
        Repetition::NextRequest => case.target + 1..case.target + 2,
    };
    (0..steps.start).for_each(|index| case.send(testbed, client, index));

    let mut round = 0;
    let mut send_round = |testbed: &mut Testbed, case: &Case| {
        match case.repetition {
            Repetition::NewNames => client.state = first.with_name(round),
            Repetition::NewMembers => client.state = first.with_member(round),
            Repetition::SameRequest | Repetition::NextRequest => {}
        }
        steps.clone().for_each(|index| case.send(testbed, client, index));
        round += 1;
    };
    let has_time = |testbed: &Testbed| time_max.is_none_or(|time_max| testbed.now() < time_max);
    let mut rounds = 0;
    while has_time(testbed) {
        let before = testbed.meter;
        (0..ROUNDS_MIN).for_each(|_| send_round(testbed, case));
        rounds += ROUNDS_MIN;
        if rounds >= choose_rounds(case, &before, &testbed.meter) {
            break;
        }
    }
    // Smaller and smaller requests fill what the large ones have left of a budget.
    if case.repetition == Repetition::NewNames && rounds > 2 * ROUNDS_MIN && has_time(testbed) {
        let first = case.inflation.and_then(Inflation::halved);
        for inflation in std::iter::successors(first, |inflation| inflation.halved()) {
            send_round(testbed, &Case { inflation: Some(inflation), ..case.clone() });
        }
    }
}

/// How many rounds a case is worth, judged by what the broker has kept of the last ones.
fn choose_rounds(case: &Case, before: &Meter, after: &Meter) -> usize {
    let waits = case.steps.iter().any(|step| step.sender == Sender::Delayed);
    let is_large = after.received_bytes > SENT_BYTES_MAX || after.allocations > ALLOCATIONS_MAX;
    if waits || is_large || case.is_small() {
        return ROUNDS_MIN;
    }
    if case.repetition == Repetition::NewMembers {
        return MEMBER_ROUNDS;
    }
    let received_bytes = after.received_bytes - before.received_bytes;
    let written_bytes = after.written_bytes - before.written_bytes;
    let grown_bytes = u64::try_from(after.live_bytes - before.live_bytes).unwrap_or(0);
    let overhead_bytes = WRITTEN_BYTES_PER_REQUEST * (after.requests - before.requests);
    let has_new_names = case.repetition == Repetition::NewNames;
    let has_valid_sizes =
        case.inflation.is_none_or(|inflation| inflation.value == Value::DistinctItems(PARTITIONS));

    let grows_in_memory =
        grown_bytes.saturating_sub(DISK_FACTOR * written_bytes) > received_bytes / 4;
    let amplifies_writes = written_bytes > WRITE_FACTOR * received_bytes + overhead_bytes;
    let adds_entries = has_new_names && has_valid_sizes && written_bytes > 0;
    if grows_in_memory || amplifies_writes || adds_entries {
        ROUNDS_MAX
    } else if has_new_names && written_bytes > received_bytes / 2 + overhead_bytes / 4 {
        FILLING_ROUNDS
    } else {
        ROUNDS_MIN
    }
}

/// The memory of the broker after its clients have left, and their state has expired or was deleted.
fn left_bytes(mut testbed: Testbed) -> u64 {
    testbed.disconnect();
    for _ in 0..EXPIRY_ROUNDS {
        testbed.wait(SETTLING_TIME);
        testbed.skip(EXPIRY_TIME);
    }
    testbed.wait(SETTLING_TIME);
    testbed.delete_lasting_state();
    testbed.wait(SETTLING_TIME);
    let operation_count = testbed.charges().operation_count;
    testbed.skip(HISTORY_TIME);
    testbed.wait(SETTLING_TIME);
    // As in Kafka, a fetch session stays until another one needs its place. Only its charge excuses memory.
    let lasting_bytes = CHARGE_FACTOR * testbed.charges().fetch_session_bytes
        + OPERATION_LASTING_BYTES * operation_count;
    testbed.kill().held_bytes.saturating_sub(lasting_bytes)
}
