//! The differences between the recorded responses.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::differences::{self, Difference};
use super::script_run::Step;

/// A request to which the brokers responded differently.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Request {
    script: &'static str,
    step: String,
    /// The parts of the responses that the other broker did not send.
    kafka: Vec<String>,
    varve: Vec<String>,
}

impl Request {
    /// Why the difference is intentional.
    fn reason(&self) -> Option<&'static str> {
        let mut known = differences::ALL.iter();
        let known =
            known.find(|known| self.is_of(known) && known.explains(&self.kafka, &self.varve));
        known.map(|known| known.reason)
    }

    /// Whether it is the request of this difference.
    fn is_of(&self, known: &Difference) -> bool {
        known.script == self.script && known.step == self.step
    }
}

/// What the comparison has found.
#[derive(Debug, Default)]
pub struct Report {
    /// The runs in which the responses to a request differ.
    different: BTreeMap<Request, Vec<String>>,
    /// The names of the compared scripts.
    scripts: BTreeSet<&'static str>,
    requests: usize,
}

impl Report {
    /// Compares the responses to a script. `run` are the versions that it used.
    pub(super) fn add(&mut self, script: &'static str, run: &str, kafka: &[Step], varve: &[Step]) {
        assert_eq!(kafka.len(), varve.len(), "{script} depends on the responses of the brokers");
        self.scripts.insert(script);
        self.requests += kafka.len();
        for (theirs, ours) in kafka.iter().zip(varve) {
            let mut request = Request {
                script,
                step: theirs.name.clone(),
                kafka: without(&theirs.facts, &ours.facts),
                varve: without(&ours.facts, &theirs.facts),
            };
            if ours.has_side_effect && !theirs.has_side_effect {
                request.varve.push("changed a log or a transaction despite the error".to_owned());
            }
            if !request.kafka.is_empty() || !request.varve.is_empty() {
                self.different.entry(request).or_default().push(run.to_owned());
            }
        }
    }

    /// Whether all differences are intentional.
    pub fn has_passed(&self) -> bool {
        self.different.keys().all(|request| request.reason().is_some())
    }
}

/// The facts that are not among `others`.
fn without(facts: &[String], others: &[String]) -> Vec<String> {
    let mut others = others.to_vec();
    let mut left = facts.to_vec();
    left.retain(|fact| match others.iter().position(|other| other == fact) {
        Some(index) => {
            others.swap_remove(index);
            false
        }
        None => true,
    });
    left
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (request, runs) in &self.different {
            let state = if request.reason().is_some() { "known" } else { "DIFFERENT" };
            writeln!(f, "{state} {}: {} ({})", request.script, request.step, runs.join(", "))?;
            if let Some(reason) = request.reason() {
                writeln!(f, "  {reason}")?;
            }
            for fact in &request.kafka {
                writeln!(f, "  Kafka: {fact}")?;
            }
            for fact in &request.varve {
                writeln!(f, "  varve: {fact}")?;
            }
        }
        for known in differences::ALL.iter().filter(|known| self.scripts.contains(known.script)) {
            if !self.different.keys().any(|request| request.is_of(known)) {
                writeln!(f, "no longer different: {}: {}", known.script, known.step)?;
            }
        }
        let unknown = self.different.keys().filter(|request| request.reason().is_none()).count();
        let known = self.different.len() - unknown;
        write!(f, "{} requests, {unknown} differences, {known} known ones", self.requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the report accepts these responses to a request.
    fn accepts(script: &'static str, step: &str, kafka: &[&str], varve: &[&str]) -> bool {
        let step = |facts: &[&str]| Step {
            name: step.to_owned(),
            facts: facts.iter().map(|fact| (*fact).to_owned()).collect(),
            has_side_effect: false,
        };
        let mut report = Report::default();
        report.add(script, "v0-tv1", &[step(kafka)], &[step(varve)]);
        report.has_passed()
    }

    #[test]
    fn only_the_listed_values_may_differ() {
        let accepts =
            |varve| accepts("announced-versions", "AddPartitionsToTxn", &["0 to 5"], &[varve]);
        assert!(accepts("0 to 5"));
        assert!(accepts("0 to 3"));
        assert!(!accepts("0 to 2"));
    }

    #[test]
    fn only_the_listed_part_may_be_missing() {
        let [topic, other] = ["0", "1"]
            .map(|index| format!("AddPartitionsToTxnTopicResult {{ name: \"topic-{index}\" }}"));
        let accepts = |kafka: &[&str], varve: &[&str]| {
            accepts("add-partitions-to-txn", "topic twice in a request", kafka, varve)
        };
        assert!(accepts(&[&topic, &topic], &[&topic]));
        assert!(!accepts(&[&topic, &other], &[&topic]));
        assert!(!accepts(&[&topic, &topic], &[&topic, &other]));
    }
}
