//! Whether a database has, or can be created with, the shards and slots of its spec. Pure.

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pliant_crds::{Mode, PliantDatabaseSpec};
use pliantdb_core::SlotCount;
use pliantdb_core::admin::placement::Explanation;
use pliantdb_core::admin::shards::{ReadReplicaCount, ShardLimits};
use pliantdb_core::admin::{self, ClusterStatus};

use super::status::Outcome;
use crate::nodes::Layout;
use crate::runtime::connection::NotReady;

/// The nodes' default number of slots for a database with more than 16 shards.
const MANY_SLOTS: i32 = 64;

/// The layout of a new database. It is empty for the defaults.
pub(super) fn requested(spec: &PliantDatabaseSpec, desired_mode: Mode) -> Layout {
    let shards = spec.shards.filter(|_| desired_mode == Mode::Quorum);
    // A database that starts with one shard gets the slots that it would get in quorum mode.
    let slots = spec
        .slots
        .or((spec.shards > Some(default_slots())).then_some(MANY_SLOTS));
    if shards.is_none_or(|shards| shards == 1) && slots.is_none_or(|slots| slots == default_slots()) {
        Layout::default()
    } else {
        Layout { shards, slots }
    }
}

/// The minimum number of shards to set, if the database has another than the spec.
fn changed_minimum(spec: &PliantDatabaseSpec, existing: &Explanation) -> Option<u16> {
    let desired = u16::try_from(spec.shards?).ok()?;
    (desired != existing.minimum_shards.unwrap_or(1)).then_some(desired)
}

/// The limits to change, given the database's current ones. A minimum that the spec leaves open yields to the maximum.
pub(super) fn changed_limits(
    spec: &PliantDatabaseSpec,
    existing: &Explanation,
    current: ShardLimits,
) -> Option<ShardLimits> {
    let desired = spec.max_shards.and_then(|count| u16::try_from(count).ok());
    let limits = ShardLimits {
        minimum: changed_minimum(spec, existing).or(desired.filter(|_| desired < existing.minimum_shards)),
        max_shards: (desired != current.max_shards.flatten()).then_some(desired),
        read_replicas: Some(read_replicas(spec))
            .filter(|desired| *desired != current.read_replicas.unwrap_or_default()),
    };
    (limits != ShardLimits::default()).then_some(limits)
}

fn read_replicas(spec: &PliantDatabaseSpec) -> ReadReplicaCount {
    match spec.read_replicas {
        Some(IntOrString::Int(count)) => u16::try_from(count).ok().into(),
        _ => ReadReplicaCount::Auto,
    }
}

fn default_slots() -> i32 {
    SlotCount::default().get().into()
}

/// The shard count of an existing database.
pub(super) fn shard_count(existing: &Explanation) -> i32 {
    existing.shards.map_or(1, i32::from)
}

/// The outcome if the spec cannot be applied to an existing database.
pub(super) fn mismatch(spec: &PliantDatabaseSpec, existing: &Explanation) -> Option<Outcome> {
    let (name, shards) = (&existing.database, shard_count(existing));
    let slots = existing.slots.map_or_else(default_slots, i32::from);
    let desired = spec.slots.filter(|desired| *desired != slots)?;
    let message = format!(
        "spec.slots is {desired}, but the database {name} has {slots}, which is fixed at creation; recreate this resource \
         without spec.slots"
    );
    Some(Outcome::LayoutMismatch { shards, message })
}

/// The outcome if the database cannot be created now. `desired_mode` is the mode in the cluster's spec.
pub(super) fn creation_obstacle(
    spec: &PliantDatabaseSpec,
    desired_mode: Mode,
    status: &ClusterStatus,
) -> Option<Outcome> {
    requested(spec, desired_mode)
        .shards
        .filter(|shards| *shards > 1)?;
    await_quorum(&spec.cluster, status).map(Outcome::from)
}

