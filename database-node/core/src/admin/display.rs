//! Text for shards and rebalancing progress, shared by `pliant-node` and `kubectl pliant`.

use std::fmt::Write;
use std::ops::Range;

use super::boundaries::Boundary;
use super::rebalance::{AUTOMATIC_BANDWIDTH, AUTOMATIC_MOVES, Settings};
use super::shards::ShardStatus;

/// The width of the longest bar, in characters.
const BAR_WIDTH: u64 = 30;

/// Formats a size with a binary unit, such as `1.5 GiB`.
#[must_use]
pub fn bytes(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut unit = "B";
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if value < 1024.0 {
            break;
        }
        (value, unit) = (value / 1024.0, larger);
    }
    match unit {
        "B" => format!("{bytes} B"),
        _ => format!("{value:.1} {unit}"),
    }
}

/// Formats a duration with its two largest units, such as `2m05s`.
#[must_use]
pub fn seconds(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3600, seconds % 3600 / 60),
    }
}

/// Formats an estimated duration in one unit, such as `3 days`.
#[must_use]
pub fn period(seconds: u64) -> String {
    match seconds {
        0..120 => "a minute".to_owned(),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Describes a plan's [`Capacity`](super::rebalance::Capacity). `limited_by` is the name of its limit.
#[must_use]
pub fn capacity(expected_gain: &str, limited_by: &str) -> String {
    format!(
        "{expected_gain} times the capacity at last week's peak; limited by {}",
        limited_by.to_lowercase()
    )
}

/// Formats whole slots as an inclusive range, such as `4-7`, and others as a half-open one, such as `3.25..3.5`.
#[must_use]
pub fn slots<T: Copy + Into<Boundary>>(range: &Range<T>) -> String {
    let (start, end): (Boundary, Boundary) = (range.start.into(), range.end.into());
    match (start.whole(), end.whole().and_then(|end| end.checked_sub(1))) {
        (Some(first), Some(last)) if first == last => first.to_string(),
        (Some(first), Some(last)) if first < last => format!("{first}-{last}"),
        _ => format!("{start}..{end}"),
    }
}

/// Names a shard: `shop (slots 4-7)`, or `shop` if it is the whole database.
#[must_use]
pub fn shard(database: &str, slots: Option<&str>) -> String {
    slots.map_or_else(
        || database.to_owned(),
        |slots| format!("{database} (slots {slots})"),
    )
}

/// Describes the merges that a switch to one-leader mode still needs; `None` if there are none.
#[must_use]
pub fn switch_merges(status: &super::ClusterStatus) -> Option<String> {
    let switch = status.switch.as_ref()?;
    let is_leaving_quorum = status.mode == super::Mode::Quorum && switch.phase == super::SwitchPhase::Running;
    // The switch ends with the meta group and one group per database.
    let left = status.groups.saturating_sub(status.databases.len() + 1);
    (is_leaving_quorum && left > 0).then(|| format!("merging shards, {left} left"))
}

/// The headings of [`shard_row`].
pub const SHARD_HEADINGS: [&str; 8] = [
    "DATABASE", "SLOTS", "LEADER", "VOTERS", "LEARNERS", "SIZE", "WRITES/S", "STATE",
];

/// One row of the table of shards. A missing value is `-`.
#[must_use]
pub fn shard_row(shard: &ShardStatus) -> [String; 8] {
    let state = match shard.bytes_repacked {
        Some(_) => "repacking",
        None if shard.settled => "settled",
        None => "moving",
    };
    let cells = [
        shard.database.to_string(),
        slots(&shard.range()),
        shard.leader.clone().unwrap_or_default(),
        shard.voters.join(","),
        shard.learners.join(","),
        shard.bytes.map(bytes).unwrap_or_default(),
        shard
            .writes_per_second
            .map(|rate| format!("{rate:.1}"))
            .unwrap_or_default(),
        state.to_owned(),
    ];
    cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell })
}

/// Describes the limits on moves, such as `bandwidth automatic, at most 2 moves at once`.
#[must_use]
pub fn move_limits(settings: &Settings) -> String {
    let bandwidth = match settings.bandwidth {
        AUTOMATIC_BANDWIDTH.. => "automatic".to_owned(),
        limit => format!("{}/s", bytes(limit)),
    };
    match settings.max_concurrent_moves {
        AUTOMATIC_MOVES.. => format!("bandwidth {bandwidth}, concurrent moves automatic"),
        limit => format!("bandwidth {bandwidth}, at most {limit} moves at once"),
    }
}

/// Formats the progress of a plan. The rate is omitted while it is zero.
#[must_use]
pub fn progress(moved: u64, total: u64, bytes_per_second: u64, remaining_seconds: u64) -> String {
    let rate = match bytes_per_second {
        0 => String::new(),
        rate => format!(", {}/s", bytes(rate)),
    };
    let left = seconds(remaining_seconds);
    format!("{} of {}{rate}, about {left} left", bytes(moved), bytes(total))
}

/// Draws one bar per node from its name, current bytes and planned bytes.
///
/// `#` marks data that stays, `-` data that leaves, and `+` data that arrives.
#[must_use]
pub fn node_bars(nodes: &[(&str, u64, u64)]) -> String {
    let name_width = nodes.iter().map(|(name, ..)| name.len()).max().unwrap_or(0);
    let largest = nodes.iter().map(|(_, now, planned)| *now.max(planned)).max();
    let largest = u128::from(largest.unwrap_or(0).max(1));
    let cells = |bytes: u64| (u128::from(bytes) * u128::from(BAR_WIDTH)).div_ceil(largest) as usize;
    let mut text = String::new();
    for &(name, now, planned) in nodes {
        let stays = cells(now.min(planned));
        let change = if planned > now { "+" } else { "-" };
        let bar = "#".repeat(stays) + &change.repeat(cells(now.max(planned)) - stays);
        let sizes = if planned == now {
            bytes(now)
        } else {
            format!("{} -> {}", bytes(now), bytes(planned))
        };
        let width = BAR_WIDTH as usize;
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{name:name_width$}  |{bar:width$}|  {sizes}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fractional_ranges_are_half_open() {
        let ranges = [(4.0, 8.0), (4.0, 5.0), (3.25, 3.5), (0.0, 0.5)];
        let shown = ranges.map(|(start, end)| slots(&(Boundary(start)..Boundary(end))));
        assert_eq!(shown, ["4-7", "4", "3.25..3.5", "0..0.5"]);
    }

    #[test]
    fn bars_show_data_that_stays_leaves_and_arrives() {
        let bars = node_bars(&[("db-0", 3 << 30, 2 << 30), ("db-10", 0, 1 << 30), ("db-2", 0, 0)]);
        let expected = "\
db-0   |####################----------|  3.0 GiB -> 2.0 GiB
db-10  |++++++++++                    |  0 B -> 1.0 GiB
db-2   |                              |  0 B
";
        assert_eq!(bars, expected);
    }

    #[test]
    fn progress_names_the_rate_only_while_data_moves() {
        assert_eq!(
            progress(1536, 4096, 512, 125),
            "1.5 KiB of 4.0 KiB, 512 B/s, about 2m05s left"
        );
        assert_eq!(progress(0, 10, 0, 7260), "0 B of 10 B, about 2h01m left");
    }
}
