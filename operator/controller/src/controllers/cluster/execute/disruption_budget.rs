//! Opens and closes the nodes' PodDisruptionBudget.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use crate::controllers::cluster::observe::fetch::Observed;
use crate::controllers::cluster::observe::pods;
use crate::controllers::cluster::plan::disruption;
use crate::controllers::cluster::validate::validate;
use crate::controllers::cluster::{Reconciliation, build};
use crate::metrics::Verb;
use crate::runtime::apply::apply;
use crate::runtime::error::Error;
use crate::runtime::names;

/// The nodes' PodDisruptionBudget, as this reconciliation has last opened or closed it.
pub struct Budget {
    /// `None` if the cluster owns no budget.
    pub is_closed: Option<bool>,
    /// The metadata after the last apply.
    applied: Option<ObjectMeta>,
}

impl Budget {
    pub(super) fn new(observed: &Observed) -> Self {
        Self {
            is_closed: observed.is_budget_closed,
            applied: None,
        }
    }

    /// The newest known metadata of the budget.
    pub(super) fn live<'a>(
        &'a self,
        observed: &'a Observed,
        desired: &PodDisruptionBudget,
    ) -> Option<&'a ObjectMeta> {
        self.applied.as_ref().or_else(|| observed.inventory.get(desired))
    }
}

impl Reconciliation<'_> {
    pub async fn update_budget(&self, budget: &mut Budget) -> Result<(), Error> {
        self.set_budget(budget, disruption::blocks_evictions(&self.observed))
            .await
    }

    /// Closes the budget until the next reconciliation, so that no eviction coincides with a restart or the start of a mode
    /// switch. Returns a pod that is stopping already: the other nodes take it for healthy during its preStop sleep.
    pub(super) async fn exclude_evictions(&self, budget: &mut Budget) -> Result<Option<String>, Error> {
        let stopping = |pod: &Pod| pods::is_terminating(pod).then(|| pod.name_any());
        let known = self.observed.pods().find_map(stopping);
        // A switch that the nodes refuse is sent again and again, and each change of the budget would trigger the next attempt.
        let mut conditions = self.cluster.status.iter().flat_map(|status| &status.conditions);
        let is_blocked = conditions.any(|condition| condition.reason == "Blocked");
        if known.is_some() || is_blocked || self.observed.pods().count() == 1 {
            return Ok(known);
        }
        self.set_budget(budget, true).await?;
        let api = self
            .context
            .api::<Pod>(&self.cluster.namespace().unwrap_or_default());
        let own = ListParams::default().labels(&names::cluster_selector(&self.cluster.name_any()));
        let listed = api.list(&own).await.map_err(Error::api("list the Pods"))?;
        Ok(listed.iter().find_map(stopping))
    }

    async fn set_budget(&self, budget: &mut Budget, is_closed: bool) -> Result<(), Error> {
        if budget.is_closed.is_none_or(|live| live == is_closed) {
            return Ok(());
        }
        // After a patch, the auxiliary objects' reconciliation would write the budget a second time.
        if let Ok(valid) = validate(self.cluster, &self.context.settings) {
            let desired = build::node_budget(&valid, is_closed);
            let applied = apply(
                self.context,
                &valid,
                budget.live(&self.observed, &desired),
                &desired,
            )
            .await?;
            if let Some(applied) = applied {
                budget.applied = Some(applied.metadata);
            }
        } else {
            self.patch_budget(is_closed).await?;
        }
        budget.is_closed = Some(is_closed);
        Ok(())
    }

    async fn patch_budget(&self, is_closed: bool) -> Result<(), Error> {
        let name = names::main(&self.cluster.name_any());
        let patch = Patch::Merge(json!({"spec": {"maxUnavailable": build::max_unavailable(is_closed)}}));
        let api = self
            .context
            .api::<PodDisruptionBudget>(&self.cluster.namespace().unwrap_or_default());
        self.context
            .metrics
            .record_write(Verb::Patch, "PodDisruptionBudget");
        let patched = api.patch(&name, &PatchParams::default(), &patch).await;
        patched.map_err(Error::api(format!("update the PodDisruptionBudget {name}")))?;
        Ok(())
    }
}
