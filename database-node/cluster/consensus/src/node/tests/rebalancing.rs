//! Plans, permits, moves and the throttle, on clusters of whole nodes.

use pliantdb_core::admin::rebalance::{Approval, PlannerState};
use pliantdb_storage::internal::group::{Chunk, ShardSize};
use pliantdb_storage::internal::store::Fault;

use super::*;
use crate::meta::{Consent, Permit, Plan, PlanEnd, Policy, RebalanceCommand, Rule};
use crate::wire::ChunkData;

/// The logical size of a database after `fill`.
pub(super) const SIZE: u64 = 200_000;
const BANDWIDTH: u64 = 20_000;

impl Cluster {
    pub(super) fn meta(&self) -> &Meta {
        let host = self.leader(META).or_else(|| self.up().next()).unwrap();
        self.node(host).meta().unwrap()
    }

    pub(super) fn databases(&self) -> Vec<GroupId> {
        self.meta()
            .groups()
            .keys()
            .copied()
            .filter(|group| *group != META)
            .collect()
    }

    /// The number of voting replicas on each host.
    fn replica_counts(&self) -> Vec<usize> {
        let votes = |host| {
            self.databases()
                .iter()
                .filter(|group| self.meta().groups()[group].voters.contains(&node(host)))
                .count()
        };
        (0..self.hosts.len()).map(votes).collect()
    }

    pub(super) fn plan(&self) -> Option<&Plan> {
        self.meta().rebalancing().plan.as_ref()
    }

    pub(super) fn progress(&self) -> RebalanceProgress {
        self.node(self.leader(META).unwrap())
            .rebalance_progress(self.now())
            .unwrap()
    }

    pub(super) fn is_in_place(&self) -> bool {
        self.meta()
            .groups()
            .iter()
            .all(|(group, record)| self.meta().is_in_place(*group, record))
    }

    pub(super) fn configure(&mut self, approval: Approval, repair_delay_seconds: u64) {
        self.change(MetaCommand::Rebalance(RebalanceCommand::Configure {
            approval: Some(approval),
            bandwidth: Some(BANDWIDTH),
            max_concurrent_moves: None,
            repair_delay_seconds: Some(repair_delay_seconds),
        }));
    }

    /// Permits the current plan from `opens` until `closes`, in seconds from now.
    pub(super) fn permit(&mut self, opens: u64, closes: Option<u64>) {
        let at = |seconds: u64| self.now().wall_ms + 1_000 * seconds;
        let permit = Some(Permit {
            not_before_ms: (opens > 0).then(|| at(opens)),
            start_cutoff_ms: None,
            closes_ms: closes.map(at),
        });
        let plan = self.plan().unwrap().id;
        self.change(MetaCommand::Rebalance(RebalanceCommand::SetPermit {
            plan,
            permit,
        }));
    }

    pub(super) fn add_nodes(&mut self, count: usize) {
        for _ in 0..count {
            let host = self.join(pliantdb_core::APPLY_VERSION);
            self.until(100, |cluster| cluster.node(host).meta().is_some());
        }
    }

    /// Writes about `SIZE` bytes to a database.
    pub(super) fn fill(&mut self, group: GroupId) {
        self.fill_with(group, SIZE / 2_000, 1_900);
    }

    pub(super) fn fill_with(&mut self, group: GroupId, documents: u64, bytes: usize) {
        for number in 0..documents {
            let change = DocumentChange {
                collection: collection(),
                id: format!("filler-{number}").parse().unwrap(),
                precondition: Precondition::None,
                action: DocumentAction::Put {
                    body: Body::parse(format!("\"{}\"", "x".repeat(bytes)).into_bytes()).unwrap(),
                    emitted: Vec::new(),
                },
            };
            let operation =
                Operation::write(self.database_of(group), WriteAction::Transact(vec![change]), None);
            let response = self.call(
                self.leader(group).unwrap(),
                NodeRequest::Write { group, operation },
            );
            assert!(
                matches!(response, Some(NodeResponse::Written { result: Ok(_), .. })),
                "{response:?}"
            );
        }
    }

