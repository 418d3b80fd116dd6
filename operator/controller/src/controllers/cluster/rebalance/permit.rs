//! The period in which a plan may run, from the windows and the user's decisions. Pure.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pliant_crds::{Approval, OperationKind, PliantCluster};
use pliant_maintenance::{Maintenance, Opening};
use pliantdb_core::admin::rebalance::{Move, MoveKind, MoveReason, MoveState, Permit, Phase, Plan};

use super::{is_active, report, restored};
use crate::maintenance::decisions::Decisions;
use crate::maintenance::window_permits::renewal_limit;
use crate::runtime::intervals;

/// How many openings are searched for one that is long enough.
const MAX_OPENINGS: usize = 400;
/// For how long after a period opens the plan is polled for its start.
const START_GRACE: SignedDuration = SignedDuration::from_secs(10);

/// When a plan may run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Scheduling {
    pub(super) grant: Grant,
    /// Set if no window allows the plan, with the fix.
    pub(super) window_too_short: Option<String>,
    /// The number of windows that the unfinished moves need; `None` if windows do not apply or cannot hold them.
    pub(super) windows_needed: Option<usize>,
}

/// What the nodes may do with a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Grant {
    /// Run it in this period.
    Period(Period),
    /// Nothing, for this reason.
    Withheld(String),
    /// Cancel it.
    Cancelled,
}

/// A [`Permit`] with parsed times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) not_before: Option<Timestamp>,
    pub(super) start_cutoff: Option<Timestamp>,
    pub(super) closes: Option<Timestamp>,
}

/// A request to the nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Permit(Permit),
    Revoke,
    Cancel,
}

impl Period {
    fn parse(permit: &Permit) -> Self {
        let time = |text: &Option<String>| text.as_deref()?.parse().ok();
        Self {
            not_before: time(&permit.not_before),
            start_cutoff: time(&permit.start_cutoff),
            closes: time(&permit.closes),
        }
    }

    fn permit(self) -> Permit {
        let text = |time: Option<Timestamp>| time.map(|time| time.to_string());
        Permit {
            not_before: text(self.not_before),
            start_cutoff: text(self.start_cutoff),
            closes: text(self.closes),
        }
    }
}

impl Scheduling {
    pub(super) fn period(&self) -> Option<Period> {
        match self.grant {
            Grant::Period(period) => Some(period),
            Grant::Withheld(_) | Grant::Cancelled => None,
        }
    }

    /// The request that makes the nodes follow this, unless they already do.
    pub(super) fn action(&self, plan: &Plan) -> Option<Action> {
        let is_cancelled = plan.phase == Phase::Cancelled;
        match &self.grant {
            Grant::Period(period) => {
                let is_current = plan.permit.as_ref().map(Period::parse) == Some(*period);
                (is_cancelled || !is_current).then(|| Action::Permit(period.permit()))
            }
            Grant::Withheld(_) => (plan.permit.is_some() && !is_cancelled).then_some(Action::Revoke),
            Grant::Cancelled => (!is_cancelled).then_some(Action::Cancel),
        }
    }

    /// The time until the plan starts, or needs the permit for another window.
    pub(super) fn next_change(&self, now: Timestamp) -> Option<Duration> {
        let period = self.period()?;
        let open_for = period.not_before.map(|opens| now.duration_since(opens));
        if open_for.is_some_and(|open_for| !open_for.is_negative() && open_for < START_GRACE) {
            return Some(intervals::REQUEUE_IN_PROGRESS);
        }
        let times = [period.not_before, period.closes].into_iter().flatten();
        let next = times.filter(|time| *time > now).min()?;
        Duration::try_from(next.duration_since(now) + SignedDuration::from_millis(20)).ok()
    }
}

