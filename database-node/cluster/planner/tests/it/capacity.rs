//! The layouts that loads lead to.

use std::ops::Range;

use pliantdb_planner::capacity::{Demand, Limit, Projection, Scenario, Target, TargetChooser, forecast};
use pliantdb_planner::resharding::{Database, merges, splits};
use pliantdb_planner::{Cluster, Plan, Reason, balancing_moves, read_replicas};

use crate::checker::balance;
use crate::fixtures::{GIB, MIB, add_shards, cluster, leader_counts, replica_counts, set_disks};
use crate::scale_out::puts;

const WIDTH: u16 = 256;

fn gets(per_second: u64) -> Demand {
    Demand {
        reads: per_second,
        lookups: per_second,
        ..Demand::default()
    }
}

fn scans(per_second: u64) -> Demand {
    Demand {
        reads: per_second,
        scans: per_second,
        ..Demand::default()
    }
}

/// One database with one shard, on the first three nodes.
struct Scene {
    cluster: Cluster,
    database: Database,
}

impl Scene {
    fn new(nodes: usize, bytes: u64, peaks: [Demand; 2]) -> Self {
        let mut cluster = cluster(&vec![0; nodes], 3);
        add_shards(&mut cluster, 1, bytes, &[0, 1, 2]);
        cluster.shards[0].share = 1.0;
        let database = Database {
            shards: vec![(0, 0..WIDTH)],
            min_shards: 1,
            max_shards: 256,
            ..Database::default()
        };
        let mut scene = Self { cluster, database };
        scene.set_peaks(peaks);
        scene
    }

    fn set_peaks(&mut self, peaks: [Demand; 2]) {
        for shard in self.database.indexes() {
            self.cluster.shards[shard].peaks = peaks;
        }
    }

    fn target(&self) -> Option<Target> {
        TargetChooser::new(&self.cluster).choose(&self.database, GIB)
    }

    fn project(&self, admits_new_nodes: bool, removals: &[usize]) -> Vec<Projection> {
        let scenario = Scenario {
            cluster: self.cluster.clone(),
            databases: vec![self.database.clone()],
            shard_size: GIB,
            admits_new_nodes: vec![admits_new_nodes],
        };
        scenario.project(removals)
    }

    fn set_zones(&mut self, zones: &[u32]) {
        self.cluster.rules = cluster(zones, 3).rules;
    }

    /// Runs a plan without merges, and returns its number of steps.
    fn run_plan(&mut self) -> usize {
        self.database.target = self.target();
        let point =
            |range: &Range<u16>, wanted: Option<u16>| wanted.or(Some(range.start.midpoint(range.end)));
        let splits = splits(&mut self.cluster, &mut self.database, GIB, &point);
        let is_wanted = self
            .database
            .target
            .is_some_and(|target| target.has_read_replicas);
        for shard in self.database.indexes() {
            self.cluster.shards[shard].wanted_read_replicas =
                if is_wanted { self.cluster.nodes.len() } else { 0 };
        }
        let moves = balancing_moves(&self.cluster).moves;
        for planned in &moves {
            self.cluster.apply(planned.shard, planned.action);
        }
        splits.len() + moves.len() + read_replicas::moves(&mut self.cluster).len()
    }

    /// The number of shards and of read replicas after one plan, which must be the last.
    fn settle(&mut self) -> (usize, usize) {
        self.run_plan();
        assert_eq!(self.run_plan(), 0, "{:?}", self.cluster);
        assert_eq!(merges(&self.cluster, &self.database, GIB), []);
        let read_replicas = self.cluster.shards.iter().map(|shard| shard.read_replicas.len());
        (self.database.shards.len(), read_replicas.sum())
    }
}

#[test]
fn reads_get_a_replica_on_every_node() {
    for demand in [gets(100_000), scans(100_000)] {
        let mut scene = Scene::new(9, MIB, [demand; 2]);
        let before = scene.cluster.clone();
        assert_eq!(scene.settle(), (1, 6));
        let forecast = forecast(&before, &scene.cluster).unwrap();
        assert_eq!(forecast.limited_by, Limit::Reads);
        assert!((240..=300).contains(&forecast.gain_percent), "{forecast:?}");
    }
}

