//! `pliant-node cluster capacity`.

use pliantdb_core::admin::capacity::CapacityStatus;
use pliantdb_core::admin::capacity_tables as tables;

use super::connection::{AdminArgs, parse_json};
use crate::failure::Failure;
use crate::output::{Output, Row};

pub(super) fn run(admin: &AdminArgs, out: Output) -> Result<(), Failure> {
    let status: CapacityStatus = parse_json(&admin.connect()?.send("GET", "/capacity", None)?)?;
    if out.is_json() {
        return out.result("", &status);
    }
    out.result(&tables::outlook(&status), &())?;
    table(out, tables::NODE_HEADINGS, tables::node_rows(&status))?;
    table(out, tables::DATABASE_HEADINGS, tables::database_rows(&status))?;
    table(out, tables::PROJECTION_HEADINGS, tables::projection_rows(&status))
}

fn table<const N: usize>(out: Output, headings: [&str; N], rows: Vec<[String; N]>) -> Result<(), Failure> {
    if rows.is_empty() {
        return Ok(());
    }
    out.result("", &())?;
    let rows = rows.into_iter().map(|cells| Row::new(cells, &()));
    out.rows(headings, rows.collect::<Result<Vec<_>, _>>()?)
}
