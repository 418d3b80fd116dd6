//! Runs one seed and reports the result.

mod lagging_donor;

use std::collections::BTreeMap;

use pliantdb_cluster::node::Event;
use pliantdb_cluster::seeded_bugs::{SeededBug, inject};
use pliantdb_cluster::{Meta, Mode};
use pliantdb_core::SEGMENTS_VERSION;

use crate::bank::ledger::WriteResult;
use crate::bank::{Bank, shard_map};
use crate::clients::{self, Clients, Database};
use crate::faults::{Faults, Participant};
use crate::history::ForcedFailover;
use crate::invariants::liveness::{self, Stuck};
use crate::invariants::{Evidence, Violation, check, clocks, guarantee, panics, repacks, sharding};
use crate::scenario::{Clocks, Scenario, Version};
use crate::states::{inspect, states};
use crate::steps::Step;
use crate::world::{MS, MoveEvent, SECOND, SimEvent, Time, World};

/// The result of one seed.
#[derive(Debug, Clone, Default)]
pub struct RunReport {
    pub seed: u64,
    /// The violated invariants.
    pub violations: Vec<Violation>,
    /// The number of faults injected.
    pub faults: u64,
    /// The number of operations started.
    pub operations: u64,
    /// The number of operations that got a response.
    pub completed: u64,
    /// The elapsed virtual time.
    pub virtual_nanos: Time,
    pub events: u64,
    /// A digest of all events.
    pub digest: u64,
    /// The number of completed mode or leader changes.
    pub switches: u64,
    /// The number of forced failovers.
    pub forced: u64,
    /// The number of snapshots installed.
    pub snapshots: u64,
    pub damaged_files: u64,
    /// The number of damaged replicas that were rebuilt in place.
    pub rebuilds: u64,
    /// The number of scrubs that finished.
    pub scrubs: u64,
    /// How often a group quiesced.
    pub quiescences: u64,
    /// The number of faults injected while a group was quiescent.
    pub faults_while_quiescent: u64,
    /// How often a clock began to drift out of bounds during the run.
    pub clock_faults: u64,
    /// How often a node detected that another node's clock drifts out of bounds.
    pub drifts: u64,
    /// The number of faults injected directly after each step.
    pub faults_after_step: BTreeMap<Step, u64>,
    /// How often each participant of a move was crashed or partitioned in each phase.
    pub faults_in_moves: BTreeMap<(Step, Participant), u64>,
    /// How often each rebalancing event occurred.
    pub moves: BTreeMap<MoveEvent, u64>,
    /// The cluster's apply version at the end.
    pub apply_version: u16,
    /// The number of graceful shutdowns, and how many of them first transferred all leadership.
    pub stops: (u64, u64),
    /// How often the leader of a one-leader cluster was kept down to test automatic failover.
    pub leader_outages: u64,
    /// What happened in the sharding scenario.
    pub sharding: BTreeMap<ShardingEvent, u64>,
}

/// What a run of the sharding scenario counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ShardingEvent {
    Split,
    Merge,
    /// A transaction of the bank was acknowledged.
    Commit,
    Snapshot,
    RecoveredIntent,
    /// A forced failover lost entries of the bank, so its data was not checked.
    LossyRun,
    /// A split inside a slot.
    FractionalSplit,
    /// A repack committed.
    Repack,
    RepackOfOriginals,
    RepackWithIntents,
    AbortedRepack,
    /// A suspended repack started again.
    ResumedRepack,
    /// A replica installed a snapshot with an unfinished repack.
    InstallDuringRepack,
}

/// Runs a seed, optionally with a seeded bug enabled.
#[must_use]
pub fn run(scenario: &Scenario, bug: Option<SeededBug>, is_verbose: bool) -> RunReport {
    inject(bug);
    let report = panics::guard(|| Run::new(scenario, bug, is_verbose).run());
    inject(None);
    report.unwrap_or_else(|violation| RunReport {
        seed: scenario.seed,
        violations: vec![violation],
        ..RunReport::default()
    })
}

