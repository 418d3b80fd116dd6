//! What the nodes run, and since when. Pure.
//!
//! An upgrade of the operator must not restart databases. So the operator records what it lets the nodes run
//! together with what their owner asked for. As long as the owner asks for the same, it goes on with what is
//! recorded, also where it has to make again what was deleted; a newer operator that would build it
//! differently holds that back until the owner asks for something else, or a maintenance window opens for it.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use pliant_crds::OperationKind;
use serde::{Deserialize, Serialize};

use super::fingerprint::fingerprint;
use super::schedule::{Operation, Permit, Schedule};
use super::validate::Group;

/// How long the restart of one node is expected to take, with what it has to catch up on.
const RESTART: SignedDuration = SignedDuration::from_mins(2);

/// What the nodes run: their configuration, and the template of their pods, which names it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Release {
    /// The text of the configuration file.
    pub config: String,
    /// The pods.
    pub template: PodTemplateSpec,
}

/// What the nodes run, and what was asked for when it was built.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// [`Group::request`] at that time.
    pub request: String,
    /// What the nodes run.
    pub release: Release,
    /// How many releases they ran before: a decision about an upgrade is for that one alone, also when the same is asked for
    /// again later.
    #[serde(default)]
    pub upgrades: u64,
}

/// Why the nodes do not run what would be built for them now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Held {
    /// They do.
    No,
    /// They do from now on, which was work that can wait; here is its name.
    Begun(String),
    /// Only the operator has changed, and nobody has asked for a change.
    UntilAsked,
    /// It waits for a maintenance window, or for what its owner has decided.
    Until(Operation, Permit),
}

/// Which release the nodes of a group are to run: what was `built` now, or what is `recorded`. Nodes that are `broken`
/// take what their owner asks for at once: it may be the cure.
pub fn choose(
    group: &Group,
    recorded: Option<Record>,
    built: Release,
    schedule: &Schedule,
    broken: bool,
    now: Timestamp,
) -> (Record, Held) {
    let before = recorded.as_ref().map_or(0, |recorded| recorded.upgrades);
    let take = |release, upgrades| Record {
        request: group.request.clone(),
        release,
        upgrades,
    };
    let is_other = |recorded: &Record| fingerprint(&recorded.release) != fingerprint(&built);
    let Some(recorded) = recorded.filter(is_other) else {
        return (take(built, before), Held::No);
    };
    let next = take(built, before + 1);
    let is_asked = ![&group.request, &group.resized].contains(&&recorded.request);
    if !is_asked && !schedule.is_gated(OperationKind::Upgrade) {
        return (recorded, Held::UntilAsked);
    }
    let reason = match is_asked {
        true => format!("the nodes of {} are to run what the spec says now", group.set),
        false => format!(
            "this version of the operator runs the nodes of {} differently",
            group.set
        ),
    };
    let operation = upgrade(&group.set, &next, reason, group.nodes);
    let permit = match schedule.permit(&operation, now) {
        // No window can hold the whole: it goes on in one after the other.
        Permit::Never => schedule.permit(&next_restart(&operation), now),
        permit => permit,
    };
    match permit {
        Permit::Now | Permit::At(_) | Permit::Never if is_asked && broken => (next, Held::No),
        Permit::Now => (next, Held::Begun(operation.name)),
        permit => (recorded, Held::Until(operation, permit)),
    }
}

/// What is left of the upgrade to what is `recorded`, when so many nodes of a StatefulSet have yet to restart, and whether
/// the next one may.
pub fn rest(
    set: &str,
    recorded: &Record,
    nodes: i32,
    schedule: &Schedule,
    now: Timestamp,
) -> (Operation, Permit) {
    let reason = format!("the upgrade of the nodes of {set} has begun, and some have yet to restart");
    let rest = upgrade(set, recorded, reason, nodes);
    let permit = schedule.permit(&next_restart(&rest), now);
    (rest, permit)
}

/// As much of an upgrade as a window has to hold: one node restarts at a time.
fn next_restart(upgrade: &Operation) -> Operation {
    Operation {
        expected: RESTART,
        ..upgrade.clone()
    }
}

/// Whether work of this name is an upgrade of the nodes of a StatefulSet. What follows its name begins with a number, and the
/// name of a group with a letter.
pub fn is_upgrade_of(set: &str, operation: &str) -> bool {
    let rest = operation.strip_prefix(&upgrade_prefix(set));
    rest.is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
}

fn upgrade_prefix(set: &str) -> String {
    format!("upgrade-{set}-")
}

