//! Repacks for splits and plans, and the events that interrupt them.

use pliantdb_core::admin::rebalance::{Approval, PlannerState};
use pliantdb_core::{SEGMENTS_VERSION, Subslot};
use pliantdb_storage::internal::group::estimate_size;
use pliantdb_storage::internal::shard::SegmentStatus;

use super::rebalancing::SIZE;
use super::versions::upgrade;
use super::*;
use crate::meta::{Consent, Move, PlanEnd, RebalanceCommand, ReshardCommand, StepKind};

/// A repack of `SIZE` bytes takes about ten seconds.
const RATE: u64 = 20_000;

/// 1.25, in a database with four slots.
fn fraction() -> Subslot {
    SlotCount::try_from(4).unwrap().subslot(80)
}

fn split() -> MetaCommand {
    MetaCommand::Reshard(ReshardCommand::Split {
        database: "database-0".parse().unwrap(),
        at: fraction(),
    })
}

impl Cluster {
    fn filled() -> Self {
        let mut cluster = Self::quiescent(3, 1, true);
        cluster.configure(Approval::Manual, 10);
        cluster.fill(GROUP);
        cluster.measure(SIZE, 1 << 30);
        cluster.set_rate(RATE);
        cluster
    }

    fn set_rate(&mut self, rate: u64) {
        for host in self.up().collect::<Vec<_>>() {
            self.node_mut(host).usage.measured_mut().send_rate = Some(rate);
        }
    }

    fn require_shards(&mut self, shards: u16) {
        let database = self.database_of(GROUP);
        self.change(MetaCommand::Reshard(ReshardCommand::SetMinimum {
            database,
            shards,
        }));
    }

    fn next_plan(&mut self) -> Vec<StepKind> {
        self.until(300, |cluster| cluster.plan().is_some());
        self.plan()
            .unwrap()
            .steps
            .iter()
            .map(|step| step.change.kind)
            .collect()
    }

    /// Returns a follower.
    fn start_repack(&mut self, is_planned: bool) -> usize {
        if is_planned {
            self.require_shards(2);
            self.next_plan();
            self.permit(0, None);
        } else {
            self.change(split());
        }
        self.until(50, |cluster| cluster.repacked() > Some(0));
        (1..3).find(|host| !self.node(*host).leads(GROUP)).unwrap()
    }

    pub(super) fn segments(&self, host: usize, group: GroupId) -> Option<Arc<SegmentStatus>> {
        Some(self.hosts[host].process.as_ref()?.1.state(group)?.segments())
    }

    fn repacked(&self) -> Option<u64> {
        Some(
            self.segments(self.leader(GROUP)?, GROUP)?
                .repack
                .as_ref()?
                .copied_bytes,
        )
    }

    /// Waits until every replica is one packed segment, and checks that the shards have all documents.
    fn until_packed(&mut self, shards: usize) {
        self.until(600, |cluster| {
            let groups = cluster.databases();
            let mut replicas = cluster
                .up()
                .flat_map(|host| groups.iter().map(move |group| (host, *group)));
            groups.len() == shards
                && cluster.meta().resharding().transfers.is_empty()
                && replicas.all(|(host, group)| {
                    cluster.segments(host, group).is_none_or(|segments| {
                        segments.count() == 1 && !segments.has_originals && segments.repack.is_none()
                    })
                })
        });
        let (_, map) = self.meta().shard_maps().remove(0);
        for number in 0..100 {
            let id = format!("filler-{number}");
            let group = map.group_of(map.entry.slots.subslot_of(id.as_bytes()));
            let request = Request::Get {
                collection: collection(),
                ids: vec![id.parse().unwrap()],
            };
            let (_, applier) = self.hosts[self.leader(group).unwrap()].process.as_ref().unwrap();
            let response = applier.query(group, &request);
            assert!(
                matches!(&response, Some(Ok(Response::Documents(found))) if found.len() == 1),
                "{id}: {response:?}"
            );
        }
    }

    fn refusal_of_split(&mut self) -> String {
        match self.call(self.leader(META).unwrap(), NodeRequest::Change(split())) {
            Some(NodeResponse::Refused(refusal)) => refusal.to_string(),
            response => panic!("{response:?}"),
        }
    }
}

#[test]
fn small_shard_repacks_in_three_entries_without_waiting_for_a_tick() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    let leader = cluster.leader(GROUP).unwrap();
    let before = cluster.write(leader, GROUP).index;
    cluster.change(split());
    cluster.until(10, |cluster| {
        cluster.node(leader).meta().unwrap().transfer_of(GROUP).is_some()
    });
    assert!(cluster.segments(leader, GROUP).unwrap().can_release(fraction()));
    assert_eq!(cluster.node(leader).groups[&GROUP].last().index, before + 3);
}