/// How a seeded bug was detected.
#[derive(Debug, Clone)]
pub struct Detection {
    /// The number of seeds that it took.
    pub seeds: u64,
    /// The virtual time that it took.
    pub virtual_minutes: f64,
    /// The violated invariant.
    pub invariant: &'static str,
    /// What was observed.
    pub details: String,
}

/// Runs up to `seeds` seeds with a seeded bug, starting at `first`. Returns `None` if none violates an invariant.
#[must_use]
pub fn detect_bug(bug: SeededBug, first: u64, seeds: u64) -> Option<Detection> {
    let mut nanos = 0;
    for number in 0..seeds {
        let report = run(&Scenario::for_bug(bug, first + number), Some(bug), false);
        nanos += report.virtual_nanos;
        if let Some(violation) = report.violations.into_iter().next() {
            return Some(Detection {
                seeds: number + 1,
                virtual_minutes: nanos as f64 / (60 * SECOND) as f64,
                invariant: violation.invariant,
                details: violation.details,
            });
        }
    }
    None
}

/// Counts how often groups quiesced, across process restarts.
#[derive(Default)]
struct QuiescenceCounter {
    all: u64,
    /// The last seen generation and count of each host.
    seen: BTreeMap<usize, (u64, u64)>,
}

impl QuiescenceCounter {
    fn update(&mut self, world: &World) {
        for (host, machine) in world.hosts.iter().enumerate() {
            let Some(process) = &machine.process else {
                continue;
            };
            let quiescences = process.node.quiesce_count();
            let before = self.seen.insert(host, (machine.generation, quiescences));
            let known = before.filter(|(generation, _)| *generation == machine.generation);
            self.all += quiescences - known.map_or(0, |(_, quiescences)| quiescences);
        }
    }
}

/// Whether a group is quiescent on any host.
fn is_any_quiescent(world: &World) -> bool {
    let processes = world.hosts.iter().filter_map(|machine| machine.process.as_ref());
    processes
        .into_iter()
        .any(|process| process.node.quiescent_count() > 0)
}

struct Run {
    scenario: Scenario,
    world: World,
    clients: Clients,
    bank: Bank,
    sharding: BTreeMap<ShardingEvent, u64>,
    /// The number of the bank's shards at the last check.
    shards: Option<usize>,
    faults: Faults,
    events_processed: usize,
    snapshots: u64,
    switches: u64,
    quiescences: QuiescenceCounter,
    faults_while_quiescent: u64,
    leader_outages: u64,
    /// The first violation of the published guarantee.
    broken_guarantee: Option<String>,
    /// The first case of a node that trusted a drifting clock.
    trusted_drift: Option<String>,
}

impl Run {
    fn new(scenario: &Scenario, bug: Option<SeededBug>, is_verbose: bool) -> Self {
        let mut world = World::new(scenario.seed, scenario.nodes, scenario.drift_ppm);
        world.is_verbose = is_verbose;
        world.repack_step_bytes = scenario.repack_step_bytes;
        world.scrubs = scenario.scrubs;
        // The repack must outlast the restart.
        world.send_rate = scenario.restarts_during_repacks.then_some(10_000);
        world.max_apply_version = match scenario.version {
            Version::Newest => u16::MAX,
            Version::HeldBack | Version::Raised => 1,
            Version::BeforeSegments => SEGMENTS_VERSION - 1,
        };
        if scenario.clocks == Clocks::Drifting {
            world.start_clock_drift();
        }
        Self {
            scenario: scenario.clone(),
            world,
            clients: Clients::new(0, Vec::new(), 1, scenario.duration),
            faults: Faults::new(scenario.clone(), bug),
            events_processed: 0,
            bank: Bank::new(),
            sharding: BTreeMap::new(),
            shards: None,
            snapshots: 0,
            switches: 0,
            quiescences: QuiescenceCounter::default(),
            faults_while_quiescent: 0,
            leader_outages: 0,
            broken_guarantee: None,
            trusted_drift: None,
        }
    }

