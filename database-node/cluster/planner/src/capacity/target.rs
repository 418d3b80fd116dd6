//! Chooses between read replicas, shards and doing nothing.
//!
//! The choice assumes that balancing then places the shards as well as their widths allow, so it does not depend on where they are.
//!
//! | The database | Its layout |
//! |---|---|
//! | Would keep the busiest node below 15 % in its plainest layout | Follows its size |
//! | Takes the busiest node to 30 % | May grow, to the smallest one that is within 10 % of the best |
//! | In between | Can only shrink |
//!
//! A change must raise the capacity by 20 %, except that read replicas go as soon as they bring nothing.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use serde::{Deserialize, Serialize};

use super::{BUSY, Costs, Peaks};
use crate::resharding::{Database, parts};
use crate::{Cluster, NodeState, read_replicas};

const IDLE: f64 = BUSY / 2.0;
/// A database that causes less than this part of a threshold does not count as reaching it.
const MIN_PART: f64 = 1.0 / 6.0;
const MIN_GAIN: f64 = 1.2;
const NEARLY_BEST: f64 = 1.1;
/// The imprecision within which a split for even disks is not a loss.
const MAX_LOSS: f64 = 1.05;

/// The layout that a database's load needs. Smaller ones sort first. The field order is the storage format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Target {
    pub shards: usize,
    /// Whether every eligible node should have a replica of every shard, as far as the disks allow.
    pub has_read_replicas: bool,
}

/// What the choices for all databases share.
pub struct TargetChooser<'a> {
    cluster: &'a Cluster,
    held: Vec<u64>,
    /// Of all shards, by peak.
    means: [Mean; 2],
}

/// The cost of some shards on an average node.
#[derive(Clone, Copy, Default)]
struct Mean {
    total: f64,
    /// The part that a node is spared if it holds none of them.
    movable: f64,
}

/// The utilisation of the busiest node, and the part that one database is responsible for.
#[derive(Clone, Copy)]
struct Estimate {
    total: f64,
    own: f64,
}

impl Estimate {
    fn reaches(self, threshold: f64) -> bool {
        self.total >= threshold && self.own >= threshold * MIN_PART
    }
}

/// The cost of one database at one peak.
#[derive(Clone, Copy)]
struct Load {
    mean: Mean,
    /// On the node that has most of it.
    busiest: f64,
}

impl Load {
    fn among(self, others: Mean, capacity: f64) -> Estimate {
        // Balancing moves other databases away from this one's busiest node.
        let own = self.mean.total.max(self.busiest - others.movable);
        Estimate {
            own: own / capacity,
            total: (own + others.total) / capacity,
        }
    }
}

impl Mean {
    fn plus(self, other: Self, factor: f64) -> Self {
        Self {
            total: self.total + factor * other.total,
            movable: self.movable + factor * other.movable,
        }
    }

    fn add(&mut self, costs: Costs, replicas: usize, nodes: usize) {
        let movable =
            ((costs.replica - costs.other) * replicas as f64 + costs.leader - costs.replica) / nodes as f64;
        self.total += costs.other + movable;
        if replicas < nodes {
            self.movable += movable.max(0.0);
        }
    }

    fn of(cluster: &Cluster, shards: impl Iterator<Item = usize> + Clone) -> [Self; 2] {
        let nodes = cluster.serving_nodes().max(1);
        [0, 1].map(|peak| {
            let mut mean = Self::default();
            for shard in shards.clone().map(|shard| &cluster.shards[shard]) {
                mean.add(
                    shard.costs(shard.peaks[peak], nodes),
                    shard.replicas().count(),
                    nodes,
                );
            }
            mean
        })
    }
}

