//! Groups of files that import one another.

use std::collections::{BTreeMap, BTreeSet};

use super::module_tree::Imports;

/// For each file, the files that it imports.
type Graph<'a> = BTreeMap<&'a str, Vec<&'a str>>;

/// The largest groups of files in which each imports all others, directly or through others.
pub(super) fn cycles(imports: &Imports) -> Vec<BTreeSet<&str>> {
    let mut graph = Graph::new();
    for (from, to) in imports.keys() {
        graph.entry(from).or_default().push(to);
    }
    let mut cycles: Vec<BTreeSet<&str>> = Vec::new();
    for file in graph.keys() {
        if cycles.iter().any(|cycle| cycle.contains(file)) {
            continue;
        }
        let reached = reachable(&graph, file);
        if reached.contains(file) {
            let returns = |other: &&str| reachable(&graph, other).contains(file);
            cycles.push(reached.into_iter().filter(returns).collect());
        }
    }
    cycles
}

/// All files that `file` imports, directly or through others.
fn reachable<'a>(graph: &Graph<'a>, file: &str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![file];
    while let Some(file) = pending.pop() {
        for imported in graph.get(file).into_iter().flatten() {
            if reached.insert(*imported) {
                pending.push(imported);
            }
        }
    }
    reached
}
