//! Faults aimed at specific hosts at critical moments.

use pliantdb_cluster::{META, NodeId};
use pliantdb_core::GroupId;
use pliantdb_storage::internal::store::Fault;
use rand::RngExt;

use super::{FaultAction, Faults};
use crate::clients::Clients;
use crate::steps::{ObservedStep, Step};
use crate::world::{MS, SECOND, Time, World};

impl Faults {
    /// Randomly injects a fault directly after a step.
    pub fn after_step(&mut self, world: &mut World, clients: &mut Clients, observed: ObservedStep) {
        let ObservedStep {
            host,
            step,
            group,
            to,
        } = observed;
        if self.stopped || !self.started || self.is_repair_at_risk(world) {
            return;
        }
        // Planned repacks are rare and short, so a permit would hardly ever close during one by chance.
        if step == Step::RepackBegun && self.scenario.is_rebalancing && world.rng.random_bool(0.3) {
            self.close_permit(world);
        }
        if let (Step::RepackCopying, Some(group), true) = (step, group, self.scenario.restarts_during_repacks)
        {
            self.restart_follower(world, host, group);
        }
        // Only the bank's database has a workload and invariants for these steps.
        let is_of_bank = Step::SHARDING.contains(&step) || Step::REPACK_PHASES.contains(&step);
        if is_of_bank && !self.scenario.is_sharding {
            return;
        }
        if step == Step::SnapshotMarked {
            // This step is only observed when the disk has already failed in it.
            return self.count(step);
        }
        if step == Step::TransferEnded {
            self.split_again(world);
        }
        if let (Step::TransferHandingOver | Step::SlotsReleased, Some(donor)) = (step, group)
            && world.rng.random_bool(0.05)
        {
            let groups = world
                .known_meta()
                .and_then(|meta| Some(meta.transfer_of(donor)?.groups()));
            for group in groups.into_iter().flatten() {
                self.send_stale_repack_entry(world, group);
            }
        }
        // The sharding scenario has many groups, and would otherwise spend its time in the faults of other steps.
        let is_damped = self.scenario.is_sharding && !is_of_bank;
        if !world
            .rng
            .random_bool(fault_probability(step) * if is_damped { 0.2 } else { 1.0 })
        {
            return;
        }
        self.count(step);
        world.log(|| format!("injecting a fault on host {host} after {step:?} of {group:?}"));
        match (step, group, to) {
            (_, Some(group), _) if Step::MOVE_PHASES.contains(&step) => {
                self.inject_into_move(world, clients, step, group);
            }
            (_, Some(group), _) if Step::SHARDING.contains(&step) => {
                self.inject_into_sharding(world, host, group);
            }
            (_, Some(group), _) if Step::REPACK_PHASES.contains(&step) => {
                self.inject_into_repack(world, host, group);
            }
            (Step::HandedOver, Some(group), Some(to)) if world.rng.random_bool(0.7) => {
                self.drop_incoming(world, clients, group, host, to);
            }
            (Step::SnapshotStaged, ..) if world.rng.random_bool(0.7) => self.fail_installation(world, host),
            _ => match world.rng.random_range(0..10) {
                0..5 => self.crash(world, host),
                5..9 => self.partition(world, host),
                _ => self.slow_down_disk(world, host),
            },
        }
    }

    fn count(&mut self, step: Step) {
        self.injected += 1;
        *self.faults_after_step.entry(step).or_default() += 1;
    }

    /// Drops all messages to a leader that has started a transfer, so that it does not learn of its successor.
    fn drop_incoming(
        &mut self,
        world: &mut World,
        clients: &mut Clients,
        group: GroupId,
        from: usize,
        to: usize,
    ) {
        let others = (0..world.hosts.len()).filter(|host| *host != from);
        world.network.cut.extend(others.map(|other| (other, from)));
        world.log(|| format!("host {from} receives no messages"));
        self.schedule_action(world, 600 * MS..1_500 * MS, FaultAction::Network);
        let duration = 1_200 * MS;
        clients.start_probes(
            world,
            group,
            &[(from, false), (to, true), (to, true)],
            (0, duration),
        );
    }

    /// Fills the disk during a snapshot installation.
    fn fail_installation(&mut self, world: &mut World, host: usize) {
        let batches = world.rng.random_range(1..5);
        if let Some(machine) = world.hosts.get(host) {
            machine.state.set_fault(Fault::NoSpaceAfter { batches });
        }
        world.log(|| format!("the disk of host {host} will be full after {batches} more batches"));
        self.schedule_action(world, SECOND..3 * SECOND, FaultAction::FreeSpace(host));
    }

    /// Isolates a leader for a while. Probes keep sending requests to it and to its possible successors.
    pub(super) fn isolate_leader(&mut self, world: &mut World, clients: &mut Clients) {
        let Some((group, leader, others)) = Self::led_by_quorum(world) else {
            return;
        };
        let all = (0..world.hosts.len()).filter(|host| *host != leader);
        let pairs = all.flat_map(|other| [(other, leader), (leader, other)]);
        world.network.cut.extend(pairs);
        world.log(|| format!("host {leader} is isolated"));
        self.schedule_action(world, 2 * SECOND..4 * SECOND, FaultAction::Network);
        let mut probes = vec![(leader, false), (leader, false)];
        probes.extend(others.iter().map(|host| (*host, true)));
        clients.start_probes(world, group, &probes, (300 * MS, 2 * SECOND));
    }

