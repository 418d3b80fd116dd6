//! `pliant-node cluster shards`.

use pliantdb_core::admin::display;
use pliantdb_core::admin::shards::Shards;

use super::connection::{AdminArgs, AdminClient, parse_json};
use super::path_segment;
use crate::failure::Failure;
use crate::output::{Output, Row};

#[derive(Debug, clap::Args)]
pub(crate) struct ShardsArgs {
    /// Show only this database
    #[arg(long, value_name = "NAME")]
    database: Option<String>,

    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: &ShardsArgs, out: Output) -> Result<(), Failure> {
    let Shards { supervised, shards } = fetch(&args.admin.connect()?, args.database.as_deref())?;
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
