//! The Services, the ServiceAccount, the PodDisruptionBudget and the Deployments.

use std::time::Instant;

use futures::future::join_all;
use pliant_crds::PliantCluster;

use super::Budget;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan::disruption;
use crate::controllers::cluster::reconcile_result::{Activity, ReconcileResult};
use crate::controllers::cluster::validate::ValidCluster;
use crate::controllers::cluster::{build, record_failure, roles};
use crate::runtime::apply::apply;
use crate::runtime::backoff::FailureKey;
use crate::runtime::context::Context;
use crate::runtime::error::{Error, FailureKind};

/// Reconciles the auxiliary objects, with their own backoff, and returns their failure as a result to report. A
/// refusal, such as a Service quota, never blocks creating the nodes. Once nodes exist, no failure here blocks their
/// reconciliation.
pub(super) async fn reconcile(
    context: &Context,
    cluster: &PliantCluster,
    valid: &ValidCluster,
    observed: &Observed,
    budget: &Budget,
    label_error: Option<Error>,
) -> Result<Option<ReconcileResult>, Error> {
    let failures = &context.auxiliary_failures;
    let pending = failures.pending(&FailureKey::of(cluster), Instant::now());
    if let (None, Some(pending)) = (&label_error, pending) {
        return Ok(Some(ReconcileResult::from(&pending)));
    }
    let mut errors: Vec<Error> = label_error.into_iter().collect();
    errors.extend(apply_all(context, valid, observed, budget).await);
    errors.extend(roles::reconcile(context, valid, observed).await);
    // Report errors that need human intervention first.
    errors.sort_by_key(|error| match error.failure().kind {
        FailureKind::Refused | FailureKind::NameTaken => 0,
        FailureKind::Transient => 1,
        FailureKind::Waiting => 2,
    });
    let mut sets = observed.sets.values();
    let has_nodes = sets.any(|set| set.stateful_set.is_some() || set.is_being_recreated());
    let is_no_refusal = |error: &Error| error.failure().kind != FailureKind::Refused;
    if !has_nodes && let Some(at) = errors.iter().position(is_no_refusal) {
        return Err(errors.swap_remove(at));
    }
    let Some(error) = errors.first() else {
        failures.forget(&valid.namespace, &valid.name);
        return Ok(None);
    };
    Ok(Some(match error.failure().kind {
        // A watch reports when the deletion finishes.
        FailureKind::Waiting => ReconcileResult::new(Activity::Waiting(error.to_string())),
        _ => ReconcileResult::from(&record_failure(failures, cluster, error)),
    }))
}

/// Applies all auxiliary objects, even if some fail, and returns the errors.
async fn apply_all(
    context: &Context,
    valid: &ValidCluster,
    observed: &Observed,
    budget: &Budget,
) -> Vec<Error> {
    let (inventory, objects) = (
        &observed.inventory,
        build::auxiliary_objects(valid, &observed.services),
    );
    let account = &objects.service_account;
    // The same decision as `update_budget`'s, so a budget that it has just applied is not written again.
    let desired_budget = &build::node_budget(valid, disruption::blocks_evictions(observed));
    let services = objects.services.iter();
    let services = services.map(|service| apply(context, valid, inventory.get(service), service));
    let (account, budget, services) = tokio::join!(
        apply(context, valid, inventory.get(account), account),
        apply(
            context,
            valid,
            budget.live(observed, desired_budget),
            desired_budget
        ),
        join_all(services)
    );
    let services = services.into_iter().map(|applied| applied.map(drop));
    let applied = [account.map(drop), budget.map(drop)].into_iter().chain(services);
    applied.filter_map(Result::err).collect()
}