#[test]
fn new_shard_has_a_size_as_soon_as_it_exists() {
    let mut cluster = Cluster::filled();
    cluster.change(split());
    cluster.until(600, |cluster| cluster.meta().shards().count() == 2);
    let usage = cluster
        .node(cluster.leader(META).unwrap())
        .shard_usage(cluster.now())
        .unwrap();
    let sizes = Vec::from_iter(usage.values().map(|shard| shard.bytes));
    assert_eq!(sizes, [SIZE * 5 / 16, SIZE * 11 / 16].map(Some));
}

#[test]
fn manual_split_outlasts_the_prepare_timeout_and_a_leader_crash() {
    let mut cluster = Cluster::filled();
    cluster.set_rate(RATE / 5);
    cluster.start_repack(false);
    cluster.advance(350);
    let usage = cluster
        .node(cluster.leader(META).unwrap())
        .shard_usage(cluster.now())
        .unwrap();
    assert!(usage[&GROUP].repacked_bytes.unwrap().abs_diff(7 * RATE) < RATE);
    let leader = cluster.leader(GROUP).unwrap();
    cluster.stop(leader);
    cluster.start(leader);
    cluster.until_packed(2);
    assert_eq!(cluster.meta().slot_range(GROUP).unwrap(), "0..1.25");
}

#[test]
fn plan_cuts_all_boundaries_at_once_and_resumes_in_the_next_window() {
    let mut cluster = Cluster::filled();
    cluster.require_shards(8);
    let mut steps = cluster.next_plan();
    steps.retain(|kind| *kind != StepKind::TransferLeader);
    assert_eq!(
        steps,
        [[StepKind::Repack].as_slice(), &[StepKind::Split; 7]].concat()
    );
    let (meta, plan) = (cluster.meta(), cluster.plan().unwrap());
    assert_eq!(
        format!("{:?}", meta.step_boundaries(plan, 0)),
        "[0.5, 1, 1.5, 2, 2.5, 3, 3.5]"
    );
    let step = &plan.steps[0];
    let expected = meta.duration(&cluster.progress().rates, [(step.change, &step.database)]);
    assert_eq!((step.change.bytes, expected.as_secs()), (SIZE, 20));
    cluster.advance(20);
    assert_eq!(cluster.repacked(), None);

    cluster.permit(0, Some(4));
    cluster.advance(40);
    let copied = cluster.repacked().unwrap();
    assert!((3 * RATE..5 * RATE).contains(&copied), "{copied}");
    cluster.advance(700);
    assert_eq!(cluster.progress().copied[&GROUP], copied);
    assert!(cluster.is_in_place() && cluster.are_all_quiescent());

    cluster.permit(0, None);
    cluster.advance(15);
    assert!(cluster.repacked() > Some(copied));
    cluster.until_packed(8);
    assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed);
}

#[test]
fn repack_slows_down_while_a_follower_is_near_a_write_stall() {
    let mut cluster = Cluster::filled();
    let follower = cluster.start_repack(false);
    cluster
        .node_mut(follower)
        .usage
        .measured_mut()
        .is_near_write_stall = true;
    cluster.advance(320);
    assert!((RATE..4 * RATE).contains(&cluster.repacked().unwrap()));
}

#[test]
fn repack_pauses_for_a_write_stall_and_finishes_if_it_lasts() {
    for is_planned in [false, true] {
        let mut cluster = Cluster::filled();
        let follower = cluster.start_repack(is_planned);
        cluster
            .node_mut(follower)
            .usage
            .measured_mut()
            .is_near_write_stall = true;
        cluster.advance(10);
        let copied = cluster.repacked();
        cluster.advance(80);
        assert_eq!(cluster.repacked(), copied);
        cluster.until(3_000, |cluster| cluster.repacked().is_none());
        cluster.until_packed(2);
    }
}

#[test]
fn steps_alternate_with_writes_between_ticks() {
    let mut cluster = Cluster::filled();
    cluster.start_repack(false);
    // About five steps per tick.
    cluster.set_rate(10 * RATE);
    let (leader, mut steps) = (cluster.leader(GROUP).unwrap(), 0);
    for _ in 0..20 {
        cluster.now = cluster.now.after(TICK / 20);
        let write = cluster.write(leader, GROUP).index;
        let following = cluster.node(leader).groups[&GROUP].last().index - write;
        assert!(following <= 1, "{following} steps in a row");
        steps += following;
    }
    assert!((3..=6).contains(&steps), "{steps} steps");
}

