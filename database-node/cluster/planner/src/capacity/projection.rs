//! What the busiest and the fullest node would carry with more or fewer nodes, once plans have rebalanced the cluster.

use std::collections::BTreeMap;

use super::TargetChooser;
use crate::resharding::Database;
use crate::{Candidate, Cluster, Node, NodeState, Rule};

const MAX_NODES: usize = 100;
/// The largest projection has this many times the nodes.
const MAX_FACTOR: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Projection {
    pub nodes: usize,
    /// Of the busiest node, at the week's peak.
    pub utilisation: f64,
    /// The index of the database that causes most of that.
    pub busiest: Option<usize>,
    /// Of the voters on the fullest node.
    pub bytes: u64,
    /// The index of a database whose settings keep these bytes from spreading.
    pub confined: Option<usize>,
}

/// A cluster with its databases.
pub struct Scenario {
    pub cluster: Cluster,
    pub databases: Vec<Database>,
    pub shard_size: u64,
    /// For each rule, whether it treats a new node like the existing ones of its kind. One that names nodes does not.
    pub admits_new_nodes: Vec<bool>,
}

impl Scenario {
    /// Projects each number of nodes, in ascending order. Nodes leave in the order of `removals`, as long as every database
    /// keeps its number of voters and of zones. New nodes resemble the existing ones, and even out the zones.
    #[must_use]
    pub fn project(&self, removals: &[usize]) -> Vec<Projection> {
        let mut current = self.cluster.clone();
        for node in &mut current.nodes {
            node.state = match node.state {
                NodeState::Active | NodeState::Unreachable => NodeState::Active,
                NodeState::Draining | NodeState::Failed => NodeState::Failed,
            };
        }
        let mut projections = vec![self.projection(&current)];

        let (mut smaller, redundancy) = (current.clone(), redundancy(&current));
        for &node in removals
            .iter()
            .filter(|node| current.nodes[**node].serves_clients())
        {
            smaller.nodes[node].state = NodeState::Failed;
            if smaller.serving_nodes() == 0 || self::redundancy(&smaller) != redundancy {
                break;
            }
            projections.push(self.projection(&smaller));
        }
        projections.reverse();

        let (mut larger, held) = (current.clone(), current.bytes_by_node());
        let mut copies = vec![0; current.nodes.len()];
        for _ in current.serving_nodes()..MAX_NODES.min(MAX_FACTOR * current.serving_nodes()) {
            let zones = larger.rules.first().map(|rule| zone_sizes(&larger, rule));
            let zone_size = |node: usize| {
                zones
                    .as_ref()?
                    .get(&current.rules[0].nodes[node].domains[0])
                    .copied()
            };
            let originals = (0..copies.len()).filter(|node| current.nodes[*node].serves_clients());
            let Some(original) = originals.min_by_key(|node| (zone_size(*node), copies[*node])) else {
                break;
            };
            copies[original] += 1;
            self.add_copy(&mut larger, original, held[original]);
            projections.push(self.projection(&larger));
        }
        projections
    }

    fn add_copy(&self, cluster: &mut Cluster, original: usize, held: u64) {
        let node = cluster.nodes[original];
        cluster.nodes.push(Node {
            free_bytes: node.free_bytes.map(|free| free.saturating_add(held)),
            ..node
        });
        for (rule, admits) in cluster.rules.iter_mut().zip(&self.admits_new_nodes) {
            let candidate = rule.nodes[original];
            rule.nodes.push(Candidate {
                is_eligible: candidate.is_eligible && *admits,
                ..candidate
            });
        }
    }

    fn projection(&self, cluster: &Cluster) -> Projection {
        let (utilisation, busiest) =
            TargetChooser::new(cluster).utilisation(&self.databases, self.shard_size);
        let (bytes, confined) = self.fullest(cluster);
        Projection {
            nodes: cluster.serving_nodes(),
            utilisation,
            busiest,
            bytes: bytes as u64,
            confined,
        }
    }

    /// The greater of an even share of all data, and of what placement rules and shard limits force onto one node.
    fn fullest(&self, cluster: &Cluster) -> (f64, Option<usize>) {
        let nodes = cluster.serving_nodes().max(1);
        let spreads = Vec::from_iter(cluster.rules.iter().map(|rule| Spread::of(cluster, rule)));
        let (mut even, mut forced) = (0.0, vec![0.0; cluster.nodes.len()]);
        let mut largest: (f64, Option<usize>) = (0.0, None);
        for (index, database) in self.databases.iter().enumerate() {
            let Some(rule) = database.indexes().next().map(|shard| cluster.shards[shard].rule) else {
                continue;
            };
            let bytes: f64 = database
                .indexes()
                .map(|shard| cluster.shards[shard].bytes as f64)
                .sum();
            let spread = spreads[rule];
            even += bytes * spread.share * spread.nodes as f64 / nodes as f64;
            if spread.nodes < nodes {
                for node in eligible(cluster, &cluster.rules[rule]) {
                    forced[node] += bytes * spread.share;
                }
            }
            let shards = database.max_shards.max(1) as f64;
            let own = bytes * (spread.share * shards).ceil() / shards;
            if own > largest.0 {
                largest = (own, Some(index));
            }
        }
        let forced = forced.into_iter().fold(largest.0, f64::max);
        (even.max(forced), largest.1.filter(|_| forced > even * 1.1))
    }
}

/// How a rule spreads replicas.
#[derive(Clone, Copy)]
struct Spread {
    /// The number of eligible nodes.
    nodes: usize,
    voters: usize,
    /// The number of zones that a shard's voters are in.
    zones: usize,
    /// The part of a database that the fullest node holds.
    share: f64,
}

impl Spread {
    fn of(cluster: &Cluster, rule: &Rule) -> Self {
        let sizes = zone_sizes(cluster, rule);
        let nodes = sizes.values().sum();
        let voters = rule.replicas.min(nodes);
        let smallest = sizes.values().copied().min().unwrap_or(1);
        let in_each_zone = voters / sizes.len().max(1);
        let share = (voters as f64 / nodes.max(1) as f64).max(in_each_zone as f64 / smallest as f64);
        Self {
            nodes,
            voters,
            zones: sizes.len().min(voters),
            share: share.min(1.0),
        }
    }
}

fn eligible<'a>(cluster: &'a Cluster, rule: &'a Rule) -> impl Iterator<Item = usize> + 'a {
    (0..cluster.nodes.len())
        .filter(|node| cluster.nodes[*node].serves_clients() && rule.nodes[*node].is_eligible)
}

fn zone_sizes(cluster: &Cluster, rule: &Rule) -> BTreeMap<u32, usize> {
    let mut sizes = BTreeMap::new();
    for node in eligible(cluster, rule) {
        *sizes.entry(rule.nodes[node].domains[0]).or_default() += 1;
    }
    sizes
}

fn redundancy(cluster: &Cluster) -> Vec<(usize, usize)> {
    let spreads = cluster.rules.iter().map(|rule| Spread::of(cluster, rule));
    spreads.map(|spread| (spread.voters, spread.zones)).collect()
}
