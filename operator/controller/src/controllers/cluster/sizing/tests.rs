//! Sizing over several reconciliations, against a model of the StatefulSet and its nodes.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use pliant_crds::OperationKind;
use pliantdb_core::admin::NodeState;
use pliantdb_core::admin::capacity::{Disk, Growth, NodeCapacity, Projection, Sample};
use serde_json::{Value, json};

use super::*;
use crate::controllers::cluster::observe::fetch::NodeSet;
use crate::controllers::cluster::plan::samples::{quorum, reports};
use crate::nodes::NodeReport;
use crate::runtime::names;

const GIB: u64 = 1 << 30;

/// The cluster `shop` in three zones. Its window opens on Saturday, 19 December 2026, at 02:00.
struct World {
    cluster: PliantCluster,
    members: usize,
    /// The pods beyond the members, and whether they answer.
    new_pods: Vec<bool>,
    is_draining: bool,
    /// What every PVC requests and has, in GiB.
    pvc: (u64, u64),
    disk_percent: u64,
    cpu_percent: u32,
    gib_per_day: u64,
    /// As last written.
    record: Option<SizeRecord>,
    observed: Observed,
}

fn at(time: &str) -> Timestamp {
    format!("2026-12-{time}:00Z").parse().expect("a time")
}

impl World {
    fn new(members: usize, disk_percent: u64, cpu_percent: u32) -> Self {
        let mut world = Self {
            cluster: crate::samples::cluster(),
            members,
            new_pods: Vec::new(),
            is_draining: false,
            pvc: (100, 100),
            disk_percent,
            cpu_percent,
            gib_per_day: 0,
            record: None,
            observed: Observed::default(),
        };
        world.change(&json!({
            "nodes": 3, "storage": {"size": "100Gi"}, "autoscaling": {"maxNodes": 9},
            "maintenance": {"windows": [{"name": "weekly", "start": "0 2 * * SAT", "duration": "3h"}]},
        }));
        world
    }

    fn change(&mut self, patch: &Value) {
        let mut spec = json!(self.cluster.spec);
        crate::samples::api::merge(&mut spec, patch.clone());
        self.cluster.spec = serde_json::from_value(spec).expect("a spec");
    }

    fn decide(&mut self, operation: &PendingOperation, fields: Value) {
        let mut decision = fields;
        decision["operation"] = json!(operation.name);
        self.change(&json!({"maintenance": {"decisions": [decision]}}));
    }

    fn observe(&self) -> Observed {
        let names =
            Vec::from_iter((0..self.members + self.new_pods.len()).map(|ordinal| format!("shop-{ordinal}")));
        let mut status = quorum(&Vec::from_iter(names[..self.members].iter().map(String::as_str)));
        for (ordinal, node) in status.nodes.iter_mut().enumerate() {
            node.attributes.insert("zone".into(), format!("z{}", ordinal % 3));
        }
        if self.is_draining {
            status.nodes[self.members - 1].state = NodeState::Draining;
        }
        let mut nodes = reports(&status);
        let answering = names[self.members..]
            .iter()
            .zip(&self.new_pods)
            .filter(|(_, answers)| **answers);
        nodes.extend(
            answering.map(|(name, _)| (name.clone(), NodeReport::Uninitialized { has_databases: false })),
        );
        let pvc = |(ordinal, name): (usize, &String)| -> PersistentVolumeClaim {
            let annotations = (ordinal < self.members).then(|| json!({names::MEMBER_ANNOTATION: "true"}));
            let pvc = json!({
                "metadata": {"name": names::pvc(name), "annotations": annotations, "creationTimestamp": at("31T00:00")},
                "spec": {"resources": {"requests": {"storage": format!("{}Gi", self.pvc.0)}}},
                "status": {"phase": "Bound", "capacity": {"storage": format!("{}Gi", self.pvc.1)}},
            });
            serde_json::from_value(pvc).expect("a PVC")
        };
        let pod = |name: &String| -> Pod {
            serde_json::from_value(json!({"metadata": {"name": name}})).expect("a Pod")
        };
        let annotations = self
            .record
            .as_ref()
            .map(|record| json!({SIZE_ANNOTATION: json!(record).to_string()}));
        let set = NodeSet {
            stateful_set: serde_json::from_value(json!({"metadata": {"annotations": annotations}}))
                .expect("a StatefulSet"),
            pods: names.iter().map(pod).collect(),
            pvcs: names.iter().enumerate().map(pvc).collect(),
            ..NodeSet::default()
        };
        Observed {
            sets: [("shop".into(), set)].into(),
            nodes,
            ..Observed::default()
        }
    }

