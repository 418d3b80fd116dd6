//! Examples of decisions.

use pliant_sizing::{Decision, Input, Policy, Volume, Volumes, decide};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::capacity::{
    CapacityStatus, Disk, Growth, LargestShard, NodeCapacity, Projection, Sample,
};

const GIB: u64 = 1 << 30;
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

/// Nodes in three zones with full-grown volumes of 100 GiB, unchanged for a month. The next window is in three days.
struct Scene {
    policy: Policy,
    status: CapacityStatus,
    max_size: u64,
    is_shared: bool,
}

impl Scene {
    fn new(nodes: u32, disk_percent: u64, cpu_percent: u32) -> Self {
        let disk = Disk {
            size_bytes: 100 * GIB,
            usable_bytes: 100 * GIB,
            used_bytes: disk_percent * GIB,
        };
        let data_bytes = disk.used_bytes * u64::from(nodes) / 3;
        let sample = |hour| Sample {
            unix_seconds: hour * HOUR,
            nodes,
            data_bytes,
            peak_data_bytes: data_bytes,
            peak_load_millicores: Some(100),
            ..Sample::default()
        };
        let projection = |count: u32| Projection {
            nodes: count,
            cpu_percent: cpu_percent * nodes / count,
            disk_bytes: data_bytes / u64::from(count / 3),
        };
        let node = NodeCapacity {
            disk: Some(disk),
            ..NodeCapacity::default()
        };
        Self {
            policy: Policy {
                min_nodes: 3,
                max_nodes: 12,
                disk_percent: 70,
                cpu_percent: 60,
                scale_in_after: 7 * DAY,
            },
            status: CapacityStatus {
                nodes: vec![node; nodes as usize],
                history: (0..30 * 24).map(sample).collect(),
                projections: (3..=3 * nodes).map(projection).collect(),
                ..CapacityStatus::default()
            },
            max_size: 100 * GIB,
            is_shared: false,
        }
    }

    fn growing(mut self, gib: u64, within: u64) -> Self {
        self.status.forecast = vec![Growth {
            seconds: within,
            bytes: gib * GIB,
        }];
        self
    }

    /// Each node holds this many shards of one database.
    fn sharded(mut self, shards: u64) -> Self {
        for node in &mut self.status.nodes {
            let disk_bytes = node.disk.unwrap().used_bytes / shards;
            node.largest_shard = Some(LargestShard {
                database: "shop".parse().unwrap(),
                disk_bytes,
                repack_bytes: disk_bytes / 4 * 5,
            });
        }
        self
    }

    fn repacked(mut self, gib: u64) -> Self {
        for node in &mut self.status.nodes {
            node.disk.as_mut().unwrap().used_bytes += gib * GIB;
            node.largest_shard.as_mut().unwrap().repack_bytes -= gib * GIB;
        }
        self
    }

