//! `pliant-node cluster shards`.

use pliantdb_core::admin::boundaries::{Boundary, SplitStatus};
use pliantdb_core::admin::display;
use pliantdb_core::admin::shards::{ReadReplicaCount, ShardLimits, Shards, Split};
use serde_json::json;

use super::connection::{AdminArgs, AdminClient, parse_json};
use super::poller::Poller;
use super::{WaitArgs, path_segment};
use crate::failure::Failure;
use crate::output::{Output, Row};

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ShardsArgs {
    #[command(subcommand)]
    command: Option<ShardsCommand>,

    /// Show only this database
    #[arg(long, value_name = "NAME")]
    database: Option<String>,

    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Subcommand)]
enum ShardsCommand {
    /// Split a shard now, and show the database's shards afterwards
    #[command(
        after_help = "The split needs quorum mode, but no permit. It raises the database's minimum number of shards, so \
             that no merge undoes it. It usually repacks the shard first, which rewrites its data on every replica and needs \
             free space for a second copy. It is cancelled if a replica is unreachable or lagging for 30 s, or runs low on space."
    )]
    Split {
        /// The database
        database: String,

        /// Where the new shard starts: a slot, or a fraction such as 3.25 [default: the middle of the widest shard]
        #[arg(long, value_name = "SLOT")]
        at: Option<Boundary>,

        #[command(flatten)]
        wait: WaitArgs,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show or set a database's minimum number of shards
    Minimum {
        /// The database
        database: String,

        /// The new minimum, from 1 to 256. The next plan splits a database that has fewer shards
        count: Option<u16>,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show or set a database's maxShards, which limits its splits
    Maximum {
        /// The database
        database: String,

        /// The new maximum, from 1 to 256; 1 keeps the database whole. The next plans merge a database that has more shards
        count: Option<u16>,

        /// Remove the limit
        #[arg(long, conflicts_with = "count")]
        remove: bool,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show or set how many read replicas each shard of a database gets
    ReadReplicas {
        /// The database
        database: String,

        /// `auto` lets the planner decide by the load. The next plan reaches a number, and 0 removes all read replicas at once
        count: Option<ReadReplicaCount>,

        #[command(flatten)]
        admin: AdminArgs,
    },
}

pub(super) fn run(args: &ShardsArgs, out: Output) -> Result<(), Failure> {
    match &args.command {
        None => show(fetch(&args.admin.connect()?, args.database.as_deref())?, out),
        Some(ShardsCommand::Split {
            database,
            at,
            wait,
            admin,
        }) => split(&admin.connect()?, database, *at, wait, out),
        Some(ShardsCommand::Minimum {
            database,
            count,
            admin,
        }) => {
            let response = limits(
                admin,
                database,
                ShardLimits {
                    minimum: *count,
                    ..ShardLimits::default()
                },
            )?;
            out.result(
                &format!(
                    "the minimum number of shards of {database} is {}",
                    response.minimum.unwrap_or(1)
                ),
                &response,
            )
        }
        Some(ShardsCommand::Maximum {
            database,
            count,
            remove,
            admin,
        }) => {
            let max_shards = (*remove || count.is_some()).then_some(*count);
            let response = limits(
                admin,
                database,
                ShardLimits {
                    max_shards,
                    ..ShardLimits::default()
                },
            )?;
            let shown = response
                .max_shards
                .flatten()
                .map_or("not set".to_owned(), |count| count.to_string());
            out.result(
                &format!("the maximum number of shards of {database} is {shown}"),
                &response,
            )
        }
        Some(ShardsCommand::ReadReplicas {
            database,
            count,
            admin,
        }) => {
            let change = ShardLimits {
                read_replicas: *count,
                ..ShardLimits::default()
            };
            let response = limits(admin, database, change)?;
            let count = response.read_replicas.unwrap_or_default();
            out.result(
                &format!("the number of read replicas per shard of {database} is {count}"),
                &response,
            )
        }
    }
}

fn split(
    admin: &AdminClient,
    database: &str,
    at: Option<Boundary>,
    wait: &WaitArgs,
    out: Output,
) -> Result<(), Failure> {
    let path = format!("/databases/{}/shards/split", path_segment(database));
    let response = admin.send("POST", &format!("{path}?wait=false"), Some(json!(Split { at })))?;
    let at = match parse_json(&response)? {
        SplitStatus::Finished(list) => return show(list, out),
        SplitStatus::Running(progress) if wait.no_wait => {
            return out.result(&progress.to_string(), &progress);
        }
        SplitStatus::Running(progress) => progress.at,
    };
    let list = Poller::new(admin, wait.timeout, out).poll(
        |admin| parse_json::<SplitStatus>(&admin.send("GET", &format!("{path}?at={at}"), None)?),
        |status| match status {
            SplitStatus::Running(progress) => progress.to_string(),
            SplitStatus::Finished(_) => String::new(),
        },
        |status| match status {
            SplitStatus::Running(_) => Ok(None),
            SplitStatus::Finished(list) => Ok(Some(list.clone())),
        },
    )?;
    show(list, out)
}

/// Reads the limits if `change` is empty.
fn limits(admin: &AdminArgs, database: &str, change: ShardLimits) -> Result<ShardLimits, Failure> {
    let path = format!("/databases/{}/shards", path_segment(database));
    let body = (change != ShardLimits::default()).then(|| json!(change));
    let method = if body.is_some() { "PUT" } else { "GET" };
    parse_json(&admin.connect()?.send(method, &path, body)?)
}

fn show(Shards { supervised, shards }: Shards, out: Output) -> Result<(), Failure> {
    if !supervised {
        out.note("The meta leader did not respond, so leaders, sizes and loads are unknown");
    }
    let rows = shards
        .iter()
        .map(|shard| Row::new(display::shard_row(shard), shard));
    out.rows(display::SHARD_HEADINGS, rows.collect::<Result<Vec<_>, _>>()?)
}

pub(super) fn fetch(admin: &AdminClient, database: Option<&str>) -> Result<Shards, Failure> {
    let query = database.map(|name| format!("?database={}", path_segment(name)));
    parse_json(&admin.send("GET", &format!("/shards{}", query.unwrap_or_default()), None)?)
}