impl<'a> TargetChooser<'a> {
    #[must_use]
    pub fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            held: cluster.bytes_by_node(),
            means: Mean::of(cluster, 0..cluster.shards.len()),
        }
    }

    /// `None` if the database's load needs nothing.
    #[must_use]
    pub fn choose(&self, database: &Database, shard_size: u64) -> Option<Target> {
        let model = self.model(database)?;
        let allowed = |count: usize| count.max(database.min_shards).min(database.max_shards);
        let is_automatic = database.read_replicas.is_none();
        let current = Target {
            shards: allowed(database.shards.len()),
            ..database.layout(self.cluster)
        };
        // Merged shards must stay well below the size at which they are split.
        let bytes = database
            .indexes()
            .map(|shard| self.cluster.shards[shard].bytes)
            .fold(0, u64::saturating_add);
        let fewest = allowed(
            bytes
                .div_ceil((shard_size / 2).max(1))
                .clamp(1, current.shards as u64) as usize,
        );
        let plainest = Target {
            shards: fewest,
            has_read_replicas: false,
        };
        if !model.estimate(plainest).reaches(IDLE) {
            return None;
        }
        let now = model.estimate(current);
        let counts = [
            fewest,
            current.shards,
            model.nodes / model.voters,
            model.nodes,
            2 * model.nodes,
        ];
        let mut options: Vec<(Target, f64)> = counts
            .into_iter()
            .flat_map(|count| {
                [false, is_automatic].map(|has_read_replicas| Target {
                    shards: allowed(count).max(fewest),
                    has_read_replicas,
                })
            })
            .filter(|option| {
                now.reaches(BUSY)
                    || (option.shards <= current.shards
                        && (current.has_read_replicas || !option.has_read_replicas))
            })
            .map(|option| (option, model.estimate(option).own))
            .collect();
        options.sort_by_key(|(option, _)| *option);
        options.retain(|(option, cost)| {
            let only_drops_replicas = option.shards == current.shards && *option < current;
            *cost * if only_drops_replicas { 1.0 } else { MIN_GAIN } <= now.own
        });
        let least = options
            .iter()
            .map(|(_, cost)| *cost)
            .fold(f64::INFINITY, f64::min);
        let best = options.into_iter().find(|(_, cost)| *cost <= least * NEARLY_BEST);
        Some(best.map_or(current, |(option, _)| option))
    }

    /// The utilisation of the busiest node once every database has its target, and the index of the one that causes most of it.
    pub(crate) fn utilisation(&self, databases: &[Database], shard_size: u64) -> (f64, Option<usize>) {
        let loads = databases.iter().enumerate().filter_map(|(index, database)| {
            let model = self.model(database)?;
            let target = self.choose(database, shard_size).unwrap_or(Target {
                shards: database.shards.len(),
                has_read_replicas: false,
            });
            Some((
                index,
                model.loads(&model.widths_of(target), target.has_read_replicas),
                model.capacity,
            ))
        });
        let loads = Vec::from_iter(loads);
        let estimates = [0, 1].into_iter().flat_map(|peak| {
            let means = loads.iter().map(|(_, loads, _)| loads[peak].mean);
            let all = means.fold(Mean::default(), |sum, mean| sum.plus(mean, 1.0));
            loads.iter().map(move |(index, loads, capacity)| {
                let load = loads[peak];
                (load.among(all.plus(load.mean, -1.0), *capacity), *index)
            })
        });
        let total = estimates.clone().map(|(estimate, _)| estimate.total);
        let busiest = estimates.max_by(|one, other| one.0.own.total_cmp(&other.0.own));
        (total.fold(0.0, f64::max), busiest.map(|(_, index)| index))
    }

    /// Whether cutting a database into shards of these widths would lower the cluster's capacity.
    pub(crate) fn is_loss(&self, database: &Database, widths: &[usize]) -> bool {
        let has_read_replicas = database.target.is_some_and(|target| target.has_read_replicas);
        self.model(database).is_some_and(|model| {
            let cost = |widths| model.estimate_widths(widths, has_read_replicas).own;
            cost(widths) > cost(&model.widths) * MAX_LOSS
        })
    }

    /// `None` if the database has no load, or no node.
    fn model(&self, database: &Database) -> Option<Model> {
        let cluster = self.cluster;
        let first = &cluster.shards[database.indexes().next()?];
        if first.peaks == Peaks::default() {
            return None;
        }
        let rule = &cluster.rules[first.rule];
        let eligible = (0..cluster.nodes.len())
            .filter(|&node| cluster.nodes[node].state == NodeState::Active && rule.nodes[node].is_eligible);
        let nodes = Some(eligible.clone().count()).filter(|nodes| *nodes > 0)?;
        let fits_whole = |node: &usize| {
            let shards = database.indexes().map(|shard| &cluster.shards[shard]);
            let missing = shards.filter(|shard| !shard.replicas().any(|holder| holder == *node));
            let sizes = missing.map(|shard| shard.bytes);
            let (bytes, largest) = (
                sizes.clone().fold(0, u64::saturating_add),
                sizes.max().unwrap_or(0),
            );
            bytes == 0 || read_replicas::has_space(cluster, *node, self.held[*node], bytes, largest)
        };
        let own = Mean::of(cluster, database.indexes());
        let voters = rule.replicas.clamp(1, nodes);
        Some(Model {
            peaks: first.peaks,
            widths: database.widths(),
            hot_share: f64::from(database.hot_percent) / 100.0,
            others: [0, 1].map(|peak| self.means[peak].plus(own[peak], -1.0)),
            serving_nodes: cluster.serving_nodes(),
            nodes,
            capacity: eligible
                .clone()
                .map(|node| cluster.nodes[node].capacity())
                .sum::<f64>()
                / nodes as f64,
            voters,
            least_replicas: (voters + database.read_replicas.unwrap_or(0)).min(nodes),
            most_replicas: eligible.filter(fits_whole).count().max(voters),
        })
    }
}

