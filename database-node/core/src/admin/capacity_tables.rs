//! Text for the capacity status, shared by `pliant-node` and `kubectl pliant`.

use super::capacity::CapacityStatus;
use super::display::{bytes, period};

const WEEK_SECONDS: u64 = 7 * 86_400;

/// The headings of [`node_rows`].
pub const NODE_HEADINGS: [&str; 5] = ["NODE", "USED", "USABLE", "DISK", "CPU"];
/// The headings of [`database_rows`].
pub const DATABASE_HEADINGS: [&str; 4] = ["DATABASE", "SIZE", "SHARDS", "PEAK CORES"];
/// The headings of [`projection_rows`].
pub const PROJECTION_HEADINGS: [&str; 3] = ["WITH NODES", "FULLEST DISK", "PEAK CPU"];

/// The size of the data, and its forecast.
#[must_use]
pub fn outlook(status: &CapacityStatus) -> String {
    let Some(now) = status.history.last() else {
        return "The nodes have not reported their disks yet.".to_owned();
    };
    let later = (now.data_bytes as f64 * status.growth_factor(WEEK_SECONDS)) as u64;
    let full = status.full_in_seconds.map_or_else(
        || "No disk is expected to fill.".to_owned(),
        |seconds| match seconds {
            0 => "A disk is full.".to_owned(),
            _ => format!(
                "At its present size, a disk will be full in about {}.",
                period(seconds)
            ),
        },
    );
    format!(
        "One copy of the data takes {}, and is expected to take {} in a week.\n{full}",
        bytes(now.data_bytes),
        bytes(later)
    )
}

/// One row per node. A missing value is `-`.
#[must_use]
pub fn node_rows(status: &CapacityStatus) -> Vec<[String; 5]> {
    let rows = status.nodes.iter().map(|node| {
        let cells = [
            Some(node.name.clone()),
            node.disk.map(|disk| bytes(disk.used_bytes)),
            node.disk.map(|disk| bytes(disk.usable_bytes)),
            node.disk.map(|disk| format!("{}%", disk.percent())),
            node.cpu_percent.map(|percent| format!("{percent}%")),
        ];
        cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    });
    rows.collect()
}

/// One row per database.
#[must_use]
pub fn database_rows(status: &CapacityStatus) -> Vec<[String; 4]> {
    let rows = status.databases.iter().map(|database| {
        [
            database.name.to_string(),
            bytes(database.bytes),
            database.shards.to_string(),
            format!("{:.2}", database.peak_millicores as f64 / 1_000.0),
        ]
    });
    rows.collect()
}

/// Rows for the present number of nodes, and for twice and three times as many.
#[must_use]
pub fn projection_rows(status: &CapacityStatus) -> Vec<[String; 3]> {
    let projections = (1..=3).filter_map(|factor| status.projection(factor * status.nodes.len() as u32));
    let rows = projections.map(|projection| {
        [
            projection.nodes.to_string(),
            bytes(projection.disk_bytes),
            format!("{}%", projection.cpu_percent),
        ]
    });
    rows.collect()
}
