//! Graceful shutdown: a process transfers its leadership and then exits.

use std::ops::Range;
use std::time::Duration;

use pliantdb_cluster::META;
use pliantdb_cluster::node::{NodeRequest, NodeResponse};
use rand::RngExt;

use super::{FaultAction, Faults, action_event};
use crate::world::{Host, MS, SECOND, Time, World};

/// The process is ended after this long, whether or not it has finished.
const GRACE_PERIOD: Range<Time> = SECOND..12 * SECOND;

impl Faults {
    /// Shuts a process down gracefully. Half of the time it picks a shard leader instead of `host`.
    pub(super) fn shut_down_gracefully(&mut self, world: &mut World, host: usize) {
        let leads = |machine: &Host| {
            machine.process.as_ref().is_some_and(|process| {
                let mut groups = process.node.replicas().into_iter();
                groups.any(|report| report.group != META && process.node.leads(report.group))
            })
        };
        let leading = world.hosts.iter().position(leads);
        let host = match leading.filter(|_| world.rng.random_bool(0.5)) {
            Some(leading) => leading,
            None => host,
        };
        let Some(generation) = world
            .hosts
            .get(host)
            .filter(|machine| machine.is_up())
            .map(|machine| machine.generation)
        else {
            return;
        };
        self.request_shutdown(world, host, generation);
    }

    /// Shuts a host's process down and keeps it down.
    pub fn keep_down(&mut self, world: &mut World, host: usize) {
        self.kept_down = Some(host);
        if let Some(generation) = world.hosts.get(host).map(|machine| machine.generation) {
            self.request_shutdown(world, host, generation);
        }
    }

    /// Restarts the host that was kept down.
    pub fn restart_kept_down(&mut self, world: &mut World) {
        if let Some(host) = self.kept_down.take() {
            world.start(host);
        }
    }

    fn request_shutdown(&mut self, world: &mut World, host: usize, generation: u64) {
        self.next_token += 1;
        self.stops.0 += 1;
        self.stopping.insert(self.next_token, (host, generation));
        world.log(|| format!("host {host} begins a graceful shutdown"));
        let grace_period = world.rng.random_range(GRACE_PERIOD);
        let within = Duration::from_nanos(grace_period);
        world.request(
            host,
            self.next_token,
            NodeRequest::TransferLeadership { timeout: within },
        );
        world.schedule(grace_period, action_event(FaultAction::Stop { host, generation }));
    }

    /// Schedules the exit of a process that has finished transferring leadership, or that is not a member yet.
    pub fn handle_response(&mut self, world: &mut World, token: u64, response: &NodeResponse) {
        if let Some((host, generation)) = self.stopping.remove(&token) {
            self.stops.1 += u64::from(matches!(
                response,
                NodeResponse::LeadershipTransferred { retained: 0 }
            ));
            let after = world.rng.random_range(0..500 * MS);
            world.schedule(after, action_event(FaultAction::Stop { host, generation }));
        }
    }

    /// Ends a process and restarts it later, sometimes late enough for an automatic failover. Long outages stop with
    /// the other faults, because the final failover check needs all other nodes to be up.
    pub(super) fn stop_process(&mut self, world: &mut World, host: usize, generation: u64) {
        let is_same = |machine: &&Host| machine.is_up() && machine.generation == generation;
        if world.hosts.get(host).filter(is_same).is_some() {
            world.stop(host);
            let is_long = self.scenario.has_automatic_failover && world.rng.random_bool(0.3) && !self.stopped;
            let downtime = if is_long {
                20 * SECOND..50 * SECOND
            } else {
                50 * MS..8 * SECOND
            };
            if self.kept_down != Some(host) {
                self.schedule_action(world, downtime, FaultAction::Start(host));
            }
        }
    }
}
