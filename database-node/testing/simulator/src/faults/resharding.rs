//! The admin of the sharding scenario, and faults that target transfers of slots and transactions across shards.

use pliantdb_cluster::Mode;
use pliantdb_cluster::meta::{Layout, MetaCommand, ReshardCommand};
use pliantdb_cluster::node::NodeRequest;
use pliantdb_core::{GroupId, SlotCount, Subslot};
use rand::RngExt;
use rand::seq::{IteratorRandom, SliceRandom};

use super::{FaultAction, Faults};
use crate::bank::{NAME, name, shard_map};
use crate::scenario::Version;
use crate::world::{MS, SECOND, World};

impl Faults {
    pub(crate) fn create_bank(&mut self, world: &mut World) {
        let slots = self.scenario.slots;
        let most = if self.scenario.version == Version::Newest {
            4
        } else {
            slots.min(4)
        };
        if let Ok(layout) = Layout::new(Some(world.rng.random_range(1..=most).into()), Some(slots.into())) {
            let name = name(NAME);
            self.send_to_meta_leader(
                world,
                NodeRequest::Change(MetaCommand::CreateShardedDatabase { name, layout }),
            );
        }
    }

    pub(crate) fn reshard(&mut self, world: &mut World, command: ReshardCommand) {
        world.log(|| format!("the admin sends {command:?}"));
        self.send_to_meta_leader(world, NodeRequest::Change(MetaCommand::Reshard(command)));
    }

    /// Takes the admin's next action. Runs every few seconds.
    pub(super) fn manage_shards(&mut self, world: &mut World) {
        self.schedule_action(world, 500 * MS..5 * SECOND, FaultAction::Reshard);
        let Some((_, meta)) = Self::meta(world).filter(|(_, meta)| meta.switch().is_none()) else {
            return;
        };
        if meta.mode() != Mode::Quorum {
            return self.switch(world, Mode::Quorum);
        }
        let count = shard_map(&meta).map_or(0, |map| map.groups().count());
        let shards = match world.rng.random_range(0..100) {
            0..50 if count < 5 => return self.split(world),
            0..15 | 50..55 if count > 1 => {
                self.remove_filters(world, &meta);
                return self.schedule_action(world, 3 * MS..10 * MS, FaultAction::Switch);
            }
            15..65 => 1,
            65..75 => world.rng.random_range(2..=5),
            75..90 => return self.set_read_replicas(world, &meta),
            _ => return,
        };
        self.reshard(
            world,
            ReshardCommand::SetMinimum {
                database: name(NAME),
                shards,
            },
        );
    }

    /// The start of a subslot of the bank, and often of a slot.
    pub(super) fn random_boundary(&self, world: &mut World) -> Subslot {
        let slots = SlotCount::try_from(self.scenario.slots).unwrap_or_default();
        let at = slots.subslot(world.rng.random_range(1..slots.subslot_count()));
        if at.slot() > 0 && world.rng.random_bool(0.5) {
            at.floor()
        } else {
            at
        }
    }

    fn split(&mut self, world: &mut World) {
        let at = self.random_boundary(world);
        self.reshard(
            world,
            ReshardCommand::Split {
                database: name(NAME),
                at,
            },
        );
    }

    /// Sometimes starts a split as soon as a transfer has ended.
    pub(super) fn split_again(&mut self, world: &mut World) {
        if world.rng.random_bool(0.1) {
            self.split(world);
        }
    }

    /// Injects a fault after `host` has taken a step of a transfer or a transaction in `group`.
    pub(super) fn inject_into_sharding(&mut self, world: &mut World, host: usize, group: GroupId) {
        let meta = world.known_meta();
        let voters = meta
            .iter()
            .filter_map(|meta| meta.group(group))
            .flat_map(|record| &record.voters);
        let voters: Vec<usize> = voters.filter_map(|node| world.host_of(*node)).collect();
        let target = match world.rng.random_range(0..4) {
            0 => Self::meta_leader_host(world),
            1 => voters.iter().copied().choose(&mut world.rng),
            _ => None,
        };
        let target = target.unwrap_or(host);
        match world.rng.random_range(0..100) {
            0..15 => {
                for host in 0..world.hosts.len() {
                    self.take_down(world, host, 50 * MS..3 * SECOND);
                }
            }
            25..75 if self.scenario.has_manual_failover => self.lose_majority(world, voters),
            15..35 => self.crash(world, target),
            35..55 | 70..75 => self.partition(world, target),
            55..60 => self.stall(world, target),
            60..65 => self.take_down(world, target, 8 * SECOND..20 * SECOND),
            75..82 => self.wipe_random_host(world),
            82..88 => self.switch_randomly(world),
            88..94 => self.jump_wall_clock(world, target),
            _ => self.slow_down_disk(world, target),
        }
    }

    /// Takes a majority of the voters down, and forces a failover. Other hosts may be cut off from them first, so that the
    /// surviving replicas lack entries, and not all the same ones.
    fn lose_majority(&mut self, world: &mut World, mut voters: Vec<usize>) {
        voters.shuffle(&mut world.rng);
        voters.truncate(voters.len().div_ceil(2).min(2));
        let mut delay = MS;
        if world.rng.random_bool(0.7) {
            delay = world.rng.random_range(5 * MS..1_500 * MS);
            for other in (0..world.hosts.len()).filter(|host| !voters.contains(host)) {
                if world.rng.random_bool(0.5) {
                    world
                        .network
                        .cut
                        .extend(voters.iter().map(|victim| (*victim, other)));
                }
            }
            world.log(|| format!("links cut: {:?}", world.network.cut));
            self.schedule_action(world, delay + MS..delay + 2 * MS, FaultAction::Network);
        }
        for victim in voters {
            self.schedule_action(world, delay..delay + MS, FaultAction::TakeDown(victim));
        }
        self.schedule_action(world, delay + 4 * SECOND..delay + 7 * SECOND, FaultAction::Force);
    }
}