/// The upgrade of so many nodes of a StatefulSet to what is recorded, or would be. Its name stays until they all run that: what
/// its owner decides is about the whole.
fn upgrade(set: &str, record: &Record, reason: String, nodes: i32) -> Operation {
    let mark = fingerprint(&record.release);
    Operation {
        name: format!(
            "{}{}-{}",
            upgrade_prefix(set),
            record.upgrades,
            mark.get(..8).unwrap_or(&mark)
        ),
        work: OperationKind::Upgrade,
        reason,
        expected: RESTART * nodes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{build, samples};
    use pliant_crds::PliantCluster;
    use serde_json::json;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn recorded(group: &Group, release: &Release) -> Option<Record> {
        let record = Record {
            request: group.request.clone(),
            release: release.clone(),
            upgrades: 0,
        };
        // As it comes back from the API server.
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
    fn the_same_operator_and_request_hold_nothing_back() {
        let (group, release) = built("example.test/node:1");
        let schedule = Schedule::default();
        let before = recorded(&group, &release);
        let (chosen, held) = choose(&group, before.clone(), release.clone(), &schedule, false, NOW);
        assert_eq!((Some(chosen), held), (before, Held::No));
        let new = choose(&group, None, release, &schedule, false, NOW);
        assert_eq!(new.1, Held::No, "a new cluster");
    }

    #[test]
    fn another_operator_waits_for_another_request() {
        let (mut group, old) = built("example.test/node:1");
        let (_, newer) = built("example.test/newer:2");
        let (before, schedule) = (recorded(&group, &old), Schedule::default());
        let (chosen, held) = choose(&group, before.clone(), newer.clone(), &schedule, false, NOW);
        assert_eq!((Some(chosen), held), (before.clone(), Held::UntilAsked));

        group.request = "something else".into();
        let (chosen, held) = choose(&group, before, newer.clone(), &schedule, false, NOW);
        assert_eq!(chosen.release, newer);
        assert!(matches!(held, Held::Begun(_)), "{held:?}");
    }

    #[test]
    fn upgrades_wait_for_a_window_where_they_are_to_and_cures_do_not() {
        // Open on Saturdays; the epoch was a Thursday.
        let maintenance = json!({
            "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}],
            "apply": {"upgrade": "InWindow"}
        });
        let maintenance = serde_json::from_value(maintenance).expect("maintenance");
        let schedule = Schedule::read(Some(&maintenance)).expect("right");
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
        assert!(matches!(in_window.1, Held::Begun(_)), "{in_window:?}");

        group.request = "something else".into();
        let asked = choose(&group, before.clone(), newer.clone(), &schedule, false, NOW);
        let Held::Until(operation, _) = asked.1 else {
            panic!("{asked:?}");
        };
        let decisions = json!({"decisions": [{"operation": operation.name, "cancelled": true}]});
        let cancelled = serde_json::from_value(decisions).expect("maintenance");
        let cancelled = Schedule::read(Some(&cancelled)).expect("right");
        let asked = choose(&group, before.clone(), newer.clone(), &cancelled, false, opens);
        assert!(
            matches!(asked.1, Held::Until(_, Permit::Cancelled)),
            "also where no window is needed: {asked:?}"
        );
        let broken = choose(&group, before.clone(), newer.clone(), &cancelled, true, opens).1;
        assert!(matches!(broken, Held::Until(..)), "no cure: {broken:?}");
        assert_eq!(
            choose(&group, before, newer, &schedule, true, NOW).1,
            Held::No,
            "a cure"
        );
    }

    #[test]
    fn an_upgrade_that_no_window_can_hold_goes_on_in_several() {
        let schedule = |duration: &str| {
            let maintenance = json!({
                "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": duration}], "apply": {"upgrade": "InWindow"}
            });
            let maintenance = serde_json::from_value(maintenance).expect("maintenance");
            Schedule::read(Some(&maintenance)).expect("right")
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
        assert!(matches!(held("3m", opens), Held::Begun(_)));
        assert!(
            matches!(held("1m", opens), Held::Until(_, Permit::Never)),
            "not even one node"
        );
    }

    #[test]
    fn an_upgrade_that_has_begun_goes_on_in_the_next_window_or_when_it_was_approved() {
        let (group, old) = built("example.test/node:1");
        let (_, newer) = built("example.test/newer:2");
        let schedule = |decisions: &[&str]| {
            let decisions: Vec<_> = decisions.iter().map(|name| json!({"operation": name})).collect();
            let maintenance = json!({
                "windows": [{"name": "nights", "start": "0 2 * * SAT", "duration": "3h"}],
                "apply": {"upgrade": "InWindow"}, "decisions": decisions,
            });
            let maintenance = serde_json::from_value(maintenance).expect("maintenance");
            Schedule::read(Some(&maintenance)).expect("right")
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
        let Held::Begun(name) = held else {
            panic!("{held:?}");
        };
        let permit = |schedule: &Schedule, now| rest("shop", &record, 2, schedule, now).1;
        assert_eq!(permit(&schedule(&[]), at("1970-01-03T04:50:00Z")), Permit::Now);
        let next = Permit::At(at("1970-01-10T02:00:00Z"));
        assert_eq!(permit(&schedule(&[]), at("1970-01-03T04:59:00Z")), next);
        let monday = at("1970-01-05T00:00:00Z");
        assert_eq!(permit(&schedule(&[&name]), monday), Permit::Now);

        // Back, and the same again: what was approved was the first.
        let (back, _) = choose(&group, Some(record.clone()), old, &schedule(&[]), false, opens);
        let again = choose(
            &group,
            Some(back),
            record.release,
            &schedule(&[&name]),
            false,
            monday,
        );
        assert!(matches!(again.1, Held::Until(..)), "{:?}", again.1);
    }

    #[test]
    fn only_what_restarts_a_node_makes_another_request() {
        let group = |edit: &dyn Fn(&mut PliantCluster)| {
            let mut cluster = samples::cluster();
            edit(&mut cluster);
            let valid = super::super::validate::validate(&cluster, &samples::settings());
            valid.expect("valid").groups[0].clone()
        };
        let request = |edit: &dyn Fn(&mut PliantCluster)| group(edit).request;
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
        let resized = group(&|cluster| cluster.spec.nodes = Some(3)).resized;
        assert_eq!(resized, before, "more nodes restart none");
        assert_eq!(request(&|cluster| cluster.spec.nodes = Some(5)), three);
        let quorum = |cluster: &mut PliantCluster| {
            cluster.spec.nodes = Some(3);
            cluster.spec.mode = pliant_crds::Mode::Quorum;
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
            "another certificate alone"
        );
    }
}