    /// Gives every node the measurements that a driver would take.
    pub(super) fn measure(&mut self, bytes: u64, free_bytes: u64) {
        self.measure_records(ShardSize { bytes, records: 0 }, free_bytes);
    }

    pub(super) fn measure_records(&mut self, size: ShardSize, free_bytes: u64) {
        let sizes: BTreeMap<_, _> = self.databases().into_iter().map(|group| (group, size)).collect();
        for host in self.up().collect::<Vec<_>>() {
            let (free_bytes, sizes) = (Some(free_bytes), sizes.clone());
            self.node_mut(host).set_usage(Usage {
                free_bytes,
                sizes,
                ..Usage::default()
            });
        }
    }

    /// The snapshot bytes delivered in the next ticks.
    fn transferred_in(&mut self, ticks: u32) -> u64 {
        self.delivered.clear();
        self.advance(ticks);
        let chunks = self.delivered.iter().filter_map(|message| match message {
            Message::Chunk(fetched) if fetched.group != META => fetched.chunk.as_ref(),
            _ => None,
        });
        chunks
            .cloned()
            .map(|ChunkData { bytes, next }| Chunk { bytes, next }.size() as u64)
            .sum()
    }

    /// Four nodes and one full database, with a plan that moves it from the first node to the last.
    fn with_one_planned_move() -> Self {
        let mut cluster = Self::quiescent(3, 1, true);
        cluster.configure(Approval::Manual, 600);
        cluster.fill(GROUP);
        cluster.add_nodes(1);
        cluster.measure(SIZE, 1 << 30);
        cluster.restrict(GROUP, [1, 2, 3]);
        cluster.until(200, |cluster| cluster.plan().is_some());
        assert_eq!(cluster.plan().unwrap().steps.len(), 1);
        cluster
    }

    pub(super) fn restrict(&mut self, group: GroupId, hosts: [usize; 3]) {
        let policy = Policy {
            rule: Rule {
                filter: Some(format!("{hosts:?}")),
                ..Rule::default()
            },
            eligible: Some(hosts.map(node).into()),
            preferred: BTreeSet::new(),
        };
        let database = self.database_of(group);
        self.change(MetaCommand::Rebalance(RebalanceCommand::SetPolicy {
            database,
            policy,
            is_refresh: false,
        }));
    }

    /// Runs the plan for some seconds and then rests. Returns the bytes transferred.
    fn window(&mut self, seconds: u32) -> u64 {
        self.permit(0, Some(seconds.into()));
        let transferred = self.transferred_in(10 * seconds + 5);
        assert_eq!(self.transferred_in(700), 0);
        transferred
    }

    pub(super) fn until_plan_ends(&mut self) -> PlanEnd {
        self.until(1_500, |cluster| cluster.plan().is_none());
        self.meta().rebalancing().history.last().unwrap().1
    }

    fn assert_documents_are_readable(&mut self) {
        for group in self.databases() {
            self.until(100, |cluster| cluster.leader(group).is_some());
            let request = Request::Get {
                collection: collection(),
                ids: vec![document()],
            };
            let read = NodeRequest::Read {
                group,
                request,
                freshness: Freshness::Linearizable,
            };
            let response = self.call(self.leader(group).unwrap(), read);
            let found = matches!(&response, Some(NodeResponse::Read { result: Ok(Response::Documents(found)), .. }) if found.len() == 1);
            assert!(found, "{group}: {response:?}");
        }
    }

    fn write_to_all(&mut self) {
        for group in self.databases() {
            self.write(self.leader(group).unwrap(), group);
        }
    }
}