/// One database among the others.
struct Model {
    peaks: Peaks,
    widths: Vec<usize>,
    /// The part of its writes that no split divides.
    hot_share: f64,
    others: [Mean; 2],
    serving_nodes: usize,
    /// The number of its eligible nodes, and their mean capacity.
    nodes: usize,
    capacity: f64,
    voters: usize,
    /// Per shard, without and with automatic read replicas.
    least_replicas: usize,
    most_replicas: usize,
}

impl Model {
    fn estimate(&self, target: Target) -> Estimate {
        self.estimate_widths(&self.widths_of(target), target.has_read_replicas)
    }

    fn widths_of(&self, target: Target) -> Vec<usize> {
        if target.shards < self.widths.len() {
            return vec![1; target.shards];
        }
        let cut = self.widths.iter().zip(parts(&self.widths, target.shards));
        cut.flat_map(|(width, parts)| vec![(width / parts).max(1); parts])
            .collect()
    }

    fn estimate_widths(&self, widths: &[usize], has_read_replicas: bool) -> Estimate {
        let loads = self.loads(widths, has_read_replicas);
        let [first, second] = [0, 1].map(|peak| loads[peak].among(self.others[peak], self.capacity));
        Estimate {
            own: first.own.max(second.own),
            total: first.total.max(second.total),
        }
    }

    fn loads(&self, widths: &[usize], has_read_replicas: bool) -> [Load; 2] {
        let replicas = if has_read_replicas {
            self.most_replicas
        } else {
            self.least_replicas
        };
        let total = widths.iter().sum::<usize>() as f64;
        let led = busiest_width(widths, 1, self.nodes) as f64 / total;
        let held = if replicas < self.nodes {
            (busiest_width(widths, replicas, self.nodes) as f64 / total).min(1.0)
        } else {
            1.0
        };
        self.peaks.map(|demand| {
            let (hot, spread) = demand.split_writes(self.hot_share);
            let (mut mean, hot) = (Mean::default(), hot.costs(1.0, replicas, self.serving_nodes));
            mean.add(hot, replicas, self.serving_nodes);
            let mut busiest = hot.leader;
            for width in widths {
                let costs = spread.costs(*width as f64 / total, replicas, self.serving_nodes);
                mean.add(costs, replicas, self.serving_nodes);
                busiest +=
                    costs.other + (costs.replica - costs.other) * held + (costs.leader - costs.replica) * led;
            }
            Load { mean, busiest }
        })
    }
}

/// The most that one node gets, if `copies` of each width go to the emptiest node, widest first.
fn busiest_width(widths: &[usize], copies: usize, nodes: usize) -> usize {
    let mut widths = widths.to_vec();
    widths.sort_unstable_by_key(|width| Reverse(*width));
    let mut sums = BinaryHeap::from(vec![Reverse(0); nodes]);
    for width in widths
        .into_iter()
        .flat_map(|width| std::iter::repeat_n(width, copies))
    {
        if let Some(mut emptiest) = sums.peek_mut() {
            emptiest.0 += width;
        }
    }
    sums.into_iter().map(|sum| sum.0).max().unwrap_or(0)
}
