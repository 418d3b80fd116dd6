//! Faults that target a repack in each of its phases.

use pliantdb_cluster::meta::{Permit, RebalanceCommand};
use pliantdb_cluster::node::NodeRequest;
use pliantdb_core::GroupId;
use pliantdb_storage::internal::shard::{RepackOperation, ShardOperation};
use rand::RngExt;

use super::{FaultAction, Faults};
use crate::world::{Host, MS, SECOND, World};

impl Faults {
    /// Injects a fault after `host` has applied an entry of a repack of `group`.
    pub(super) fn inject_into_repack(&mut self, world: &mut World, host: usize, group: GroupId) {
        match world.rng.random_range(0..100) {
            0..15 => {
                world.set_low_on_space(host, true);
                self.schedule_action(world, 200 * MS..3 * SECOND, FaultAction::FreeSpace(host));
            }
            // The replica returns while the repack runs, and may need a snapshot.
            15..40 => self.take_down(world, host, MS..1_500 * MS),
            40..50 => self.send_stale_repack_entry(world, group),
            50..80 if self.scenario.is_rebalancing => self.close_permit(world),
            _ => self.inject_into_sharding(world, host, group),
        }
    }

    /// Sometimes restarts `host`, if the repack of `group` can continue without it.
    pub(super) fn restart_follower(&mut self, world: &mut World, host: usize, group: GroupId) {
        let is_follower = world.hosts[host]
            .process
            .as_ref()
            .is_some_and(|process| !process.node.leads(group));
        if is_follower && world.hosts.iter().all(Host::is_up) && world.rng.random_bool(0.02) {
            self.take_down(world, host, SECOND..2 * SECOND);
        }
    }

    pub(super) fn close_permit(&mut self, world: &mut World) {
        if let Some(plan) = Self::meta(world).and_then(|(_, meta)| Some(meta.rebalancing().plan.as_ref()?.id))
        {
            let permit = Some(Permit {
                closes_ms: Some(world.true_wall_ms()),
                ..Permit::default()
            });
            self.command(world, RebalanceCommand::SetPermit { plan, permit });
        }
    }

    /// Appends an entry that the driver did not ask for, as a former leader's proposal could be.
    pub(super) fn send_stale_repack_entry(&mut self, world: &mut World, group: GroupId) {
        let leader = world.hosts.iter().position(|machine| {
            machine
                .process
                .as_ref()
                .is_some_and(|process| process.node.leads(group))
        });
        let Some((host, range)) =
            leader.and_then(|host| Some((host, world.replica(host, group)?.shard().range())))
        else {
            return;
        };
        let at = self.random_boundary(world);
        let operation = match world.rng.random_range(0..6) {
            0..2 if range.start < at && at < range.end => RepackOperation::Begin {
                boundaries: vec![range.start, at, range.end],
            },
            0..3 if !range.is_empty() => RepackOperation::Begin {
                boundaries: vec![range.start, range.end],
            },
            3 => RepackOperation::Step { bytes: 0 },
            4 => RepackOperation::Commit,
            _ => RepackOperation::Abort,
        };
        world.log(|| format!("group {group} gets a stale {operation:?}"));
        self.next_token += 1;
        let operation = ShardOperation::Repack(operation);
        world.request(
            host,
            self.next_token,
            NodeRequest::ShardWrite { group, operation },
        );
    }
}
