//! A cluster with one database in three zones, whose data the real planner moves.

use std::ops::Range;

use pliantdb_core::admin::capacity::{Disk, LargestShard, NodeCapacity, Projection};
use pliantdb_planner::capacity::{Demand, Scenario, TargetChooser};
use pliantdb_planner::resharding::{Database, merges, splits};
use pliantdb_planner::{
    Candidate, Cluster, Node, NodeState, Rule, Shard, balancing_moves, repack_space, required_moves,
};

pub const GIB: u64 = 1 << 30;
pub const ZONES: usize = 3;
const SHARD_SIZE: u64 = 16 * GIB;
const SUBSLOTS: u16 = 4_096;

pub fn demand(requests_per_second: u64) -> Demand {
    let half = requests_per_second / 2;
    Demand {
        reads: half,
        lookups: half,
        writes: half,
        changes: half,
        computed_changes: half,
        ..Demand::default()
    }
}

#[derive(Clone)]
pub struct Simulated {
    cluster: Cluster,
    database: Database,
    pub volume_size: u64,
    bytes: u64,
    /// The part of the data that each node holds.
    shares: Vec<f64>,
}

impl Simulated {
    pub fn new(volume_size: u64) -> Self {
        let shard = Shard {
            share: 1.0,
            voters: vec![0, 1, 2],
            ..Shard::default()
        };
        let mut simulated = Self {
            cluster: Cluster {
                nodes: Vec::new(),
                rules: vec![Rule {
                    replicas: 3,
                    nodes: Vec::new(),
                }],
                shards: vec![shard],
            },
            database: Database {
                shards: vec![(0, 0..SUBSLOTS)],
                min_shards: 1,
                max_shards: 256,
                read_replicas: Some(0),
                ..Database::default()
            },
            volume_size,
            bytes: 0,
            shares: Vec::new(),
        };
        simulated.add_nodes(3);
        simulated
    }

    pub fn nodes(&self) -> u32 {
        self.cluster.nodes.len() as u32
    }

    pub fn report(&self) -> Vec<NodeCapacity> {
        let nodes = self.disks().enumerate().map(|(node, disk)| {
            let held = self
                .cluster
                .shards
                .iter()
                .filter(|shard| shard.voters.contains(&node));
            let largest = held.map(|shard| (shard.share * self.bytes as f64) as u64).max();
            NodeCapacity {
                disk: Some(disk),
                largest_shard: largest.map(|bytes| LargestShard {
                    database: "shop".parse().unwrap(),
                    disk_bytes: bytes,
                    repack_bytes: repack_space(bytes),
                }),
                ..NodeCapacity::default()
            }
        });
        nodes.collect()
    }

    pub fn has_oversized_shard(&self) -> bool {
        let mut shards = self.cluster.shards.iter();
        shards.any(|shard| shard.share * self.bytes as f64 > SHARD_SIZE as f64)
    }