/// Decides when `plan` may run. `hold` is the reason why no plan may run now, if there is one.
pub(super) fn schedule(
    cluster: &PliantCluster,
    plan: &Plan,
    hold: Option<&str>,
    now: Timestamp,
) -> Scheduling {
    let given = cluster.spec.maintenance.clone().unwrap_or_default();
    let operation = report::identity(cluster, plan).operation();
    let decision = Decisions::of(cluster).find(&operation);
    let decision = decision.as_ref();
    let deferred = decision.and_then(|decision| Some(decision.not_before.as_ref()?.0));
    let in_window = decision.is_some_and(|decision| decision.in_window);
    let is_manual = cluster
        .spec
        .rebalance
        .as_ref()
        .is_some_and(|spec| spec.approval == Approval::Manual);
    let just = |grant| Scheduling {
        grant,
        window_too_short: None,
        windows_needed: None,
    };
    if decision.is_some_and(|decision| decision.cancelled) {
        return just(Grant::Cancelled);
    }
    if let Some(reason) = hold {
        return just(Grant::Withheld(reason.into()));
    }
    if decision.is_some() && deferred.is_none() && !in_window {
        return just(Grant::Period(Period::default()));
    }
    let is_placing = |step: &Move| {
        step.reason == MoveReason::Placement
            && !matches!(
                step.state,
                MoveState::Done | MoveState::Skipped | MoveState::Failed
            )
    };
    let completes_restore =
        decision.is_none() && plan.moves.iter().any(is_placing) && restored::is_recent(cluster, now);
    let mut scheduling = match Maintenance::from_spec(&given) {
        Err(_) => just(Grant::Withheld(
            "waiting for valid spec.maintenance.windows".into(),
        )),
        Ok(_) if completes_restore => just(Grant::Period(Period::default())),
        Ok(maintenance) if maintenance.windows().is_empty() => {
            let opening = maintenance.outside_exclusions(deferred.map_or(now, |deferred| deferred.max(now)));
            just(Grant::Period(Period {
                not_before: opening.opens.max(deferred),
                start_cutoff: None,
                closes: opening.closes,
            }))
        }
        Ok(maintenance) => in_windows(&maintenance, plan, deferred, now),
    };
    if is_manual && !in_window {
        scheduling.grant = Grant::Withheld("waiting for approval".into());
    }
    scheduling
}

/// Lets a plan that keeps a disk from filling run without a window. Exclusions, holds and the owner's decisions still apply.
pub(super) fn hasten(
    cluster: &PliantCluster,
    plan: &Plan,
    scheduling: Scheduling,
    hold: Option<&str>,
    now: Timestamp,
) -> Scheduling {
    let mut without_windows = cluster.clone();
    without_windows
        .spec
        .maintenance
        .get_or_insert_default()
        .windows
        .clear();
    let has_decision = Decisions::of(cluster)
        .find(&report::identity(cluster, plan).operation())
        .is_some();
    let hastened = schedule(&without_windows, plan, hold, now);
    if has_decision || hastened.period().is_none() {
        scheduling
    } else {
        hastened
    }
}

/// When data may move next; `None` if it may move now, or never.
pub(super) fn next_opening(
    cluster: &PliantCluster,
    scheduling: Option<&Scheduling>,
    now: Timestamp,
) -> Option<Timestamp> {
    let opens = match scheduling.and_then(Scheduling::period) {
        Some(period) => period.not_before,
        None => {
            let maintenance = Maintenance::from_spec(cluster.spec.maintenance.as_ref()?).ok()?;
            maintenance
                .openings(Some(OperationKind::Rebalance), now)
                .next()?
                .opens
        }
    };
    opens.filter(|opens| *opens > now)
}

fn in_windows(
    maintenance: &Maintenance,
    plan: &Plan,
    deferred: Option<Timestamp>,
    now: Timestamp,
) -> Scheduling {
    let from = deferred.map_or(now, |deferred| deferred.max(now));
    let openings = |from| {
        maintenance
            .openings(Some(operation_kind(plan)), from)
            .take(MAX_OPENINGS)
    };
    let sent_close = plan
        .permit
        .as_ref()
        .and_then(|permit| Period::parse(permit).closes);
    // A new permit also governs running moves, so the current window keeps its permit until it closes.
    let is_in_use = |opening: &Opening| {
        let is_open = from == now && opening.opens.is_none_or(|opens| opens <= now);
        is_open && (is_active(plan) || (sent_close.is_some() && sent_close == opening.closes))
    };
    let mut usable = openings(from)
        .filter(|opening| is_in_use(opening) || opening.fits(from, SignedDuration::ZERO))
        .peekable();
    // A move resumes in the next window, so a window of any length will do.
    let has_no_window = pending(plan).next().is_some() && openings(now).next().is_none();
    let window_too_short = has_no_window.then(|| {
        "no window allows Rebalance: add it to a window's allow list, or approve the plan".to_owned()
    });
    let grant = match usable.peek() {
        Some(opening) => Grant::Period(Period {
            not_before: opening.opens.max(deferred),
            start_cutoff: opening.starts_until,
            closes: opening.closes.or_else(|| renewal_limit(from)),
        }),
        None => Grant::Withheld(
            window_too_short
                .clone()
                .unwrap_or_else(|| "no upcoming window is long enough".into()),
        ),
    };
    Scheduling {
        grant,
        windows_needed: windows_needed(usable, plan, from).filter(|_| window_too_short.is_none()),
        window_too_short,
    }
}