    fn run(mut self) -> RunReport {
        let stuck = match self.bootstrap() {
            Ok(_) if self.scenario.has_lagging_donor => self.run_lagging_donor().and_then(|()| self.heal()),
            Ok(databases) => {
                self.run_workload(databases);
                self.heal()
            }
            Err(stuck) => Err(stuck),
        };
        let databases: Vec<&Database> = self.clients.databases().collect();
        let (contents, replicas) = inspect(&self.world, &databases);
        let mut violations = check(&Evidence {
            history: &self.clients.history,
            clocks: self.scenario.clocks,
            hosts: &self.world.hosts,
            drifts: &self.world.drifts,
            trusted_drift: self.trusted_drift.as_deref(),
            has_automatic_failover: self.scenario.has_automatic_failover,
            stuck: stuck.as_ref().err(),
            broken_guarantee: self.broken_guarantee.as_deref(),
            force_requests: &self.faults.force_requests,
            decisions: self.world.decisions(),
            moves: &self.world.moves,
            node_events: &self.world.node_events,
            divergences: &self.world.divergences,
            effects: &self.world.effects,
            contents: &contents,
            replicas: &replicas,
        });
        if self.scenario.is_sharding {
            violations.extend(self.check_bank());
        }
        violations.extend(repacks::check(&self.world, stuck.is_ok()));
        self.sharding.append(&mut self.world.repacks.events);
        let operations = &self.clients.history.operations;
        RunReport {
            seed: self.scenario.seed,
            violations,
            faults: self.faults.injected,
            operations: operations.len() as u64,
            completed: operations
                .iter()
                .filter(|operation| operation.ended.is_some())
                .count() as u64,
            virtual_nanos: self.world.now(),
            events: self.world.events,
            digest: self.world.digest(),
            switches: self.switches,
            forced: self.clients.history.forced.values().map(Vec::len).sum::<usize>() as u64,
            snapshots: self.snapshots,
            damaged_files: self.faults.damaged_files,
            rebuilds: self
                .world
                .node_events
                .iter()
                .filter(|emitted| matches!(emitted.event, Event::Rebuilt(_)))
                .count() as u64,
            scrubs: self
                .meta()
                .and_then(|meta| Some(meta.integrity().last_scrub.as_ref()?.number))
                .unwrap_or(0),
            quiescences: self.quiescences.all,
            faults_while_quiescent: self.faults_while_quiescent,
            clock_faults: self.faults.clock_faults,
            drifts: self.world.drifts.len() as u64,
            faults_after_step: self.faults.faults_after_step.clone(),
            faults_in_moves: self.faults.faults_in_moves.clone(),
            moves: self.world.moves.events.clone(),
            apply_version: self.meta().map_or(0, |meta| meta.apply_version()),
            stops: self.faults.stops,
            leader_outages: self.leader_outages,
            sharding: self.sharding,
        }
    }

    fn check_bank(&mut self) -> Vec<Violation> {
        let ledger = self.bank.take_ledger();
        let commits = ledger
            .writes
            .values()
            .filter(|write| matches!(write.result, WriteResult::Committed { .. }));
        self.sharding.extend([
            (ShardingEvent::Commit, commits.count() as u64),
            (ShardingEvent::Snapshot, ledger.snapshots.len() as u64),
            (ShardingEvent::RecoveredIntent, ledger.recovered),
            (
                ShardingEvent::LossyRun,
                sharding::has_lost_entries(&self.world).into(),
            ),
        ]);
        sharding::check(&self.world, &ledger)
    }

    fn count_shards(&mut self) {
        let Some(map) = self.world.known_meta().as_ref().and_then(shard_map) else {
            return;
        };
        let now = map.groups().count();
        let before = self.shards.replace(now).unwrap_or(now);
        let event = if now > before {
            ShardingEvent::Split
        } else {
            ShardingEvent::Merge
        };
        *self.sharding.entry(event).or_default() += now.abs_diff(before) as u64;
    }

