//! Combines the sub-reconcilers' reports into one result. Pure.

use jiff::Timestamp;
use pliant_crds::PliantCluster;

use super::action::ActionReport;
use super::restart::RestartReport;
use super::stateful_sets::StatefulSetReport;
use crate::controllers::cluster::certificates::{CertificateState, Obstacle};
use crate::controllers::cluster::plan::Plan;
use crate::controllers::cluster::reconcile_result::{Activity, ClusterReport, Problem, ReconcileResult};
use crate::controllers::cluster::validate::ValidCluster;
use crate::maintenance::window_status::{self, WindowStatus};

pub(super) struct Reports {
    /// The failure of an auxiliary object.
    pub auxiliary: Option<ReconcileResult>,
    pub certificates: CertificateState,
    pub stateful_sets: StatefulSetReport,
    pub restart: RestartReport,
    pub action: ActionReport,
    /// The progress of an unfinished restore.
    pub restoring: Option<ReconcileResult>,
}

impl Reports {
    pub fn into_result(
        self,
        cluster: &PliantCluster,
        valid: &ValidCluster,
        plan: &Plan,
        now: Timestamp,
    ) -> ReconcileResult {
        let windows = self.windows(cluster, valid, plan, now);
        ReconcileResult {
            activity: self.activity(valid),
            problem: self.problem(valid),
            cluster: Some(ClusterReport {
                mode: self.action.mode,
                promotion: self.action.promotion,
                windows,
                has_windows: valid.schedule.has_windows(),
                recheck_at: self.certificates.recheck_at,
            }),
        }
    }

    /// The first activity in order of precedence.
    fn activity(&self, valid: &ValidCluster) -> Activity {
        if let Some(Obstacle::Wait(message)) = &self.certificates.obstacle {
            Activity::Changing(message.clone())
        } else if self.action.activity != Activity::Idle {
            self.action.activity.clone()
        } else if let Some(restoring) = &self.restoring {
            restoring.activity.clone()
        } else if matches!(
            self.workload_problem(),
            Some(Problem::NameTaken(_) | Problem::Refused(_))
        ) {
            // No watch reports when the name is free, or when admission accepts the pod.
            Activity::Blocked
        } else if let Some(auxiliary) = &self.auxiliary {
            auxiliary.activity.clone()
        } else if let Some(step) = &valid.role_plan.progress {
            Activity::Changing(step.clone())
        } else if self.stateful_sets.is_held {
            Activity::UpdateHeld
        } else {
            Activity::Idle
        }
    }

    /// The first problem in order of precedence.
    fn problem(&self, valid: &ValidCluster) -> Option<Problem> {
        if let Some(Obstacle::Problem(message)) = &self.certificates.obstacle {
            return Some(Problem::NoCertificate(message.clone()));
        }
        let errors = &valid.nonfatal_errors;
        self.action
            .problem
            .clone()
            .or_else(|| self.restoring.as_ref()?.problem.clone())
            .or_else(|| self.workload_problem().cloned())
            .or_else(|| self.auxiliary.as_ref()?.problem.clone())
            .or_else(|| (!errors.is_empty()).then(|| Problem::InvalidSpec(errors.clone())))
    }

    fn workload_problem(&self) -> Option<&Problem> {
        self.stateful_sets
            .problem
            .as_ref()
            .or(self.restart.problem.as_ref())
    }

    fn windows(
        &self,
        cluster: &PliantCluster,
        valid: &ValidCluster,
        plan: &Plan,
        now: Timestamp,
    ) -> WindowStatus {
        let (releases, restarts) = (&self.stateful_sets.operations, &self.restart.operations);
        let pending = [
            self.certificates.pending.as_slice(),
            plan.pending.as_slice(),
            releases.pending.as_slice(),
            restarts.pending.as_slice(),
        ];
        let started = [
            releases.started.as_slice(),
            restarts.started.as_slice(),
            self.action.started.as_slice(),
        ];
        let before = cluster.status.clone().unwrap_or_default();
        window_status::report(
            &valid.schedule,
            &pending.concat(),
            &started.concat(),
            &before,
            now,
        )
    }
}