#[test]
fn estimate_follows_a_repack_that_yields_and_ignores_a_pause() {
    // The estimate expects the first share.
    let slowdowns = [0.6, 0.15].map(|share| {
        let mut cluster = Cluster::filled();
        for host in 0..3 {
            cluster.node_mut(host).set_background_share(share);
        }
        cluster.require_shards(2);
        cluster.next_plan();
        assert_eq!(cluster.progress().slowdown, None);
        cluster.permit(0, Some(4));
        cluster.advance(300);
        cluster.permit(0, None);
        cluster.until(700, |cluster| cluster.repacked() > Some(SIZE * 3 / 4));
        cluster.progress().slowdown.unwrap().round() as u32
    });
    assert_eq!(slowdowns, [1, 3]);
}

#[test]
fn estimate_of_a_repack_includes_the_cost_of_small_records() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    cluster.configure(Approval::Manual, 10);
    // Each small document also adds a change record, and those are copied last.
    cluster.fill_with(GROUP, 1_000, 100);
    let leader = cluster.leader(GROUP).unwrap();
    let shard = cluster.meta().group(GROUP).unwrap().shard.clone().unwrap();
    let size = estimate_size(&*cluster.hosts[leader].state, &shard).unwrap();
    cluster.measure_records(size, 1 << 30);
    cluster.set_rate(RATE);
    for host in 0..3 {
        cluster.node_mut(host).set_background_share(0.65);
    }
    cluster.require_shards(2);
    cluster.next_plan();
    cluster.advance(60);
    let time_left = |cluster: &mut Cluster| {
        let (progress, step) = (cluster.progress(), cluster.plan().unwrap().steps[0].clone());
        let bytes = size.bytes - progress.copied.get(&GROUP).unwrap_or(&0);
        let moves = [(Move { bytes, ..step.change }, &step.database)];
        cluster.meta().duration(&progress.rates, moves).as_secs_f64() * progress.slowdown.unwrap_or(1.0)
    };

    let mut estimates = vec![(cluster.now, time_left(&mut cluster))];
    cluster.permit(0, None);
    for part in [2, 3] {
        cluster.until(900, |cluster| cluster.repacked() > Some(size.bytes * part / 4));
        estimates.push((cluster.now, time_left(&mut cluster)));
    }
    cluster.until(900, |cluster| cluster.repacked().is_none());
    for (at, estimate) in estimates {
        let actual = cluster.now.since(at).as_secs_f64();
        assert!(
            (actual / estimate - 1.0).abs() < 0.15,
            "{estimate} s for {actual} s"
        );
    }
}

#[test]
fn slow_repack_does_not_lengthen_the_estimate_of_the_moves() {
    let mut cluster = Cluster::filled();
    cluster.require_shards(2);
    cluster.add_nodes(3);
    cluster.measure(SIZE, 1 << 30);
    cluster.set_rate(RATE);
    for host in 0..3 {
        cluster.node_mut(host).set_background_share(0.15);
    }
    let is_move = |change: &Move| change.kind == StepKind::MoveReplica;
    cluster.until(600, |cluster| {
        cluster
            .plan()
            .is_some_and(|plan| plan.steps.iter().any(|step| is_move(&step.change)))
    });
    cluster.permit(0, None);
    cluster.until(700, |cluster| cluster.repacked() > Some(SIZE * 3 / 4));
    let slowdown = cluster.progress().slowdown.unwrap();
    assert!((1.1..2.0).contains(&slowdown), "{slowdown}");
    cluster.until(700, |cluster| {
        cluster
            .meta()
            .rebalancing()
            .moves
            .values()
            .any(|running| is_move(&running.change))
    });
    cluster.advance(5);
    let slowdown = cluster.progress().slowdown.unwrap_or(1.0);
    assert!(slowdown < 1.5, "{slowdown}");
}

#[test]
fn upgraded_database_is_repacked_by_a_plan() {
    let mut cluster = Cluster::quiescent_at(SEGMENTS_VERSION - 1, 3, 1, true);
    cluster.configure(Approval::Manual, 600);
    cluster.fill(GROUP);
    for host in 0..3 {
        upgrade(&mut cluster, host, SEGMENTS_VERSION);
    }
    cluster.measure(SIZE, 1 << 30);
    assert_eq!(cluster.next_plan(), [StepKind::Repack]);
    assert!((0..3).all(|host| cluster.segments(host, GROUP).unwrap().count() == 4));
    cluster.permit(0, None);
    cluster.until_packed(1);
    cluster.until(100, |cluster| cluster.progress().state == PlannerState::Balanced);
}