    /// Runs until `until` or until the predicate holds, and returns whether it holds.
    fn run_until(&mut self, until: Time, mut is_done: impl FnMut(&Self) -> bool) -> bool {
        let mut last_check = self.world.now();
        loop {
            let Some(event) = self.world.next(until.min(last_check + 200 * MS)) else {
                self.process_node_events();
                if self.broken_guarantee.is_none() {
                    self.broken_guarantee = guarantee::find_violation(&self.world);
                }
                if self.trusted_drift.is_none() {
                    self.trusted_drift = clocks::find_trusted_drift(&self.world);
                }
                self.quiescences.update(&self.world);
                if self.scenario.is_sharding {
                    self.count_shards();
                }
                last_check = self.world.now();
                if is_done(self) {
                    return true;
                }
                if last_check >= until {
                    return false;
                }
                continue;
            };
            self.process_node_events();
            match event {
                SimEvent::Client { client, timer_id } => self.clients.step(&mut self.world, client, timer_id),
                SimEvent::Response {
                    token,
                    response,
                    from,
                } => {
                    self.faults
                        .force_requests
                        .handle_response(token, self.world.now(), &response);
                    self.faults.handle_response(&mut self.world, token, &response);
                    self.bank.handle_response(&mut self.world, token, &response);
                    self.clients
                        .handle_response(&mut self.world, token, *response, from);
                }
                SimEvent::Route { route, timer_id } => {
                    self.clients.step_route(&mut self.world, route, timer_id);
                }
                SimEvent::Task(task) => self.bank.poll(&mut self.world, task),
                SimEvent::Probe { probe } => self.clients.step_probe(&mut self.world, probe),
                SimEvent::Step(stepped) => {
                    self.faults
                        .after_step(&mut self.world, &mut self.clients, stepped);
                }
                SimEvent::Fault => {
                    self.faults_while_quiescent += u64::from(is_any_quiescent(&self.world));
                    self.faults.inject(&mut self.world, &mut self.clients);
                }
                SimEvent::FaultAction(action) => self.faults.perform(&mut self.world, action),
                _ => {}
            }
        }
    }

    /// Processes the events that nodes emitted since the last call.
    fn process_node_events(&mut self) {
        while let Some(emitted) = self.world.node_events.get(self.events_processed) {
            self.events_processed += 1;
            match &emitted.event {
                Event::ForceConfirmed { group, incarnation } => {
                    let forced = self.clients.history.forced.entry(*group).or_default();
                    let of_incarnation = forced
                        .iter_mut()
                        .filter(|forced| forced.incarnation == *incarnation);
                    of_incarnation.for_each(|forced| forced.is_confirmed = true);
                }
                Event::Forced {
                    group,
                    incarnation,
                    fork,
                } => {
                    let forced = ForcedFailover {
                        at: emitted.at,
                        incarnation: *incarnation,
                        fork: *fork,
                        is_confirmed: false,
                    };
                    self.clients
                        .history
                        .forced
                        .entry(*group)
                        .or_default()
                        .push(forced);
                    let group = *group;
                    self.clients.forget(group);
                }
                Event::Installed { .. } => self.snapshots += 1,
                Event::Switch {
                    phase: pliantdb_cluster::node::SwitchPhase::Ended,
                    ..
                } => self.switches += 1,
                _ => {}
            }
        }
    }

    fn meta(&self) -> Option<Meta> {
        Faults::meta(&self.world).map(|(_, meta)| meta)
    }

