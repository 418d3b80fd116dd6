//! `pliant-node cluster placement`.

use clap::Subcommand;
use pliantdb_core::admin::placement::{Explanation, Placement};
use serde_json::json;

use super::connection::{AdminArgs, parse_json};
use super::path_segment;
use crate::failure::{Failure, Kind};
use crate::output::{Output, Row};

/// The subcommands of `cluster placement`.
#[derive(Debug, Subcommand)]
pub(crate) enum PlacementCommand {
    /// Show a database's placement rule, and how it applies to each node
    Explain {
        /// The database
        database: String,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Replace a database's placement rule; omitted options return to their defaults
    Set {
        /// The database
        database: String,

        /// The number of replicas: 3, 5 or 7 [default: the cluster's]
        #[arg(long, value_name = "COUNT")]
        replication_factor: Option<u8>,

        /// Only nodes for which this CEL expression is true get a replica, such as "node.labels.region == 'eu'"
        #[arg(long, value_name = "EXPRESSION")]
        filter: Option<String>,

        /// Nodes for which this CEL expression is true are chosen first
        #[arg(long, value_name = "EXPRESSION")]
        prefer: Option<String>,

        /// The node attribute over whose values the replicas spread [default: zone]
        #[arg(long, value_name = "ATTRIBUTE")]
        spread_by: Option<String>,

        /// Create the database if it does not exist, on the nodes that the rule selects
        #[arg(long)]
        create: bool,

        /// The minimum number of shards, from 1 to 256. A new database starts with that many, which needs quorum mode
        /// [default: 1, or the current minimum]
        #[arg(long, value_name = "COUNT")]
        shards: Option<u16>,

        /// With --create: the number of slots, from 1 to 256; it does not limit the shards [default: 16, or 64 for more than 16 shards]
        #[arg(long, value_name = "COUNT", requires = "create")]
        slots: Option<u16>,

        /// Only show how the rule would apply
        #[arg(long)]
        dry_run: bool,

        #[command(flatten)]
        admin: AdminArgs,
    },
}

pub(super) fn run(command: &PlacementCommand, out: Output) -> Result<(), Failure> {
    let response = match command {
        PlacementCommand::Explain { database, admin } => admin.connect()?.send(
            "GET",
            &format!("/databases/{}/placement", path_segment(database)),
            None,
        )?,
        PlacementCommand::Set {
            database,
            replication_factor,
            filter,
            prefer,
            spread_by,
            create,
            shards,
            slots,
            dry_run,
            admin,
        } => {
            let placement = Placement {
                replication_factor: *replication_factor,
                filter: filter.clone(),
                prefer: prefer.clone(),
                spread_by: spread_by.clone(),
            };
            let parameter =
                |name, value: &Option<u16>| value.map(|value| format!("&{name}={value}")).unwrap_or_default();
            let path = format!(
                "/databases/{}/placement?create={create}&dryRun={dry_run}{}{}",
                path_segment(database),
                parameter("shards", shards),
                parameter("slots", slots),
            );
            admin.connect()?.send("PUT", &path, Some(json!(placement)))?
        }
    };
    let explanation: Explanation = parse_json(&response)?;
    show(&explanation, out)?;
    explanation
        .refusal
        .map_or(Ok(()), |refusal| Err(Failure::new(Kind::Failed, refusal)))
}

fn show(explanation: &Explanation, out: Output) -> Result<(), Failure> {
    let placement = &explanation.placement;
    let satisfied = if explanation.satisfied {
        "yes"
    } else if explanation.shards.is_none() {
        "no; the database does not exist yet"
    } else {
        "no; see pliant-node cluster rebalance show"
    };
    let minimum = explanation
        .minimum_shards
        .map(|minimum| format!(" (minimum {minimum})"));
    let shards = explanation
        .shards
        .map(|shards| format!("shards       {shards}{}\n", minimum.unwrap_or_default()));
    let text = format!(
        "database     {}\n{}replicas     {}\nfilter       {}\nprefer       {}\nspread by    {}\nsatisfied    {satisfied}\n",
        explanation.database,
        shards.unwrap_or_default(),
        explanation.replication_factor,
        placement.filter.as_deref().unwrap_or("none"),
        placement.prefer.as_deref().unwrap_or("none"),
        placement.spread_by.as_deref().unwrap_or("zone"),
    );
    out.result(&text, explanation)?;
    if out.is_json() {
        return Ok(());
    }
    let rows = explanation.nodes.iter().map(|node| {
        let eligibility = match &node.excluded {
            Some(reason) => format!("excluded: {reason}"),
            None if node.preferred => "preferred".to_owned(),
            None => "eligible".to_owned(),
        };
        let replica = if node.has_replica { "yes" } else { "" };
        Row::new(
            [
                node.name.clone(),
                node.domain.clone().unwrap_or_default(),
                replica.to_owned(),
                eligibility,
            ],
            node,
        )
    });
    out.rows(
        ["NODE", "DOMAIN", "REPLICA", "RULE"],
        rows.collect::<Result<Vec<_>, _>>()?,
    )
}
