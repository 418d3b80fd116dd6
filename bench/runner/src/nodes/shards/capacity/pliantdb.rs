//! A PliantDB cluster under CPU quotas. Its planner changes nothing unless it is the subject of the measurement.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use load::Failure;
use load::http::Connection;
use pliantdb_core::admin::shards::ShardStatus;

use super::{Config, Servers};
use crate::nodes::admin::Admin;
use crate::nodes::cgroup::{Cgroup, Limit};
use crate::nodes::cluster::Cluster;
use crate::nodes::metrics::Metrics;
use crate::nodes::shards::database::create_over_http;
use crate::nodes::shards::setup;

pub struct PliantDbServers<'a> {
    config: &'a Config<'a>,
    cluster: Cluster,
    admin: Admin,
    /// The number of shards that a database is created with.
    shards: usize,
    has_planner: bool,
}

impl<'a> PliantDbServers<'a> {
    pub(super) fn start(config: &'a Config<'a>, directory: &Path, nodes: usize) -> Result<Self, Failure> {
        let limit = Some(Limit::Millicores(config.millicores));
        let cluster = setup::cluster(config.runtime, config.node, directory, nodes, limit)?;
        Ok(Self {
            config,
            admin: Admin::new(cluster.admin()?),
            cluster,
            shards: 1,
            has_planner: false,
        })
    }

    pub fn with_shards(self, shards: usize) -> Self {
        Self { shards, ..self }
    }

    pub fn with_planner(self) -> Self {
        Self {
            has_planner: true,
            ..self
        }
    }

    fn log_layout(&self, name: &str) -> Result<Vec<ShardStatus>, Failure> {
        self.cluster.wait_until_settled()?;
        let shards = self.config.runtime.block_on(self.admin.shards(name))?;
        for shard in &shards {
            let leader = shard.leader.as_deref().unwrap_or("none");
            eprintln!(
                "  slots {}-{}: leader {leader}, voters {:?}, learners {:?}",
                shard.first_slot, shard.last_slot, shard.voters, shard.learners
            );
        }
        Ok(shards)
    }
}

impl Servers for PliantDbServers<'_> {
    fn cgroups(&self) -> Vec<&Cgroup> {
        self.cluster.cgroups().collect()
    }

    fn create_database(&self, name: &str) -> Result<Vec<String>, Failure> {
        let create = create_over_http(self.cluster.leader_http()?, name, self.shards);
        self.config.runtime.block_on(create)?;
        let shards = self.log_layout(name)?;
        let leaders: BTreeSet<_> = shards.iter().filter_map(|shard| shard.leader.as_ref()).collect();
        if leaders.len() != self.shards {
            return Err(format!(
                "{} nodes lead the {} shards of {name}",
                leaders.len(),
                self.shards
            )
            .into());
        }
        let addresses = self.cluster.nodes().map(|(_, node)| node.address.to_string());
        Ok(vec!["-nodes".to_owned(), Vec::from_iter(addresses).join(",")])
    }

    /// Like a day of load, and a maintenance window at night.
    fn adapt(
        &self,
        name: &str,
        run_load: &dyn Fn(Duration) -> Result<(), Failure>,
    ) -> Result<Option<f64>, Failure> {
        if !self.has_planner {
            return Ok(None);
        }
        run_load(self.config.observation)?;
        let plan = self.config.runtime.block_on(self.admin.status())?.plan;
        let capacity = plan.and_then(|plan| plan.capacity);
        eprintln!(
            "  predicted: {}",
            capacity.map_or("nothing".to_owned(), |capacity| capacity.to_string())
        );
        // The quotas stay, because the planner relates the load to them.
        self.config.runtime.block_on(self.admin.run_plans())?;
        self.log_layout(name)?;
        Ok(capacity.map(|capacity| capacity.expected_gain))
    }

    fn delete_database(&self, name: &str) -> Result<(), Failure> {
        let address = self.cluster.leader_http()?;
        self.config.runtime.block_on(async {
            let mut connection = Connection::open(address).await?;
            connection
                .send("DELETE", &format!("/v1/{name}"), "")
                .await
                .map(drop)
        })
    }

    fn metrics(&self) -> Result<Vec<Metrics>, Failure> {
        let scrapes = self.cluster.nodes().map(|(_, node)| Metrics::scrape(node));
        self.config
            .runtime
            .block_on(futures::future::try_join_all(scrapes))
    }
}