#[test]
fn writes_get_equal_shards_on_all_nodes() {
    let mut scene = Scene::new(9, MIB, [puts(20_000); 2]);
    let before = scene.cluster.clone();
    let (shards, read_replicas) = scene.settle();
    assert!(shards.is_multiple_of(3) && read_replicas == 0, "{shards} shards");
    let widths = || scene.database.shards.iter().map(|(_, slots)| slots.len());
    assert!(widths().max().unwrap() <= widths().min().unwrap() + 1);
    assert_eq!(replica_counts(&scene.cluster), [shards / 3; 9]);
    assert_eq!(leader_counts(&scene.cluster).into_iter().max(), Some(1));
    assert_eq!(
        forecast(&before, &scene.cluster).unwrap().limited_by,
        Limit::Writes
    );
}

#[test]
fn light_load_changes_nothing() {
    for demand in [Demand::default(), gets(1_000), puts(1_000)] {
        assert_eq!(Scene::new(9, MIB, [demand; 2]).settle(), (1, 0));
    }
}

#[test]
fn nightly_import_outweighs_lighter_reads_and_not_heavier_ones() {
    assert_eq!(Scene::new(9, MIB, [scans(5_000), puts(20_000)]).settle().1, 0);
    assert_eq!(Scene::new(9, MIB, [scans(100_000), puts(2_000)]).settle(), (1, 6));
}

#[test]
fn owner_and_disks_limit_the_choice() {
    let mut forbidden = Scene::new(9, MIB, [scans(100_000); 2]);
    (forbidden.database.read_replicas, forbidden.database.max_shards) = (Some(0), 1);
    assert_eq!(forbidden.settle(), (1, 0));
    let mut small = Scene::new(6, 10 * MIB, [scans(100_000); 2]);
    set_disks(&mut small.cluster, &[GIB, GIB, GIB, 15 * MIB, 15 * MIB, 15 * MIB]);
    assert!(!small.target().unwrap().has_read_replicas);
}

#[test]
fn layout_is_undone_only_far_below_the_load_that_caused_it() {
    for demand in [scans, puts] {
        let is_changed = |rate: &u64| Scene::new(9, MIB, [demand(*rate); 2]).run_plan() > 0;
        let rate = (1..).map(|step| step * 500).find(is_changed).unwrap();
        let mut scene = Scene::new(9, MIB, [demand(rate); 2]);
        scene.settle();
        for factor in [0.6, 1.5, 10.0] {
            scene.set_peaks([demand(rate).scaled(factor); 2]);
            assert_eq!(scene.run_plan(), 0, "{factor}");
            assert_eq!(merges(&scene.cluster, &scene.database, GIB), []);
        }
        scene.set_peaks([demand(rate / 3); 2]);
        assert_eq!(scene.target(), None);
    }
}

#[test]
fn split_for_even_disks_is_not_made_at_a_loss() {
    let shards = |demand, disk| {
        let mut scene = Scene::new(12, GIB, [demand; 2]);
        let mut cheap = scene.cluster.shards[0].clone();
        // Other load leaves no idle nodes that the parts could use.
        (cheap.bytes, cheap.peaks) = (0, [puts(100); 2]);
        for node in 0..12 {
            (cheap.voters, cheap.leader) = (vec![node, (node + 1) % 12, (node + 2) % 12], node);
            scene.cluster.shards.push(cheap.clone());
        }
        set_disks(
            &mut scene.cluster,
            &[[disk; 3], [9 * GIB; 3], [9 * GIB; 3], [9 * GIB; 3]].concat(),
        );
        scene.run_plan();
        scene.database.shards.len()
    };
    assert!(shards(Demand::default(), 9 * GIB) > 1);
    assert_eq!(shards(scans(500), 9 * GIB), 1);
    assert!(shards(scans(500), GIB + GIB / 4) > 1);
}

#[test]
fn merge_for_load_does_not_undo_a_split_for_space() {
    let merge_count = |disk| {
        let mut scene = Scene::new(4, 300 * MIB, [scans(100_000); 2]);
        scene.cluster.shards[0].share = 0.5;
        scene.cluster.shards.push(scene.cluster.shards[0].clone());
        scene.database.shards = vec![(0, 0..WIDTH / 2), (1, WIDTH / 2..WIDTH)];
        scene.database.target = Some(Target {
            shards: 1,
            has_read_replicas: false,
        });
        set_disks(&mut scene.cluster, &[disk, 9 * GIB, 9 * GIB, 9 * GIB]);
        merges(&scene.cluster, &scene.database, GIB).len()
    };
    assert_eq!([9 * GIB, 800 * MIB].map(merge_count), [1, 0]);
}

