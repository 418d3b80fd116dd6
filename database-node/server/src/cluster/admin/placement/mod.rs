//! Sets, explains and re-evaluates the placement rules of databases.

mod restores;
mod rule;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use pliantdb_cluster::meta::{Layout, NodeState, Policy, RebalanceCommand, Rule};
use pliantdb_cluster::{Meta, Mode, NodeId};
use pliantdb_core::admin::placement::{Explanation, NodeExplanation, Placement, Topology};
use pliantdb_core::{DatabaseName, Subslot};
use tokio::sync::oneshot;

use rule::Evaluation;
pub use rule::{PlacementNode, PlacementRule, Suitability};

use super::changes::{AdminResult, invalid};
use super::{AdminError, Cluster};

/// How often the meta leader checks whether the rules need to be evaluated again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// The stack size of the thread that evaluates rules.
const EVALUATION_STACK: usize = 64 << 20;
/// The maximum total size of a node's assigned attributes.
const MAX_TOPOLOGY_BYTES: usize = 4096;

/// Everything on which the result of a rule depends.
#[derive(PartialEq)]
struct RuleInputs {
    nodes: Vec<(NodeId, BTreeMap<String, String>)>,
    rules: Vec<(DatabaseName, Rule)>,
}

impl Cluster {
    async fn evaluate(
        &self,
        meta: &Arc<Meta>,
        database: &DatabaseName,
        rule: Rule,
    ) -> AdminResult<Evaluation> {
        let (meta, database, custom) = (Arc::clone(meta), database.clone(), self.placement_rule.clone());
        let (sender, receiver) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("placement".to_owned())
            .stack_size(EVALUATION_STACK);
        // If the thread cannot start, the sender is dropped.
        let _ = thread.spawn(move || {
            sender
                .send(rule::evaluate(&meta, &database, &rule, custom.as_deref()))
                .is_ok()
        });
        let failed =
            |_| AdminError::Unavailable("the placement rule could not be evaluated; retry".to_owned());
        receiver.await.map_err(failed)?
    }

    /// Explains a proposed rule, or else the stored one.
    pub(crate) async fn explain_placement(
        &self,
        database: &DatabaseName,
        proposed: Option<Placement>,
    ) -> AdminResult<Explanation> {
        let meta = self.meta()?;
        let rule = proposed.map_or_else(|| meta.policy(database).rule.unpacked(), to_rule);
        let evaluation = self.evaluate(&meta, database, rule).await?;
        match evaluation.error {
            Some(error) => Err(error),
            None => Ok(explain(&meta, database, &evaluation)),
        }
    }

    /// Stores a database's rule. The database need not exist yet.
    pub(crate) async fn set_placement(&self, database: &DatabaseName, placement: Placement) -> AdminResult {
        self.set_rule(database, to_rule(placement)).await
    }

    async fn set_rule(&self, database: &DatabaseName, rule: Rule) -> AdminResult {
        let meta = self.meta()?;
        let command = RebalanceCommand::SetPolicy {
            database: database.clone(),
            policy: self.checked_policy(&meta, database, rule).await?,
            is_refresh: false,
        };
        self.change_rebalancing(command).await
    }

    /// Evaluates a rule that the cluster must be able to meet, and returns the policy to propose.
    async fn checked_policy(
        &self,
        meta: &Arc<Meta>,
        database: &DatabaseName,
        rule: Rule,
    ) -> AdminResult<Policy> {
        let evaluation = self.evaluate(meta, database, rule).await?;
        if let Some(error) = evaluation.error {
            return Err(error);
        }
        if let Some(refusal) = explain(meta, database, &evaluation).refusal {
            return Err(AdminError::Refused(refusal));
        }
        Ok(meta.storable(database, evaluation.policy))
    }

    /// Applies the program's own rule to a database that is about to be created, so that its first replicas obey it.
    pub(crate) async fn prepare_placement(&self, database: &DatabaseName) -> AdminResult {
        let meta = self.meta()?;
        if self.placement_rule.is_none() || meta.database(database).is_some() || meta.is_restoring(database) {
            return Ok(());
        }
        self.set_rule(database, meta.policy(database).rule.clone()).await
    }

    /// Whether a database exists, as far as this node knows.
    pub(crate) fn has_database(&self, database: &DatabaseName) -> bool {
        self.member
            .meta()
            .is_some_and(|meta| meta.database(database).is_some())
    }

    /// Assigns attributes to a node.
    pub(crate) async fn set_topology(&self, name: &str, Topology { attributes }: Topology) -> AdminResult {
        let bytes: usize = attributes
            .iter()
            .map(|(name, value)| name.len() + value.len())
            .sum();
        if bytes > MAX_TOPOLOGY_BYTES {
            let message = format!("attributes has {bytes} bytes; send at most {MAX_TOPOLOGY_BYTES}");
            return Err(invalid("attributes", "", message));
        }
        if let Some(name) = attributes
            .keys()
            .find(|name| super::INTERNAL_ATTRIBUTES.contains(&name.as_str()))
        {
            return Err(invalid(
                "attributes",
                name,
                format!("the node sets the attribute {name} itself; omit it"),
            ));
        }
        let node = self.node(name)?;
        self.change_rebalancing(RebalanceCommand::SetTopology { node, attributes })
            .await
    }