    /// Leaves a leader connected to one voter only, and restarts that voter just as another starts an election.
    pub(super) fn partition_and_restart(&mut self, world: &mut World, clients: &mut Clients) {
        let Some((group, leader, others)) = Self::led_by_quorum(world) else {
            return;
        };
        // A restarted node must catch up with the meta leader before it may vote.
        let leads_meta = |host: usize| {
            let process = world.hosts.get(host).and_then(|machine| machine.process.as_ref());
            process.is_some_and(|process| process.node.leads(META))
        };
        let offset = world.rng.random_range(0..others.len());
        let rotated = others.iter().cycle().skip(offset).take(others.len());
        let Some(restarting) = rotated.copied().find(|host| !leads_meta(*host)) else {
            return;
        };
        let both = |other: usize| [(leader, other), (other, leader)];
        let cut_off: Vec<usize> = others
            .iter()
            .copied()
            .filter(|host| *host != restarting)
            .collect();
        world
            .log(|| format!("host {leader} is cut off from {cut_off:?}, and host {restarting} will restart"));
        // A voter that lacks committed entries cannot win an election, so pause writes.
        clients.pause_writes(group, world.now() + 4 * SECOND);
        let cut = cut_off.iter().flat_map(|other| both(*other)).collect();
        world.schedule(150 * MS, super::action_event(FaultAction::Cut(cut)));
        let at: Time = world.rng.random_range(700 * MS..1_900 * MS);
        world.schedule(at, super::action_event(FaultAction::PowerCycle(restarting)));
        world.schedule(
            at,
            super::action_event(FaultAction::Cut(both(restarting).to_vec())),
        );
        let duration = 1_200 * MS;
        let mut probes = vec![(leader, false), (leader, false)];
        probes.extend(cut_off.iter().map(|host| (*host, true)));
        clients.start_probes(world, group, &probes, (at, duration));
        self.schedule_action(world, 3 * SECOND..5 * SECOND, FaultAction::Network);
    }

    /// A shard with at least three voters whose leader is not the meta leader. Returns it with the hosts of its leader
    /// and of its other voters.
    pub(super) fn led_by_quorum(world: &mut World) -> Option<(GroupId, usize, Vec<usize>)> {
        let mut found = Vec::new();
        for (host, machine) in world.hosts.iter().enumerate() {
            let Some(process) = machine
                .process
                .as_ref()
                .filter(|process| !process.node.leads(META))
            else {
                continue;
            };
            for report in process.node.replicas() {
                let members = &report.config.members;
                let is_led = report.group != META && process.node.leads(report.group);
                if !is_led || members.voters.len() < 3 || members.is_joint() {
                    continue;
                }
                let node_of = |replica: &pliantdb_cluster::ReplicaId| -> NodeId { replica.node() };
                let voters = members.voters.iter().map(node_of);
                let others = voters
                    .filter_map(|node| world.host_of(node))
                    .filter(|other| *other != host);
                found.push((report.group, host, others.collect::<Vec<_>>()));
            }
        }
        found.retain(|(_, _, others)| others.len() >= 2);
        match found.len() {
            0 => None,
            count => Some(found.swap_remove(world.rng.random_range(0..count))),
        }
    }
}

/// The probability of a fault after a step. It is higher for rare steps.
fn fault_probability(step: Step) -> f64 {
    match step {
        Step::HandedOver => 0.2,
        Step::Fenced | Step::Settled | Step::LearnerAdded | Step::SnapshotOffered => 0.01,
        Step::SwitchBegun | Step::SwitchEnded | Step::SnapshotInstalled => 0.02,
        Step::JointEntered | Step::JointLeft | Step::ReplicaRemoved => 0.02,
        Step::SnapshotStaged => 0.05,
        Step::SwitchAborted | Step::NodeDrained => 0.03,
        Step::Forced | Step::ForceConfirmed | Step::NodeAdded | Step::NodeRemoved => 0.1,
        Step::SnapshotMarked => 1.0,
        Step::RepackBegun | Step::RepackCopied | Step::RepackCommitted => 0.03,
        Step::RepackAborted => 0.12,
        Step::RepackCopying => 0.001,
        Step::TransferStarted => 0.01,
        Step::TransferHandingOver | Step::TransferSettling | Step::TransferEnded => 0.03,
        Step::SlotsReleased | Step::SlotsAdopted => 0.05,
        Step::TransactionPrepared | Step::TransactionCommitted => 0.004,
        Step::MoveStarted | Step::MoveFinished | Step::MoveRolledBack => 0.12,
        Step::MoveCopying | Step::MoveInstalling | Step::MovePromoted | Step::MoveJoint => 0.15,
    }
}