#[test]
fn merged_shard_is_repacked_by_the_next_plan() {
    let mut cluster = Cluster::filled();
    cluster.change(split());
    cluster.until_packed(2);
    cluster.measure(SIZE / 2, 1 << 30);
    cluster.require_shards(1);
    for kind in [StepKind::Merge, StepKind::Repack] {
        assert_eq!(cluster.next_plan(), [kind]);
        cluster.permit(0, None);
        assert_eq!(cluster.until_plan_ends(), PlanEnd::Completed);
    }
    cluster.until_packed(1);
}

#[test]
fn leader_waits_for_a_lagging_voter_but_not_for_a_stopped_one() {
    let mut cluster = Cluster::filled();
    let follower = cluster.start_repack(false);
    cluster.blocked_group = Some((follower, GROUP));
    cluster.set_rate(1 << 30);
    cluster.advance(5);
    assert!(cluster.repacked().unwrap() < SIZE / 2);
    cluster.stop(follower);
    cluster.advance(15);
    assert_eq!(
        cluster
            .segments(cluster.leader(GROUP).unwrap(), GROUP)
            .unwrap()
            .count(),
        2
    );
}

#[test]
fn missing_space_refuses_a_split_and_blocks_a_plan() {
    let mut cluster = Cluster::filled();
    cluster.node_mut(2).usage.measured_mut().free_bytes = Some(SIZE);
    cluster.require_shards(2);
    cluster.until(200, |cluster| cluster.progress().state == PlannerState::Blocked);
    for message in [
        cluster.progress().blocked.remove(0).message,
        cluster.refusal_of_split(),
    ] {
        assert!(message.contains("free space on node machine-2"), "{message}");
    }
}

#[test]
fn low_space_on_a_follower_aborts_a_repack() {
    for is_planned in [false, true] {
        let mut cluster = Cluster::filled();
        let follower = cluster.start_repack(is_planned);
        cluster.step(follower, Input::Space(FreeSpaceLevel::Low));
        cluster.advance(10);
        assert_eq!(cluster.repacked(), None);
        assert!(cluster.is_in_place());
        cluster.until_packed(1);
    }
}

#[test]
fn cancelling_the_plan_aborts_its_repack() {
    let mut cluster = Cluster::filled();
    cluster.start_repack(true);
    let plan = cluster.plan().unwrap().id;
    cluster.change(MetaCommand::Rebalance(RebalanceCommand::Cancel { plan }));
    cluster.until_packed(1);
}

#[test]
fn repair_does_not_wait_for_a_repack() {
    for is_planned in [false, true] {
        let mut cluster = Cluster::filled();
        cluster.add_nodes(1);
        cluster.set_rate(RATE / 20);
        let follower = cluster.start_repack(is_planned);
        cluster.stop(follower);
        cluster.until(150, |cluster| cluster.meta().copy_target(GROUP) == Some(node(3)));
        cluster.until_packed(1);
    }
}

#[test]
fn mode_switch_does_not_wait_for_a_repack() {
    for is_planned in [false, true] {
        let mut cluster = Cluster::filled();
        cluster.set_rate(RATE / 20);
        cluster.start_repack(is_planned);
        cluster.switch(Mode::OneLeader { leader: node(0) });
        cluster.until_packed(1);
    }
}

#[test]
fn unsafe_recovery_finishes_the_repack_that_its_handover_needs() {
    let mut cluster = Cluster::filled();
    cluster.start_repack(false);
    cluster.advance(20);
    cluster.stop(1);
    cluster.stop(2);
    cluster.advance(50);
    let consent = Consent::ProcessGone;
    cluster.submit(0, NodeRequest::UnsafeRecover { consent });
    cluster.until(400, |cluster| cluster.meta().shards().count() == 2);
    assert_eq!(
        cluster.segments(0, GROUP).unwrap().boundaries,
        [Subslot::ZERO, fraction()]
    );
}

#[test]
fn long_series_of_splits_pauses_for_reads_of_all_shards() {
    let mut cluster = Cluster::quiescent(3, 1, true);
    cluster.measure(1_000, 1 << 30);
    cluster.require_shards(32);
    let mut ticks = BTreeMap::<usize, u32>::new();
    cluster.until(1_000, |cluster| {
        let shards = cluster.meta().shards().count();
        *ticks.entry(shards).or_default() += 1;
        shards == 32
    });
    assert!(ticks.range(17..).any(|(_, ticks)| *ticks >= 13), "{ticks:?}");
}
