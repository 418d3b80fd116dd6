//! The status of a `PliantDatabase`. Pure.

use std::time::Duration;

use jiff::Timestamp;
use pliant_crds::{NodePlacement, PliantDatabase, PliantDatabaseStatus};
use pliantdb_core::admin::placement::Explanation;

use super::{functions, layout, schema};
use crate::runtime::connection::NotReady;
use crate::runtime::{intervals, resources};

/// The result of a reconciliation.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    /// The database exists and has the spec's rule.
    Applied(Explanation),
    /// The nodes refused the rule and changed nothing.
    Refused(Explanation),
    /// The database has other slots than the spec, so the rule was not applied.
    LayoutMismatch { shards: i32, message: String },
    /// The rule was not applied, for this reason and with this message.
    NotReady(&'static str, String),
}

impl From<NotReady> for Outcome {
    fn from((reason, message): NotReady) -> Self {
        Self::NotReady(reason, message)
    }
}

impl Outcome {
    pub(super) fn requeue(&self) -> Duration {
        match self {
            Self::Applied(explanation) if explanation.satisfied => intervals::RESOURCE_REQUEUE_IDLE,
            _ => intervals::RESOURCE_REQUEUE_PENDING,
        }
    }
}

pub(super) fn status(
    database: &PliantDatabase,
    outcome: &Outcome,
    schema: Option<&schema::Report>,
    functions: Option<&functions::Report>,
    now: Timestamp,
) -> PliantDatabaseStatus {
    let unknown = (
        "Unknown",
        "NotApplied",
        "the rule is not applied; see the Ready condition",
    );
    let (ready, placed, explanation) = match outcome {
        Outcome::Applied(explanation) => {
            let placed = match (&explanation.refusal, explanation.satisfied) {
                (Some(refusal), _) => ("False", "Unsatisfiable", refusal.as_str()),
                (None, true) => ("True", "Placed", "all replicas are on eligible nodes"),
                (None, false) => (
                    "False",
                    "MovesPending",
                    "replicas are moving, or wait for a rebalancing plan to run; see kubectl pliant rebalance show",
                ),
            };
            (
                (
                    "True",
                    "Applied",
                    "the database exists and has this placement rule",
                ),
                placed,
                Some(explanation),
            )
        }
        Outcome::Refused(explanation) => {
            let refusal = explanation.refusal.as_deref().unwrap_or_default();
            (("False", "Refused", refusal), unknown, Some(explanation))
        }
        Outcome::LayoutMismatch { message, .. } => {
            (("False", "LayoutMismatch", message.as_str()), unknown, None)
        }
        Outcome::NotReady(reason, message) => (("False", *reason, message.as_str()), unknown, None),
    };
    let before = database
        .status
        .as_ref()
        .map_or(&[][..], |status| &status.conditions);
    let condition =
        |type_: &str, update: (&str, &str, &str)| resources::condition(database, before, type_, update, now);
    let was_ready = before
        .iter()
        .any(|found| found.type_ == "Ready" && found.status == "True");
    let lacks_schema =
        database.spec.schema.is_some() && !schema.and_then(schema::Report::has_schema).unwrap_or(was_ready);
    let ready = match ready {
        ("True", ..) if lacks_schema => (
            "False",
            "SchemaNotApplied",
            "the database validates no documents until its first schema applies; see the SchemaReady condition",
        ),
        ready => ready,
    };
    let mut conditions = vec![condition("Ready", ready), condition("Placed", placed)];
    if database.spec.schema.is_some() {
        let not_applied = (
            "Unknown",
            "NotApplied",
            "the schema is not applied; see the Ready condition",
        );
        let schema_ready = schema.map_or(not_applied, schema::Report::condition);
        conditions.push(condition("SchemaReady", schema_ready));
    }
    if !database.spec.functions.is_empty() {
        let functions_ready = match functions.map(|report| &report.obstacle) {
            None => (
                "Unknown",
                "NotApplied",
                "the functions are not applied; see the Ready condition",
            ),
            Some(None) => (
                "True",
                "Active",
                "every function runs the version in its ConfigMap",
            ),
            Some(Some((reason, message))) => ("False", *reason, message.as_str()),
        };
        conditions.push(condition("FunctionsReady", functions_ready));
    }
    let nodes = explanation.iter().flat_map(|explanation| &explanation.nodes);
    let nodes = nodes.map(|node| NodePlacement {
        name: node.name.clone(),
        excluded: node.excluded.clone(),
        preferred: node.preferred,
        domain: node.domain.clone(),
        has_replica: node.has_replica,
    });
    PliantDatabaseStatus {
        observed_generation: database.metadata.generation,
        conditions,
        database_name: Some(database.subject().name),
        restore: database.restore().cloned(),
        max_shards: match outcome {
            Outcome::Applied(_) => database.spec.max_shards,
            _ => database.status.as_ref().and_then(|status| status.max_shards),
        },
        read_replicas: match outcome {
            Outcome::Applied(_) => database.spec.read_replicas.clone(),
            _ => database
                .status
                .as_ref()
                .and_then(|status| status.read_replicas.clone()),
        },
        cluster_id: database
            .status
            .as_ref()
            .and_then(|status| status.cluster_id.clone()),
        shards: match outcome {
            Outcome::Applied(explanation) => Some(layout::shard_count(explanation)),
            Outcome::Refused(explanation) => explanation.shards.map(i32::from),
            Outcome::LayoutMismatch { shards, .. } => Some(*shards),
            Outcome::NotReady(..) => None,
        },
        replication_factor: explanation.map(|explanation| explanation.replication_factor.into()),
        nodes: nodes.collect(),
        schema: schema.and_then(|schema| schema.status.clone()),
        schema_history: schema::history::updated(
            database,
            schema.and_then(|schema| schema.status.as_ref()?.version),
        ),
        // The list says which functions to delete, so it survives an outage.
        functions: functions
            .map(|report| &report.functions)
            .or(database.status.as_ref().map(|status| &status.functions))
            .cloned()
            .unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_move_does_not_affect_ready_and_a_refusal_keeps_the_explanation() {
        let database = json!({"metadata": {"name": "orders"}, "spec": {"cluster": "shop"}});
        let mut database: PliantDatabase = serde_json::from_value(database).expect("a PliantDatabase");
        let node =
            json!({"name": "shop-0", "excluded": "filter is false", "preferred": false, "hasReplica": true});
        let explanation = json!({"database": "orders", "placement": {}, "replicationFactor": 3, "satisfied": false, "nodes": [node]});
        let mut explanation: Explanation = serde_json::from_value(explanation).expect("an explanation");
        let reasons = |status: &PliantDatabaseStatus| {
            Vec::from_iter(
                status
                    .conditions
                    .iter()
                    .map(|it| format!("{} {}", it.status, it.reason)),
            )
        };

        let applied = Outcome::Applied(explanation.clone());
        let moving = status(&database, &applied, None, None, Timestamp::UNIX_EPOCH);
        assert_eq!(reasons(&moving), ["True Applied", "False MovesPending"]);
        assert_eq!(moving.shards, Some(1), "older nodes report no count");
        database.status = Some(moving.clone());
        assert_eq!(status(&database, &applied, None, None, Timestamp::MAX), moving);

        explanation.refusal = Some("too few nodes".into());
        let refused = status(
            &database,
            &Outcome::Refused(explanation),
            None,
            None,
            Timestamp::MAX,
        );
        assert_eq!(reasons(&refused), ["False Refused", "Unknown NotApplied"]);
        assert_eq!(refused.nodes[0].excluded.as_deref(), Some("filter is false"));
    }

    #[test]
    fn schema_condition_of_an_earlier_generation_is_not_carried_over() {
        let ready = json!({"type": "SchemaReady", "status": "True", "reason": "Applied", "message": "", "observedGeneration": 1, "lastTransitionTime": "2026-12-18T00:00:00Z"});
        let database = json!({"metadata": {"generation": 2}, "spec": {"cluster": "shop", "schema": {}}, "status": {"conditions": [ready]}});
        let database = serde_json::from_value(database).expect("a PliantDatabase");
        let outcome = Outcome::NotReady("ClusterUnavailable", String::new());
        let condition = &status(&database, &outcome, None, None, Timestamp::MAX).conditions[2];
        assert_eq!(
            (condition.status.as_str(), condition.observed_generation),
            ("Unknown", Some(2))
        );
    }
}
