//! Reports this node's requests, processor time and disk to the meta leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use pliantdb_cluster::capacity::Demand;
use pliantdb_cluster::node::LOAD_INTERVAL;
use pliantdb_cluster::wire::{LoadReport, Repeats, ResourceReport};
use pliantdb_core::{Consistency, DatabaseName};
use pliantdb_storage::internal::{processors, workers};
use tokio::time::{sleep, timeout};

use super::ClusterNode;

/// With fewer requests per second, a database's exact mix does not matter.
const MIN_CLASSIFIED_RATE: u64 = 10;

impl ClusterNode {
    pub(super) fn report_load(self: &Arc<Self>) {
        let node = Arc::clone(self);
        let reporting = async move {
            let mut report = LoadReport::default();
            loop {
                let (started, used) = (Instant::now(), processors::process_time());
                report.millicores = processors::millicores();
                if node.router.handle.set_load(report.clone()).is_err() {
                    return;
                }
                node.report_resources(&report);
                let _ = tokio::join!(
                    sleep(LOAD_INTERVAL),
                    timeout(LOAD_INTERVAL, node.fetch_schemas(&report.demand))
                );
                let (elapsed, used) = (started.elapsed(), processors::process_time().saturating_sub(used));
                report.used_millicores = (1_000.0 * used.div_duration_f64(elapsed)) as u64;
                report.demand = node.take_demand(elapsed);
            }
        };
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(reporting));
    }

    fn report_resources(&self, load: &LoadReport) {
        let Ok(disk) = self.member().disk_space().disk() else {
            return;
        };
        let catalog = self.catalog();
        let databases = catalog.iter().flat_map(|catalog| &catalog.databases);
        let repeats = databases.filter_map(|(name, map)| {
            let (compared, repeated) = self.router.take_repeats(map.first);
            (compared > 0).then(|| Repeats {
                database: name.clone(),
                compared,
                repeated,
            })
        });
        // A stopped node ends the reports with the next load.
        let _ = self.router.handle.set_resources(ResourceReport {
            disk,
            millicores: load.millicores,
            used_millicores: load.used_millicores,
            repeats: repeats.collect(),
        });
    }

    fn take_demand(&self, elapsed: Duration) -> Vec<(DatabaseName, Demand)> {
        let (catalog, query_times) = (self.catalog(), workers::take_job_times());
        let databases = catalog.iter().flat_map(|catalog| &catalog.databases);
        let demand = databases.map(|(name, map)| {
            let counted = Demand {
                query_micros: query_times.get(name).map_or(0, |time| time.as_micros() as u64),
                ..self.router.take_demand(map.first)
            };
            (name, counted.scaled(elapsed.as_secs_f64().recip()))
        });
        let active = demand.filter(|(_, demand)| *demand != Demand::default());
        active.map(|(name, demand)| (name.clone(), demand)).collect()
    }

    /// Requests are classified by the router's copy of their schema, which only a database with several shards keeps current itself.
    async fn fetch_schemas(&self, demand: &[(DatabaseName, Demand)]) {
        let Some(catalog) = self
            .catalog()
            .ok()
            .filter(|catalog| catalog.meta.is_planner_active())
        else {
            return;
        };
        let busy = demand
            .iter()
            .filter(|(_, demand)| demand.reads + demand.writes >= MIN_CLASSIFIED_RATE);
        let maps = busy.filter_map(|(name, _)| catalog.databases.get(name));
        // After a failure, the next interval tries again.
        join_all(maps.map(|map| self.router.fetch_declared(map.first, Consistency::default()))).await;
    }
}
