//! The `PliantRebalance` objects of a cluster, and the events and metrics that follow their phases.
//!
//! The stored phase is the operator's only memory of a plan, so a restart neither repeats nor skips an event.

use std::collections::BTreeMap;

use kube::api::{ListParams, Patch, PatchParams};
use kube::{Resource, ResourceExt};
use pliant_crds::{
    PliantCluster, PliantRebalance, PliantRebalanceSpec, PliantRebalanceStatus, RebalancePhase,
};
use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{Phase, RebalanceStatus};

use super::permit::Scheduling;
use super::report;
use crate::metrics::{RebalanceEvent, Verb};
use crate::runtime::apply::with_preconditions;
use crate::runtime::context::Context;
use crate::runtime::error::Error;
use crate::runtime::{events, names, resources};

const KIND: &str = "PliantRebalance";
/// How many records a cluster keeps.
const HISTORY: usize = 10;

/// Brings the records up to date with the nodes.
pub(super) async fn sync(
    context: &Context,
    cluster: &PliantCluster,
    status: &RebalanceStatus,
    warnings: &[String],
    scheduling: Option<&Scheduling>,
) -> Result<(), Error> {
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    let current = status.plan.as_ref();
    context.metrics.rebalance_progress(
        &namespace,
        &name,
        current.is_some_and(|plan| plan.phase == Phase::Running),
        current.map_or(0, |plan| {
            report::signed(plan.bytes_total.saturating_sub(plan.bytes_moved))
        }),
    );
    let Some(newest) = current.or(status.history.last()) else {
        return Ok(());
    };
    let api = context.api::<PliantRebalance>(&namespace);
    let mut records = list(context, cluster).await?;
    // Only the current plan gets a new record, so that a deleted record of an ended plan stays deleted.
    if let Some(spec) = current.map(|plan| report::identity(cluster, plan))
        && !records.contains_key(&spec.plan)
    {
        records.insert(spec.plan, create(context, cluster, spec).await?);
    }
    for (id, record) in &records {
        let has_id = |plan: &&_| report::identity(cluster, plan).plan == *id;
        let desired = match (
            current.filter(has_id),
            status.history.iter().find(has_id),
            &record.status,
        ) {
            (Some(plan), _, _) => PliantRebalanceStatus {
                warnings: warnings.to_vec(),
                ..report::record(plan, scheduling, status.bytes_per_second)
            },
            (None, Some(plan), stored) => PliantRebalanceStatus {
                warnings: stored.iter().flat_map(|stored| stored.warnings.clone()).collect(),
                ..report::record(plan, None, 0)
            },
            (None, None, Some(stored)) if *id < report::signed(newest.id) => forgotten(stored),
            (None, None, _) => continue,
        };
        if record.status.as_ref() != Some(&desired) {
            update(context, cluster, record, desired).await?;
        }
    }
    for record in records.values().rev().skip(HISTORY) {
        context.metrics.record_write(Verb::Delete, KIND);
        let deleted = api
            .delete(&record.name_any(), &with_preconditions(record.uid(), None))
            .await;
        deleted.map_err(Error::api(format!("delete the {KIND} {}", record.name_any())))?;
    }
    Ok(())
}

/// Marks the unfinished plans of a stopped cluster as waiting, with `message`.
pub(super) async fn suspend(context: &Context, cluster: &PliantCluster, message: &str) -> Result<(), Error> {
    let mut remaining = 0;
    for record in list(context, cluster).await?.values() {
        let Some(stored) = &record.status else { continue };
        let phase = match stored.phase {
            RebalancePhase::Running | RebalancePhase::Paused => RebalancePhase::Paused,
            RebalancePhase::Proposed | RebalancePhase::Scheduled => RebalancePhase::Proposed,
            _ => continue,
        };
        remaining = stored.bytes_total - stored.bytes_moved;
        let desired = stopped(stored, phase, message);
        if desired != *stored {
            update(context, cluster, record, desired).await?;
        }
    }
    context.metrics.rebalance_progress(
        &cluster.namespace().unwrap_or_default(),
        &cluster.name_any(),
        false,
        remaining,
    );
    Ok(())
}

