//! Builds a cluster through joins and meta commands, as an administrator would.

use anyhow::{Context, Result, bail, ensure};
use pliantdb_cluster::meta::{GroupRecord, Layout, MetaCommand};
use pliantdb_cluster::node::{NodeRequest, NodeResponse};
use pliantdb_cluster::{META, Meta, Mode, Node};
use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::MemoryStore;

use super::{STEP, TIMEOUT};
use crate::world::{SECOND, SimEvent, Time, World};

const SHARDS_PER_DATABASE: usize = 100;
/// The planner has proposed any pending work once the meta log is unchanged for this long.
const STABLE_FOR: Time = 10 * SECOND;

pub(super) struct Cluster {
    pub(super) world: World,
}

impl Cluster {
    pub(super) fn bootstrap(seed: u64, nodes: usize) -> Result<Self> {
        let mut cluster = Self {
            world: World::for_measurements(seed, nodes),
        };
        cluster.world.start(0);
        cluster.world.bootstrap(0);
        cluster.run_for(SECOND);
        cluster.wait_until("the first node", |cluster| cluster.settled_meta().is_some())?;
        for host in 1..nodes {
            cluster.world.start(host);
            cluster.world.join(host);
        }
        cluster.wait_until("all nodes to join", |cluster| {
            cluster
                .settled_meta()
                .is_some_and(|meta| meta.nodes().len() == nodes)
        })?;
        cluster.change(MetaCommand::Switch { to: Mode::Quorum })?;
        cluster.wait_until("quorum mode", |cluster| {
            cluster
                .settled_meta()
                .is_some_and(|meta| meta.mode() == Mode::Quorum)
        })?;
        Ok(cluster)
    }

    pub(super) fn create_shards(&mut self, shards: usize) -> Result<()> {
        for created in (0..shards).step_by(SHARDS_PER_DATABASE) {
            let count = (shards - created).min(SHARDS_PER_DATABASE);
            self.change(MetaCommand::CreateShardedDatabase {
                name: format!("database-{created}").parse()?,
                layout: Layout::new(Some(count as u64), None)?,
            })?;
            self.wait_until("a new database", |cluster| cluster.settled_meta().is_some())?;
        }
        Ok(())
    }

    /// Waits until the meta state is stable and every shard has quiesced.
    pub(super) fn wait_until_idle(&mut self) -> Result<()> {
        let (mut known, mut since) = (None, self.world.now());
        self.wait_until("the cluster to become idle", |cluster| {
            let applied = cluster.nodes().map(|(_, node)| node.meta_applied()).max();
            if applied != known {
                (known, since) = (applied, cluster.world.now());
            }
            let quiescent: usize = cluster.nodes().map(|(_, node)| node.quiescent_count()).sum();
            let replicas = |meta: &Meta| {
                meta.shards()
                    .map(|(_, record, _)| record.replicas.len())
                    .sum::<usize>()
            };
            cluster.world.now() >= since + STABLE_FOR
                && cluster.settled_meta().map(replicas) == Some(quiescent)
        })
    }

    pub(super) fn wait_until(&mut self, what: &str, mut condition: impl FnMut(&Self) -> bool) -> Result<()> {
        let deadline = self.world.now() + TIMEOUT;
        while !condition(self) {
            ensure!(self.world.now() < deadline, "timed out waiting for {what}");
            self.run_for(10 * STEP);
        }
        Ok(())
    }

    /// Returns the responses that arrived, with their tokens.
    pub(super) fn run_for(&mut self, duration: Time) -> Vec<(u64, NodeResponse)> {
        let (until, mut responses) = (self.world.now() + duration, Vec::new());
        while let Some(event) = self.world.next(until) {
            if let SimEvent::Response { token, response, .. } = event {
                responses.push((token, *response));
            }
        }
        responses
    }

    pub(super) fn leader(&self, group: GroupId) -> Option<(usize, &Node<MemoryStore>)> {
        self.nodes().find(|(_, node)| node.leads(group))
    }

    pub(super) fn meta_leader(&self) -> Result<(usize, &Node<MemoryStore>)> {
        self.leader(META).context("the meta group has no leader")
    }

    fn nodes(&self) -> impl Iterator<Item = (usize, &Node<MemoryStore>)> {
        let hosts = self.world.hosts.iter().enumerate();
        hosts.filter_map(|(index, host)| Some((index, &host.process.as_ref()?.node)))
    }

    fn settled_meta(&self) -> Option<&Meta> {
        let (_, leader) = self.meta_leader().ok()?;
        leader
            .meta()
            .filter(|meta| meta.groups().values().all(GroupRecord::is_settled))
    }

    fn change(&mut self, command: MetaCommand) -> Result<()> {
        let (host, _) = self.meta_leader()?;
        self.world.request(host, 0, NodeRequest::Change(command.clone()));
        match (0..TIMEOUT / STEP).find_map(|_| self.run_for(STEP).pop()) {
            Some((_, NodeResponse::Changed(Ok(_)))) => Ok(()),
            response => bail!("{command:?} failed: {response:?}"),
        }
    }
}