#[test]
fn new_nodes_get_their_share_and_drained_nodes_return_it() {
    let mut cluster = Cluster::quiescent(3, 10, true);
    cluster.write_to_all();
    cluster.add_nodes(2);
    cluster.measure(1_000, 1 << 30);
    cluster.until(1_000, |cluster| {
        for host in [3, 4] {
            let moves = cluster.meta().rebalancing().moves.values();
            assert!(
                moves
                    .filter(|running| running.change.to == Some(node(host)))
                    .count()
                    <= 2
            );
        }
        cluster.progress().state == PlannerState::Balanced
    });
    assert_eq!(cluster.replica_counts(), [6; 5]);
    cluster.advance(10);
    assert!(
        cluster.up().all(|host| cluster.node(host).groups.len() == 7),
        "sources delete their replicas"
    );
    cluster.assert_documents_are_readable();

    cluster.configure(Approval::Manual, 600);
    for host in [3, 4] {
        cluster.change(MetaCommand::SetDraining {
            node: node(host),
            is_draining: true,
        });
    }
    assert!(!cluster.is_in_place());
    cluster.until(1_000, |cluster| cluster.is_in_place());
    assert_eq!(cluster.replica_counts(), [10, 10, 10, 0, 0]);
    cluster.assert_documents_are_readable();
}

#[test]
fn a_plan_waits_for_its_permit_and_copies_at_the_bandwidth() {
    let mut cluster = Cluster::with_one_planned_move();
    assert_eq!(cluster.transferred_in(100), 0);
    cluster.permit(10, None);
    assert_eq!(cluster.transferred_in(95), 0);
    cluster.advance(25);
    let transferred = cluster.transferred_in(60);
    assert!(
        transferred.abs_diff(6 * BANDWIDTH) < 6 * BANDWIDTH / 10,
        "{transferred}"
    );
    assert!(cluster.progress().copied[&GROUP] > transferred);
    assert_eq!(
        cluster.replica_counts(),
        [1, 1, 1, 0],
        "the source votes until the copy is complete"
    );
    assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed);
    assert_eq!(cluster.replica_counts(), [0, 1, 1, 1]);
}

#[test]
fn the_receiver_stops_at_the_close_without_a_meta_leader_and_with_its_clock_set_back() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.wall_offset_ms = 3_600_000;
    cluster.permit(0, None);
    cluster.advance(15);
    cluster.permit(0, Some(3));
    cluster.advance(5);
    cluster.wall_offset_ms = 0;
    // The meta group stops on every node, and the database's group continues.
    for host in 0..4 {
        cluster
            .node_mut(host)
            .groups
            .get_mut(&META)
            .unwrap()
            .stop(Halt::Superseded);
    }
    assert!(cluster.transferred_in(26) > 0);
    assert_eq!(cluster.transferred_in(100), 0);
    assert!(!cluster.node(3).groups[&GROUP].has_data());
}

#[test]
fn a_cancelled_plan_stays_stopped_under_automatic_approval() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.configure(Approval::Automatic, 600);
    assert!(cluster.transferred_in(30) > 0);
    let plan = cluster.plan().unwrap().id;
    cluster.change(MetaCommand::Rebalance(RebalanceCommand::Cancel { plan }));
    cluster.advance(5);
    assert_eq!(cluster.transferred_in(200), 0);
    assert!(cluster.is_in_place() && cluster.plan().is_some_and(|current| current.id == plan));
    cluster.permit(0, None);
    assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed);
}

#[test]
fn a_move_survives_a_crash_of_any_node() {
    for host in 0..4 {
        let mut cluster = Cluster::with_one_planned_move();
        cluster.write_to_all();
        cluster.permit(0, None);
        assert!(cluster.transferred_in(40) > 0);
        cluster.stop(host);
        cluster.advance(50);
        cluster.start(host);
        cluster.measure(SIZE, 1 << 30);
        cluster.advance(20);
        assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed, "host {host}");
        assert_eq!(cluster.replica_counts(), [0, 1, 1, 1]);
        cluster.assert_documents_are_readable();
    }
}

#[test]
fn a_move_whose_target_stays_down_is_rolled_back() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.permit(0, None);
    assert!(cluster.transferred_in(30) > 0);
    cluster.stop(3);
    cluster.until(400, |cluster| cluster.is_in_place());
    assert_eq!(cluster.replica_counts(), [1, 1, 1, 0]);
    assert!(cluster.progress().obstacles[&0].contains("unreachable node machine-3"));
}

