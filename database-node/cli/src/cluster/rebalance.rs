//! `pliant-node cluster rebalance`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use jiff::Timestamp;
use pliantdb_core::admin::display;
use pliantdb_core::admin::rebalance::{
    AUTOMATIC_BANDWIDTH, AUTOMATIC_MOVES, Approval, Move, MoveKind, MoveState, Permit, Phase, Plan,
    PlannerState, RebalanceStatus, Settings, SettingsPatch,
};
use pliantdb_core::{shorten, units};
use serde_json::json;

use super::connection::{AdminArgs, AdminClient, parse_json};
use super::parse_duration;
use super::poller::Poller;
use crate::failure::{Failure, Kind};
use crate::output::{Output, Row};

/// The time between two requests of `watch`.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The subcommands of `cluster rebalance`.
#[derive(Debug, Subcommand)]
pub(crate) enum RebalanceCommand {
    /// Show the current plan, its moves, and each node's bytes before and after
    Show {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show progress until the cluster is balanced
    Watch {
        /// Stop watching after this time; the rebalance continues [default: no limit]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        timeout: Option<Duration>,

        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Let a plan run, at once or in a window
    Approve {
        #[command(flatten)]
        plan: PlanArgs,

        /// Move nothing before this time, such as 2027-01-02T03:00:00Z [default: now]
        #[arg(long, value_name = "TIME")]
        not_before: Option<Timestamp>,

        /// Start no move from this time on [default: the close]
        #[arg(long, value_name = "TIME")]
        start_cutoff: Option<Timestamp>,

        /// Close the window this long after it opens; unfinished transfers stop then [default: never]
        #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration)]
        length: Option<Duration>,
    },
    /// Stop a plan now, and let it run from a later time
    Defer {
        #[command(flatten)]
        plan: PlanArgs,

        /// When the plan may run, such as 2027-01-02T03:00:00Z
        #[arg(long, value_name = "TIME")]
        until: Timestamp,
    },
    /// Stop a plan until it is approved; finished moves stay
    Cancel {
        #[command(flatten)]
        plan: PlanArgs,
    },
    /// Change and print the settings of rebalancing
    Configure {
        /// Whether plans wait for `approve`
        #[arg(long)]
        approval: Option<ApprovalArg>,

        /// Bytes per second for all moves together, such as 32Mi, or `auto`
        #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
        bandwidth: Option<u64>,

        /// The maximum number of moves that run at once, or `auto`
        #[arg(long, value_name = "COUNT", value_parser = parse_moves)]
        max_concurrent_moves: Option<u32>,

        /// How long a node may be unreachable before its replicas are rebuilt elsewhere, such as 10m
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        repair_delay: Option<Duration>,

        /// The size above which a shard is split, such as 1Gi; at least 64Ki
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        shard_size: Option<u64>,

        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// The plan that a decision is about.
#[derive(Debug, clap::Args)]
pub(crate) struct PlanArgs {
    /// The plan's number, as `show` prints it [default: the current plan]
    id: Option<u64>,

    #[command(flatten)]
    admin: AdminArgs,
}

/// Whether plans wait for approval.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum ApprovalArg {
    /// Plans start at once
    Automatic,
    /// Plans wait for `approve`
    Manual,
}

fn parse_size(value: &str) -> Result<u64, String> {
    units::parse_size(value).ok_or_else(|| units::size_error(&shorten(value)))
}

fn parse_bandwidth(value: &str) -> Result<u64, String> {
    match value {
        "auto" | "automatic" => Ok(AUTOMATIC_BANDWIDTH),
        _ => parse_size(value).map_err(|error| format!("{error}; or write auto")),
    }
}

fn parse_moves(value: &str) -> Result<u32, String> {
    match value {
        "auto" | "automatic" => Ok(AUTOMATIC_MOVES),
        _ => value
            .parse()
            .map_err(|_| "write a number from 1 to 63, or auto".to_owned()),
    }
}

pub(super) fn run(command: &RebalanceCommand, out: Output) -> Result<(), Failure> {
    match command {
        RebalanceCommand::Show { admin } => show(
            &parse_json(&admin.connect()?.send("GET", "/rebalance", None)?)?,
            out,
        ),
        RebalanceCommand::Watch { timeout, admin } => watch(&admin.connect()?, *timeout, out),
        RebalanceCommand::Approve {
            plan,
            not_before,
            start_cutoff,
            length,
        } => {
            let opens = not_before.unwrap_or_else(Timestamp::now);
            let closes = length.map(|length| opens.checked_add(length)).transpose();
            let closes = closes
                .map_err(|_| Failure::usage("--for is too long; omit it for a window that never closes"))?;
            if let Some(end) = closes
                .into_iter()
                .chain(*start_cutoff)
                .find(|end| *end <= Timestamp::now())
            {
                let message =
                    format!("the window ended at {end}; choose a later --not-before or --start-cutoff");
                return Err(Failure::usage(message));
            }
            let [not_before, start_cutoff, closes] =
                [*not_before, *start_cutoff, closes].map(|time| time.map(|time| time.to_string()));
            decide(
                plan,
                "approved",
                Some(Permit {
                    not_before,
                    start_cutoff,
                    closes,
                }),
                out,
            )
        }
        RebalanceCommand::Defer { plan, until } => {
            if *until <= Timestamp::now() {
                return Err(Failure::usage(format!(
                    "--until is {until}, which is in the past; choose a later time, or run `approve` to start the plan now"
                )));
            }
            let permit = Permit {
                not_before: Some(until.to_string()),
                ..Permit::default()
            };
            decide(plan, "deferred", Some(permit), out)
        }
        RebalanceCommand::Cancel { plan } => decide(plan, "cancelled", None, out),
        RebalanceCommand::Configure {
            approval,
            bandwidth,
            max_concurrent_moves,
            repair_delay,
            shard_size,
            admin,
        } => {
            let patch = SettingsPatch {
                approval: approval.map(|approval| match approval {
                    ApprovalArg::Automatic => Approval::Automatic,
                    ApprovalArg::Manual => Approval::Manual,
                }),
                bandwidth: *bandwidth,
                max_concurrent_moves: *max_concurrent_moves,
                repair_delay_seconds: repair_delay.map(|delay| delay.as_secs()),
                shard_size: *shard_size,
            };
            let settings: Settings = parse_json(&admin.connect()?.send(
                "PATCH",
                "/rebalance/settings",
                Some(json!(patch)),
            )?)?;
            out.result(&describe_settings(&settings), &settings)
        }
    }
}

fn status(admin: &AdminClient) -> Result<RebalanceStatus, Failure> {
    parse_json(&admin.send("GET", "/rebalance", None)?)
}

/// Sends a permit, or cancels the plan if there is none.
fn decide(args: &PlanArgs, decision: &str, permit: Option<Permit>, out: Output) -> Result<(), Failure> {
    let admin = args.admin.connect()?;
    let id = match args.id {
        Some(id) => id,
        None => {
            let RebalanceStatus { plan, message, .. } = status(&admin)?;
            plan.ok_or_else(|| Failure::new(Kind::Failed, format!("there is no plan. {message}")))?
                .id
        }
    };
    match &permit {
        Some(permit) => admin.send(
            "PUT",
            &format!("/rebalance/plans/{id}/permit"),
            Some(json!(permit)),
        )?,
        None => admin.send("POST", &format!("/rebalance/plans/{id}/cancel"), None)?,
    };
    out.result(
        &format!("{decision} plan {id}"),
        &json!({"done": decision, "plan": id, "permit": permit}),
    )
}

fn watch(admin: &AdminClient, timeout: Option<Duration>, out: Output) -> Result<(), Failure> {
    let mut poller = Poller::new(admin, timeout, out).with_interval(WATCH_INTERVAL);
    let last = poller.poll(status, summary, |status| match status.state {
        PlannerState::Balanced | PlannerState::Inactive => Ok(Some(status.clone())),
        PlannerState::Unavailable => Err(Failure::new(Kind::Failed, &status.message)),
        PlannerState::Blocked => Err(Failure::new(Kind::Failed, summary(status))),
        PlannerState::Waiting | PlannerState::Planned => Ok(None),
    })?;
    drop(poller);
    out.result(&summary(&last), &last)
}

fn show(status: &RebalanceStatus, out: Output) -> Result<(), Failure> {
    let mut paragraphs = vec![summary(status)];
    paragraphs.extend(
        status
            .warnings
            .iter()
            .map(|warning| format!("Warning: {warning}")),
    );
    paragraphs.push(describe_settings(&status.settings));
    out.result(&paragraphs.join("\n\n"), status)?;
    let moves = status
        .required_moves
        .iter()
        .chain(status.plan.iter().flat_map(|plan| &plan.moves));
    let rows = moves.map(move_row).collect::<Result<Vec<_>, _>>()?;
    if out.is_json() || rows.is_empty() {
        return Ok(());
    }
    out.result("", &())?;
    out.rows(
        ["DATABASE", "MOVE", "FROM", "TO", "SIZE", "REASON", "STATE"],
        rows,
    )
}

fn move_row(change: &Move) -> Result<Row, Failure> {
    let kind = match change.kind {
        MoveKind::Split => "split",
        MoveKind::Merge => "merge",
        MoveKind::MoveReplica if change.is_repack() => "repack",
        MoveKind::MoveReplica => "replica",
        MoveKind::AddReplica => "add replica",
        MoveKind::RemoveReplica => "remove replica",
        MoveKind::TransferLeader => "leader",
        MoveKind::AddReadReplica => "add read replica",
        MoveKind::RemoveReadReplica => "remove read replica",
    };
    let cells = [
        display::shard(change.database.as_str(), change.slots.as_deref()),
        kind.to_owned(),
        change.from.clone().unwrap_or_default(),
        change.to.clone().unwrap_or_default(),
        display::bytes(change.bytes),
        if change.is_repack() {
            String::new()
        } else {
            format!("{:?}", change.reason)
        },
        match change.state {
            MoveState::Pending if change.bytes_moved > 0 => {
                format!("Pending, suspended at {}", display::bytes(change.bytes_moved))
            }
            state => format!("{state:?}"),
        },
    ];
    Row::new(cells, change)
}

fn describe_settings(settings: &Settings) -> String {
    let shard_size = settings
        .shard_size
        .map(|bytes| format!(", shard size {}", display::bytes(bytes)));
    format!(
        "Approval {:?}, {}, repair after {}{}",
        settings.approval,
        display::move_limits(settings),
        display::seconds(settings.repair_delay_seconds),
        shard_size.unwrap_or_default()
    )
}

/// The state, the progress and a bar per node.
fn summary(status: &RebalanceStatus) -> String {
    let mut lines = match &status.plan {
        Some(plan) => plan_lines(plan, status),
        None => vec![status.message.clone()],
    };
    let required = &status.required_moves;
    if !required.is_empty() {
        let moved: u64 = required.iter().map(|change| change.bytes_moved).sum();
        let total: u64 = required.iter().map(|change| change.bytes).sum();
        let seconds = remaining_seconds(required, &status.settings);
        let progress = display::progress(moved, total, status.bytes_per_second, seconds);
        lines.push(format!("Required moves: {}; {progress}", required.len()));
    }
    lines.extend(
        status
            .blocked
            .iter()
            .map(|blocked| format!("Database {}: {}", blocked.database, blocked.message)),
    );
    let planned = status.plan.iter().flat_map(|plan| &plan.nodes);
    let nodes = status.nodes.iter().map(|node| {
        let after = planned.clone().find(|planned| planned.name == node.name);
        (
            node.name.as_str(),
            node.bytes,
            after.map_or(node.bytes, |planned| planned.bytes_after),
        )
    });
    if !matches!(status.state, PlannerState::Inactive | PlannerState::Unavailable) {
        lines.push(format!(
            "\n{}",
            display::node_bars(&nodes.collect::<Vec<_>>()).trim_end()
        ));
    }
    lines.join("\n")
}

/// Moves to different nodes overlap, unless they share a fixed bandwidth.
fn remaining_seconds(moves: &[Move], settings: &Settings) -> u64 {
    let mut by_target = BTreeMap::<_, u64>::new();
    for change in moves {
        let left = change.bytes.saturating_sub(change.bytes_moved);
        *by_target.entry(&change.to).or_default() += change
            .expected_seconds
            .saturating_mul(left)
            .div_ceil(change.bytes.max(1));
    }
    let parallel = match settings.bandwidth {
        AUTOMATIC_BANDWIDTH.. => settings.max_concurrent_moves.max(1),
        _ => 1,
    };
    let shared = by_target.values().sum::<u64>().div_ceil(parallel.into());
    by_target.into_values().fold(shared.max(1), u64::max)
}

fn plan_lines(plan: &Plan, status: &RebalanceStatus) -> Vec<String> {
    let mut lines = vec![
        format!("Plan {} is {:?}: {}", plan.id, plan.phase, plan.reason),
        display::progress(
            plan.bytes_moved,
            plan.bytes_total,
            status.bytes_per_second,
            plan.remaining_seconds,
        ),
    ];
    lines.extend(plan.capacity.map(|capacity| format!("Expected: {capacity}")));
    if let Some(Permit {
        not_before, closes, ..
    }) = &plan.permit
    {
        let limits = [("from", not_before), ("until", closes)];
        let limits = limits
            .into_iter()
            .filter_map(|(word, time)| Some(format!(" {word} {}", time.as_ref()?)));
        lines.push(format!("Approved{}", limits.collect::<String>()));
    }
    lines.extend(plan.message.clone());
    if matches!(plan.phase, Phase::Proposed | Phase::Paused | Phase::Cancelled) {
        lines.push(format!(
            "To run it now: pliant-node cluster rebalance approve {}",
            plan.id
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(bandwidth: &str, moves: &str) -> Settings {
        Settings {
            approval: Approval::Manual,
            bandwidth: parse_bandwidth(bandwidth).unwrap(),
            max_concurrent_moves: parse_moves(moves).unwrap(),
            repair_delay_seconds: 10,
            shard_size: None,
        }
    }

    #[test]
    fn auto_is_accepted_and_shown_as_automatic() {
        let shown = |bandwidth, moves| describe_settings(&settings(bandwidth, moves));
        assert!(shown("auto", "2").contains("bandwidth automatic, at most 2 moves at once"));
        assert!(shown("1Ki", "auto").contains("bandwidth 1.0 KiB/s, concurrent moves automatic"));
        assert!(parse_bandwidth("fast").unwrap_err().contains("auto"));
        assert!(parse_moves("-1").unwrap_err().contains("auto"));
    }

    #[test]
    fn remaining_time_follows_the_estimates_of_the_moves() {
        let moves = [("a", 50), ("a", 0), ("b", 0)].map(|(to, moved)| {
            let change = json!({
                "database": "shop", "kind": "AddReplica", "to": to, "reason": "Repair", "state": "Copying",
                "bytes": 100, "bytesMoved": moved, "expectedSeconds": 60,
            });
            serde_json::from_value(change).unwrap()
        });
        assert_eq!(remaining_seconds(&moves, &settings("auto", "auto")), 90);
        assert_eq!(remaining_seconds(&moves, &settings("auto", "1")), 150);
        assert_eq!(remaining_seconds(&moves, &settings("1Mi", "auto")), 150);
    }
}
