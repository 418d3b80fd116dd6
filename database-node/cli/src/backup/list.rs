//! The `backups` command.

use pliantdb_core::admin::display;
use pliantdb_storage::internal::recovery::archive::{BackupEntry, Inventory, Span, Summary, Time};
use serde_json::json;

use super::{failed, open_existing};
use crate::failure::{Failure, Kind};
use crate::output::{Output, printable};

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Backup location to list
    #[arg(long, value_name = "LOCATION")]
    from: String,
}

pub(crate) fn list(args: &ListArgs, out: Output) -> Result<(), Failure> {
    let inventory = Inventory::read(&open_existing(&args.from, Kind::Usage)?).map_err(failed)?;
    for damage in inventory
        .archives
        .iter()
        .filter_map(|archive| archive.damage.as_deref())
    {
        out.warning(&printable(damage));
    }
    let now = Time::now();
    let archives = Vec::from_iter(
        inventory
            .archives
            .iter()
            .map(|archive| inventory.summary(archive, now)),
    );
    let mut lines = Vec::from_iter(inventory.backups.iter().map(backup_line));
    lines.extend(archives.iter().flat_map(archive_lines));
    if lines.is_empty() {
        lines.push(format!("there is no backup or archive in {}", args.from));
    }
    out.untrusted_result(
        &lines.join("\n"),
        &json!({"backups": inventory.backups, "archives": archives}),
    )
}

fn backup_line(backup: &BackupEntry) -> String {
    let (id, origin) = (&backup.id, backup.origin.as_deref().unwrap_or("unknown"));
    let key = backup
        .master_key
        .as_ref()
        .map(|key| format!(", master key {key}"));
    match &backup.error {
        Some(error) => format!("backup {id}: {error}"),
        None => format!(
            "backup {id}: {}, {}, origin {origin}{}",
            backup.time,
            display::bytes(backup.bytes),
            key.unwrap_or_default()
        ),
    }
}

fn archive_lines(archive: &Summary) -> Vec<String> {
    let mut lines = vec![format!(
        "archive of the cluster {}: lag {}",
        archive.cluster,
        display::seconds(archive.lag_seconds)
    )];
    let mut add = |subject: &str, spans: &[Span]| {
        if spans.is_empty() {
            lines.push(format!("  {subject}: not recoverable"));
        }
        for Span { from, until } in spans {
            lines.push(format!("  {subject}: recoverable from {from} until {until}"));
        }
    };
    add("whole cluster", &archive.recoverable);
    for database in &archive.databases {
        let deleted = if database.deleted { " (deleted)" } else { "" };
        add(
            &format!("database {}{deleted}", database.database),
            &database.recoverable,
        );
    }
    if let Some(gap) = &archive.last_gap {
        lines.push(format!(
            "  last gap: database {} at {}: {}",
            gap.database, gap.at, gap.reason
        ));
    }
    lines
}
