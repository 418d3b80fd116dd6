//! `kubectl pliant capacity`: shows the disk use and the load, their forecast, and the next change of the size.

use pliant_crds::PliantCluster;
use pliantdb_core::admin::capacity::CapacityStatus;
use pliantdb_core::admin::capacity_tables as tables;
use serde_json::json;

use super::decision::{describe_start, pending_operations};
use crate::access::Access;
use crate::failure::Failure;
use crate::node_command;
use crate::output::{Output, table};

#[derive(Debug, clap::Args)]
pub(crate) struct CapacityArgs {
    /// The PliantCluster
    name: String,
}

pub(crate) async fn run(args: &CapacityArgs, access: &Access, out: Output) -> Result<(), Failure> {
    let cluster = access.cluster(&args.name).await?;
    let arguments = ["capacity", "--output", "json"].map(str::to_owned);
    let reply = node_command::run::<CapacityStatus>(access, &args.name, &arguments).await?;
    let usage = reply.results.into_iter().next().unwrap_or_default();
    let summary = cluster
        .status
        .as_ref()
        .and_then(|status| status.capacity.as_ref());
    out.result(
        &describe(&cluster, &usage),
        &json!({"capacity": summary, "usage": usage}),
    )
}

fn describe(cluster: &PliantCluster, usage: &CapacityStatus) -> String {
    let mut sections = vec![
        tables::outlook(usage),
        table(tables::NODE_HEADINGS, tables::node_rows(usage)),
    ];
    if !usage.databases.is_empty() {
        sections.push(table(tables::DATABASE_HEADINGS, tables::database_rows(usage)));
    }
    if !usage.projections.is_empty() {
        sections.push(table(tables::PROJECTION_HEADINGS, tables::projection_rows(usage)));
    }
    let operations = pending_operations(cluster)
        .iter()
        .filter(|operation| operation.kind.is_sizing());
    let mut steps = Vec::from_iter(operations.map(|operation| {
        format!(
            "Next: {}\n  operation: {}\n  start: {}",
            operation.reason,
            operation.name,
            describe_start(operation)
        )
    }));
    if let Some(summary) = cluster
        .status
        .as_ref()
        .and_then(|status| status.capacity.as_ref())
    {
        steps.extend(
            summary
                .recommendations
                .iter()
                .map(|advice| format!("Recommended: {advice}")),
        );
        steps.extend(summary.limit.iter().map(|limit| format!("Limit: {limit}")));
    }
    sections.push(if steps.is_empty() {
        "No change of the size is due.".to_owned()
    } else {
        steps.join("\n")
    });
    sections.join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_nodes_the_next_step_and_recommendations() {
        let cluster = json!({
            "apiVersion": "pliantdb.dev/v1alpha1", "kind": "PliantCluster", "metadata": {"name": "shop"},
            "spec": {"storage": {"size": "1Gi"}},
            "status": {
                "capacity": {"nodes": 3, "recommendations": ["scale from 3 to 6 nodes"]},
                "pendingOperations": [
                    {"name": "grow-shop-1gi", "kind": "GrowVolumes", "reason": "grow", "expectedSeconds": 0, "cancelled": true},
                    {"name": "rebalance-1", "kind": "Rebalance", "reason": "move", "expectedSeconds": 0},
                ],
            },
        });
        let usage = json!({
            "nodes": [
                {"name": "shop-0", "disk": {"sizeBytes": 2048, "usableBytes": 1024, "usedBytes": 768}, "cpuPercent": 7},
                {"name": "shop-1"},
            ],
            "databases": [], "history": [], "forecast": [], "projections": [], "joins": 3,
        });
        let text = describe(
            &serde_json::from_value(cluster).unwrap(),
            &serde_json::from_value(usage).unwrap(),
        );
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        assert!(
            words.ends_with(
                "shop-0 768 B 1.0 KiB 75% 7% shop-1 - - - - Next: grow operation: grow-shop-1gi start: cancelled; needs approval \
                 Recommended: scale from 3 to 6 nodes"
            ),
            "{text}"
        );
    }
}
