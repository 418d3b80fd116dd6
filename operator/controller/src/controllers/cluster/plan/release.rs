//! Chooses which release (configuration and pod template) the nodes run. Pure.
//!
//! An operator upgrade must not restart databases. The operator therefore records each release together with a
//! fingerprint of the spec that requested it. While that fingerprint is unchanged it keeps using the recorded release,
//! even to recreate deleted objects. A newer operator holds its own changes back until the spec changes or a
//! maintenance window for upgrades opens.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use pliant_crds::OperationKind;
use serde::{Deserialize, Serialize};

use crate::controllers::cluster::validate::Group;
use crate::maintenance::window_permits::{Operation, Permit, Schedule};
use crate::runtime::fingerprint::fingerprint;

/// The expected time to restart one node, including catching up.
const RESTART_DURATION: SignedDuration = SignedDuration::from_mins(2);

/// The nodes' configuration and the pod template that refers to it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Release {
    /// The contents of the configuration file.
    pub config: String,
    pub template: PodTemplateSpec,
}

/// A release and the spec fingerprint that it was built for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// [`Group::spec_fingerprint`] when the release was built.
    pub request: String,
    pub release: Release,
    /// The number of earlier releases. It is part of the operation's name, so that a decision does not carry over to a
    /// later upgrade to the same release.
    #[serde(default)]
    pub upgrades: u64,
}

/// Whether the newly built release is held back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Held {
    /// Nothing is held back.
    No,
    /// The upgrade starts now, under this operation name.
    Started(String),
    /// Only the operator has changed, so the release is held until the spec changes.
    UntilSpecChanges,
    /// The upgrade waits for a maintenance window or an approval.
    Until(Operation, Permit),
}

/// Chooses between the newly `built` release and the `recorded` one. If the nodes are `broken`, a spec change applies
/// immediately, because it may be the fix.
pub fn choose(
    group: &Group,
    recorded: Option<Record>,
    built: Release,
    schedule: &Schedule,
    broken: bool,
    now: Timestamp,
) -> (Record, Held) {
    let before = recorded.as_ref().map_or(0, |recorded| recorded.upgrades);
    let new_record = |release, upgrades| Record {
        request: group.spec_fingerprint.clone(),
        release,
        upgrades,
    };
    let differs = |recorded: &Record| fingerprint(&recorded.release) != fingerprint(&built);
    let Some(recorded) = recorded.filter(differs) else {
        return (new_record(built, before), Held::No);
    };
    let next = new_record(built, before + 1);
    let is_spec_changed = ![&group.spec_fingerprint, &group.resized_fingerprint].contains(&&recorded.request);
    if !is_spec_changed && !schedule.is_gated(OperationKind::Upgrade) {
        return (recorded, Held::UntilSpecChanges);
    }
    let reason = if is_spec_changed {
        format!("the spec of the nodes of {} has changed", group.set)
    } else {
        format!(
            "this operator version changes the pod template or configuration of {}",
            group.set
        )
    };
    let operation = upgrade(&group.set, &next, reason, group.nodes);
    let permit = match schedule.permit(&operation, now) {
        // No window is long enough for all nodes, so spread the upgrade over several.
        Permit::Never => schedule.permit(&next_restart(&operation), now),
        permit => permit,
    };
    match permit {
        Permit::Now | Permit::At(_) | Permit::Never if is_spec_changed && broken => (next, Held::No),
        Permit::Now => (next, Held::Started(operation.name)),
        permit => (recorded, Held::Until(operation, permit)),
    }
}

/// Chooses the `built` release regardless of windows, and even if the spec is unchanged.
pub fn choose_now(group: &Group, recorded: Option<Record>, built: Release, now: Timestamp) -> (Record, Held) {
    let outdated = recorded.map(|recorded| Record {
        request: String::new(),
        ..recorded
    });
    choose(group, outdated, built, &Schedule::default(), false, now)
}