    fn capacity(&self) -> CapacityStatus {
        let (nodes, size) = (self.members as u32, self.pvc.1 * GIB);
        let disk = Disk {
            size_bytes: size,
            usable_bytes: size,
            used_bytes: self.disk_percent * GIB,
        };
        let data_bytes = disk.used_bytes * u64::from(nodes / 3);
        let node = |ordinal| NodeCapacity {
            name: format!("shop-{ordinal}"),
            disk: Some(disk),
            cpu_percent: Some(1),
            largest_shard: None,
        };
        let sample = |hour: u64| Sample {
            unix_seconds: hour * 3_600,
            nodes,
            data_bytes,
            peak_data_bytes: data_bytes,
            peak_load_millicores: Some(1),
            ..Sample::default()
        };
        let projection = |count: u32| Projection {
            nodes: count,
            cpu_percent: self.cpu_percent * nodes / count,
            disk_bytes: data_bytes / u64::from(count / 3),
        };
        CapacityStatus {
            nodes: (0..nodes).map(node).collect(),
            history: (0..300).map(sample).collect(),
            forecast: vec![Growth {
                seconds: 30 * 86_400,
                bytes: 30 * self.gib_per_day * GIB,
            }],
            projections: (3..=3 * nodes).map(projection).collect(),
            joins: 6,
            ..CapacityStatus::default()
        }
    }

    fn reconcile_with(&mut self, time: &str, status: Option<&CapacityStatus>) -> Sizing {
        self.observed = self.observe();
        let sizing = reconcile(&self.cluster, &mut self.observed, status, at(time));
        self.record.clone_from(&self.observed.sets["shop"].size_record);
        sizing
    }

    fn reconcile(&mut self, time: &str) -> Sizing {
        self.reconcile_with(time, Some(&self.capacity()))
    }

    /// The desired members and pods.
    fn size(&self) -> (i32, i32) {
        (
            self.observed.desired_nodes(&self.cluster),
            self.record.as_ref().expect("a record").pods(),
        )
    }

    fn volume_size(&self) -> &str {
        &self.observed.sets["shop"].volume_size.as_ref().expect("a size").0
    }
}

fn next_time(sizing: &Sizing) -> Option<Timestamp> {
    Some(sizing.summary.as_ref()?.next.as_ref()?.at.as_ref()?.0)
}

#[test]
fn nodes_are_announced_added_before_the_window_and_join_together() {
    let mut world = World::new(3, 10, 90);
    let announced = world.reconcile("16T12:00");
    assert_eq!(
        (announced.pending[0].kind, next_time(&announced)),
        (OperationKind::AddNodes, Some(at("19T01:45")))
    );
    assert_eq!(world.size(), (3, 3));
    assert_eq!(world.reconcile("19T01:45").started, ["add-nodes-3-6"]);
    world.new_pods = vec![true, false, true];
    world.reconcile("19T01:50");
    assert_eq!(
        (
            world.size(),
            world.observed.pods().count(),
            world.observed.nodes.len()
        ),
        ((3, 6), 3, 3)
    );
    world.new_pods = vec![true; 3];
    world.reconcile("19T01:51");
    assert_eq!((world.size(), world.observed.pods().count()), ((6, 6), 6));
}

#[test]
fn pod_that_does_not_start_is_given_up_and_tried_again_later() {
    let mut world = World::new(3, 10, 90);
    world.reconcile("19T02:00");
    world.new_pods = vec![true, false, true];
    let abandoned = world.reconcile("19T02:15");
    assert_eq!(
        (world.size(), next_time(&abandoned)),
        ((3, 3), Some(at("19T03:15")))
    );
    let limit = abandoned
        .summary
        .and_then(|summary| summary.limit)
        .expect("a limit");
    assert!(
        limit.contains("shop-4 did not start within 15 minutes"),
        "{limit}"
    );
    let unused = world.reconcile("19T02:16").unused_pvcs;
    assert_eq!(
        Vec::from_iter(unused.iter().map(|(name, _)| name)),
        ["data-shop-3", "data-shop-4", "data-shop-5"]
    );
    world.new_pods.clear();
    world.reconcile("19T03:15");
    assert_eq!(world.size(), (3, 6));
}

