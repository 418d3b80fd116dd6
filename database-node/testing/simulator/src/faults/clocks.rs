//! Clock faults that begin while nodes run.

use std::ops::Range;

use pliantdb_cluster::meta::Failover;
use pliantdb_cluster::{META, Mode};
use pliantdb_core::GroupId;
use rand::RngExt;

use super::{FaultAction, Faults};
use crate::clients::Clients;
use crate::scenario::Clocks;
use crate::world::{ClockRate, MS, SECOND, Time, World};

/// The delay between a clock fault and the isolation of the leader.
const ISOLATION_DELAY: Range<Time> = 0..10 * SECOND;

impl Faults {
    /// Makes a host's wall clock jump, or changes the rate of its monotonic clock within bounds.
    pub(super) fn disturb_clock(&mut self, world: &mut World, host: usize) {
        if self.scenario.clocks == Clocks::Bounded && world.rng.random_bool(0.5) {
            return world.set_clock_rate(host, ClockRate::Normal);
        }
        self.jump_wall_clock(world, host);
    }

    /// Offsets a wall clock by up to a minute. Rebalancing scenarios correct it later, so that permits can open.
    pub(super) fn jump_wall_clock(&mut self, world: &mut World, host: usize) {
        if self.scenario.is_rebalancing {
            self.schedule_action(world, SECOND..12 * SECOND, FaultAction::WallClock(host));
        }
        let error = world.rng.random_range(-60_000..60_000);
        if let Some(machine) = world.hosts.get_mut(host) {
            machine.clock.wall_error_ms = error;
        }
        world.log(|| format!("the wall clock of host {host} jumps to an offset of {error} ms"));
    }

    /// Randomly makes a monotonic clock drift out of bounds for a while, isolates a leader to test its lease, or both.
    pub(super) fn inject_drift(&mut self, world: &mut World, clients: &mut Clients) {
        match world.rng.random_range(0..100) {
            0..10 => {
                let host = Self::random_host(world);
                let duration = if world.rng.random_bool(0.7) {
                    SECOND..20 * SECOND
                } else {
                    20 * SECOND..90 * SECOND
                };
                let rate = if world.rng.random_bool(0.5) {
                    ClockRate::Slow
                } else {
                    ClockRate::Fast
                };
                self.drift_clock(world, host, rate, duration);
            }
            10..25 => self.drift_and_isolate(world, clients),
            25..32 => self.isolate_leader(world, clients),
            _ => {}
        }
    }

    fn drift_clock(&mut self, world: &mut World, host: usize, turn: ClockRate, duration: Range<Time>) {
        world.set_clock_rate(host, turn);
        self.clock_faults += 1;
        self.schedule_action(world, duration, FaultAction::Clock(host));
    }

    /// Slows the leader's clock and speeds up the others, then isolates the leader. Probes keep sending requests to it
    /// and to its possible successors.
    fn drift_and_isolate(&mut self, world: &mut World, clients: &mut Clients) {
        let led = if world.rng.random_bool(0.5) {
            Self::led_by_lease(world).or_else(|| Self::led_by_quorum(world))
        } else {
            Self::led_by_quorum(world).or_else(|| Self::led_by_lease(world))
        };
        let Some((group, leader, others)) = led else {
            return;
        };
        // Long enough to replace the leader.
        let is_one_leader = Self::meta(world).is_some_and(|(_, meta)| meta.mode() != Mode::Quorum);
        let duration = if is_one_leader { 8 * SECOND } else { 2 * SECOND };
        let fast = others.iter().map(|host| (*host, ClockRate::Fast));
        for (host, rate) in fast.chain([(leader, ClockRate::Slow)]) {
            if world.rng.random_bool(0.9) {
                self.drift_clock(world, host, rate, 10 * SECOND..20 * SECOND);
            }
        }
        let all = (0..world.hosts.len()).filter(|host| *host != leader);
        let pairs = all.flat_map(|other| [(other, leader), (leader, other)]).collect();
        let after = world.rng.random_range(ISOLATION_DELAY);
        world.log(|| format!("host {leader} will be isolated in {} ms", after / MS));
        world.schedule(after, super::action_event(FaultAction::Cut(pairs)));
        let mut probes = vec![(leader, false), (leader, is_one_leader)];
        probes.extend(others.iter().map(|host| (*host, !is_one_leader)));
        clients.start_probes(world, group, &probes, (after + 300 * MS, duration));
        let until = after + duration;
        self.schedule_action(world, until..until + 2 * SECOND, FaultAction::Network);
    }

    /// A shard whose leader needs a failover lease, with the leader's host and all other hosts.
    fn led_by_lease(world: &mut World) -> Option<(GroupId, usize, Vec<usize>)> {
        let (_, meta) = Self::meta(world)?;
        let Mode::OneLeader { leader } = meta.mode() else {
            return None;
        };
        if meta.switch().is_some() || meta.failover() == Failover::Manual {
            return None;
        }
        let leader = world.host_of(leader)?;
        let group = meta.groups().keys().copied().find(|group| *group != META)?;
        let others = (0..world.hosts.len()).filter(|host| *host != leader);
        Some((group, leader, others.collect()))
    }
}