    /// Bootstraps the cluster into the scenario's initial state.
    fn bootstrap(&mut self) -> Result<Vec<Database>, Stuck> {
        self.world.start(0);
        self.world.bootstrap(0);
        let until = self.world.now() + liveness::DEADLINE;
        self.run_until(until, |run| run.meta().is_some());
        for host in 1..self.scenario.nodes {
            self.world.start(host);
            self.world.join(host);
        }
        let nodes = self.scenario.nodes;
        let is_formed = |run: &Self| {
            run.meta().is_some_and(|meta| {
                meta.nodes().len() == nodes && meta.groups().values().all(|record| record.is_settled())
            })
        };
        if !self.run_until(until, is_formed) {
            return Err(Stuck::in_bootstrap(
                "the nodes did not form a cluster",
                &self.world,
            ));
        }
        for number in 0..self.scenario.databases {
            self.faults
                .create_database(&mut self.world, &format!("database-{number}"));
            let expected = number + 2;
            let is_created = |run: &Self| run.meta().is_some_and(|meta| meta.groups().len() == expected);
            if !self.run_until(until, is_created) {
                return Err(Stuck::in_bootstrap("a database was not created", &self.world));
            }
        }
        if self.scenario.begins_as_quorum {
            self.faults.switch(&mut self.world, Mode::Quorum);
            let is_quorum = |run: &Self| run.meta().is_some_and(|meta| meta.mode() == Mode::Quorum);
            if !self.run_until(until, is_quorum) {
                return Err(Stuck::in_bootstrap(
                    "the cluster did not switch to quorum mode",
                    &self.world,
                ));
            }
        }
        if self.scenario.has_automatic_failover {
            self.faults.enable_automatic_failover(&mut self.world);
        }
        let meta = self.meta();
        let groups = meta.iter().flat_map(|meta| meta.groups());
        let databases = groups.filter_map(|(group, record)| {
            let name = record.shard.as_ref()?.database.clone();
            Some(Database { name, group: *group })
        });
        let databases = databases.collect();
        if self.scenario.is_sharding {
            self.open_bank(until)?;
        }
        Ok(databases)
    }

    fn open_bank(&mut self, until: Time) -> Result<(), Stuck> {
        self.faults.create_bank(&mut self.world);
        self.bank.open(&mut self.world);
        if self.run_until(until, |run| run.bank.is_open()) {
            Ok(())
        } else {
            Err(Stuck::in_bootstrap(
                "the bank's schema was not defined",
                &self.world,
            ))
        }
    }

    /// Waits for the bank's clients and intents, and then reads and writes all of its slots.
    fn audit_bank(&mut self) -> Result<(), Stuck> {
        let until = self.world.now() + liveness::DEADLINE;
        let is_resolved = |run: &Self| run.bank.is_idle() && !sharding::has_intents(&run.world);
        // The coordinator of a write that its client gave up on may still be retrying.
        self.run_until(self.world.now() + 20 * SECOND, |_| false);
        if !self.run_until(until, is_resolved) {
            return Err(Stuck::in_recovery("an intent was not resolved", &self.world));
        }
        self.bank.audit(&mut self.world);
        let until = self.world.now() + liveness::DEADLINE;
        let is_done = |run: &Self| {
            run.bank.is_audited()
                && is_resolved(run)
                && liveness::is_cluster_settled(&run.world, &run.clients, &run.faults)
        };
        if self.run_until(until, is_done) {
            Ok(())
        } else {
            Err(Stuck::in_recovery(
                "the bank was unavailable after all faults had ended",
                &self.world,
            ))
        }
    }

    /// Runs the workload while injecting faults.
    fn run_workload(&mut self, databases: Vec<Database>) {
        let Scenario {
            clients: count,
            operations,
            duration,
            ..
        } = self.scenario;
        self.clients = Clients::new(count, databases, operations, duration);
        if self.scenario.has_idle_periods {
            self.clients.add_idle_periods(&mut self.world, duration);
        }
        self.clients.begin(&mut self.world);
        self.faults.begin(&mut self.world);
        if self.scenario.is_sharding {
            self.bank.begin(&mut self.world);
        }
        let until = self.world.now() + duration.as_nanos() as Time;
        self.run_until(until, |_| false);
        // If most operations timed out, continue until enough have started.
        let is_done = |run: &Self| run.clients.started() >= clients::MIN_OPERATIONS;
        self.run_until(until + 4 * duration.as_nanos() as Time, is_done);
    }

