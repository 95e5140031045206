//! Cycles of transactions. A transaction depends on another one if it wrote after it to the same
//! partition, or if it read one of its values.
//!
//! A cycle of reads shows that a transaction was visible before it was committed. Cycles with
//! writes are normal in Kafka: two open transactions can write to two partitions in different
//! orders.

use std::collections::{BTreeSet, HashMap};

use crate::checker::anomaly::{Anomaly, Kind};
use crate::checker::graph::Graph;
use crate::checker::ledger::{Ledger, format_value};
use crate::checker::transaction::Transaction;

pub(in crate::checker) fn find(transactions: &[Transaction<'_>], ledger: &Ledger) -> Vec<Anomaly> {
    let mut writer_of: HashMap<u64, usize> = HashMap::new();
    for (index, transaction) in transactions.iter().enumerate() {
        writer_of.extend(transaction.values().map(|value| (value, index)));
    }
    let writes = writes(&writer_of, transactions.len(), ledger);
    let reads = reads(&writer_of, transactions);
    let mut both = writes.clone();
    for (from, to) in reads.edges() {
        both.add(from, to);
    }
    let mut mixed = cycles(&reads, &both);
    mixed.retain(|cycle| steps(cycle).any(|(from, to)| !reads.has(from, to)));
    let found = [
        (Kind::ReadCycle, cycles(&reads, &reads)),
        (Kind::WriteCycle, cycles(&writes, &writes)),
        (Kind::WriteReadCycle, mixed),
    ];
    let mut anomalies = Vec::new();
    for (kind, cycles) in found {
        for cycle in cycles {
            let message = describe(&cycle, transactions, &reads);
            anomalies.push(Anomaly { kind, at: None, message });
        }
    }
    anomalies
}

/// An edge from each transaction to the one that wrote next to the same partition.
fn writes(writer_of: &HashMap<u64, usize>, count: usize, ledger: &Ledger) -> Graph {
    let mut graph = Graph::new(count);
    for log in ledger.logs.values() {
        let mut last = None;
        for value in log.offsets.values().flatten().flatten() {
            let Some(&writer) = writer_of.get(value) else { continue };
            if let Some(last) = last.replace(writer).filter(|last| *last != writer) {
                graph.add(last, writer);
            }
        }
    }
    graph
}

/// An edge from each transaction to those that read one of its values.
fn reads(writer_of: &HashMap<u64, usize>, transactions: &[Transaction<'_>]) -> Graph {
    let mut graph = Graph::new(transactions.len());
    for (reader, transaction) in transactions.iter().enumerate() {
        let values = transaction.polls.iter().flat_map(|found| &found.records);
        let writers: BTreeSet<usize> = values
            .filter_map(|(_, value)| writer_of.get(value.as_ref()?).copied())
            .filter(|writer| *writer != reader)
            .collect();
        for writer in writers {
            graph.add(writer, reader);
        }
    }
    graph
}

/// For each strongly connected component of `graph`, a cycle that begins with an edge of `first`,
/// if there is one.
fn cycles(first: &Graph, graph: &Graph) -> Vec<Vec<usize>> {
    let component = graph.components();
    let mut reported = BTreeSet::new();
    let mut cycles = Vec::new();
    for (from, to) in first.edges() {
        if component[from] == component[to] && reported.insert(component[from]) {
            let mut cycle = graph.shortest_path(to, from);
            cycle.insert(0, from);
            cycles.push(cycle);
        }
    }
    cycles
}

/// The edges of a cycle. Its first node is also the last one.
fn steps(cycle: &[usize]) -> impl Iterator<Item = (usize, usize)> {
    cycle.windows(2).map(|pair| (pair[0], pair[1]))
}

/// Describes each step of a cycle.
fn describe(cycle: &[usize], transactions: &[Transaction<'_>], reads: &Graph) -> String {
    let name =
        |index: usize| transactions[index].values().next().map_or_else(String::new, format_value);
    let step = |(from, to): (usize, usize)| {
        let verb = if reads.has(from, to) { "was read by" } else { "wrote before" };
        format!("{} {verb} {}", name(from), name(to))
    };
    let steps: Vec<String> = steps(cycle).map(step).collect();
    format!("transactions, named after their first values: {}", steps.join(", "))
}
