//! How well a node suits one replica of a shard, regardless of bytes.

use crate::{Candidate, Cluster, Node, NodeState, Rule};

/// Lower is better. Each criterion has its own bits, so costs and their differences compare lexicographically.
pub(crate) type Cost = i64;

const INELIGIBLE: Cost = 1 << 60;
/// For each other voter in the same domain.
const SHARED_DOMAIN: [Cost; 2] = [1 << 44, 1 << 28];
const NOT_PREFERRED: Cost = 1 << 16;
/// For each voter in the same widest domain that is about to leave.
const SHARED_UNTIL_MOVED: Cost = 1;

/// Facts about a rule that shorten the search for a target.
#[derive(Clone, Copy)]
pub(crate) struct RuleSummary {
    has_preferred: bool,
    /// Whether one shard can occupy all the narrow domains. If so, node classes are split by them.
    pub has_few_narrow_domains: bool,
}

impl RuleSummary {
    pub fn new(rule: &Rule) -> Self {
        let mut narrow: Vec<u32> = rule.nodes.iter().map(|node| node.domains[1]).collect();
        narrow.sort_unstable();
        narrow.dedup();
        Self {
            has_preferred: rule.nodes.iter().any(|node| node.is_preferred),
            has_few_narrow_domains: narrow.len() <= rule.replicas,
        }
    }
}

/// The position of one replica among the other voters of its shard.
#[derive(Clone, Copy)]
pub(crate) struct Slot<'a> {
    candidates: &'a [Candidate],
    summary: RuleSummary,
    voters: &'a [usize],
    /// The voter that holds the slot, or `None` for a new replica.
    holder: Option<usize>,
    /// If set, voters on failed and draining nodes only break ties.
    nodes: Option<&'a [Node]>,
}

impl<'a> Slot<'a> {
    pub fn new(rule: &'a Rule, summary: RuleSummary, voters: &'a [usize], holder: Option<usize>) -> Self {
        Self {
            candidates: &rule.nodes,
            summary,
            voters,
            holder,
            nodes: None,
        }
    }

    /// Judges spread by the voters that stay.
    pub fn after_evacuation(self, cluster: &'a Cluster) -> Self {
        Self {
            nodes: Some(&cluster.nodes),
            ..self
        }
    }

    /// Whether `node` is eligible and has no replica of the shard.
    pub fn admits(&self, node: usize) -> bool {
        self.candidates[node].is_eligible && !self.voters.contains(&node)
    }

    pub fn cost(&self, node: usize) -> Cost {
        self.sum(node, true)
    }

    /// A lower bound of the cost of every node in the class of `node`, or `None` if the class is ineligible.
    pub fn class_cost(&self, node: usize) -> Option<Cost> {
        (self.candidates[node].is_eligible).then(|| self.sum(node, self.summary.has_few_narrow_domains))
    }

    fn sum(&self, node: usize, counts_narrow_domain: bool) -> Cost {
        let candidate = self.candidates[node];
        let mut cost = INELIGIBLE * Cost::from(!candidate.is_eligible)
            + NOT_PREFERRED * Cost::from(self.summary.has_preferred && !candidate.is_preferred);
        for &voter in self.voters.iter().filter(|&&voter| Some(voter) != self.holder) {
            let shares = |depth: usize| self.candidates[voter].domains[depth] == candidate.domains[depth];
            cost += if self.nodes.is_some_and(|nodes| must_evacuate(nodes[voter].state)) {
                SHARED_UNTIL_MOVED * Cost::from(shares(0))
            } else {
                SHARED_DOMAIN[0] * Cost::from(shares(0))
                    + SHARED_DOMAIN[1] * Cost::from(counts_narrow_domain && shares(1))
            };
        }
        cost
    }
}

pub(crate) fn must_evacuate(state: NodeState) -> bool {
    matches!(state, NodeState::Failed | NodeState::Draining)
}
