//! A run: a series of clusters, until the number of rounds or the time limit is reached.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::bed::cluster_run::ClusterRun;
use crate::bed::fault::Fault;
use crate::bed::faults;
use crate::bed::network::Network;
use crate::bed::plan::Plan;
use crate::bed::round::Round;
use crate::bed::sandbox;
use crate::bed::table::table;
use crate::clock::now;

/// Runs a plan in the sandbox. Prints a line for each round and a table by kind of fault, and returns
/// whether all rounds have passed.
///
/// # Panics
/// If a system call or command that the bed needs fails.
pub fn run(plan: &Plan, seed: u64, folder: &Path) -> bool {
    sandbox::set_up();
    let clients = if plan.with_librdkafka { "client crate and librdkafka" } else { "client crate" };
    println!("{} brokers, {clients}", plan.brokers);
    let open = |path| File::options().create(true).append(true).open(path);
    let mut log = plan.log.as_ref().map(|path| open(path).expect("the log can be written"));
    let rounds = run_rounds(plan, seed, folder, |round| {
        println!("{round}");
        if let Some(log) = &mut log {
            let line = serde_json::to_string(round).expect("a round is JSON");
            writeln!(log, "{line}").expect("the log can be written");
        }
    });
    print!("{}", table(&rounds));
    let failed = rounds.iter().filter(|round| !round.violations.is_empty()).count();
    println!("{} rounds, {failed} failed", rounds.len());
    failed == 0 && !rounds.is_empty()
}

/// Calls `on_round` after each round, and again for the last round of a cluster if its end revealed a
/// problem.
fn run_rounds(
    plan: &Plan,
    seed: u64,
    folder: &Path,
    mut on_round: impl FnMut(&Round),
) -> Vec<Round> {
    let network = Network::create(plan.brokers);
    let until = now() + Duration::from_mins(plan.minutes);
    let mut random = StdRng::seed_from_u64(seed);
    let mut faults = Faults { all: supported_faults(&plan.faults()), left: Vec::new() };
    let mut rounds: Vec<Round> = Vec::new();
    let mut number = 0;
    let is_over = |rounds: &[Round]| rounds.len() >= plan.rounds as usize || now() >= until;
    while !is_over(&rounds) && !faults.all.is_empty() {
        number += 1;
        let mut cluster_run = match ClusterRun::begin(plan, seed, number, folder, &network) {
            Ok(cluster_run) => cluster_run,
            Err(violations) => {
                let round = Round {
                    seed,
                    cluster_run: number,
                    violations: vec![violations],
                    ..Round::default()
                };
                on_round(&round);
                rounds.push(round);
                break;
            }
        };
        for _ in 0..plan.rounds_per_cluster {
            if is_over(&rounds) {
                break;
            }
            let round = cluster_run.round(faults.draw(&mut random), &mut random);
            on_round(&round);
            rounds.push(round);
            if cluster_run.is_broken() {
                break;
            }
        }
        let found =
            cluster_run.end(plan.keep || rounds.iter().any(|round| !round.violations.is_empty()));
        if let Some(last) = rounds.last_mut().filter(|_| !found.is_empty()) {
            last.violations.extend(found);
            on_round(last);
        }
    }
    rounds
}

/// Returns the faults that this machine supports, and prints the others.
fn supported_faults(wanted: &[Fault]) -> Vec<Fault> {
    let can = |fault: &Fault| match faults::probe(*fault) {
        Ok(()) => true,
        Err(missing) => {
            println!("SKIPPED {fault}: {missing}");
            false
        }
    };
    wanted.iter().copied().filter(can).collect()
}

/// Draws faults in a random order. Each occurs once before any of them occurs again.
struct Faults {
    all: Vec<Fault>,
    left: Vec<Fault>,
}

impl Faults {
    fn draw(&mut self, random: &mut StdRng) -> Fault {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
            self.left.shuffle(random);
        }
        self.left.pop().expect("there are faults")
    }
}