#[test]
fn decisions_approve_defer_and_cancel() {
    let mut world = World::new(3, 10, 90);
    let operation = world.reconcile("16T12:00").pending.remove(0);
    world.decide(&operation, json!({"notBefore": at("20T00:00")}));
    assert_eq!(next_time(&world.reconcile("19T02:00")), Some(at("26T01:45")));
    world.decide(&operation, json!({"cancelled": true}));
    assert!(world.reconcile("26T02:00").pending[0].cancelled);
    world.decide(&operation, json!({}));
    world.reconcile("27T12:00");
    assert_eq!(world.size(), (3, 6));
    world.decide(&operation, json!({"cancelled": true}));
    world.reconcile("27T12:01");
    assert_eq!(world.size(), (3, 3));
}

#[test]
fn filling_disk_gets_nodes_at_once_except_in_an_exclusion_or_under_manual_approval() {
    let outcome = |patch: Value| {
        let mut world = World::new(3, 80, 10);
        world.gib_per_day = 20;
        world.change(&patch);
        let sizing = world.reconcile("16T12:00");
        let filling = sizing.filling.expect("a filling disk");
        assert_eq!(filling.full_at, at("17T12:00"));
        (world.size().1, filling.is_handled)
    };
    assert_eq!(outcome(json!({})).0, 9);
    assert_eq!(outcome(json!({"rebalance": {"approval": "Manual"}})), (3, false));
    let exclusion = json!({"from": at("16T00:00"), "to": at("18T00:00")});
    assert_eq!(
        outcome(json!({"maintenance": {"exclusions": [exclusion]}})),
        (3, false)
    );
}

#[test]
fn nodes_leave_one_at_a_time_and_only_in_a_window() {
    let mut world = World::new(6, 10, 10);
    assert_eq!(next_time(&world.reconcile("16T12:00")), Some(at("19T02:00")));
    assert_eq!(world.size(), (6, 6));
    world.reconcile("19T02:00");
    world.is_draining = true;
    world.reconcile("19T05:30");
    assert_eq!(world.size(), (5, 5));
    (world.members, world.is_draining) = (5, false);
    assert_eq!(next_time(&world.reconcile("19T05:31")), Some(at("26T02:00")));
    assert_eq!(world.size(), (5, 5));
}

#[test]
fn removal_is_undone_if_its_drain_is_refused_or_the_node_is_needed() {
    for (is_draining, cpu_percent) in [(false, 10), (true, 90)] {
        let mut world = World::new(6, 10, 10);
        world.reconcile("19T02:00");
        (world.is_draining, world.cpu_percent) = (is_draining, cpu_percent);
        let sizing = world.reconcile("19T02:20");
        assert_eq!(sizing.events[0].0, "ScalingAbandoned");
        assert_eq!(world.size().0, 6);
    }
}

#[test]
fn lost_record_and_missing_measurements_shrink_nothing() {
    let mut world = World::new(6, 10, 10);
    world.pvc = (150, 150);
    world.change(&json!({"storage": {"maxSize": "500Gi"}}));
    world.reconcile_with("19T02:00", None);
    assert_eq!((world.size(), world.volume_size()), ((6, 6), "150Gi"));
    world.observed = world.observe();
    world.observed.nodes.clear();
    world.observed.sets.get_mut("shop").expect("a set").stateful_set = None;
    reconcile(&world.cluster, &mut world.observed, None, at("19T02:00"));
    assert_eq!(world.observed.desired_nodes(&world.cluster), 6);
}

