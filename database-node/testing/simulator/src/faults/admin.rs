//! Admin operations, issued regardless of what is in progress.

use pliantdb_cluster::meta::{Consent, Failover, MetaCommand, NodeState};
use pliantdb_cluster::node::NodeRequest;
use pliantdb_cluster::{Mode, NodeId};
use pliantdb_core::GroupId;
use rand::RngExt;

use super::{FaultAction, Faults};
use crate::clients::{Clients, Database};
use crate::world::{MS, SECOND, World};

/// The name of the database that is repeatedly deleted and recreated.
const TEMPORARY_DATABASE: &str = "passing";

impl Faults {
    /// Switches the mode or the leader, or aborts the switch in progress.
    pub(super) fn switch_randomly(&mut self, world: &mut World) {
        // A damaged leader of one-leader mode could be the only node with the latest state.
        if world.has_damage() {
            return;
        }
        let Some((_, meta)) = Self::meta(world) else {
            return;
        };
        if let Some(switch) = meta.switch() {
            if world.rng.random_bool(0.4) {
                self.send_to_meta_leader(
                    world,
                    NodeRequest::Change(MetaCommand::AbortSwitch { switch: switch.id }),
                );
            }
            return;
        }
        let active: Vec<NodeId> = meta
            .nodes()
            .iter()
            .filter(|(_, node)| node.state == NodeState::Active)
            .map(|(id, _)| *id)
            .collect();
        if active.is_empty() {
            return;
        }
        let leader = active[world.rng.random_range(0..active.len())];
        let to = match meta.mode() {
            Mode::Quorum => Mode::OneLeader { leader },
            Mode::OneLeader { .. } if world.rng.random_bool(0.6) => Mode::Quorum,
            Mode::OneLeader { .. } => Mode::OneLeader { leader },
        };
        self.changes += 1;
        world.log(|| format!("the admin switches to {to:?}"));
        self.send_to_meta_leader(world, NodeRequest::Change(MetaCommand::Switch { to }));
        if world.rng.random_bool(0.2) {
            self.schedule_action(world, 10 * MS..2 * SECOND, FaultAction::Abort);
        }
    }

    pub(super) fn drain_random_node(&mut self, world: &mut World) {
        let Some((_, meta)) = Self::meta(world) else {
            return;
        };
        let nodes: Vec<NodeId> = meta.nodes().keys().copied().collect();
        if nodes.is_empty() {
            return;
        }
        let node = nodes[world.rng.random_range(0..nodes.len())];
        self.drain(world, node);
    }

    /// Drains a node, and cancels the drain after a while.
    pub(super) fn drain(&mut self, world: &mut World, node: NodeId) {
        world.log(|| format!("the admin drains node {node}"));
        let is_draining = true;
        self.send_to_meta_leader(
            world,
            NodeRequest::Change(MetaCommand::SetDraining { node, is_draining }),
        );
        self.schedule_action(world, SECOND..15 * SECOND, FaultAction::CancelDrain(node));
    }

    /// Runs after each fault: may create or delete the temporary database, and may force a failover.
    pub(super) fn administer(&mut self, world: &mut World, clients: &mut Clients) {
        // Forcing the meta group of a two-node cluster may lose a database's record, and its group ID is then reused.
        let is_used = self.scenario.nodes > 2 || !self.scenario.has_manual_failover;
        if let Some(database) = Self::temporary_database(world).filter(|_| is_used) {
            clients.add_temporary(database);
        }
        if world.rng.random_bool(0.1) {
            self.toggle_temporary_database(world, clients);
        }
        if !self.scenario.has_manual_failover || !world.rng.random_bool(0.3) {
            return;
        }
        self.force(world);
    }

    /// Forces a failover. The admin declares the processes gone, or accepts split brain if all voters are up.
    pub fn force(&mut self, world: &mut World) {
        let Some((_, meta)) = Self::meta(world) else {
            return;
        };
        let is_up = |node: NodeId| {
            let host = world.host_of(node).and_then(|host| world.hosts.get(host));
            host.is_some_and(crate::world::Host::is_up)
        };
        let voters = |group: &pliantdb_cluster::meta::GroupRecord| group.voters.clone();
        let voters_down = meta
            .groups()
            .values()
            .flat_map(voters)
            .filter(|node| !is_up(*node))
            .count();
        let consent = match voters_down {
            0 => Consent::AcceptSplitBrain,
            _ => Consent::ProcessGone,
        };
        world.log(|| format!("the admin forces a failover: {consent:?}"));
        if let Some(host) = Self::meta_leader_host(world) {
            let (token, now) = (self.next_token + 1, world.now());
            self.force_requests.record(token, now, host, consent, false);
            return self.send_to_meta_leader(
                world,
                NodeRequest::ForceFailover {
                    leader: None,
                    consent,
                },
            );
        }
        // Force the meta group only in a two-node cluster. In a larger one, an unreachable majority could return and
        // continue too, which the admin must rule out. Force it only once: forcing each node in turn creates two
        // clusters.
        if self.scenario.nodes != 2 || self.has_forced_meta {
            return;
        }
        self.has_forced_meta = true;
        let known = world.hosts.iter().enumerate().filter_map(|(host, machine)| {
            let node = &machine.process.as_ref()?.node;
            node.meta()?;
            Some((node.meta_applied(), host))
        });
        if let Some((_, host)) = known.max() {
            self.next_token += 1;
            self.force_requests
                .record(self.next_token, world.now(), host, consent, true);
            world.request(host, self.next_token, NodeRequest::UnsafeRecover { consent });
        }
    }