/// The cluster's records by plan id.
async fn list(context: &Context, cluster: &PliantCluster) -> Result<BTreeMap<i64, PliantRebalance>, Error> {
    let api = context.api::<PliantRebalance>(&cluster.namespace().unwrap_or_default());
    let selector = ListParams::default().labels(&names::cluster_selector(&cluster.name_any()));
    let listed = api.list(&selector).await;
    let listed = listed.map_err(Error::api("list the PliantRebalances"))?;
    let is_owned = |record: &PliantRebalance| {
        let mut owners = record.owner_references().iter();
        owners.any(|owner| Some(&owner.uid) == cluster.metadata.uid.as_ref())
    };
    let owned = listed.items.into_iter().filter(is_owned);
    Ok(owned.map(|record| (record.spec.plan, record)).collect())
}

async fn create(
    context: &Context,
    cluster: &PliantCluster,
    spec: PliantRebalanceSpec,
) -> Result<PliantRebalance, Error> {
    let name = spec.object_name();
    let mut record = PliantRebalance::new(&name, spec);
    record.metadata.namespace = cluster.namespace();
    record.metadata.labels = Some(names::labels(&cluster.name_any()));
    record.metadata.owner_references = Some(cluster.controller_owner_ref(&()).into_iter().collect());
    let api = context.api::<PliantRebalance>(&cluster.namespace().unwrap_or_default());
    context.metrics.record_write(Verb::Patch, KIND);
    let params = PatchParams::apply(names::FIELD_MANAGER).force();
    let created = api.patch(&name, &params, &Patch::Apply(&record)).await;
    created.map_err(Error::api(format!("create the {KIND} {name}")))
}

async fn update(
    context: &Context,
    cluster: &PliantCluster,
    record: &PliantRebalance,
    status: PliantRebalanceStatus,
) -> Result<(), Error> {
    resources::write_status(context, record, record.status.as_ref(), &status).await?;
    for event in transitions(record.status.as_ref(), &status) {
        context.metrics.rebalance_event(event);
        let (reason, note) = (format!("Rebalance{event:?}"), note(event, &record.spec, &status));
        events::publish_rebalance(context, cluster, event == RebalanceEvent::Failed, &reason, &note).await;
    }
    Ok(())
}

/// The status of a plan that dropped out of the nodes' history while the operator was down.
fn forgotten(stored: &PliantRebalanceStatus) -> PliantRebalanceStatus {
    if stored.phase.is_final() || stored.phase == RebalancePhase::Cancelled {
        return stored.clone();
    }
    stopped(
        stored,
        RebalancePhase::Superseded,
        "the nodes no longer report this plan; its last known progress is shown",
    )
}

fn stopped(stored: &PliantRebalanceStatus, phase: RebalancePhase, message: &str) -> PliantRebalanceStatus {
    PliantRebalanceStatus {
        phase,
        message: Some(message.into()),
        bytes_per_second: 0,
        not_before: None,
        closes: None,
        windows_needed: None,
        ..stored.clone()
    }
}

/// The events between two observations. A short plan can start and end between them.
fn transitions(before: Option<&PliantRebalanceStatus>, now: &PliantRebalanceStatus) -> Vec<RebalanceEvent> {
    let has_started =
        |status: &PliantRebalanceStatus| status.started.is_some() || status.phase == RebalancePhase::Running;
    let had_started = before.is_some_and(has_started);
    let entered = match now.phase {
        phase if before.is_some_and(|before| before.phase == phase) => None,
        RebalancePhase::Proposed | RebalancePhase::Scheduled => None,
        RebalancePhase::Running => had_started.then_some(RebalanceEvent::Resumed),
        RebalancePhase::Paused => Some(RebalanceEvent::Paused),
        RebalancePhase::Completed => Some(RebalanceEvent::Completed),
        RebalancePhase::Cancelled => Some(RebalanceEvent::Cancelled),
        RebalancePhase::Superseded => Some(RebalanceEvent::Superseded),
        RebalancePhase::Failed => Some(RebalanceEvent::Failed),
    };
    let proposed = before.is_none().then_some(RebalanceEvent::Proposed);
    let started = (has_started(now) && !had_started).then_some(RebalanceEvent::Started);
    [proposed, started, entered].into_iter().flatten().collect()
}

