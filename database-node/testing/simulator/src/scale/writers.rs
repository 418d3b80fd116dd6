//! One client per shard, which overwrites a tiny document. It finds the leader without routing or backoff.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use pliantdb_cluster::Meta;
use pliantdb_cluster::node::{NodeRequest, NodeResponse};
use pliantdb_core::{GroupId, Operation, Precondition};

use super::cluster::Cluster;
use super::{STEP, TIMEOUT};
use crate::clients::{document, put};
use crate::world::SECOND;

struct Writer {
    group: GroupId,
    operation: Operation,
}

/// A writer's index is the token of its request.
pub(super) struct Writers {
    writers: Vec<Writer>,
    unsent: BTreeSet<usize>,
    unacknowledged: BTreeSet<usize>,
}

impl Writers {
    pub(super) fn new(meta: &Meta) -> Self {
        let writers = meta.shards().filter_map(|(group, _, shard)| {
            let is_in_shard = |id: &String| {
                shard
                    .range()
                    .contains(&shard.entry.slots.subslot_of(id.as_bytes()))
            };
            let id = (0..u64::MAX).map(|number| number.to_string()).find(is_in_shard)?;
            let operation = Operation::Transact {
                database: shard.database.clone(),
                changes: vec![put(document(&id), Precondition::None, 1)],
            };
            Some(Writer { group, operation })
        });
        Self {
            writers: writers.collect(),
            unsent: BTreeSet::new(),
            unacknowledged: BTreeSet::new(),
        }
    }

    /// Writes to every shard once per second, evenly spread.
    pub(super) fn write_each_second(&mut self, cluster: &mut Cluster, seconds: u64) -> Result<()> {
        let steps = (SECOND / STEP) as usize;
        for step in (0..seconds).flat_map(|_| 0..steps) {
            for index in (step..self.writers.len()).step_by(steps) {
                self.begin(index)?;
            }
            self.step(cluster)?;
        }
        Ok(())
    }

    /// Writes to all shards at once, and waits for the acknowledgements.
    pub(super) fn write_all(&mut self, cluster: &mut Cluster) -> Result<()> {
        (0..self.writers.len()).try_for_each(|index| self.begin(index))?;
        self.finish(cluster)
    }

    pub(super) fn finish(&mut self, cluster: &mut Cluster) -> Result<()> {
        let deadline = cluster.world.now() + TIMEOUT;
        while !self.unacknowledged.is_empty() {
            ensure!(
                cluster.world.now() < deadline,
                "timed out waiting for writes to {} shards",
                self.unacknowledged.len()
            );
            self.step(cluster)?;
        }
        Ok(())
    }

    fn begin(&mut self, index: usize) -> Result<()> {
        ensure!(
            self.unacknowledged.insert(index),
            "group {} has not acknowledged its previous write",
            self.writers[index].group
        );
        self.unsent.insert(index);
        Ok(())
    }

    fn step(&mut self, cluster: &mut Cluster) -> Result<()> {
        self.unsent.retain(|index| {
            let writer = &self.writers[*index];
            let Some((host, _)) = cluster.leader(writer.group) else {
                return true;
            };
            let (group, operation) = (writer.group, writer.operation.clone());
            cluster
                .world
                .request(host, *index as u64, NodeRequest::Write { group, operation });
            false
        });
        for (token, response) in cluster.run_for(STEP) {
            let index = token as usize;
            match response {
                NodeResponse::Written { result: Ok(_), .. } => self.unacknowledged.remove(&index),
                NodeResponse::Refused(_) => self.unsent.insert(index),
                response => bail!("a write failed: {response:?}"),
            };
        }
        Ok(())
    }
}
