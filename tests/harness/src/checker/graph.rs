//! Cycles in a directed graph.

use std::collections::{BTreeMap, VecDeque};

/// A directed graph. Its nodes are numbers from 0.
#[derive(Clone, Debug)]
pub(super) struct Graph {
    edges: Vec<Vec<usize>>,
}

impl Graph {
    /// A graph without edges.
    pub(super) fn new(nodes: usize) -> Self {
        Self { edges: vec![Vec::new(); nodes] }
    }

    pub(super) fn add(&mut self, from: usize, to: usize) {
        self.edges[from].push(to);
    }

    pub(super) fn has(&self, from: usize, to: usize) -> bool {
        self.edges[from].contains(&to)
    }

    pub(super) fn edges(&self) -> impl Iterator<Item = (usize, usize)> {
        let edges = self.edges.iter().enumerate();
        edges.flat_map(|(from, to)| to.iter().map(move |to| (from, *to)))
    }

    /// For each node, the number of its strongly connected component. Two nodes are in the same
    /// component if and only if a cycle contains both.
    pub(super) fn components(&self) -> Vec<usize> {
        let mut reversed = Self::new(self.edges.len());
        for (from, to) in self.edges() {
            reversed.add(to, from);
        }
        // Kosaraju's algorithm.
        let mut component = vec![usize::MAX; self.edges.len()];
        for root in self.postorder().into_iter().rev() {
            let mut waiting = vec![root];
            while let Some(node) = waiting.pop() {
                if component[node] == usize::MAX {
                    component[node] = root;
                    waiting.extend(&reversed.edges[node]);
                }
            }
        }
        component
    }

    /// All nodes, in the order in which a depth-first search leaves them.
    fn postorder(&self) -> Vec<usize> {
        let mut is_seen = vec![false; self.edges.len()];
        let mut order = Vec::new();
        for root in (0..).take(self.edges.len()) {
            // Each node with the number of its edges that were followed.
            let mut path = Vec::new();
            if !std::mem::replace(&mut is_seen[root], true) {
                path.push((root, 0));
            }
            while let Some((node, followed)) = path.pop() {
                let Some(&next) = self.edges[node].get(followed) else {
                    order.push(node);
                    continue;
                };
                path.push((node, followed + 1));
                if !std::mem::replace(&mut is_seen[next], true) {
                    path.push((next, 0));
                }
            }
        }
        order
    }

    /// The shortest path between two nodes, with both of them. Empty if there is none.
    pub(super) fn shortest_path(&self, from: usize, to: usize) -> Vec<usize> {
        let mut previous = BTreeMap::from([(from, from)]);
        let mut waiting = VecDeque::from([from]);
        while let Some(node) = waiting.pop_front() {
            if node == to {
                let mut path = vec![to];
                while path.last() != Some(&from) {
                    path.extend(path.last().map(|node| previous[node]));
                }
                path.reverse();
                return path;
            }
            for &next in &self.edges[node] {
                previous.entry(next).or_insert_with(|| {
                    waiting.push_back(next);
                    node
                });
            }
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn graph(nodes: usize, edges: &[(usize, usize)]) -> Graph {
        let mut graph = Graph::new(nodes);
        for (from, to) in edges {
            graph.add(*from, *to);
        }
        graph
    }

    #[test]
    fn nodes_on_a_common_cycle_are_one_component() {
        let graph = graph(6, &[(0, 1), (1, 2), (2, 1), (2, 3), (3, 4), (4, 5), (5, 3)]);
        let component = graph.components();
        assert_eq!(component[1], component[2]);
        assert!(component[3] == component[4] && component[4] == component[5]);
        assert!(component[0] != component[1] && component[1] != component[3]);
        assert_ne!(component[0], component[3]);
    }

    #[test]
    fn the_shortest_path_is_found() {
        let graph = graph(5, &[(0, 1), (1, 2), (2, 3), (0, 2), (3, 0)]);
        assert_eq!(graph.shortest_path(0, 3), [0, 2, 3]);
        assert_eq!(graph.shortest_path(1, 1), [1]);
        assert!(graph.shortest_path(0, 4).is_empty());
    }
}
