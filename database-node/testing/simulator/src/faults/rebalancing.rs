//! The admin of a rebalancing cluster: triggers plans, and grants, shortens and revokes their permits.

use std::collections::BTreeSet;

use pliantdb_cluster::meta::{GroupRecord, MetaCommand, MoveLimits, Permit, Policy, RebalanceCommand, Rule};
use pliantdb_cluster::node::NodeRequest;
use pliantdb_cluster::{Meta, Mode, NodeId};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::rebalance::Approval;
use rand::RngExt;
use rand::seq::IteratorRandom;

use super::{FaultAction, Faults};
use crate::world::{MS, SECOND, World};

impl Faults {
    pub(super) fn command(&mut self, world: &mut World, command: RebalanceCommand) {
        world.log(|| format!("the admin sends {command:?}"));
        self.send_to_meta_leader(world, NodeRequest::Change(MetaCommand::Rebalance(command)));
    }

    /// Takes the admin's next action. Runs about once per second.
    pub(super) fn manage_rebalancing(&mut self, world: &mut World) {
        self.schedule_action(world, 500 * MS..1_500 * MS, FaultAction::Rebalance);
        let Some((_, meta)) = Self::meta(world).filter(|(_, meta)| meta.is_upgraded()) else {
            return;
        };
        let rebalancing = meta.rebalancing();
        if self.stopped {
            return self.lift_limits(world, &meta);
        }
        if rebalancing.limits == MoveLimits::default() || world.rng.random_bool(0.02) {
            return self.configure(world);
        }
        if !meta.is_planner_active() {
            if meta.switch().is_none() && world.rng.random_bool(0.4) {
                self.switch(world, Mode::Quorum);
            }
            return;
        }
        if world.rng.random_bool(0.1) {
            return self.set_read_replicas(world, &meta);
        }
        let is_satisfied = || databases(&meta).all(|(name, record)| is_satisfied(meta.policy(name), record));
        let is_idle = rebalancing.plan.is_none() && rebalancing.moves.is_empty() && is_satisfied();
        if is_idle || world.rng.random_bool(0.02) {
            return self.change_rules(world, &meta);
        }
        if let Some(plan) = &rebalancing.plan {
            self.manage_permit(world, &meta, plan.id);
        }
    }

    /// Sets a bandwidth at which transfers last seconds.
    fn configure(&mut self, world: &mut World) {
        let approval = if world.rng.random_bool(0.75) {
            Approval::Manual
        } else {
            Approval::Automatic
        };
        let command = RebalanceCommand::Configure {
            approval: Some(approval),
            bandwidth: Some(world.rng.random_range(1_024..4_096)),
            max_concurrent_moves: Some(world.rng.random_range(1..=3)),
            repair_delay_seconds: Some(world.rng.random_range(10..45)),
        };
        self.command(world, command);
    }

    pub(super) fn set_read_replicas(&mut self, world: &mut World, meta: &Meta) {
        let chosen = databases(meta).choose(&mut world.rng);
        if let Some((database, _)) = chosen.filter(|_| meta.supports_capacity()) {
            let counts = [None, Some(0), Some(1), Some(1), Some(2), Some(9)];
            let (database, count) = (database.clone(), counts[world.rng.random_range(0..counts.len())]);
            self.command(world, RebalanceCommand::SetReadReplicas { database, count });
        }
    }

    /// Lets every plan run to its end once the faults are over.
    fn lift_limits(&mut self, world: &mut World, meta: &Meta) {
        let bandwidth = MoveLimits::default().bandwidth;
        if meta.rebalancing().limits.bandwidth != bandwidth {
            let command = RebalanceCommand::Configure {
                approval: None,
                bandwidth: Some(bandwidth),
                max_concurrent_moves: None,
                repair_delay_seconds: None,
            };
            self.command(world, command);
        }
        let permit = Some(Permit::default());
        if let Some(plan) = meta
            .rebalancing()
            .plan
            .as_ref()
            .filter(|_| meta.permit() != permit)
        {
            self.command(
                world,
                RebalanceCommand::SetPermit {
                    plan: plan.id,
                    permit,
                },
            );
        }
    }