/// The remainder of a started upgrade with `nodes` restarts to go, and whether the next restart may start.
pub fn remaining_upgrade(
    set: &str,
    recorded: &Record,
    nodes: i32,
    schedule: &Schedule,
    now: Timestamp,
) -> (Operation, Permit) {
    let reason = format!("the upgrade of {set} has started, and some nodes still need to restart");
    let rest = upgrade(set, recorded, reason, nodes);
    let permit = schedule.permit(&next_restart(&rest), now);
    (rest, permit)
}

/// The part of an upgrade that must fit into one window: the restart of one node.
fn next_restart(upgrade: &Operation) -> Operation {
    Operation {
        expected: RESTART_DURATION,
        ..upgrade.clone()
    }
}

/// Whether an operation is an upgrade of the StatefulSet `set`. The prefix is unambiguous, because a digit follows it
/// and group names start with a letter.
pub fn is_upgrade_of(set: &str, operation: &str) -> bool {
    let rest = operation.strip_prefix(&upgrade_prefix(set));
    rest.is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
}

fn upgrade_prefix(set: &str) -> String {
    format!("upgrade-{set}-")
}

/// The operation that upgrades `nodes` nodes to `record`. Its name is stable throughout the rollout, so that a decision
/// covers all of it.
fn upgrade(set: &str, record: &Record, reason: String, nodes: i32) -> Operation {
    let hash = fingerprint(&record.release);
    Operation {
        name: format!(
            "{}{}-{}",
            upgrade_prefix(set),
            record.upgrades,
            hash.get(..8).unwrap_or(&hash)
        ),
        kind: OperationKind::Upgrade,
        reason,
        expected: RESTART_DURATION * nodes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::build;
    use crate::samples;
    use pliant_crds::PliantCluster;
    use serde_json::json;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn recorded(group: &Group, release: &Release) -> Option<Record> {
        let record = Record {
            request: group.spec_fingerprint.clone(),
            release: release.clone(),
            upgrades: 0,
        };
        // Round-trip through JSON, as the ConfigMap does.
        serde_json::from_str(&serde_json::to_string(&record).expect("JSON")).expect("a record")
    }

    fn built(image: &str) -> (Group, Release) {
        let mut cluster = samples::valid_cluster();
        cluster.image = image.into();
        let group = cluster.groups[0].clone();
        let release = build::release(&cluster, &group);
        (group, release)
    }

    #[test]
    fn unchanged_release_is_not_held() {
        let (group, release) = built("example.test/node:1");
        let schedule = Schedule::default();
        let before = recorded(&group, &release);
        let (chosen, held) = choose(&group, before.clone(), release.clone(), &schedule, false, NOW);
        assert_eq!((Some(chosen), held), (before, Held::No));
        let new = choose(&group, None, release, &schedule, false, NOW);
        assert_eq!(new.1, Held::No, "a new cluster");
    }

    #[test]
    fn approved_full_restart_applies_a_held_release() {
        let (group, old) = built("example.test/node:1");
        let (_, newer) = built("example.test/newer:2");
        let (chosen, _) = choose_now(&group, recorded(&group, &old), newer.clone(), NOW);
        assert_eq!((&chosen.release, chosen.upgrades), (&newer, 1));
        assert_eq!(
            choose_now(&group, Some(chosen.clone()), newer, NOW),
            (chosen, Held::No)
        );
    }

    #[test]
    fn operator_upgrade_is_held_until_the_spec_changes() {
        let (mut group, old) = built("example.test/node:1");
        let (_, newer) = built("example.test/newer:2");
        let (before, schedule) = (recorded(&group, &old), Schedule::default());
        let (chosen, held) = choose(&group, before.clone(), newer.clone(), &schedule, false, NOW);
        assert_eq!((Some(chosen), held), (before.clone(), Held::UntilSpecChanges));

        group.spec_fingerprint = "something else".into();
        let (chosen, held) = choose(&group, before, newer.clone(), &schedule, false, NOW);
        assert_eq!(chosen.release, newer);
        assert!(matches!(held, Held::Started(_)), "{held:?}");
    }

    #[test]
    fn upgrade_waits_for_a_window_unless_nodes_are_broken() {
        // Open on Saturdays; the epoch was a Thursday.
        let maintenance = json!({
            "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}],
            "apply": {"upgrade": "InWindow"}
        });
        let maintenance = serde_json::from_value(maintenance).expect("maintenance");
        let schedule = Schedule::read(Some(&maintenance)).expect("valid");
        let (mut group, old) = built("example.test/node:1");
        let (_, newer) = built("example.test/newer:2");
        let before = recorded(&group, &old);
        let opens: Timestamp = "1970-01-03T02:00:00Z".parse().expect("a time");

        let by_operator = choose(&group, before.clone(), newer.clone(), &schedule, false, NOW);
        assert!(
            matches!(&by_operator.1, Held::Until(_, Permit::At(at)) if *at == opens),
            "{by_operator:?}"
        );
        let in_window = choose(&group, before.clone(), newer.clone(), &schedule, false, opens);
        assert!(matches!(in_window.1, Held::Started(_)), "{in_window:?}");

        group.spec_fingerprint = "something else".into();
        let requested = choose(&group, before.clone(), newer.clone(), &schedule, false, NOW);
        let Held::Until(operation, _) = requested.1 else {
            panic!("{requested:?}");
        };
        let decisions = json!({"decisions": [{"operation": operation.name, "cancelled": true}]});
        let cancelled = serde_json::from_value(decisions).expect("maintenance");
        let cancelled = Schedule::read(Some(&cancelled)).expect("valid");
        let requested = choose(&group, before.clone(), newer.clone(), &cancelled, false, opens);
        assert!(
            matches!(requested.1, Held::Until(_, Permit::Cancelled)),
            "cancellation applies even without windows: {requested:?}"
        );
        let broken = choose(&group, before.clone(), newer.clone(), &cancelled, true, opens).1;
        assert!(
            matches!(broken, Held::Until(..)),
            "a cancelled upgrade is held even for broken nodes: {broken:?}"
        );
        assert_eq!(
            choose(&group, before, newer, &schedule, true, NOW).1,
            Held::No,
            "a fix for broken nodes does not wait"
        );
    }

    #[test]
    fn long_upgrade_spans_several_windows() {
        let schedule = |duration: &str| {
            let maintenance = json!({
                "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": duration}], "apply": {"upgrade": "InWindow"}
            });
            let maintenance = serde_json::from_value(maintenance).expect("maintenance");
            Schedule::read(Some(&maintenance)).expect("valid")
        };
        let (mut group, old) = built("example.test/node:1");
        let (_, newer) = built("example.test/newer:2");
        group.nodes = 3;
        let before = recorded(&group, &old);
        let opens: Timestamp = "1970-01-03T02:00:00Z".parse().expect("a time");
        let held = |duration, now| {
            choose(
                &group,
                before.clone(),
                newer.clone(),
                &schedule(duration),
                false,
                now,
            )
            .1
        };
        assert!(matches!(held("3m", NOW), Held::Until(_, Permit::At(at)) if at == opens));
        assert!(matches!(held("3m", opens), Held::Started(_)));
        assert!(
            matches!(held("1m", opens), Held::Until(_, Permit::Never)),
            "too short for even one restart"
        );
    }

    #[test]
    fn started_upgrade_resumes_in_next_window_or_on_approval() {
        let (group, old) = built("example.test/node:1");
        let (_, newer) = built("example.test/newer:2");
        let schedule = |decisions: &[&str]| {
            let decisions: Vec<_> = decisions.iter().map(|name| json!({"operation": name})).collect();
            let maintenance = json!({
                "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}],
                "apply": {"upgrade": "InWindow"}, "decisions": decisions,
            });
            let maintenance = serde_json::from_value(maintenance).expect("maintenance");
            Schedule::read(Some(&maintenance)).expect("valid")
        };
        let at = |text: &str| text.parse::<Timestamp>().expect("a time");
        let opens = at("1970-01-03T02:00:00Z");
        let (record, held) = choose(
            &group,
            recorded(&group, &old),
            newer,
            &schedule(&[]),
            false,
            opens,
        );
        let Held::Started(name) = held else {
            panic!("{held:?}");
        };
        let permit = |schedule: &Schedule, now| remaining_upgrade("shop", &record, 2, schedule, now).1;
        assert_eq!(permit(&schedule(&[]), at("1970-01-03T04:50:00Z")), Permit::Now);
        let next = Permit::At(at("1970-01-10T02:00:00Z"));
        assert_eq!(permit(&schedule(&[]), at("1970-01-03T04:59:00Z")), next);
        let monday = at("1970-01-05T00:00:00Z");
        assert_eq!(permit(&schedule(&[&name]), monday), Permit::Now);

        // Roll back, then repeat the upgrade. The approval covered only the first one.
        let (back, _) = choose(&group, Some(record.clone()), old, &schedule(&[]), false, opens);
        let repeated = choose(
            &group,
            Some(back),
            record.release,
            &schedule(&[&name]),
            false,
            monday,
        );
        assert!(matches!(repeated.1, Held::Until(..)), "{:?}", repeated.1);
    }

    #[test]
    fn fingerprint_covers_only_fields_that_restart_nodes() {
        let group = |edit: &dyn Fn(&mut PliantCluster)| {
            let mut cluster = samples::cluster();
            edit(&mut cluster);
            let valid = crate::controllers::cluster::validate::validate(&cluster, &samples::settings());
            valid.expect("valid").groups[0].clone()
        };
        let request = |edit: &dyn Fn(&mut PliantCluster)| group(edit).spec_fingerprint;
        let before = request(&|_| {});
        assert_eq!(request(&|cluster| cluster.metadata.generation = Some(99)), before);
        assert_eq!(request(&|cluster| cluster.spec.paused = true), before);
        assert_eq!(
            request(&|cluster| cluster.spec.storage.size = pliant_crds::Quantity("9Gi".into())),
            before
        );
        assert_eq!(
            request(&|cluster| cluster.spec.storage.retention = pliant_crds::Retention::Delete),
            before
        );
        assert_ne!(
            request(&|cluster| cluster.spec.version = Some("9".into())),
            before
        );
        assert_ne!(
            request(&|cluster| cluster.spec.resources = Some(Default::default())),
            before
        );
        assert_ne!(
            request(&|cluster| cluster.metadata.uid = Some("u-2".into())),
            before,
            "another cluster"
        );
        let three = request(&|cluster| cluster.spec.nodes = Some(3));
        let resized = group(&|cluster| cluster.spec.nodes = Some(3)).resized_fingerprint;
        assert_eq!(resized, before, "scaling does not restart nodes");
        assert_eq!(request(&|cluster| cluster.spec.nodes = Some(5)), three);
        let quorum = |cluster: &mut PliantCluster| {
            cluster.spec.nodes = Some(3);
            cluster.spec.mode = Some(pliant_crds::Mode::Quorum);
        };
        assert_eq!(request(&quorum), three, "the mode changes without a restart");
        let issued = |names: &[&str]| {
            let tls = serde_json::from_value(json!({"issuer": "SelfManaged", "names": names}));
            let tls: pliant_crds::Tls = tls.expect("tls");
            request(&|cluster| cluster.spec.tls = Some(tls.clone()))
        };
        assert_ne!(issued(&[]), before);
        assert_eq!(
            issued(&["db.example.test"]),
            issued(&[]),
            "names only change the certificate"
        );
    }
}