    /// Declares a node lost. Once it is removed, its host joins as a new node.
    pub(super) fn replace(&mut self, world: &mut World, host: usize, lost: NodeId) {
        let is_known = Self::meta(world).is_none_or(|(_, meta)| meta.nodes().contains_key(&lost));
        if let Some(database) =
            Self::temporary_database(world).filter(|found| is_only_voter(world, found.group, lost))
        {
            // The database was created after its only voter was lost, so it has no replica anywhere.
            let name = database.name;
            self.send_to_meta_leader(world, NodeRequest::Change(MetaCommand::DeleteDatabase { name }));
        }
        if is_known {
            let is_lost = true;
            // A switch to the lost node could never complete.
            if let Some(switch) = Self::meta(world).and_then(|(_, meta)| meta.switch()) {
                self.send_to_meta_leader(
                    world,
                    NodeRequest::Change(MetaCommand::AbortSwitch { switch: switch.id }),
                );
            }
            self.send_to_meta_leader(
                world,
                NodeRequest::Change(MetaCommand::RemoveNode { node: lost, is_lost }),
            );
            return self.schedule_action(world, SECOND..2 * SECOND, FaultAction::Replace { host, lost });
        }
        self.lost.retain(|(node, _)| *node != lost);
        self.perform(world, FaultAction::Join(host));
    }

    pub fn enable_automatic_failover(&mut self, world: &mut World) {
        let delay = std::time::Duration::from_secs(4);
        self.send_to_meta_leader(
            world,
            NodeRequest::Change(MetaCommand::SetFailover(Failover::Automatic { delay })),
        );
    }

    pub fn create_database(&mut self, world: &mut World, name: &str) {
        if let (Ok(name), Ok(slots)) = (name.parse(), pliantdb_core::SlotCount::try_from(4)) {
            self.send_to_meta_leader(
                world,
                NodeRequest::Change(MetaCommand::CreateDatabase { name, slots }),
            );
        }
    }

    /// The temporary database, if it exists.
    fn temporary_database(world: &World) -> Option<Database> {
        let (_, meta) = Self::meta(world)?;
        let mut groups = meta.groups().iter();
        groups.find_map(|(group, record)| {
            let name = record.shard.as_ref()?.database.clone();
            (name.as_str() == TEMPORARY_DATABASE).then_some(Database { name, group: *group })
        })
    }

    /// Creates the temporary database, or deletes it if it exists.
    pub(super) fn toggle_temporary_database(&mut self, world: &mut World, clients: &mut Clients) {
        match Self::temporary_database(world) {
            Some(Database { name, group }) => {
                world.log(|| format!("the admin deletes database {name} (group {group})"));
                clients.mark_deleting(group);
                self.send_to_meta_leader(world, NodeRequest::Change(MetaCommand::DeleteDatabase { name }));
            }
            None => self.create_database(world, TEMPORARY_DATABASE),
        }
    }

    /// Requests a mode switch.
    pub fn switch(&mut self, world: &mut World, to: Mode) {
        self.send_to_meta_leader(world, NodeRequest::Change(MetaCommand::Switch { to }));
    }
}

/// Whether `node` has the group's only voter, according to the newest configuration on a running host.
fn is_only_voter(world: &World, group: GroupId, node: NodeId) -> bool {
    let processes = world.hosts.iter().filter_map(|host| host.process.as_ref());
    let replicas = processes.flat_map(|process| process.node.replicas());
    let known = replicas
        .filter(|replica| replica.group == group)
        .max_by_key(|replica| replica.config.changed_at);
    known.is_some_and(|replica| {
        let members = &replica.config.members;
        members.voters.iter().all(|voter| voter.node() == node) && !members.voters.is_empty()
    })
}