fn windows_needed(
    mut openings: impl Iterator<Item = Opening>,
    plan: &Plan,
    from: Timestamp,
) -> Option<usize> {
    let mut left = report::signed(plan.remaining_seconds);
    let last = openings.position(|opening| {
        let Some(closes) = opening.closes else { return true };
        left -= closes
            .duration_since(opening.opens.unwrap_or(from).max(from))
            .as_secs();
        left <= 0
    });
    last.map(|index| index + 1)
}

/// What a window must allow for the whole plan to run in it. Repacks belong to splits and merges. A plan of repacks
/// alone counts as a merge, because one follows every merge, unless it prepares splits.
fn operation_kind(plan: &Plan) -> OperationKind {
    let has_only = |kind| {
        plan.moves
            .iter()
            .all(|step| step.kind == kind || step.is_repack())
    };
    match (has_only(MoveKind::Split), has_only(MoveKind::Merge)) {
        (true, false) => OperationKind::Split,
        (true, true)
            if plan
                .moves
                .iter()
                .all(|step| step.reason == MoveReason::FutureSplit) =>
        {
            OperationKind::Split
        }
        (_, true) => OperationKind::Merge,
        _ if plan
            .moves
            .iter()
            .all(|step| step.kind == MoveKind::TransferLeader) =>
        {
            OperationKind::LeaderTransfer
        }
        _ => OperationKind::Rebalance,
    }
}