#[test]
fn a_move_whose_target_cannot_stage_chunks_is_rolled_back() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.permit(0, None);
    assert!(cluster.transferred_in(30) > 0);
    cluster.hosts[3].state.set_fault(Fault::NoSpace);
    cluster.until(800, |cluster| cluster.plan().unwrap().steps[0].failures == 1);
    assert_eq!(cluster.replica_counts(), [1, 1, 1, 0]);
}

#[test]
fn a_busy_database_needs_only_one_snapshot() {
    let mut cluster = Cluster::with_one_planned_move();
    for host in 0..4 {
        let limits = &mut cluster.node_mut(host).settings.limits;
        (limits.flush_entries, limits.tail_entries) = (2, 2);
    }
    cluster.permit(0, None);
    cluster.delivered.clear();
    cluster.until(300, |cluster| {
        for _ in 0..5 {
            let (operation, leader) = (cluster.operation(GROUP), cluster.leader(GROUP).unwrap_or(1));
            cluster.submit(
                leader,
                NodeRequest::Write {
                    group: GROUP,
                    operation,
                },
            );
        }
        cluster.plan().is_none()
    });
    let snapshots = cluster.delivered.iter().filter_map(|message| match message {
        Message::Chunk(fetched) if fetched.group == GROUP => Some(fetched.snapshot),
        _ => None,
    });
    assert_eq!(snapshots.collect::<BTreeSet<_>>().len(), 1);
}

#[test]
fn replicas_of_an_unreachable_node_are_rebuilt_after_the_repair_delay_without_a_permit() {
    let mut cluster = Cluster::quiescent(3, 2, true);
    cluster.configure(Approval::Manual, 20);
    cluster.write_to_all();
    cluster.add_nodes(1);
    cluster.stop(1);
    cluster.advance(150);
    assert_eq!(cluster.replica_counts(), [2, 2, 2, 0]);
    cluster.until(300, |cluster| {
        cluster.replica_counts() == [2, 0, 2, 2] && cluster.is_in_place()
    });
    cluster.assert_documents_are_readable();
}

#[test]
fn the_replication_factor_changes_without_a_permit() {
    let mut cluster = Cluster::quiescent(5, 3, true);
    cluster.configure(Approval::Manual, 600);
    cluster.write_to_all();
    for factor in [5, 3] {
        cluster.change(MetaCommand::SetReplicationFactor(factor));
        assert!(!cluster.is_in_place());
        cluster.until(500, |cluster| cluster.is_in_place());
        assert_eq!(
            cluster.replica_counts().iter().sum::<usize>(),
            3 * usize::from(factor)
        );
    }
    cluster.assert_documents_are_readable();
}

#[test]
fn a_drain_that_cannot_finish_is_refused_by_database() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    cluster.add_nodes(1);
    let refusal = |cluster: &mut Cluster| {
        cluster.advance(20);
        let drain = MetaCommand::SetDraining {
            node: node(0),
            is_draining: true,
        };
        match cluster.call(cluster.leader(META).unwrap(), NodeRequest::Change(drain)) {
            Some(NodeResponse::Refused(refusal)) => refusal.to_string(),
            other => panic!("{other:?}"),
        }
    };
    cluster.measure(SIZE, SIZE);
    let message = refusal(&mut cluster);
    assert!(
        message.contains("Database database-0") && message.contains("enlarge a volume"),
        "{message}"
    );
    cluster.measure(SIZE, 1 << 30);
    cluster.restrict(GROUP, [0, 1, 2]);
    assert!(refusal(&mut cluster).contains("relax the placement rule"));
    assert_eq!(cluster.replica_counts(), [1, 1, 1, 0]);
}