    /// Shuts the leader down gracefully and keeps it down. With automatic failover, writes must resume.
    fn check_automatic_failover(&mut self) -> Result<(), Stuck> {
        let is_armed = |run: &Self| {
            let meta = run.meta();
            meta.is_some_and(|meta| meta.leased_leader().is_none() || meta.unarmed_since().is_none())
        };
        let until = self.world.now() + liveness::DEADLINE;
        if self.scenario.clocks == Clocks::Drifting || !self.run_until(until, is_armed) {
            // A drifting clock may legitimately prevent failover.
            return Ok(());
        }
        let leased = self.meta().and_then(|meta| meta.leased_leader());
        let Some((leader, host)) = leased.and_then(|(node, _)| Some((node, self.world.host_of(node)?)))
        else {
            return Ok(());
        };
        self.faults.keep_down(&mut self.world, host);
        let is_up = |run: &Self| run.world.hosts.get(host).is_some_and(crate::world::Host::is_up);
        let until = self.world.now() + liveness::DEADLINE;
        self.run_until(until, |run| !is_up(run));
        self.leader_outages += 1;
        let until = self.world.now() + liveness::FAILOVER_DEADLINE;
        for (database, object) in self.clients.first_registers() {
            let is_answered = |run: &Self| {
                let last = run.clients.history.operations.last();
                run.clients.is_idle(0) && last.is_some_and(|operation| operation.ended.is_some())
            };
            loop {
                let write = self.clients.new_write();
                self.clients.start(&mut self.world, 0, &database, object, write);
                self.run_until(until, |run| run.clients.is_idle(0));
                if is_answered(self) {
                    break;
                }
                if self.world.now() >= until {
                    let problem =
                        format!("a write got no response while the former leader, node {leader}, was down");
                    return Err(Stuck::in_recovery(&problem, &self.world));
                }
            }
        }
        self.faults.restart_kept_down(&mut self.world);
        let until = self.world.now() + liveness::DEADLINE;
        let is_settled = |run: &Self| liveness::is_cluster_settled(&run.world, &run.clients, &run.faults);
        if self.run_until(until, is_settled) {
            Ok(())
        } else {
            Err(Stuck::in_recovery("the cluster did not settle", &self.world))
        }
    }

    /// Ends all faults. The cluster must then settle and serve requests.
    fn heal(&mut self) -> Result<(), Stuck> {
        self.world.send_rate = None;
        self.clients.is_running = false;
        self.clients.probes.stop();
        self.bank.stop();
        self.faults.heal(&mut self.world);
        let until = self.world.now() + liveness::DEADLINE;
        let is_settled = |run: &Self| liveness::is_cluster_settled(&run.world, &run.clients, &run.faults);
        if !self.run_until(until, is_settled) {
            return Err(Stuck::in_recovery("the cluster did not settle", &self.world));
        }
        self.check_automatic_failover()?;
        // The first client reads every object once more.
        for (database, object, invocation) in self.clients.read_all() {
            self.clients
                .start(&mut self.world, 0, &database, object, invocation);
            let until = self.world.now() + liveness::DEADLINE;
            let is_answered = |run: &Self| run.clients.is_idle(0);
            let in_time = self.run_until(until, is_answered);
            let was_answered = self
                .clients
                .history
                .operations
                .last()
                .is_some_and(|operation| operation.ended.is_some());
            if !in_time || !was_answered {
                return Err(Stuck::in_recovery(
                    "a read got no response after all faults had ended",
                    &self.world,
                ));
            }
        }
        if self.scenario.is_sharding {
            self.audit_bank()?;
        }
        // Lagging replicas must catch up.
        let until = self.world.now() + liveness::DEADLINE;
        if self.run_until(until, |run| liveness::have_caught_up(&states(&run.world))) {
            Ok(())
        } else {
            Err(Stuck::in_recovery(
                "a replica did not catch up after all faults had ended",
                &self.world,
            ))
        }
    }
}