    /// Keeps the stored results of all rules current while this node leads the meta group.
    pub(crate) async fn refresh_placements(cluster: Weak<Self>) {
        let mut refreshed = None;
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            let Some(cluster) = cluster.upgrade() else { return };
            let Some(meta) = cluster.member.meta().filter(|meta| meta.is_upgraded()) else {
                continue;
            };
            let inputs = cluster.rule_inputs(&meta);
            if inputs.rules.is_empty() || !cluster.member.leads_meta_group().await {
                refreshed = None;
            } else if refreshed.as_ref() != Some(&inputs) {
                match cluster.refresh(&meta, &inputs.rules).await {
                    Ok(()) => refreshed = Some(inputs),
                    Err(error) => tracing::debug!(%error, "Re-evaluating placement rules failed; retrying"),
                }
            }
        }
    }

    /// Evaluates all rules now, so that the next command takes nodes into account that have just joined.
    pub(super) async fn refresh_now(&self, meta: &Arc<Meta>) -> AdminResult {
        self.refresh(meta, &self.rule_inputs(meta).rules).await
    }

    fn rule_inputs(&self, meta: &Meta) -> RuleInputs {
        let first_shards = meta
            .shards()
            .filter(|(_, _, shard)| shard.range().start == Subslot::ZERO);
        let databases = first_shards.map(|(_, _, shard)| &shard.database);
        let has_rule = |name: &&DatabaseName| {
            self.placement_rule.is_some() || meta.rebalancing().policies.contains_key(name)
        };
        RuleInputs {
            nodes: meta
                .nodes()
                .keys()
                .map(|node| (*node, meta.attributes(*node)))
                .collect(),
            rules: databases
                .filter(has_rule)
                .map(|name| (name.clone(), meta.policy(name).rule.clone()))
                .collect(),
        }
    }

    async fn refresh(&self, meta: &Arc<Meta>, rules: &[(DatabaseName, Rule)]) -> AdminResult {
        for (database, rule) in rules {
            let mut policy = self.evaluate(meta, database, rule.unpacked()).await?.policy;
            policy.rule.clone_from(rule);
            if policy != *meta.policy(database) {
                let command = RebalanceCommand::SetPolicy {
                    database: database.clone(),
                    policy,
                    is_refresh: true,
                };
                self.change_rebalancing(command).await?;
            }
        }
        Ok(())
    }
}

fn to_rule(placement: Placement) -> Rule {
    Rule {
        replication_factor: placement.replication_factor,
        filter: placement.filter,
        prefer: placement.prefer,
        spread_by: placement.spread_by,
    }
}

fn explain(meta: &Meta, database: &DatabaseName, evaluation: &Evaluation) -> Explanation {
    let policy = &evaluation.policy;
    let (shards, layout) = (Vec::from_iter(meta.shards_of(database)), meta.layout(database));
    let nodes = meta.nodes().iter().map(|(id, node)| {
        let draining = (node.state == NodeState::Draining).then(|| "the node is draining".to_owned());
        NodeExplanation {
            name: node.name.clone(),
            excluded: evaluation.exclusions.get(id).cloned().or(draining),
            preferred: policy.preferred.contains(id),
            domain: meta.attribute(*id, policy.spread_by()).map(str::to_owned),
            has_replica: shards.iter().any(|(_, record, _)| meta.is_assigned(record, *id)),
        }
    });
    let nodes: Vec<NodeExplanation> = nodes.collect();
    let checked = if policy.rule == Rule::default() {
        meta.check_policy(policy)
    } else {
        meta.check_policy(&meta.storable(database, policy.clone()))
    };
    let refusal = checked.err().map(|refusal| {
        let reasons = nodes.iter().map(|node| {
            format!(
                "{}: {}",
                node.name,
                node.excluded.as_deref().unwrap_or("eligible")
            )
        });
        if nodes.iter().any(|node| node.excluded.is_some()) {
            format!(
                "database {database}: {refusal}. {}",
                reasons.collect::<Vec<_>>().join("; ")
            )
        } else {
            format!("database {database}: {refusal}")
        }
    });
    let is_in_place = layout.is_some()
        && (policy.rule.filter.is_none() || meta.mode() == Mode::Quorum)
        && shards
            .iter()
            .all(|(group, record, _)| meta.is_in_place(*group, record));
    let rule = policy.rule.clone();
    Explanation {
        database: database.clone(),
        shards: layout.map(Layout::shards),
        slots: layout.map(|layout| layout.slots().get()),
        minimum_shards: layout.map(|_| meta.minimum_shards(database)),
        placement: Placement {
            replication_factor: rule.replication_factor,
            filter: rule.filter,
            prefer: rule.prefer,
            spread_by: rule.spread_by,
        },
        replication_factor: meta.replicas_under(policy),
        satisfied: refusal.is_none()
            && is_in_place
            && !nodes
                .iter()
                .any(|node| node.has_replica && node.excluded.is_some()),
        refusal,
        nodes,
    }
}