#[test]
fn forced_recovery_works_when_no_node_holds_every_database() {
    let mut cluster = Cluster::quiescent(5, 0, true);
    cluster.configure(Approval::Manual, 600);
    for name in ["a", "b", "c", "d", "e"] {
        let (name, slots) = (name.parse().unwrap(), SlotCount::default());
        cluster.change(MetaCommand::CreateDatabase { name, slots });
    }
    cluster.advance(30);
    cluster.write_to_all();
    let groups = cluster.databases();
    let holds = |host: usize, group: &GroupId| cluster.node(host).groups.contains_key(group);
    assert!((0..5).all(|host| !groups.iter().all(|group| holds(host, group))));
    let other = (1..5)
        .find(|other| groups.iter().all(|group| holds(0, group) || holds(*other, group)))
        .unwrap();
    cluster.advance(10);
    for host in (1..5).filter(|host| *host != other) {
        cluster.stop(host);
    }
    cluster.advance(40);
    let consent = Consent::ProcessGone;
    for request in [
        NodeRequest::UnsafeRecover { consent },
        NodeRequest::ForceFailover {
            leader: Some(node(0)),
            consent,
        },
    ] {
        let token = cluster.submit(0, request);
        cluster.until(100, |cluster| cluster.responses.contains_key(&token));
        assert!(
            matches!(cluster.responses[&token], NodeResponse::Changed(Ok(_))),
            "{:?}",
            cluster.responses[&token]
        );
        cluster.advance(50);
    }
    cluster.until(500, |cluster| {
        groups.iter().all(|group| cluster.leader(*group) == Some(0))
    });
    cluster.advance(20);
    cluster.assert_documents_are_readable();
}

#[test]
fn checkpoint_of_a_held_back_cluster_gains_rebalancing_when_its_version_rises() {
    let mut cluster = Cluster::quiescent_at(1, 3, 1, true);
    for host in 0..3 {
        cluster.stop(host);
        cluster.hosts[host].apply_version = 2;
        cluster.start(host);
        cluster.node_mut(host).settings.limits.max_apply_version = 1;
        cluster.advance(60);
    }
    assert_eq!(cluster.node(0).meta.as_ref().unwrap().record_version(), 1);

    for host in 0..3 {
        cluster.node_mut(host).settings.limits.max_apply_version = u16::MAX;
    }
    cluster.until(50, |cluster| cluster.meta().has_rebalancing());
    cluster.advance(10);
    let stored: Checkpoint = crate::log::read_checkpoint(cluster.hosts[1].log.as_ref())
        .unwrap()
        .unwrap();
    assert_eq!(
        stored.record_version(),
        2,
        "the previous release must refuse this log"
    );
    cluster.configure(Approval::Manual, 77);
    // A joining node gets the settings in a snapshot, and keeps them over a restart.
    cluster.add_nodes(1);
    cluster.stop(3);
    cluster.start(3);
    assert_eq!(
        cluster
            .node(3)
            .meta()
            .unwrap()
            .rebalancing()
            .limits
            .repair_delay
            .as_secs(),
        77
    );
}

#[test]
fn a_deferral_carries_over_to_the_next_plan_under_automatic_approval() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.permit(3_600, None);
    cluster.configure(Approval::Automatic, 600);
    let deferred = cluster.plan().unwrap().clone();
    cluster.add_nodes(1);
    cluster.until(200, |cluster| {
        cluster.plan().is_some_and(|plan| plan.id > deferred.id)
    });
    assert_eq!(cluster.plan().unwrap().permit, deferred.permit);
    assert_eq!(cluster.transferred_in(50), 0);
}

#[test]
fn a_node_that_a_pending_placement_fix_needs_cannot_drain() {
    let mut cluster = Cluster::with_one_planned_move();
    let drain = MetaCommand::SetDraining {
        node: node(3),
        is_draining: true,
    };
    let response = cluster.call(cluster.leader(META).unwrap(), NodeRequest::Change(drain));
    let is_refused = matches!(&response, Some(NodeResponse::Refused(refusal)) if refusal.to_string().contains("database-0 needs 3"));
    assert!(is_refused, "{response:?}");
}

#[test]
fn repair_preempts_a_planned_move_of_the_same_database() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.change(MetaCommand::Rebalance(RebalanceCommand::Configure {
        approval: None,
        bandwidth: Some(1_024),
        max_concurrent_moves: None,
        repair_delay_seconds: Some(10),
    }));
    cluster.permit(0, None);
    assert!(cluster.transferred_in(30) > 0);
    cluster.stop(2);
    cluster.until(200, |cluster| {
        let running = cluster.meta().rebalancing().moves.get(&GROUP);
        running.is_some_and(|running| running.change.from == Some(node(2)))
    });
}