    fn with(mut self, change: impl Fn(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn decide(&self) -> Decision {
        let volumes = Volumes {
            size: 100 * GIB,
            max_size: self.max_size,
            is_shared: self.is_shared,
            measured: self.status.nodes.iter().filter_map(Volume::of).collect(),
        };
        decide(&Input {
            policy: self.policy,
            status: &self.status,
            nodes: self.status.nodes.len() as u32,
            zones: 3,
            volumes: &[volumes],
            windows: [Some(3 * DAY), Some(10 * DAY)],
        })
    }

    fn nodes(&self) -> Option<u32> {
        Some(self.decide().resize?.nodes)
    }

    /// The next size in GiB and the hours until then, with a limit of 1,000 GiB.
    fn growth(mut self) -> Option<(u64, u64)> {
        self.max_size = 1_000 * GIB;
        let growth = self.decide().growths.remove(0)?;
        Some((growth.size / GIB, growth.in_seconds / HOUR))
    }
}

#[test]
fn volumes_grow_ahead_of_the_target_and_instead_of_nodes() {
    assert_eq!(Scene::new(3, 60, 10).growth(), None);
    assert_eq!(Scene::new(3, 71, 10).growth(), Some((150, 0)));
    assert_eq!(
        Scene::new(3, 60, 10).growing(100, 200 * HOUR).growth(),
        Some((150, 19))
    );
    assert_eq!(
        Scene::new(3, 80, 10)
            .with(|scene| scene.max_size = 200 * GIB)
            .nodes(),
        None
    );
    let last = Scene::new(3, 80, 10).with(|scene| scene.max_size = 170 * GIB);
    assert_eq!(last.decide().growths[0].as_ref().unwrap().size, 170 * GIB);
}

#[test]
fn expansion_outlasts_a_providers_limit_but_a_burst_buys_no_huge_volume() {
    let (size, _) = Scene::new(3, 69, 10).growing(120, 12 * HOUR).growth().unwrap();
    assert!((69 + 60) * 100 / size <= 70, "{size}");
    assert_eq!(
        Scene::new(3, 40, 10).growing(9_000, HOUR).growth(),
        Some((239, 0))
    );
    let burst = Scene::new(3, 5, 10)
        .growing(9_000, HOUR)
        .with(|scene| scene.max_size = 1_000 * GIB);
    assert!(burst.decide().growths[0].as_ref().unwrap().in_seconds > 0);
}

#[test]
fn one_full_disk_among_larger_ones_gets_nodes_and_a_lightly_used_one_does_not() {
    let nodes = |first_used: u64| {
        let scene = Scene::new(3, 95, 10).with(|scene| {
            scene.status.nodes[0].disk.as_mut().unwrap().used_bytes = first_used * GIB;
            for node in &mut scene.status.nodes[1..] {
                node.disk.as_mut().unwrap().usable_bytes = 500 * GIB;
            }
        });
        scene.nodes()
    };
    assert_eq!([95, 20].map(nodes), [Some(6), None]);
}

#[test]
fn disk_that_other_data_fills_adds_no_nodes() {
    let shared = |cpu_percent| {
        Scene::new(3, 95, cpu_percent)
            .with(|scene| scene.is_shared = true)
            .decide()
    };
    assert_eq!((shared(10).resize, shared(10).is_urgent), (None, false));
    assert_eq!(shared(90).resize.unwrap().nodes, 6);
}

#[test]
fn nodes_follow_the_peak_and_the_growth_in_whole_zones() {
    assert_eq!(Scene::new(3, 60, 60).nodes(), None);
    assert_eq!(Scene::new(3, 10, 61).nodes(), Some(6));
    assert_eq!(Scene::new(3, 10, 130).nodes(), Some(9));
    assert_eq!(Scene::new(3, 60, 10).growing(9, 10 * DAY).nodes(), None);
    assert_eq!(
        Scene::new(3, 60, 10)
            .growing(20, 10 * DAY)
            .decide()
            .resize
            .unwrap()
            .reason,
        "scale from 3 to 6 nodes, because the fullest disk, with its expected growth, is at 80%; it is at 40% afterwards"
    );
}

#[test]
fn limit_is_named_instead_of_adding_useless_nodes() {
    let hot = Scene::new(3, 10, 90).with(|scene| {
        scene.status.cpu_limit = Some("one document".into());
        for projection in &mut scene.status.projections[1..] {
            projection.cpu_percent = 80;
        }
    });
    assert_eq!(hot.nodes(), None);
    assert!(
        hot.decide()
            .limit
            .unwrap()
            .ends_with("stays at 90%, because more nodes would not help: one document")
    );
    let capped = Scene::new(3, 10, 150)
        .with(|scene| scene.policy.max_nodes = 7)
        .decide();
    assert_eq!(capped.resize.unwrap().nodes, 6);
    assert!(
        capped
            .limit
            .unwrap()
            .ends_with("stays at 75%, because autoscaling.maxNodes is 7")
    );
}

#[test]
fn only_a_disk_that_fills_before_the_window_is_urgent() {
    let is_urgent = |scene: Scene| scene.decide().is_urgent;
    assert!(!is_urgent(Scene::new(3, 80, 300)));
    assert!(!is_urgent(Scene::new(3, 75, 10).growing(20, 10 * DAY)));
    assert!(is_urgent(Scene::new(3, 75, 10).growing(20, 2 * DAY)));
    assert!(!is_urgent(
        Scene::new(3, 75, 10)
            .growing(20, 2 * DAY)
            .with(|scene| scene.max_size = 200 * GIB)
    ));
    assert!(!is_urgent(Scene::new(3, 50, 10).growing(100, DAY)));
    assert!(is_urgent(Scene::new(3, 50, 10).growing(100, HOUR)));
}

#[test]
fn scale_in_leaves_a_margin_and_the_minimum() {
    assert_eq!(Scene::new(9, 10, 10).nodes(), Some(3));
    assert_eq!(
        Scene::new(9, 10, 10)
            .with(|scene| scene.policy.min_nodes = 4)
            .nodes(),
        Some(4)
    );
    assert_eq!(Scene::new(9, 10, 20).nodes(), Some(6));
    assert_eq!(Scene::new(6, 34, 10).nodes(), None);
    assert_eq!(Scene::new(6, 25, 10).growing(20, 17 * DAY).nodes(), None);
    assert_eq!(Scene::new(3, 1, 1).nodes(), None);
}

#[test]
fn recent_peaks_and_missing_measurements_prevent_a_scale_in() {
    let changes: [fn(&mut CapacityStatus); 7] = [
        |status| status.nodes[0].disk = None,
        |status| status.projections.clear(),
        |status| drop(status.history.drain(..24 * 24)),
        |status| drop(status.history.drain(25 * 24..26 * 24)),
        |status| status.history[25 * 24].peak_load_millicores = None,
        |status| status.history[25 * 24].nodes = 3,
        |status| status.history[25 * 24].peak_data_bytes *= 4,
    ];
    assert_eq!(Scene::new(6, 10, 10).nodes(), Some(3));
    for (index, change) in changes.into_iter().enumerate() {
        assert_eq!(
            Scene::new(6, 10, 10)
                .with(|scene| change(&mut scene.status))
                .nodes(),
            None,
            "{index}"
        );
    }
    let monthly = |days: u64| {
        let scene = Scene::new(6, 10, 10).with(|scene| {
            scene.status.history[10 * 24].peak_load_millicores = Some(400);
            scene.policy.scale_in_after = days * DAY;
        });
        scene.nodes()
    };
    assert_eq!([7, 25].map(monthly), [Some(3), None]);
}

#[test]
fn volumes_grow_before_a_scale_in_that_needs_them() {
    let decision = Scene::new(6, 40, 10)
        .with(|scene| scene.max_size = 1_000 * GIB)
        .decide();
    assert_eq!(decision.growths, [None]);
    assert_eq!(
        decision.resize.unwrap().growths[0].as_ref().unwrap().size,
        150 * GIB
    );
}

#[test]
fn lowered_maximum_removes_nodes_only_if_the_data_fits() {
    let nodes = |disk_percent| {
        Scene::new(9, disk_percent, 55)
            .with(|scene| scene.policy.max_nodes = 7)
            .nodes()
    };
    assert_eq!([50, 65].map(nodes), [Some(6), None]);
}

#[test]
fn volumes_keep_the_space_to_split_the_largest_shard() {
    assert_eq!(Scene::new(3, 60, 10).sharded(16).growth(), None);
    let (size, hours) = Scene::new(3, 60, 10).sharded(1).growth().unwrap();
    assert!((60 + 75..200).contains(&size) && hours == 0, "{size}");
}

#[test]
fn growing_shard_is_split_before_the_largest_volume_lacks_the_space() {
    let must_split = |percent, shards, gib| {
        let scene = Scene::new(3, percent, 10).sharded(shards).growing(gib, 6 * DAY);
        !scene.decide().urgent_splits.is_empty()
    };
    assert!(must_split(25, 1, 100));
    let repacking = Scene::new(3, 25, 10)
        .sharded(1)
        .growing(100, 6 * DAY)
        .repacked(24);
    assert_eq!(
        Vec::from_iter(repacking.decide().urgent_splits),
        ["shop".parse::<DatabaseName>().unwrap()]
    );
    assert!(!must_split(10, 1, 100), "there is still time");
    assert!(!must_split(25, 16, 100), "small shards can wait");
    assert!(!must_split(42, 1, 0), "the disk does not fill");
}

#[test]
fn shard_that_cannot_be_split_adds_no_nodes_and_is_named() {
    assert_eq!(Scene::new(3, 80, 10).sharded(16).nodes(), Some(6));
    let decision = Scene::new(3, 80, 10).sharded(1).decide();
    assert_eq!(decision.resize, None);
    let limit = decision.limit.unwrap();
    assert!(
        limit.ends_with("database shop needs 100.0 GiB of free space to be split, so raise storage.maxSize"),
        "{limit}"
    );
}

#[test]
fn running_repack_causes_no_expansion() {
    assert_eq!(Scene::new(3, 34, 10).sharded(1).repacked(30).growth(), None);
}
