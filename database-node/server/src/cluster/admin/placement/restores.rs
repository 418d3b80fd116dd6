//! Reserves names for restores, and chooses the placement rule of a restored database.

use std::sync::Arc;

use pliantdb_cluster::Meta;
use pliantdb_cluster::meta::{MetaCommand, Policy, RestoreCommand, Rule};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::placement::Placement;

use super::rule::can_spread_by;
use super::{AdminResult, Cluster, to_rule};

impl Cluster {
    /// The names of the unfinished restores, as far as this node knows.
    pub(crate) fn restoring(&self) -> Vec<DatabaseName> {
        let meta = self.member.meta();
        meta.iter().flat_map(|meta| meta.restoring()).cloned().collect()
    }

    /// Keeps a name for a restore, which then obeys this rule instead of that of its backup.
    pub(crate) async fn reserve_restore(&self, name: &DatabaseName, placement: Placement) -> AdminResult {
        let meta = self.meta()?;
        let policy = self.checked_policy(&meta, name, to_rule(placement)).await?;
        let command = RestoreCommand::Reserve {
            name: name.clone(),
            policy,
        };
        self.change_and_apply(MetaCommand::Restore(command))
            .await
            .map(drop)
    }

    /// Deletes an unfinished restore or a reservation, if the name has one.
    pub(crate) async fn cancel_restore(&self, name: &DatabaseName) -> AdminResult {
        let command = RestoreCommand::Cancel { name: name.clone() };
        self.change_and_apply(MetaCommand::Restore(command))
            .await
            .map(drop)
    }

    /// Evaluates the cluster's rule for a name, or else the rule from a backup.
    ///
    /// The latter loses a replication factor or `spreadBy` that this cluster cannot provide. It never loses its filter, which
    /// may be a legal requirement.
    pub(crate) async fn restored_policy(
        &self,
        meta: &Arc<Meta>,
        name: &DatabaseName,
        mut rule: Rule,
    ) -> AdminResult<Policy> {
        let is_own = meta.has_own_rule(name);
        if is_own {
            rule = meta.policy(name).rule.unpacked();
        } else if let Some(spread_by) = rule
            .spread_by
            .take_if(|attribute| !can_spread_by(meta, attribute))
        {
            tracing::warn!(database = %name, spread_by, "No node has the backup's spreadBy attribute; using the default");
        }
        let evaluation = self.evaluate(meta, name, rule).await?;
        if let Some(error) = evaluation.error {
            return Err(error);
        }
        let mut policy = evaluation.policy;
        let nodes = meta.candidates(&policy).count();
        let is_possible = |factor: u8| [3, 5, 7].contains(&factor) && usize::from(factor) <= nodes;
        if let Some(factor) = policy
            .rule
            .replication_factor
            .take_if(|factor| !is_own && !is_possible(*factor))
        {
            tracing::warn!(database = %name, factor, nodes, "Too few nodes for the backup's replication factor; using the default");
        }
        Ok(policy)
    }
}