#[test]
fn hot_databases_are_separated_and_bytes_stay_even() {
    let mut cluster = cluster(&[0; 6], 3);
    add_shards(&mut cluster, 2, GIB, &[0, 1, 2]);
    add_shards(&mut cluster, 2, GIB, &[3, 4, 5]);
    for (shard, leader) in [0, 1, 3, 4].into_iter().enumerate() {
        (cluster.shards[shard].leader, cluster.shards[shard].share) = (leader, 1.0);
    }
    assert_eq!(balancing_moves(&cluster), Plan::default());
    for shard in &mut cluster.shards[..2] {
        shard.peaks = [puts(10_000); 2];
    }
    let (plan, after) = balance(&cluster);
    assert_eq!(plan.moves[0].reason, Reason::LoadBalance);
    assert!(
        after.shards[0]
            .voters
            .iter()
            .all(|node| !after.shards[1].voters.contains(node))
    );
    assert_eq!(replica_counts(&after), [2; 6]);
    assert_eq!(balancing_moves(&after), Plan::default());
}

#[test]
fn leadership_passes_along_a_chain_to_a_node_without_any() {
    let mut cluster = cluster(&[0; 4], 2);
    for voters in [[0, 1], [0, 1], [2, 3], [1, 2]] {
        add_shards(&mut cluster, 1, MIB, &voters);
    }
    assert_eq!(leader_counts(&cluster), [2, 1, 1, 0]);
    assert_eq!(leader_counts(&balance(&cluster).1), [1; 4]);
}

#[test]
fn projection_predicts_the_gain_of_the_plan_that_follows() {
    for demand in [gets(100_000), scans(100_000), puts(20_000)] {
        let projections = Scene::new(3, MIB, [demand; 2]).project(true, &[]);
        assert_eq!(
            Vec::from_iter(projections.iter().map(|it| it.nodes)),
            [3, 4, 5, 6, 7, 8, 9]
        );
        let mut scene = Scene::new(9, MIB, [demand; 2]);
        let before = scene.cluster.clone();
        scene.settle();
        let planned = f64::from(forecast(&before, &scene.cluster).unwrap().gain_percent) / 100.0;
        let projected = projections[0].utilisation / projections[6].utilisation;
        assert!(
            (projected / planned - 1.0).abs() < 0.15,
            "{projected} and {planned}"
        );
    }
}

#[test]
fn only_nodes_in_every_zone_relieve_the_fullest_disk() {
    let mut scene = Scene::new(3, 600 * MIB, Default::default());
    scene.set_zones(&[0, 1, 2]);
    let mib = |projections: Vec<Projection>| Vec::from_iter(projections.iter().map(|it| it.bytes / MIB));
    assert_eq!(mib(scene.project(true, &[]))[..6], [600, 600, 600, 300, 300, 300]);
    assert_eq!(mib(scene.project(false, &[])), [600; 7]);
    scene.database.max_shards = 1;
    let whole = scene.project(true, &[]);
    assert_eq!((whole[6].bytes, whole[6].confined), (600 * MIB, Some(0)));
}

#[test]
fn no_projection_removes_a_voter_or_a_zone() {
    let mut scene = Scene::new(6, MIB, Default::default());
    let smallest = |scene: &Scene| scene.project(true, &[5, 4, 3, 2])[0].nodes;
    assert_eq!(smallest(&scene), 3);
    scene.set_zones(&[0, 0, 1, 1, 2, 2]);
    assert_eq!(smallest(&scene), 5);
    scene.set_zones(&[0; 6]);
    scene.cluster.rules[0].nodes[0].is_eligible = false;
    assert_eq!(smallest(&scene), 4);
}

#[test]
fn hot_document_causes_no_split() {
    let mut scene = Scene::new(9, MIB, [puts(20_000); 2]);
    scene.database.hot_percent = 95;
    assert_eq!(scene.settle(), (1, 0));
}