fn note(event: RebalanceEvent, spec: &PliantRebalanceSpec, status: &PliantRebalanceStatus) -> String {
    let operation = spec.operation();
    if matches!(event, RebalanceEvent::Proposed | RebalanceEvent::Started) {
        let bytes = display::bytes(status.bytes_total.unsigned_abs());
        let duration = display::seconds(status.expected_seconds.unsigned_abs());
        let windows = match status.windows_needed {
            None => String::new(),
            Some(1) => " in 1 window".into(),
            Some(count) => format!(" in {count} windows"),
        };
        let moves = if status.moves_total == 1 { "move" } else { "moves" };
        let capacity = status.capacity.as_ref().map(|capacity| {
            format!(
                "; {}",
                display::capacity(&capacity.expected_gain, &capacity.limited_by)
            )
        });
        return format!(
            "{operation}: {} {moves}, {bytes}, about {duration}{windows}: {}{}",
            status.moves_total,
            status.reason,
            capacity.unwrap_or_default()
        );
    }
    let message = status.message.as_ref().map(|message| format!("; {message}"));
    format!(
        "{operation}: {} of {} moves done, {}{}",
        status.moves_done,
        status.moves_total,
        status.progress,
        message.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controllers::cluster::rebalance::permit::schedule;
    use crate::controllers::cluster::rebalance::samples::{cluster, plan, status};
    use crate::samples;
    use crate::samples::api::Api;
    use serde_json::json;

    const RECORDS: &str = "/apis/pliantdb.dev/v1alpha1/namespaces/store/pliantrebalances";

    #[test]
    fn each_transition_is_one_event_even_if_a_phase_was_not_observed() {
        let events = |phases: &[Phase]| {
            let (mut before, mut events) = (None, Vec::new());
            for &phase in phases {
                let mut plan = plan(1, &[1]);
                plan.phase = phase;
                let has_started = !matches!(phase, Phase::Proposed | Phase::Scheduled);
                plan.started = has_started.then(|| "2026-12-19T02:00:00.5Z".into());
                let now = report::record(&plan, None, 0);
                events.extend(transitions(before.as_ref(), &now));
                before = Some(now);
            }
            format!("{events:?}")
        };
        use Phase::{Completed, Paused, Proposed, Running, Scheduled};
        assert_eq!(
            events(&[
                Proposed, Scheduled, Running, Running, Paused, Running, Completed, Completed
            ]),
            "[Proposed, Started, Paused, Resumed, Completed]"
        );
        assert_eq!(events(&[Scheduled, Completed]), "[Proposed, Started, Completed]");
    }

    #[tokio::test]
    async fn history_is_bounded_and_an_unchanged_plan_causes_no_writes() {
        let api = Api::default();
        let (context, cluster) = (samples::context(&api), samples::cluster());
        for id in 1..=12 {
            sync(&context, &cluster, &status(Some(plan(id, &[1]))), &[], None)
                .await
                .expect("recorded");
        }
        let phase = |id: u64| {
            let record = api
                .objects()
                .by_path
                .get(&format!("{RECORDS}/shop-rebalance-{id}"))
                .cloned();
            record.map(|record| record["status"]["phase"].clone())
        };
        assert_eq!(
            [2, 3, 12].map(phase),
            [None, Some(json!("Superseded")), Some(json!("Proposed"))]
        );
        let writes = api.objects().writes;
        sync(&context, &cluster, &status(Some(plan(12, &[1]))), &[], None)
            .await
            .expect("recorded");
        assert_eq!(api.objects().writes, writes);
    }

    #[test]
    fn a_proposal_announces_its_windows() {
        let window = json!({"name": "nightly", "start": "0 2 * * *", "duration": "1h"});
        let cluster =
            cluster(json!({"rebalance": {"approval": "Manual"}, "maintenance": {"windows": [window]}}));
        let plan = plan(1, &[9_000]);
        let scheduling = schedule(
            &cluster,
            &plan,
            None,
            "2026-12-18T12:00:00Z".parse().expect("a time"),
        );
        let record = report::record(&plan, Some(&scheduling), 0);
        let note = note(
            RebalanceEvent::Proposed,
            &report::identity(&cluster, &plan),
            &record,
        );
        assert!(note.contains("about 2h30m in 3 windows"), "{note}");
    }
}
