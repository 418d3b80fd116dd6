//! How the placement rule of a `PliantDatabase` applies to each node.

use kube::ResourceExt;
use pliant_crds::{NodePlacement, PliantDatabase, PliantDatabaseStatus};
use serde_json::json;

use crate::access::Access;
use crate::failure::Failure;
use crate::output::{Output, table};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Show for each node whether it is eligible for a replica, and why not
    Explain {
        /// The PliantDatabase
        name: String,
    },
}

/// Prints the explanation that the operator stored in the resource's status.
///
/// # Errors
/// When the resource is missing, or its status describes an earlier spec.
pub(crate) async fn run(command: &Command, access: &Access, out: Output) -> Result<(), Failure> {
    let Command::Explain { name } = command;
    let database = match access.api::<PliantDatabase>().get(name).await {
        Ok(database) => database,
        Err(kube::Error::Api(status)) if status.code == 404 => {
            return Err(Failure::failed(format!(
                "there is no PliantDatabase \"{name}\" in the namespace \"{}\"; kubectl get pliantdatabases -A lists all",
                access.namespace
            )));
        }
        Err(error) => return Err(error.into()),
    };
    let is_current =
        |status: &&PliantDatabaseStatus| status.observed_generation >= database.metadata.generation;
    let Some(status) = database.status.as_ref().filter(is_current) else {
        return Err(Failure::failed(format!(
            "the operator has not reconciled the latest spec of {name}; try again"
        )));
    };
    let json = json!({"name": database.name_any(), "spec": database.spec, "status": status});
    out.result(&text(&database, status), &json)
}

fn text(database: &PliantDatabase, status: &PliantDatabaseStatus) -> String {
    let rule = database.spec.placement.clone().unwrap_or_default();
    let spread_by = rule.spread_by.unwrap_or_else(|| "zone".into());
    let fields = [
        (
            "database",
            Some(format!(
                "{} in {}",
                database.subject().name,
                database.spec.cluster
            )),
        ),
        ("shards", status.shards.map(|shards| shards.to_string())),
        (
            "replicas",
            status.replication_factor.map(|factor| factor.to_string()),
        ),
        ("filter", rule.filter),
        ("prefer", rule.prefer),
    ];
    let fields = fields
        .into_iter()
        .filter_map(|(name, value)| Some(format!("{name:<10}{}", value?)));
    let conditions = status
        .conditions
        .iter()
        .filter(|condition| condition.status != "Unknown");
    let conditions = conditions.map(|it| {
        format!(
            "{:<10}{} ({}): {}",
            it.type_.to_lowercase(),
            it.status,
            it.reason,
            it.message
        )
    });
    let summary = Vec::from_iter(fields.chain(conditions)).join("\n");
    if status.nodes.is_empty() {
        return summary;
    }
    let row = |node: &NodePlacement| {
        let eligible = match (&node.excluded, node.preferred) {
            (Some(reason), _) => format!("no: {reason}"),
            (None, true) => "yes, preferred".into(),
            (None, false) => "yes".into(),
        };
        let replica = if node.has_replica { "yes" } else { "no" };
        [
            node.name.clone(),
            node.domain.clone().unwrap_or_default(),
            replica.into(),
            eligible,
        ]
    };
    let nodes = table(
        ["NODE", &spread_by.to_uppercase(), "REPLICA", "ELIGIBLE"],
        status.nodes.iter().map(row),
    );
    format!("{summary}\n\n{nodes}")
}