#[test]
fn volumes_grow_without_a_window_and_nodes_replace_a_failed_expansion() {
    for (request, time, cause) in [(100, "16T12:01", "was refused"), (150, "16T12:11", "is stuck")] {
        let mut world = World::new(3, 75, 10);
        world.change(&json!({"storage": {"maxSize": "500Gi"}}));
        let sizing = world.reconcile("16T12:00");
        assert_eq!(
            (sizing.started, sizing.pending),
            (vec!["grow-shop-100gi".into()], vec![])
        );
        assert_eq!(world.volume_size(), "150Gi");
        world.pvc.0 = request;
        let sizing = world.reconcile(time);
        assert_eq!(sizing.pending[0].kind, OperationKind::AddNodes);
        assert!(
            sizing
                .summary
                .and_then(|summary| summary.limit)
                .expect("a limit")
                .contains(cause)
        );
    }
}

#[test]
fn without_limits_it_only_recommends() {
    let mut world = World::new(3, 75, 90);
    world.change(&json!({"autoscaling": null}));
    let sizing = world.reconcile("19T02:00");
    assert_eq!((&world.record, sizing.pending), (&None, vec![]));
    let advice = sizing.summary.expect("a summary").recommendations.join("\n");
    assert!(
        advice.contains("from 100.0 GiB to 150.0 GiB") && advice.contains("from 3 to 6 nodes"),
        "{advice}"
    );
}

#[test]
fn node_groups_keep_their_proportions() {
    let mut world = World::new(3, 10, 10);
    world.change(&json!({"nodes": 6, "nodeGroups": [{"name": "a", "nodes": 2}, {"name": "b", "nodes": 1}]}));
    let size = Size::read(&world.cluster, &Observed::default());
    assert_eq!([6, 9].map(|total| size.spread(total)), [[4, 2], [6, 3]]);
    assert_eq!(size.removals(true), [""; 0]);
}

#[test]
fn old_report_after_the_last_expansion_adds_no_nodes() {
    let mut world = World::new(3, 75, 10);
    world.change(&json!({"storage": {"maxSize": "130Gi"}}));
    let old = world.capacity();
    world.reconcile("19T02:00");
    world.pvc = (130, 130);
    world.reconcile_with("19T02:01", Some(&old));
    assert_eq!(world.size(), (3, 3));
}

#[test]
fn expansion_that_the_spec_asks_for_is_not_taken_for_a_failed_one() {
    let mut world = World::new(3, 75, 10);
    world.change(&json!({"storage": {"maxSize": "500Gi"}}));
    world.reconcile("16T12:00");
    world.pvc = (150, 150);
    world.reconcile("16T12:01");
    world.reconcile("16T12:02");
    world.change(&json!({"storage": {"size": "300Gi"}}));
    for (time, request) in [("17T12:00", 150), ("17T12:01", 300)] {
        world.pvc.0 = request;
        assert_eq!(world.reconcile(time).summary.expect("a summary").limit, None);
    }
}

#[test]
fn cancelled_removal_holds_when_its_target_changes_and_a_failed_one_needs_a_new_approval() {
    let mut world = World::new(9, 10, 10);
    let operation = world.reconcile("16T12:00").pending.remove(0);
    world.decide(&operation, json!({"cancelled": true}));
    world.cpu_percent = 20;
    let other = world.reconcile("19T02:00").pending.remove(0);
    assert!(other.name != operation.name && other.cancelled, "{other:?}");
    world.decide(&other, json!({}));
    world.reconcile("20T12:00");
    assert_eq!(world.size(), (8, 8));
    world.reconcile("20T12:20");
    assert_eq!(next_time(&world.reconcile("21T12:00")), Some(at("26T02:00")));
}

#[test]
fn volumes_grow_for_a_removal_only_once_it_is_due() {
    let mut world = World::new(6, 40, 10);
    world.change(&json!({"storage": {"maxSize": "500Gi"}}));
    assert_eq!(
        world.reconcile("16T12:00").pending[0].kind,
        OperationKind::RemoveNodes
    );
    assert_eq!(world.volume_size(), "100Gi");
    world.reconcile("19T02:00");
    assert_eq!((world.size(), world.volume_size()), ((6, 6), "150Gi"));
}