    pub fn set_bytes(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    pub fn set_peak(&mut self, requests_per_second: u64) {
        for shard in &mut self.cluster.shards {
            shard.peaks = [demand(requests_per_second); 2];
        }
    }

    pub fn usable_bytes(volume_size: u64) -> u64 {
        volume_size / 100 * 97 - GIB
    }

    pub fn disks(&self) -> impl Iterator<Item = Disk> {
        self.shares.iter().map(|share| Disk {
            size_bytes: self.volume_size / 100 * 97,
            usable_bytes: Self::usable_bytes(self.volume_size),
            used_bytes: (share * self.bytes as f64) as u64,
        })
    }

    /// Gives the planner the current sizes, and drops the shards that merges have emptied.
    fn measure(&mut self) {
        let shards = self
            .database
            .indexes()
            .map(|index| self.cluster.shards[index].clone());
        self.cluster.shards = shards.collect();
        self.shares = vec![0.0; self.cluster.nodes.len()];
        for (position, shard) in self.cluster.shards.iter_mut().enumerate() {
            self.database.shards[position].0 = position;
            shard.bytes = (shard.share * self.bytes as f64) as u64;
            for voter in &shard.voters {
                self.shares[*voter] += shard.share;
            }
        }
        for (node, disk) in Vec::from_iter(self.disks()).into_iter().enumerate() {
            self.cluster.nodes[node].free_bytes = Some(disk.usable_bytes.saturating_sub(disk.used_bytes));
        }
    }

    pub fn add_nodes(&mut self, total: u32) {
        for index in self.nodes()..total {
            self.cluster.nodes.push(Node {
                state: NodeState::Active,
                free_bytes: None,
                millicores: 1_000,
            });
            self.cluster.rules[0].nodes.push(Candidate {
                is_eligible: true,
                is_preferred: false,
                domains: [index % ZONES as u32, index],
            });
        }
        self.measure();
    }

    /// Stops at a node whose drain the planner refuses.
    pub fn remove_nodes(&mut self, total: u32) {
        for index in (total as usize..self.cluster.nodes.len()).rev() {
            self.measure();
            let mut drained = self.cluster.clone();
            drained.nodes[index].state = NodeState::Draining;
            let plan = required_moves(&drained);
            if !plan.blocked.is_empty() {
                break;
            }
            for planned in plan.moves {
                drained.apply(planned.shard, planned.action);
            }
            drained.nodes.pop();
            drained.rules[0].nodes.pop();
            self.cluster = drained;
        }
        self.measure();
    }

    /// Runs one plan, and returns whether it had a step.
    pub fn rebalance(&mut self) -> bool {
        self.measure();
        self.database.target = TargetChooser::new(&self.cluster).choose(&self.database, SHARD_SIZE);
        let can_repack = self.cluster.shards.iter().all(|shard| {
            let mut free = shard
                .voters
                .iter()
                .map(|voter| self.cluster.nodes[*voter].free_bytes);
            free.all(|free| free >= Some(repack_space(shard.bytes)))
        });
        let point = |range: &Range<u16>, wanted: Option<u16>| {
            (can_repack && range.len() > 1).then(|| wanted.unwrap_or(range.start.midpoint(range.end)))
        };
        let mut steps = splits(&mut self.cluster, &mut self.database, SHARD_SIZE, &point).len();
        let merges = merges(&self.cluster, &self.database, SHARD_SIZE);
        if steps == 0 && !merges.is_empty() {
            for merge in merges.iter().rev() {
                merge.apply(&mut self.cluster);
                let (_, slots) = self.database.shards.remove(merge.shard);
                self.database.shards[merge.into].1.end = slots.end;
            }
            steps = merges.len();
        } else {
            for planned in balancing_moves(&self.cluster).moves {
                self.cluster.apply(planned.shard, planned.action);
                steps += 1;
            }
        }
        self.measure();
        steps > 0
    }

    /// Runs a plan only if it moves data off the fullest node, and returns whether it did.
    pub fn relieve_fullest(&mut self) -> bool {
        let fullest =
            (0..self.shares.len()).max_by(|one, other| self.shares[*one].total_cmp(&self.shares[*other]));
        let mut planned = self.clone();
        let is_relief = planned.rebalance()
            && fullest.is_some_and(|node| planned.shares[node] < self.shares[node] - 1e-9);
        if is_relief {
            *self = planned;
        }
        is_relief
    }

    pub fn projections(&mut self) -> Vec<Projection> {
        self.measure();
        let scenario = Scenario {
            cluster: self.cluster.clone(),
            databases: vec![self.database.clone()],
            shard_size: SHARD_SIZE,
            admits_new_nodes: vec![true],
        };
        let removals = Vec::from_iter((0..self.cluster.nodes.len()).rev());
        let projections = scenario
            .project(&removals)
            .into_iter()
            .map(|projection| Projection {
                nodes: projection.nodes as u32,
                cpu_percent: (100.0 * projection.utilisation).round() as u32,
                disk_bytes: projection.bytes,
            });
        projections.collect()
    }
}