#[test]
fn a_move_continues_across_windows_and_a_restart_of_its_target() {
    let mut cluster = Cluster::with_one_planned_move();
    let mut transferred = cluster.window(4);
    assert!(cluster.progress().copied[&GROUP] > SIZE / 5);
    cluster.write_to_all();
    cluster.stop(3);
    cluster.start(3);
    cluster.advance(700);
    assert!(cluster.progress().copied[&GROUP] > SIZE / 5);
    transferred += cluster.window(4);
    // The copy has taken space on the target.
    cluster.node_mut(3).set_usage(Usage {
        free_bytes: Some(SIZE),
        ..Usage::default()
    });
    cluster.advance(50);
    transferred += cluster.window(8);
    assert_eq!(cluster.replica_counts(), [0, 1, 1, 1]);
    assert!(transferred < SIZE * 5 / 4, "{transferred}");
    cluster.assert_documents_are_readable();
}

#[test]
fn a_move_that_keeps_losing_its_suspended_copy_asks_for_a_longer_window() {
    let mut cluster = Cluster::with_one_planned_move();
    for free_bytes in [1 << 28, 1 << 26] {
        assert!(cluster.window(4) > 0 && cluster.node(3).groups.contains_key(&GROUP));
        cluster.measure(SIZE, free_bytes);
        cluster.until(800, |cluster| !cluster.node(3).groups.contains_key(&GROUP));
    }
    cluster.permit(0, Some(4));
    assert_eq!(cluster.transferred_in(20), 0);
    assert!(cluster.progress().obstacles[&0].contains("lengthen the window"));
    cluster.permit(0, Some(60));
    assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed);
}

#[test]
fn a_restart_of_the_sender_counts_as_a_lost_copy() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.window(4);
    let sender = cluster.leader(GROUP).unwrap();
    cluster.stop(sender);
    cluster.start(sender);
    cluster.until(700, |cluster| cluster.plan().unwrap().steps[0].failures == 1);
}

#[test]
fn a_suspended_copy_is_removed_after_eight_days() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.window(4);
    for (days, is_kept) in [(7, true), (9, false)] {
        cluster.wall_offset_ms = days * 86_400_000;
        cluster.advance(50);
        assert_eq!(cluster.node(3).groups.contains_key(&GROUP), is_kept);
    }
}

#[test]
fn the_estimate_follows_the_senders_measured_rate() {
    let mut cluster = Cluster::with_one_planned_move();
    for host in 0..3 {
        cluster.node_mut(host).usage.measured_mut().send_rate = Some(BANDWIDTH / 4);
    }
    cluster.advance(20);
    let step = &cluster.plan().unwrap().steps[0];
    let announced = cluster
        .meta()
        .duration(&cluster.progress().rates, [(step.change, &step.database)]);
    let start = cluster.now().monotonic;
    cluster.permit(0, None);
    assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed);
    let ratio = cluster.now().monotonic.since(start).div_duration_f64(announced);
    assert!(
        announced.as_secs() >= 40 && (0.8..1.2).contains(&ratio),
        "{ratio} of {announced:?}"
    );
}

#[test]
fn a_sender_that_needs_minutes_for_one_document_keeps_its_receiver() {
    let mut cluster = Cluster::with_one_planned_move();
    for host in 0..3 {
        cluster.node_mut(host).usage.measured_mut().send_rate = Some(10);
    }
    cluster.permit(0, None);
    cluster.advance(600);
    assert!(cluster.progress().copied[&GROUP] > SIZE / 10);
}

#[test]
fn a_log_of_large_entries_is_compacted_right_after_a_transfer() {
    let mut cluster = Cluster::with_one_planned_move();
    cluster.permit(0, None);
    cluster.until_plan_ends();
    cluster.fill_with(GROUP, 70, 1 << 20);
    cluster.advance(5);
    for host in 1..4 {
        assert!(cluster.node(host).groups[&GROUP].log().len() < 50);
    }
}
