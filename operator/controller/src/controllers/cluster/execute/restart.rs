//! Chooses the next step of a rolling restart or an eviction. It writes nothing; `action` takes the step.

use jiff::Timestamp;

use super::dry_run;
use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::plan::{Next, eviction, rollout};
use crate::controllers::cluster::reconcile_result::Problem;
use crate::controllers::cluster::validate::ValidCluster;
use crate::maintenance::window_permits::Operations;
use crate::runtime::context::Context;
use crate::runtime::error::Error;

pub struct RestartReport {
    pub next: Next,
    /// Why outdated pods are kept.
    pub problem: Option<Problem>,
    /// The upgrades that continue now, or wait for a window.
    pub operations: Operations,
}

/// Chooses the step. If admission would refuse a pod's replacement, keeps the pod and reports the problem.
pub async fn choose(
    context: &Context,
    valid: &ValidCluster,
    observed: &Observed,
    now: Timestamp,
) -> Result<RestartReport, Error> {
    let mut operations = Operations::default();
    let next = match &valid.full_restart {
        Some(restart) => restart.next(&observed.sets, &observed.nodes),
        None => rollout::next(
            &observed.sets,
            &observed.nodes,
            &valid.schedule,
            &mut operations,
            now,
        ),
    };
    let (next, problem) = check(context, valid, observed, next).await?;
    Ok(RestartReport {
        next,
        problem,
        operations,
    })
}

/// Returns the rollout's step, unless an eviction takes precedence or the pod would not come back.
async fn check(
    context: &Context,
    valid: &ValidCluster,
    observed: &Observed,
    next: Next,
) -> Result<(Next, Option<Problem>), Error> {
    // Upgraded nodes refuse a promotion until the others have restarted.
    let is_upgrading = valid.is_full_restart_approved() == Some(true);
    if let Some(successor) = eviction::successor(observed).filter(|_| !is_upgrading) {
        return Ok((rollout::transfer_leadership(successor), None));
    }
    // The node would not start again.
    if observed.master_key.conflict.is_some() {
        return Ok((Next::Nothing, None));
    }
    let first = match &next {
        Next::Restart(pod) => Some(&**pod),
        Next::RestartAll(outdated) => outdated.first(),
        // Another change may take precedence, but the owner must still see the problem.
        Next::Problem(problem) => return Ok((next.clone(), Some(problem.clone()))),
        _ => None,
    };
    if let Some(pod) = first
        && let Some(refusal) = dry_run::check_restart(context, valid, observed, pod).await?
    {
        return Ok((Next::Nothing, Some(Problem::Refused(refusal))));
    }
    Ok((next, None))
}
