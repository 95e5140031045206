//! The result of a round.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checker::PartitionName;
use crate::clients::{CRATE, LIBRDKAFKA};
use crate::recorder::Ack;

/// One fault and its effects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Round {
    /// The seed of the run.
    pub seed: u64,
    /// The number of the cluster in the run, from 1.
    pub cluster_run: u32,
    /// The number of the round in that cluster run, from 1.
    pub number: u32,
    /// The kind of fault, by name.
    pub fault: String,
    /// What exactly was done.
    pub detail: String,
    /// For each client, the longest time without an acknowledgement in any partition, from the
    /// start of the fault until recovery.
    pub silences: BTreeMap<String, Duration>,
    /// How long it took after the end of the fault until all replicas were in sync and every client
    /// received acknowledgements again.
    pub healed_in: Duration,
    /// Records that were acknowledged in this round.
    pub acknowledged: usize,
    /// Operations of the operator that succeeded in this round.
    #[serde(default)]
    pub operations: u32,
    /// What is wrong. Empty if the round succeeded.
    pub violations: Vec<String>,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster_run, number, fault, detail, acknowledged, operations, .. } = self;
        let [own, librdkafka] = [CRATE, LIBRDKAFKA].map(|client| {
            let found = self.silences.get(client);
            found.map_or_else(|| "–".to_owned(), |silence| format!("{} ms", silence.as_millis()))
        });
        write!(
            f,
            "{cluster_run}.{number} {fault}: {detail}; silence {own} (librdkafka {librdkafka}), \
             recovered in {} ms, {acknowledged} acknowledged, {operations} operations: {}",
            self.healed_in.as_millis(),
            if self.violations.is_empty() { "passed" } else { "FAILED" },
        )?;
        self.violations.iter().try_for_each(|violation| write!(f, "\n    {violation}"))
    }
}

/// An acknowledgement counts as the last one before a fault if it is no older than this.
const RECENT_NS: u64 = 1_000_000_000;

/// For each client, the longest time without an acknowledgement in any partition, between `from_ns`
/// and `until_ns`. The first interval starts at the last acknowledgement before `from_ns`, or at
/// `from_ns` if there is no recent one.
pub(super) fn silences(acks: &[Ack], from_ns: u64, until_ns: u64) -> BTreeMap<String, Duration> {
    let mut last: BTreeMap<(&str, &PartitionName), u64> = BTreeMap::new();
    let mut longest: BTreeMap<String, Duration> = BTreeMap::new();
    let mut acks: Vec<&Ack> = acks.iter().filter(|ack| ack.ns <= until_ns).collect();
    acks.sort_by_key(|ack| ack.ns);
    for ack in acks {
        let before = last.insert((&ack.client, &ack.at), ack.ns);
        // Producers paused at the end of the previous round, so an old acknowledgement says nothing
        // about this fault.
        let before = before.filter(|before| before + RECENT_NS > from_ns);
        if ack.ns > from_ns {
            let silence = Duration::from_nanos(ack.ns - before.unwrap_or(from_ns).min(ack.ns));
            let longest = longest.entry(ack.client.clone()).or_default();
            *longest = silence.max(*longest);
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_silence_is_that_of_the_worst_partition() {
        let ack = |ns, partition, client: &str| Ack {
            ns,
            sent_ns: ns,
            at: PartitionName::new("t", partition),
            process: 1,
            client: client.to_owned(),
        };
        let acks = [
            ack(90, 0, "a"),
            ack(95, 1, "a"),
            ack(110, 1, "a"),
            ack(150, 0, "a"),
            ack(155, 1, "a"),
            ack(160, 0, "b"),
            ack(900, 0, "a"),
        ];
        let found = silences(&acks, 100, 200);
        let expected = [("a", 60), ("b", 60)]
            .map(|(client, ns)| (client.to_owned(), Duration::from_nanos(ns)));
        assert_eq!(found, BTreeMap::from(expected));
    }
}
