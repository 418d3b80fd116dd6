//! The active nodes ordered by level, and the search for a target among them.
//!
//! Nodes that every rule treats alike form a class, typically one per zone. A search skips an unsuitable class as a
//! whole, so its time does not grow with the number of nodes.

use crate::cost::{Cost, RuleSummary, Slot};
use crate::{Cluster, NodeState};

pub(crate) struct Ranking {
    weights: Vec<u128>,
    capacities: Vec<f64>,
    largest_capacity: f64,
    levels: Vec<f64>,
    /// Each class is sorted by level and is not empty.
    classes: Vec<Vec<usize>>,
    class_of: Vec<Option<usize>>,
    /// The classes, sorted by their lowest level.
    class_order: Vec<usize>,
}

impl Ranking {
    pub fn new(
        cluster: &Cluster,
        summaries: &[RuleSummary],
        weights: Vec<u128>,
        capacities: Vec<f64>,
    ) -> Self {
        let signature = |node: usize| {
            cluster.rules.iter().zip(summaries).map(move |(rule, summary)| {
                let candidate = rule.nodes[node];
                let narrow = summary.has_few_narrow_domains.then_some(candidate.domains[1]);
                (
                    candidate.is_eligible,
                    candidate.is_preferred,
                    candidate.domains[0],
                    narrow,
                )
            })
        };
        let mut active: Vec<_> = (0..cluster.nodes.len())
            .filter(|&node| cluster.nodes[node].state == NodeState::Active)
            .collect();
        active.sort_by(|&a, &b| signature(a).cmp(signature(b)));
        let classes: Vec<_> = active
            .chunk_by(|&a, &b| signature(a).eq(signature(b)))
            .map(<[usize]>::to_vec)
            .collect();
        let mut class_of = vec![None; cluster.nodes.len()];
        for (class, nodes) in classes.iter().enumerate() {
            for &node in nodes {
                class_of[node] = Some(class);
            }
        }
        let mut ranking = Self {
            weights,
            capacities: Vec::new(),
            largest_capacity: 1.0,
            levels: Vec::new(),
            class_order: (0..classes.len()).collect(),
            classes,
            class_of,
        };
        ranking.set_capacities(capacities);
        ranking
    }

    pub fn set_capacities(&mut self, capacities: Vec<f64>) {
        self.levels = (self.weights.iter().zip(&capacities))
            .map(|(&weight, capacity)| weight as f64 / capacity)
            .collect();
        self.largest_capacity = capacities.iter().copied().fold(1.0, f64::max);
        self.capacities = capacities;
        for class in &mut self.classes {
            class.sort_by_key(|&node| sort_key(&self.levels, node));
        }
        self.class_order
            .sort_by_key(|&class| sort_key(&self.levels, self.classes[class][0]));
    }

    pub fn add_weight(&mut self, node: usize, change: i128) {
        self.weights[node] = self.weights[node].saturating_add_signed(change);
        self.levels[node] = self.weights[node] as f64 / self.capacities[node];
        if let Some(class) = self.class_of[node] {
            reposition(&mut self.classes[class], node, |node| {
                sort_key(&self.levels, node)
            });
            reposition(&mut self.class_order, class, |class| {
                sort_key(&self.levels, self.classes[class][0])
            });
        }
    }

    pub fn level(&self, node: usize) -> f64 {
        self.levels[node]
    }

    /// The level that `node` would have with `weight` more.
    pub fn level_with(&self, node: usize, weight: f64) -> f64 {
        self.levels[node] + weight / self.capacities[node]
    }

    /// A lower bound of what `weight` adds to the level of any node.
    pub fn least_rise(&self, weight: f64) -> f64 {
        weight / self.largest_capacity
    }

    /// The lowest level of an active node.
    pub fn lowest_level(&self) -> f64 {
        self.class_order
            .first()
            .map_or(f64::INFINITY, |&class| self.levels[self.classes[class][0]])
    }

    /// For each active node, `choose` of the mean level of all active nodes and that of its class.
    pub fn mean_levels(&self, choose: fn(f64, f64) -> f64) -> Vec<f64> {
        let mean = |nodes: &[usize]| {
            nodes.iter().map(|&node| self.weights[node]).sum::<u128>() as f64
                / nodes.iter().map(|&node| self.capacities[node]).sum::<f64>()
        };
        let overall = mean(&self.classes.concat());
        let means: Vec<_> = self
            .classes
            .iter()
            .map(|class| choose(overall, mean(class)))
            .collect();
        self.class_of
            .iter()
            .map(|class| class.map_or(0.0, |class| means[class]))
            .collect()
    }

    /// The accepted node with the lowest cost and then the lowest level, within both maxima.
    pub fn best_target(
        &self,
        slot: &Slot,
        max_cost: Cost,
        max_level: f64,
        accept: impl Fn(usize) -> bool,
    ) -> Option<(Cost, usize)> {
        let mut best = None;
        let mut bound = (max_cost, f64::INFINITY);
        for class in self.class_order.iter().map(|&class| &self.classes[class]) {
            let lowest = self.levels[class[0]];
            if lowest > max_level || (0, lowest) >= bound {
                break;
            }
            let Some(class_cost) = slot.class_cost(class[0]) else {
                continue;
            };
            for &node in class {
                let level = self.levels[node];
                if level > max_level || (class_cost, level) >= bound {
                    break;
                }
                if !slot.admits(node) {
                    continue;
                }
                let cost = slot.cost(node);
                if (cost, level) < bound && accept(node) {
                    bound = (cost, level);
                    best = Some((cost, node));
                }
            }
        }
        best
    }
}

/// Levels are never negative, so their bits sort as their values do.
fn sort_key(levels: &[f64], node: usize) -> (u64, usize) {
    (levels[node].to_bits(), node)
}

/// Restores the order after the key of `item` has changed.
fn reposition(sorted: &mut Vec<usize>, item: usize, key: impl Fn(usize) -> (u64, usize)) {
    if let Some(old) = sorted.iter().position(|&other| other == item) {
        sorted.remove(old);
        let new = sorted.partition_point(|&other| key(other) < key(item));
        sorted.insert(new, item);
    }
}