#[test]
fn disk_is_not_handled_while_paused_or_while_nothing_has_started() {
    for patch in [
        json!({"paused": true, "storage": {"maxSize": "500Gi"}}),
        json!({}),
    ] {
        let mut world = World::new(3, 80, 10);
        world.gib_per_day = 20;
        world.change(&patch);
        let mut status = world.capacity();
        status.projections.clear();
        let filling = world
            .reconcile_with("16T12:00", Some(&status))
            .filling
            .expect("a filling disk");
        assert_eq!((filling.full_at, filling.is_handled), (at("17T12:00"), false));
    }
}

#[test]
fn new_node_groups_inherit_the_size_of_the_nodes_that_they_replace() {
    let mut world = World::new(9, 50, 10);
    world.pvc = (400, 400);
    world.change(&json!({"storage": {"maxSize": "500Gi"}, "nodeGroups": [{"name": "a", "nodes": 2}, {"name": "b", "nodes": 1}]}));
    let size = Size::read(&world.cluster, &world.observe());
    let records = size
        .groups
        .iter()
        .map(|group| (group.record.nodes, group.record.volume_size.0.as_str()));
    assert_eq!(Vec::from_iter(records), [(6, "400Gi"), (3, "400Gi")]);
}

#[test]
fn lower_minimum_drops_only_the_nodes_that_never_joined() {
    for (members, expected) in [(3, 3), (4, 4)] {
        let mut world = World::new(3, 10, 50);
        world.change(&json!({"nodes": 5}));
        world.reconcile("16T12:00");
        assert_eq!(world.size(), (5, 5));
        (world.members, world.new_pods) = (members, vec![false]);
        world.change(&json!({"nodes": 3}));
        world.reconcile("16T12:01");
        assert_eq!(world.size(), (expected, expected));
    }
}

#[test]
fn volume_that_was_expanded_by_hand_does_not_stop_the_others() {
    let mut world = World::new(3, 75, 10);
    world.change(&json!({"storage": {"maxSize": "500Gi"}}));
    let (mut observed, mut status) = (world.observe(), world.capacity());
    let pvc = &mut observed.sets.get_mut("shop").expect("a set").pvcs[1];
    pvc.status = serde_json::from_value(json!({"capacity": {"storage": "400Gi"}})).expect("a status");
    let disk = status.nodes[1].disk.as_mut().expect("a disk");
    (disk.size_bytes, disk.usable_bytes) = (400 * GIB, 400 * GIB);
    let sizing = reconcile(&world.cluster, &mut observed, Some(&status), at("16T12:00"));
    assert_eq!(sizing.started, ["grow-shop-100gi"]);
}

#[test]
fn reached_limits_are_reported() {
    for autoscaling in [json!(null), json!({"maxNodes": 3})] {
        let mut world = World::new(3, 80, 10);
        world.gib_per_day = 20;
        world.change(
            &json!({"storage": {"maxSize": "100Gi"}, "autoscaling": autoscaling, "maintenance": null}),
        );
        let sizing = world.reconcile("16T12:00");
        let filling = sizing.filling.expect("a filling disk");
        assert!(filling.is_at_limit && !filling.is_handled);
        let limit = sizing.summary.and_then(|summary| summary.limit).expect("a limit");
        assert!(limit.contains(".max"), "{limit}");
    }
}

#[test]
fn approval_restarts_a_cancelled_addition_at_once_and_a_missing_pod_is_named() {
    let mut world = World::new(3, 10, 90);
    let operation = world.reconcile("19T02:00").pending.remove(0);
    let message = operation.message.as_ref().expect("a message");
    assert!(
        message.contains("shop-3 to start: it has not been created"),
        "{message}"
    );
    world.decide(&operation, json!({"cancelled": true}));
    world.reconcile("19T02:01");
    world.decide(&operation, json!({}));
    world.reconcile("19T02:02");
    assert_eq!(world.size(), (3, 6));
}

#[test]
fn approval_of_a_removal_lapses_while_it_is_not_due() {
    let mut world = World::new(6, 10, 10);
    let operation = world.reconcile("14T12:00").pending.remove(0);
    world.decide(&operation, json!({}));
    world.cpu_percent = 50;
    world.reconcile("15T12:00");
    world.cpu_percent = 10;
    assert_eq!(next_time(&world.reconcile("17T12:00")), Some(at("19T02:00")));
}
