//! The meta leader's observations for the capacity status.

use std::collections::BTreeMap;

use pliantdb_core::DatabaseName;
use pliantdb_core::admin::capacity::{
    self as admin, CapacityStatus, DatabaseCapacity, LargestShard, NodeCapacity,
};
use pliantdb_planner::capacity::{Limit, Sample, Scenario, cpu_percent, millicores};
use pliantdb_planner::repack_space;
use pliantdb_storage::internal::store::OrderedStore;

use super::view::View;
use crate::ids::NodeId;
use crate::meta::{MACHINE, MAX_SHARDS};
use crate::node::Node;
use crate::timing::Now;

/// From this percentage, a hot document is named as a database's limit.
const HOT_PERCENT: u8 = 25;

/// A capacity status that still lacks its projections, which take too long for the node's thread.
pub struct CapacityDraft {
    status: CapacityStatus,
    /// Its databases are in the order of the status.
    scenario: Option<Scenario>,
    disk_ratio: f64,
}

impl CapacityDraft {
    /// `removals` names nodes in the order in which they would leave. Unknown names are ignored.
    #[must_use]
    pub fn finish(self, removals: &[String]) -> CapacityStatus {
        let Some(scenario) = &self.scenario else {
            return self.status;
        };
        let index = |name: &String| self.status.nodes.iter().position(|node| node.name == *name);
        let projections = scenario.project(&Vec::from_iter(removals.iter().filter_map(index)));
        let largest = projections.last();
        let projections = projections.iter().map(|projection| admin::Projection {
            nodes: projection.nodes as u32,
            cpu_percent: (100.0 * projection.utilisation).round() as u32,
            disk_bytes: (projection.bytes as f64 * self.disk_ratio) as u64,
        });
        CapacityStatus {
            projections: projections.collect(),
            cpu_limit: largest.and_then(|largest| self.cpu_limit(scenario, largest.busiest?)),
            disk_limit: largest
                .and_then(|largest| self.setting_limit(scenario, largest.confined?, Limit::Writes)),
            ..self.status
        }
    }

    fn name(&self, index: usize) -> Option<&DatabaseName> {
        Some(&self.status.databases.get(index)?.name)
    }

    fn cpu_limit(&self, scenario: &Scenario, index: usize) -> Option<String> {
        let (database, name) = (scenario.databases.get(index)?, self.name(index)?);
        let [reads, writes] = scenario.cluster.shards.get(database.indexes().next()?)?.peaks;
        let limit = if reads.read_weight() > writes.write_weight() {
            Limit::Reads
        } else {
            Limit::Writes
        };
        if limit == Limit::Writes && database.hot_percent >= HOT_PERCENT {
            return Some(format!(
                "one document takes at least {}% of the writes to database {name}",
                database.hot_percent
            ));
        }
        self.setting_limit(scenario, index, limit).or_else(|| {
            Some(match limit {
                Limit::Reads => format!(
                    "the reads of database {name} need a replica on every node, with all its data and writes"
                ),
                Limit::Writes => {
                    format!("further shards would make the requests to database {name} more expensive")
                }
            })
        })
    }

    /// The setting that keeps a database from using more nodes.
    fn setting_limit(&self, scenario: &Scenario, index: usize, limit: Limit) -> Option<String> {
        let (database, name) = (scenario.databases.get(index)?, self.name(index)?);
        let rule = scenario.cluster.shards.get(database.indexes().next()?)?.rule;
        let mut candidates = scenario.cluster.rules.get(rule)?.nodes.iter();
        if !*scenario.admits_new_nodes.get(rule)? || candidates.any(|node| !node.is_eligible) {
            Some(format!("the placement filter of database {name} excludes nodes"))
        } else if let Some(count) = database.read_replicas.filter(|_| limit == Limit::Reads) {
            Some(format!("readReplicas of database {name} is {count}"))
        } else {
            (database.max_shards < MAX_SHARDS.into())
                .then(|| format!("maxShards of database {name} is {}", database.max_shards))
        }
    }
}

fn describe(sample: &Sample) -> admin::Sample {
    admin::Sample {
        unix_seconds: sample.at_ms / 1_000,
        nodes: sample.nodes,
        data_bytes: sample.data_bytes,
        disk_percent: sample.disk_percent,
        peak_data_bytes: sample.peak_data_bytes,
        peak_cpu_percent: sample.peak_cpu_percent,
        peak_load_millicores: sample.peak_load_millicores,
    }
}