/// The obstacle until a cluster is in quorum mode. A new one bootstraps in one-leader mode.
pub(super) fn await_quorum(cluster: &str, status: &ClusterStatus) -> Option<NotReady> {
    (status.mode != admin::Mode::Quorum || status.switch.is_some()).then(|| {
        let message = format!(
            "waiting for the PliantCluster {cluster} to reach Quorum mode; see its ModeReached condition"
        );
        ("WaitingForQuorum", message)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::controllers::cluster::plan::samples;
    use crate::runtime::intervals;

    fn spec(mut fields: Value) -> PliantDatabaseSpec {
        fields["cluster"] = json!("shop");
        serde_json::from_value(fields).expect("a spec")
    }

    fn reason(spec: &PliantDatabaseSpec, mode: Mode, status: &ClusterStatus) -> Option<&'static str> {
        let outcome = creation_obstacle(spec, mode, status)?;
        assert_eq!(outcome.requeue(), intervals::RESOURCE_REQUEUE_PENDING);
        match outcome {
            Outcome::NotReady(reason, _) => Some(reason),
            _ => Some("unexpected"),
        }
    }

    #[test]
    fn sharded_database_waits_until_a_new_cluster_reaches_quorum_mode() {
        let sharded = spec(json!({"shards": 4}));
        let mut status = samples::status("shop-0", &["shop-0", "shop-1", "shop-2"]);
        assert_eq!(reason(&sharded, Mode::OneLeader, &status), None);
        assert_eq!(
            reason(&spec(json!({"slots": 32})), Mode::OneLeader, &status),
            None
        );
        assert_eq!(reason(&sharded, Mode::Quorum, &status), Some("WaitingForQuorum"));
        let switch = json!({"id": 1, "to": "OneLeader", "leader": "shop-0", "phase": "Aborting"});
        (status.mode, status.switch) = (
            admin::Mode::Quorum,
            serde_json::from_value(switch).expect("a switch"),
        );
        assert_eq!(reason(&sharded, Mode::Quorum, &status), Some("WaitingForQuorum"));
        status.switch = None;
        assert_eq!(reason(&sharded, Mode::Quorum, &status), None);
        assert_eq!(reason(&sharded, Mode::OneLeader, &status), None);
    }

    #[test]
    fn one_leader_mode_creates_one_shard_with_enough_slots_for_the_minimum() {
        let layout = |shards: i32| requested(&spec(json!({"shards": shards})), Mode::OneLeader);
        assert_eq!(layout(16), Layout::default());
        assert_eq!((layout(17).shards, layout(17).slots), (None, Some(64)));
    }

    #[test]
    fn explicit_defaults_request_the_default_layout() {
        let default = spec(json!({"shards": 1, "slots": 16}));
        assert_eq!(requested(&default, Mode::Quorum), Layout::default());
    }

    #[test]
    fn existing_database_must_match_the_slots_and_follows_the_minimum() {
        let existing = json!({"database": "orders", "placement": {}, "replicationFactor": 3, "satisfied": true, "nodes": []});
        let mut existing: Explanation = serde_json::from_value(existing).expect("an explanation");
        let reported = |fields, existing: &Explanation| match mismatch(&spec(fields), existing) {
            Some(Outcome::LayoutMismatch { shards, .. }) => Some(shards),
            _ => None,
        };
        assert_eq!(reported(json!({"shards": 1, "slots": 16}), &existing), None);
        assert_eq!(changed_minimum(&spec(json!({"shards": 1})), &existing), None);
        existing.minimum_shards = Some(4);
        let minimums = [json!({}), json!({"shards": 4}), json!({"shards": 2})];
        assert_eq!(
            minimums.map(|fields| changed_minimum(&spec(fields), &existing)),
            [None, None, Some(2)]
        );
        (existing.shards, existing.slots) = (Some(4), Some(32));
        assert_eq!(reported(json!({}), &existing), None);
        assert_eq!(reported(json!({"shards": 4}), &existing), None);
        assert_eq!(reported(json!({"shards": 1}), &existing), None);
        assert_eq!(reported(json!({"shards": 4, "slots": 16}), &existing), Some(4));
    }

    #[test]
    fn read_replicas_follow_the_spec_and_return_to_auto_without_it() {
        use ReadReplicaCount::{Auto, Fixed};
        let existing = json!({"database": "orders", "placement": {}, "replicationFactor": 3, "satisfied": true, "nodes": []});
        let existing: Explanation = serde_json::from_value(existing).expect("an explanation");
        let change = |fields, read_replicas| {
            let current = ShardLimits {
                read_replicas,
                ..ShardLimits::default()
            };
            changed_limits(&spec(fields), &existing, current).map(|limits| limits.read_replicas)
        };
        assert_eq!(
            change(json!({"readReplicas": 0}), Some(Auto)),
            Some(Some(Fixed(0)))
        );
        assert_eq!(change(json!({"readReplicas": 2}), Some(Fixed(2))), None);
        assert_eq!(
            change(json!({"readReplicas": "Auto"}), Some(Fixed(2))),
            Some(Some(Auto))
        );
        assert_eq!(change(json!({}), Some(Fixed(2))), Some(Some(Auto)));
        assert_eq!(change(json!({}), None), None);
    }
}
