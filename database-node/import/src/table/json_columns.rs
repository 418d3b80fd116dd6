//! Finds the columns that export wrote as JSON.

use pliantdb_core::shorten;
use serde::de::IgnoredAny;

use crate::table::dialect::Row;
use crate::{ColumnType, HeaderMarks};

fn is_json(cell: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(cell).is_ok()
}

/// Gives the type `json` to each marked column that has no type yet. `rows` are the first rows below the header.
///
/// # Errors
/// If a column without a type or a mark holds JSON strings, as in an export that another program has saved again.
pub(super) fn declare(
    names: &[String],
    marks: Option<&HeaderMarks>,
    rows: &[&Row],
    types: &mut [Option<ColumnType>],
) -> Result<(), String> {
    for (at, (name, kind)) in names.iter().zip(types).enumerate() {
        if kind.is_some() {
            continue;
        }
        let cells = rows.iter().filter_map(|row| row.cells.get(at));
        let cells: Vec<&String> = cells.filter(|cell| !cell.is_empty()).collect();
        if marks.is_some_and(|marks| marks.json_columns.contains(&at)) {
            // People also quote a name that has a space.
            if cells.is_empty() || cells.iter().any(|cell| is_json(cell)) {
                *kind = Some(ColumnType::Json);
            }
        } else if let Some(quoted) = cells.iter().find(|cell| at > 0 && cell.starts_with('"'))
            && cells.iter().all(|cell| is_json(cell))
        {
            let name = shorten(name);
            return Err(format!(
                "the column {name:?} has values in double quotes, such as {}; pass --types '{name}:json' if they are \
                 JSON, as in an export, or --types '{name}:string' to keep the quotes",
                shorten(quoted)
            ));
        }
    }
    Ok(())
}