impl View<'_> {
    fn capacity_draft(self) -> CapacityDraft {
        let history = self.usage_history();
        let mut largest_shards = self.largest_shards();
        let nodes = self.meta.nodes().iter().map(|(id, node)| NodeCapacity {
            name: node.name.clone(),
            disk: self.resources(*id).map(|report| report.disk),
            cpu_percent: self
                .resources(*id)
                .map(|report| cpu_percent(report.used_millicores, report.millicores)),
            largest_shard: largest_shards.remove(id),
        });
        let forecast = history.forecast().into_iter();
        let mut status = CapacityStatus {
            nodes: nodes.collect(),
            history: history.samples().iter().map(describe).collect(),
            forecast: forecast
                .map(|(seconds, bytes)| admin::Growth { seconds, bytes })
                .collect(),
            joins: self.meta.joins(),
            ..CapacityStatus::default()
        };
        let disks = status.nodes.iter().filter_map(|node| node.disk);
        let times = disks.filter_map(|disk| status.seconds_until(disk.used_bytes, disk.usable_bytes));
        status.full_in_seconds = times.min();
        let scenario = self
            .meta
            .is_planner_active()
            .then(|| self.scenario(&mut status.databases));
        let is_measured = |node| self.resources(node).is_none() || self.has_reported_load(node);
        let has_reports = status.nodes.iter().any(|node| node.disk.is_some());
        CapacityDraft {
            scenario: scenario.filter(|_| {
                has_reports && self.has_sizes() && self.meta.nodes().keys().copied().all(is_measured)
            }),
            status,
            disk_ratio: self.disk_ratio(),
        }
    }

    fn largest_shards(self) -> BTreeMap<NodeId, LargestShard> {
        if !self.meta.is_planner_active() {
            return BTreeMap::new();
        }
        let (ratio, mut largest) = (self.disk_ratio(), BTreeMap::new());
        for (name, map) in self.meta.shard_maps() {
            let shards = map.ranges();
            if shards.len() >= self.max_shards(&name) {
                continue;
            }
            for (range, group) in shards {
                let is_divisible = self.meta.split_point(&range, map.entry.slots).is_some();
                let Some(size) = self.size(group).filter(|_| is_divisible) else {
                    continue;
                };
                let taken = self.repacked_bytes(group).unwrap_or(0) as f64 * ratio.min(1.0);
                let shard = LargestShard {
                    database: name.clone(),
                    disk_bytes: (size as f64 * ratio) as u64,
                    repack_bytes: repack_space(size).saturating_sub(taken as u64),
                };
                for node in self.voters(group) {
                    if largest.get(&node).is_none_or(|(other, _)| *other < size) {
                        largest.insert(node, (size, shard.clone()));
                    }
                }
            }
        }
        let shards = largest.into_iter();
        shards.map(|(node, (_, shard))| (node, shard)).collect()
    }

    /// Also lists its databases in `described`.
    fn scenario(self, described: &mut Vec<DatabaseCapacity>) -> Scenario {
        let model = self.model(|_, _| true);
        let mut admits_new_nodes = vec![true; model.cluster.rules.len()];
        for (group, shard) in model.groups.iter().zip(&model.cluster.shards) {
            let filter = self
                .meta
                .group(*group)
                .and_then(|record| self.meta.policy_of(record).rule.filter.as_ref());
            if let Some((filter, admits)) = filter.zip(admits_new_nodes.get_mut(shard.rule)) {
                *admits = !filter.contains("name") && !filter.contains(MACHINE);
            }
        }
        let databases = self.databases(&model).into_iter().map(|(grid, database)| {
            let shards = database
                .indexes()
                .filter_map(|shard| model.cluster.shards.get(shard));
            described.push(DatabaseCapacity {
                bytes: shards.map(|shard| shard.bytes).sum(),
                shards: database.shards.len(),
                peak_millicores: millicores(self.meta.weekly_peaks(&grid.name, self.now.wall_ms)),
                name: grid.name,
            });
            database
        });
        Scenario {
            databases: databases.collect(),
            cluster: model.cluster,
            shard_size: self.meta.shard_size(),
            admits_new_nodes,
        }
    }
}

impl<L: OrderedStore> Node<L> {
    /// `None` unless this node leads the meta group.
    #[must_use]
    pub fn capacity_draft(&self, now: Now) -> Option<CapacityDraft> {
        let (meta, supervisor) = (self.meta()?, self.supervision.supervisor.as_ref()?);
        Some(View::new(meta, supervisor, now).capacity_draft())
    }
}
