//! Faults that target a participant of a move in each of its phases.

use pliantdb_core::GroupId;
use rand::RngExt;

use super::{FaultAction, Faults};
use crate::clients::Clients;
use crate::steps::Step;
use crate::world::{Host, MS, SECOND, World};

/// A node's part in a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Participant {
    /// It gives up its replica or the leadership.
    Source,
    /// It receives the replica or the leadership.
    Target,
    /// It leads the group, and sends the snapshot.
    GroupLeader,
    /// It drives the move.
    MetaLeader,
}

impl Participant {
    /// Every participant.
    pub const ALL: [Self; 4] = [Self::Source, Self::Target, Self::GroupLeader, Self::MetaLeader];

    fn host(self, world: &World, group: GroupId) -> Option<usize> {
        let change = world.moves.latest.get(&group)?;
        let leads = |machine: &Host| {
            machine
                .process
                .as_ref()
                .is_some_and(|process| process.node.leads(group))
        };
        match self {
            Self::Source => world.host_of(change.from?),
            Self::Target => world.host_of(change.to?),
            Self::GroupLeader => world.hosts.iter().position(leads),
            Self::MetaLeader => Faults::meta_leader_host(world),
        }
    }
}

impl Faults {
    /// Whether the cluster needs a quiet period before it starts a move. The planner waits for all nodes to be reachable.
    pub(super) fn awaits_move(&self, world: &World) -> bool {
        self.scenario.is_rebalancing
            && Self::meta(world)
                .is_some_and(|(_, meta)| meta.is_upgraded() && meta.rebalancing().moves.is_empty())
    }

    /// Injects a fault into a move that has just entered a phase.
    pub(super) fn inject_into_move(
        &mut self,
        world: &mut World,
        clients: &mut Clients,
        step: Step,
        group: GroupId,
    ) {
        let participant = Participant::ALL[world.rng.random_range(0..Participant::ALL.len())];
        let Some(host) = participant.host(world, group) else {
            return;
        };
        world.log(|| format!("targeting host {host}, the {participant:?}"));
        match world.rng.random_range(0..100) {
            0..25 => self.crash(world, host),
            25..50 => self.partition(world, host),
            // Longer than the 30 s after which a move gives up its target.
            50..55 => self.take_down(world, host, 32 * SECOND..40 * SECOND),
            55..65 => return self.jump_wall_clock(world, host),
            _ => return self.interfere(world, clients, host, group),
        }
        *self.faults_in_moves.entry((step, participant)).or_default() += 1;
    }

    /// Makes an admin change that affects the move.
    fn interfere(&mut self, world: &mut World, clients: &mut Clients, host: usize, group: GroupId) {
        let Some((_, meta)) = Self::meta(world) else {
            return;
        };
        match world.rng.random_range(0..6) {
            0 => self.toggle_temporary_database(world, clients),
            1 => self.change_rules(world, &meta),
            2 => {
                self.remove_filters(world, &meta);
                self.schedule_action(world, 3 * MS..10 * MS, FaultAction::Switch);
            }
            3 => self.wipe_random_host(world),
            4 if self.scenario.has_manual_failover => {
                let voters = meta.group(group).into_iter().flat_map(|record| &record.voters);
                let hosts = voters.filter_map(|node| world.host_of(*node));
                let victims: Vec<usize> = hosts.filter(|voter| *voter != host).take(2).collect();
                for victim in victims {
                    self.take_down(world, victim, 8 * SECOND..15 * SECOND);
                }
                self.schedule_action(world, 4 * SECOND..7 * SECOND, FaultAction::Force);
            }
            _ => {
                if let Some(node) = world.hosts.get(host).and_then(|machine| machine.node) {
                    self.drain(world, node);
                }
            }
        }
    }
}