    fn manage_permit(&mut self, world: &mut World, meta: &Meta, plan: u64) {
        let now_ms = world.true_wall_ms();
        let is_copying = meta
            .rebalancing()
            .moves
            .values()
            .any(|running| running.is_copying());
        // A permit that is about to close lets no transfer start.
        let is_usable = meta.permit().is_some_and(|permit| {
            let mut ends = permit
                .start_cutoff_ms
                .into_iter()
                .chain(permit.closes_ms.map(|closes| closes - 5_000));
            ends.all(|end| now_ms < end)
        });
        let permit = match (is_copying, world.rng.random_range(0..100)) {
            (true, 0..15) => Some(Permit {
                closes_ms: Some(now_ms + world.rng.random_range(0..1_500)),
                ..meta.permit().unwrap_or_default()
            }),
            (true, 15..18) => return self.command(world, RebalanceCommand::Cancel { plan }),
            (true, 18..20) => None,
            (true, 20..24) => Some(window(world)),
            (false, 0..60) if !is_usable => Some(window(world)),
            (false, 60..65) => Some(window(world)),
            _ => return,
        };
        self.command(world, RebalanceCommand::SetPermit { plan, permit });
    }

    /// Gives some databases a rule that their replicas do not satisfy.
    pub(super) fn change_rules(&mut self, world: &mut World, meta: &Meta) {
        for (name, record) in databases(meta) {
            let Some(avoided) = record.voters.iter().choose(&mut world.rng) else {
                continue;
            };
            let others: BTreeSet<NodeId> = meta
                .nodes()
                .keys()
                .copied()
                .filter(|node| node != avoided)
                .collect();
            let expression = Some(format!("node.name != '{avoided}'"));
            let mut policy = Policy::default();
            match world.rng.random_range(0..100) {
                0..30 => (policy.rule.filter, policy.eligible) = (expression, Some(others)),
                30..60 => (policy.rule.prefer, policy.preferred) = (expression, others),
                60..66 => {
                    policy.rule = Rule {
                        replication_factor: Some(5),
                        ..Rule::default()
                    };
                }
                _ => continue,
            }
            self.set_policy(world, name, policy);
        }
    }

    /// Removes all filters, because they forbid a switch to one-leader mode.
    pub(super) fn remove_filters(&mut self, world: &mut World, meta: &Meta) {
        for (name, _) in databases(meta).filter(|(name, _)| meta.policy(name).eligible.is_some()) {
            self.set_policy(world, name, Policy::default());
        }
    }

    fn set_policy(&mut self, world: &mut World, database: &DatabaseName, policy: Policy) {
        let command = RebalanceCommand::SetPolicy {
            database: database.clone(),
            policy,
            is_refresh: false,
        };
        self.command(world, command);
    }

    /// Restarts every node without the limit on its apply version.
    pub(super) fn raise_version(&mut self, world: &mut World) {
        world.max_apply_version = u16::MAX;
        for host in 0..world.hosts.len() {
            self.schedule_action(world, MS..8 * SECOND, FaultAction::PowerCycle(host));
        }
    }
}

fn databases(meta: &Meta) -> impl Iterator<Item = (&DatabaseName, &GroupRecord)> {
    let records = meta.groups().values();
    records.filter_map(|record| Some((&record.shard.as_ref()?.database, record)))
}

fn is_satisfied(policy: &Policy, record: &GroupRecord) -> bool {
    let is_preferred = |node: &NodeId| policy.preferred.is_empty() || policy.preferred.contains(node);
    record
        .voters
        .iter()
        .all(|node| policy.allows(*node) && is_preferred(node))
}

/// A permit that opens within a few seconds of true time.
fn window(world: &mut World) -> Permit {
    let opens_ms = world.true_wall_ms() - 1_000 + world.rng.random_range(0..4_000);
    let length_ms = world.rng.random_range(5_000..60_000);
    let cutoff_ms = opens_ms + world.rng.random_range(1_000..length_ms);
    Permit {
        not_before_ms: Some(opens_ms),
        start_cutoff_ms: world.rng.random_bool(0.4).then_some(cutoff_ms),
        closes_ms: world.rng.random_bool(0.8).then_some(opens_ms + length_ms),
    }
}
