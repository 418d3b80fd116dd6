//! Reports which nodes hold each shard, and checks requested layouts.

use pliantdb_cluster::NodeId;
use pliantdb_cluster::meta::Layout;
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::shards::{ShardStatus, Shards};

use super::changes::AdminResult;
use super::{AdminError, Cluster};

/// The layout that a request asks for.
#[derive(Clone, Copy)]
pub(crate) struct RequestedLayout {
    /// With defaults for the omitted numbers.
    pub(crate) layout: Layout,
    pub(crate) has_shards: bool,
    pub(crate) has_slots: bool,
}

impl Cluster {
    /// Checks that an existing database has the requested slots and can have the requested shards, or
    /// that a missing one can be created.
    pub(crate) fn check_layout(&self, database: &DatabaseName, requested: RequestedLayout) -> AdminResult {
        let (meta, layout) = (self.meta()?, requested.layout);
        let Some(current) = meta.layout(database) else {
            let checked = meta.check_layout(layout);
            return checked.map_err(|refusal| AdminError::Refused(refusal.to_string()));
        };
        let (slots, current) = (layout.slots().get(), current.slots().get());
        if requested.has_slots && slots != current {
            return Err(AdminError::Refused(format!(
                "slots is {slots}, but the database {database} has {current}, which is fixed at creation; omit slots, or \
                 create another database"
            )));
        }
        if requested.has_shards {
            self.check_minimum_shards(database, "shards", layout.shards())?;
        }
        Ok(())
    }

    /// The shards of one database or of all. Without a meta leader, it reports only their members.
    pub(crate) async fn shards(&self, database: Option<&DatabaseName>) -> AdminResult<Shards> {
        let usage = self.member.shard_usage().await.ok();
        let meta = self.meta()?;
        let name = |node: &NodeId| {
            let record = meta.nodes().get(node);
            record.map_or_else(|| node.to_string(), |record| record.name.clone())
        };
        let selected = meta
            .shards()
            .filter(|(_, _, shard)| database.is_none_or(|name| shard.database == *name));
        let mut selected = Vec::from_iter(selected);
        selected.sort_by_key(|&(_, _, shard)| (&shard.database, shard.range().start));
        let shards = selected.into_iter().map(|(group, record, shard)| {
            let usage = usage
                .as_ref()
                .and_then(|usage| usage.get(&group))
                .copied()
                .unwrap_or_default();
            let learners = record
                .replicas
                .keys()
                .filter(|node| !record.voters.contains(node));
            let slots = shard.range();
            ShardStatus {
                database: shard.database.clone(),
                first_slot: slots.start.slot(),
                last_slot: slots.end.next_slot().saturating_sub(1),
                leader: usage.leader.as_ref().map(name),
                voters: record.voters.iter().map(name).collect(),
                learners: learners.map(name).collect(),
                read_replicas: meta.read_replicas(group).map(|node| name(&node)).collect(),
                settled: meta.is_in_place(group, record),
                forced: record.incarnation.predecessor_count(),
                bytes: usage.bytes,
                writes_per_second: usage.writes_per_second,
                start: Some(slots.start.into()),
                end: Some(slots.end.into()),
                segments: usage.segments,
                bytes_repacked: usage.repacked_bytes,
            }
        });
        Ok(Shards {
            supervised: usage.is_some(),
            shards: shards.collect(),
        })
    }
}