fn pending(plan: &Plan) -> impl Iterator<Item = &Move> {
    plan.moves
        .iter()
        .filter(|planned| planned.state == MoveState::Pending)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::rebalance::samples::{cluster, plan};
    use serde_json::{Value, json};

    /// A time in December 2026, such as `19T02:00`. The 19th is a Saturday.
    fn at(time: &str) -> Timestamp {
        format!("2026-12-{time}:00Z").parse().expect("a time")
    }

    fn nightly() -> Value {
        json!({"name": "nightly", "start": "0 2 * * *", "duration": "1h", "startCutoff": "10m"})
    }

    #[test]
    fn placement_moves_of_a_restored_cluster_do_not_wait_for_its_first_window() {
        let bootstrap = json!({"backup": {"source": {"volume": {"claimName": "backups"}}}});
        let grant = |bootstrap: &Value, reason, state, now| {
            let mut cluster =
                cluster(json!({"bootstrap": bootstrap, "maintenance": {"windows": [nightly()]}}));
            cluster.metadata.creation_timestamp =
                serde_json::from_value(json!("2026-12-18T02:50:00Z")).expect("a time");
            let mut plan = plan(1, &[60, 60]);
            (plan.moves[0].reason, plan.moves[0].state) = (reason, state);
            schedule(&cluster, &plan, None, at(now)).grant
        };
        let (placement, pending) = (MoveReason::Placement, MoveState::Pending);
        assert_eq!(
            grant(&bootstrap, placement, pending, "18T12:00"),
            Grant::Period(Period::default())
        );
        assert_eq!(
            grant(&bootstrap, placement, MoveState::Done, "18T12:00"),
            night(19)
        );
        assert_eq!(
            grant(&bootstrap, MoveReason::ByteBalance, pending, "18T12:00"),
            night(19)
        );
        assert_eq!(grant(&Value::Null, placement, pending, "18T12:00"), night(19));
        assert_eq!(grant(&bootstrap, placement, pending, "19T12:00"), night(20));
    }

    fn night(day: u8) -> Grant {
        Grant::Period(Period {
            not_before: Some(at(&format!("{day}T02:00"))),
            start_cutoff: Some(at(&format!("{day}T02:50"))),
            closes: Some(at(&format!("{day}T03:00"))),
        })
    }

    #[test]
    fn plan_waits_for_a_window_that_allows_all_its_steps() {
        let mut plan = plan(1, &[0, 0]);
        for step in &mut plan.moves {
            (step.kind, step.from, step.to) = (MoveKind::Split, None, None);
        }
        let runs_in = |allowed: &str, plan: &Plan| {
            let mut window = nightly();
            window["allow"] = json!([allowed]);
            scheduled(json!({"windows": [window]}), plan, "18T12:00").grant == night(19)
        };
        let kinds = ["Rebalance", "Split", "Merge"];
        assert_eq!(kinds.map(|kind| runs_in(kind, &plan)), [true, true, false]);
        // Without nodes, this kind is a repack.
        plan.moves[0].kind = MoveKind::MoveReplica;
        assert_eq!(kinds.map(|kind| runs_in(kind, &plan)), [true, true, false]);
        plan.moves[1].kind = MoveKind::MoveReplica;
        assert_eq!(kinds.map(|kind| runs_in(kind, &plan)), [true, false, true]);
        (plan.moves[1].from, plan.moves[1].to) = (Some("shop-0".into()), Some("shop-3".into()));
        assert_eq!(kinds.map(|kind| runs_in(kind, &plan)), [true, false, false]);
        plan.moves[1].kind = MoveKind::TransferLeader;
        assert!(!runs_in("LeaderTransfer", &plan));
        plan.moves.remove(0);
        assert!(runs_in("LeaderTransfer", &plan) && runs_in("Rebalance", &plan) && !runs_in("Split", &plan));
    }

    fn scheduled(maintenance: Value, plan: &Plan, now: &str) -> Scheduling {
        schedule(&cluster(json!({"maintenance": maintenance})), plan, None, at(now))
    }

    #[test]
    fn without_windows_a_plan_runs_at_once_but_not_with_invalid_ones() {
        let plan = plan(1, &[60]);
        let scheduling = scheduled(json!({}), &plan, "18T12:00");
        assert_eq!(scheduling.action(&plan), Some(Action::Permit(Permit::default())));
        let invalid = json!({"windows": [{"name": "a", "start": "0 2 31 2 *", "duration": "1h"}]});
        assert_eq!(scheduled(invalid, &plan, "18T12:00").period(), None);
    }

    #[test]
    fn the_permit_is_sent_ahead_once_and_replaced_only_after_the_close() {
        let mut plan = plan(1, &[60]);
        let windows = || json!({"windows": [nightly()]});
        let ahead = scheduled(windows(), &plan, "18T12:00");
        assert_eq!(ahead.grant, night(19));
        assert_eq!(
            ahead.next_change(at("19T01:00")).map(|wait| wait.as_secs()),
            Some(3_600)
        );
        assert_eq!(
            scheduled(windows(), &plan, "19T02:55").grant,
            night(20),
            "a new plan after the cutoff"
        );

        plan.permit = ahead.period().map(Period::permit);
        for now in ["18T13:00", "19T02:00", "19T02:55", "19T02:59"] {
            assert_eq!(scheduled(windows(), &plan, now).action(&plan), None, "{now}");
        }
        assert_eq!(scheduled(windows(), &plan, "19T03:00").grant, night(20));
    }

    #[test]
    fn exclusions_and_allow_lists_limit_the_permit() {
        let plan = plan(1, &[60]);
        let noon = json!({"name": "noon", "start": "0 13 * * *", "duration": "1h", "allow": ["Upgrade"]});
        let exclusion = json!({"from": at("19T00:00"), "to": at("21T00:00")});
        let maintenance = json!({"windows": [noon, nightly()], "exclusions": [exclusion]});
        assert_eq!(scheduled(maintenance, &plan, "18T12:00").grant, night(21));

        let upgrades_only = scheduled(json!({"windows": [noon]}), &plan, "18T13:30");
        assert_eq!(upgrades_only.period(), None);
        assert!(
            upgrades_only
                .window_too_short
                .expect("a message")
                .contains("no window allows Rebalance")
        );
    }

    #[test]
    fn a_window_that_never_closes_gets_a_finite_permit() {
        let always = || json!({"windows": [{"name": "always", "start": "0 0 * * *", "duration": "24h"}]});
        let period = |now| {
            scheduled(always(), &plan(1, &[60]), now)
                .period()
                .expect("a period")
        };
        assert_eq!(period("18T12:00").closes, Some(at("25T00:00")));
        assert_eq!(period("18T12:00"), period("18T23:00"));
    }

    #[test]
    fn decisions_apply_to_one_plan_and_a_deferral_is_not_an_approval() {
        let decided = |approval: &str, decision: Value| {
            let maintenance = json!({"windows": [nightly()], "decisions": [decision]});
            let cluster = cluster(json!({"rebalance": {"approval": approval}, "maintenance": maintenance}));
            schedule(&cluster, &plan(7, &[60]), None, at("18T12:00")).grant
        };
        let unapproved = Grant::Withheld("waiting for approval".into());
        let name = Decisions::of(&cluster(json!({}))).published_name("rebalance-7");
        assert_eq!(
            decided("Manual", json!({"operation": "rebalance-7"})),
            unapproved,
            "left in Git"
        );
        let deferral = json!({"operation": name, "notBefore": at("20T12:00")});
        assert_eq!(decided("Automatic", deferral.clone()), night(21));
        assert_eq!(decided("Manual", deferral), unapproved);
        assert_eq!(decided("Manual", json!({"operation": "rebalance-6"})), unapproved);
        assert_eq!(
            decided("Manual", json!({"operation": name})),
            Grant::Period(Period::default())
        );
        assert_eq!(
            decided("Manual", json!({"operation": name, "inWindow": true})),
            night(19)
        );
        assert_eq!(
            decided(
                "Automatic",
                json!({"operation": "rebalance-7", "cancelled": true})
            ),
            Grant::Cancelled
        );
    }

    #[test]
    fn a_hold_revokes_the_permit_of_an_approved_plan() {
        let name = Decisions::of(&cluster(json!({}))).published_name("rebalance-1");
        let cluster = cluster(json!({"maintenance": {"decisions": [{"operation": name}]}}));
        let mut plan = plan(1, &[60]);
        let held = schedule(&cluster, &plan, Some("scaling"), at("18T12:00"));
        assert_eq!(held.action(&plan), None);
        plan.permit = Some(Permit::default());
        assert_eq!(held.action(&plan), Some(Action::Revoke));
    }

    #[test]
    fn a_plan_is_cancelled_once_and_resumes_without_the_decision() {
        let cancel = || json!({"decisions": [{"operation": "rebalance-1", "cancelled": true}]});
        let mut plan = plan(1, &[60]);
        plan.permit = Some(Permit::default());
        assert_eq!(
            scheduled(cancel(), &plan, "18T12:00").action(&plan),
            Some(Action::Cancel)
        );
        plan.phase = Phase::Cancelled;
        assert_eq!(scheduled(cancel(), &plan, "18T12:00").action(&plan), None);
        assert_eq!(
            scheduled(json!({}), &plan, "18T12:00").action(&plan),
            Some(Action::Permit(Permit::default()))
        );
    }

    #[test]
    fn a_resumable_move_spans_windows_and_they_are_counted() {
        let scheduled = |window: Value, now| {
            let cluster = cluster(json!({"maintenance": {"windows": [window]}}));
            schedule(&cluster, &plan(1, &[7_200]), None, at(now))
        };
        for (now, windows) in [("18T12:00", 2), ("19T02:30", 3)] {
            let expected = Scheduling {
                grant: night(19),
                window_too_short: None,
                windows_needed: Some(windows),
            };
            assert_eq!(scheduled(nightly(), now), expected);
        }
        assert_eq!(scheduled(nightly(), "19T02:55").grant, night(20));

        let mut upgrades = nightly();
        upgrades["allow"] = json!(["Upgrade"]);
        let blocked = scheduled(upgrades, "18T12:00");
        assert_eq!((blocked.period(), blocked.windows_needed), (None, None));
        assert!(blocked.window_too_short.is_some());
    }

    #[test]
    fn next_opening_follows_the_permit_or_else_the_windows() {
        let cluster = cluster(json!({"maintenance": {"windows": [nightly()]}}));
        assert_eq!(next_opening(&cluster, None, at("18T12:00")), Some(at("19T02:00")));
        assert_eq!(next_opening(&cluster, None, at("19T02:10")), None);
        let unlimited = scheduled(json!({}), &plan(1, &[60]), "18T12:00");
        assert_eq!(next_opening(&cluster, Some(&unlimited), at("18T12:00")), None);
    }

    #[test]
    fn exclusions_limit_the_permit_without_windows() {
        let (from, to) = (at("19T00:00"), at("21T00:00"));
        let bounds = |now| {
            let freeze = json!({"exclusions": [{"from": from, "to": to}]});
            let period = scheduled(freeze, &plan(1, &[60]), now)
                .period()
                .expect("a period");
            (period.not_before, period.closes)
        };
        assert_eq!(bounds("18T12:00"), (None, Some(from)));
        assert_eq!(bounds("19T00:00"), (Some(to), None));
        assert_eq!(bounds("22T00:00"), (Some(to), None));
    }
}
