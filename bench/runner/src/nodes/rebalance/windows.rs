//! On Kubernetes, spreads a database under load from three nodes to six, across two maintenance windows.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use load::Failure;
use load::metric::Goal::{self, AtLeast, AtMost, Below};
use load::metric::json_line;
use pliantdb_core::admin::rebalance::{MoveState, PlannerState};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::dataset::Dataset;
use super::kubernetes::KubernetesCluster;
use super::progress::transferred_bytes;
use super::{MIB, error_percent, host, positive};
use crate::nodes::open_loop::{Writers, Writes};

const NODES: usize = 6;
/// Each poll starts a process, which competes with the nodes for CPU.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const PLAN_TIMEOUT: Duration = Duration::from_secs(300);
/// The least time between the proposal and the measurement at rest.
const WARM_UP: Duration = Duration::from_secs(10);
/// The second window opens a minute after the first, and the plan must pause in between.
const MAX_FIRST_WINDOW_SECONDS: u64 = 45;

type Figure = (&'static str, f64, Goal);

struct Windows {
    first: Range<Instant>,
    second: Range<Instant>,
}

struct Sample {
    at: Instant,
    expected_seconds: u64,
    /// The bytes of all plans, in case one is superseded.
    moved: u64,
    /// The part of `moved` that is not from repacks.
    transferred: u64,
    /// The part of `moved` that belongs to suspended moves.
    suspended: u64,
}

pub async fn run(node: &Path, kubectl: &Path, directory: &Path) -> Result<Vec<String>, Failure> {
    let bytes = positive("REBALANCE_MIB", 2048)? * MIB;
    let write_rate = positive("REBALANCE_WRITES", 500)?;
    let read_rate = positive("REBALANCE_READS", 500)?;
    let rest = Duration::from_secs(positive("REBALANCE_REST_SECONDS", 30)?);
    host::check_free_space(directory, bytes, 4)?;

    let cluster = KubernetesCluster::connect(kubectl)?;
    let (dataset, file) = (Arc::new(Dataset::new(bytes)), directory.join("orders.jsonl"));
    dataset.write(&file)?;
    eprintln!("windows: importing");
    let start = Instant::now();
    cluster.import(node, &file)?;
    let mut figures = vec![("load_s", start.elapsed().as_secs_f64(), Goal::None)];
    std::fs::remove_file(&file)?;

    let (written, read) = (Arc::clone(&dataset), Arc::clone(&dataset));
    let put = Arc::new(move |random: u64| written.overwrite(random));
    // Readers and writers have the same seeds, and must not pick the same documents.
    let get = Arc::new(move |random: u64| (read.path(random.swap_bytes()), String::new()));
    let (service, token) = ([cluster.service], Some(cluster.token.as_str()));
    let writers = Writers::with_method(&service, token, write_rate, "PUT", put);
    let readers = Writers::with_method(&service, token, read_rate, "GET", get);

    let proposed_seconds = scale_out(&cluster).await?;
    let windows = schedule(&cluster, proposed_seconds, WARM_UP + rest)?;
    let samples = await_balanced(&cluster, &windows, &writers).await?;
    let running = [windows.first.clone(), windows.second.start..Instant::now()];
    let (writes, reads) = (writers.stop().await?, readers.stop().await?);

    let at_rest = windows.first.start - rest..windows.first.start;
    let p99 = |requests: &Writes| {
        let both = requests.p99_ms(&at_rest).zip(requests.p99_across_ms(&running));
        both.ok_or("no request succeeded in a measured period")
    };
    let ((write_at_rest, write_in_windows), (read_at_rest, read_in_windows)) = (p99(&writes)?, p99(&reads)?);
    let documents = cluster.count()?;
    eprintln!("windows: counted {documents} of {} documents", dataset.documents);
    figures.push(("proposed_s", proposed_seconds as f64, Goal::None));
    figures.extend(progress_figures(&samples, &running).ok_or("a period has no status sample")?);
    figures.extend([
        ("write_p99_at_rest_ms", write_at_rest, Goal::None),
        ("write_p99_in_windows_ms", write_in_windows, Goal::None),
        ("write_p99_factor", write_in_windows / write_at_rest, Below(2.0)),
        ("read_p99_at_rest_ms", read_at_rest, Goal::None),
        ("read_p99_in_windows_ms", read_in_windows, Goal::None),
        (
            "failed_requests",
            (writes.failed + reads.failed) as f64,
            AtMost(0.0),
        ),
        ("pod_restarts", cluster.restarts()? as f64, AtMost(0.0)),
        (
            "count_error",
            documents.abs_diff(dataset.documents) as f64,
            AtMost(0.0),
        ),
    ]);
    let line = |(name, value, goal): Figure| json_line("windows", name, &[value], goal);
    Ok(figures.into_iter().filter_map(line).collect())
}

/// Returns the expected seconds of the first plan that includes all nodes.
async fn scale_out(cluster: &KubernetesCluster<'_>) -> Result<u64, Failure> {
    eprintln!("windows: scaling to {NODES} nodes");
    cluster.patch(&json!({"nodes": NODES}))?;
    let start = Instant::now();
    loop {
        let status = cluster.status()?;
        match &status.plan {
            Some(plan) if plan.nodes.len() == NODES => return Ok(plan.expected_seconds),
            _ if start.elapsed() > PLAN_TIMEOUT => {
                return Err(format!("no plan includes the new nodes: {status:?}").into());
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Windows start and end on whole minutes. A plan may take less than that, so an exclusion shortens the first window.
fn schedule(
    cluster: &KubernetesCluster<'_>,
    plan_seconds: u64,
    notice: Duration,
) -> Result<Windows, Failure> {
    let first_seconds =
        positive("REBALANCE_WINDOW_SECONDS", (plan_seconds / 3).max(5))?.min(MAX_FIRST_WINDOW_SECONDS);
    // The margin lets the benchmark report a wrong estimate instead of failing.
    let second_minutes = (2 * plan_seconds).div_ceil(60).max(5);
    let (now, since_epoch) = (Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH)?);
    let opens = ((since_epoch + notice).as_secs() + 1).next_multiple_of(60);
    let (closes, reopens) = (opens + first_seconds, opens + 60);

    let cron = |second: u64| format!("{} {} * * *", second / 60 % 60, second / 3600 % 24);
    let (from, to) = (
        Timestamp::from_second(closes as i64)?,
        Timestamp::from_second(reopens as i64)?,
    );
    cluster.patch(&json!({"maintenance": {
        "windows": [
            {"name": "first", "start": cron(opens), "duration": "1m"},
            {"name": "second", "start": cron(reopens), "duration": format!("{second_minutes}m")},
        ],
        "exclusions": [{"from": from.to_string(), "to": to.to_string()}],
    }}))?;
    eprintln!("windows: open from 0 s to {first_seconds} s, and from 60 s for {second_minutes} min");

    let instant = |second: u64| now + (Duration::from_secs(second) - since_epoch);
    Ok(Windows {
        first: instant(opens)..instant(closes),
        second: instant(reopens)..instant(reopens + 60 * second_minutes),
    })
}

async fn await_balanced(
    cluster: &KubernetesCluster<'_>,
    windows: &Windows,
    writers: &Writers,
) -> Result<Vec<Sample>, Failure> {
    let (mut samples, start) = (Vec::new(), Instant::now());
    let notice = (windows.first.start - start).as_secs_f64();
    loop {
        let previous = Instant::now();
        sleep(POLL_INTERVAL).await;
        let (status, at) = (cluster.status()?, Instant::now());
        let plans = status.plan.iter().chain(&status.history);
        let moves = status.plan.iter().flat_map(|plan| &plan.moves);
        let pending = moves.filter(|step| step.state == MoveState::Pending);
        samples.push(Sample {
            at,
            expected_seconds: status.plan.as_ref().map_or(0, |plan| plan.expected_seconds),
            moved: plans.clone().map(|plan| plan.bytes_moved).sum(),
            transferred: transferred_bytes(plans.flat_map(|plan| &plan.moves)),
            suspended: pending.map(|step| step.bytes_moved).sum(),
        });

        let seconds = (at - start).as_secs_f64() - notice;
        let p99 = writers.recent_p99_ms(previous).unwrap_or(f64::NAN);
        let detail = status.plan.as_ref().map_or(status.message.clone(), |plan| {
            let (id, phase, left) = (plan.id, plan.phase, plan.remaining_seconds);
            let (moved, total) = (plan.bytes_moved / MIB, plan.bytes_total / MIB);
            format!("plan {id} {phase:?}: {moved} of {total} MiB, {left} s left")
        });
        eprintln!("{seconds:>5.0} s  p99 {p99:>7.1} ms  {detail}");

        match status.state {
            PlannerState::Balanced if at < windows.second.start => {
                let fix = "raise REBALANCE_MIB or lower REBALANCE_WINDOW_SECONDS";
                return Err(format!("the plan ended before the second window; {fix}").into());
            }
            PlannerState::Balanced => return Ok(samples),
            _ if at > windows.second.end => {
                return Err(format!("the plan did not end in the second window: {status:?}").into());
            }
            _ => {}
        }
    }
}

fn progress_figures(samples: &[Sample], [first, second]: &[Range<Instant>; 2]) -> Option<Vec<Figure>> {
    let last_before = |time: Instant| samples.iter().rfind(|sample| sample.at < time);
    let seconds = |period: &Range<Instant>| (period.end - period.start).as_secs_f64();
    let mib = |bytes: u64| bytes as f64 / MIB as f64;
    let announced = last_before(first.start)?.expected_seconds as f64;
    let running = seconds(first) + seconds(second);
    let (at_close, paused) = (last_before(first.end)?, last_before(second.start)?);
    // The progress drops if a move starts over.
    let resumed = samples.iter().filter(|sample| sample.at >= paused.at);
    let kept = resumed.map(|sample| sample.moved).min()?;
    Some(vec![
        ("announced_s", announced, Goal::None),
        ("first_window_s", seconds(first), Goal::None),
        ("running_s", running, Goal::None),
        (
            "announced_error_percent",
            error_percent(running, announced),
            AtMost(30.0),
        ),
        ("moved_mib", mib(samples.last()?.transferred), Goal::None),
        ("kept_mib", mib(kept), Goal::None),
        ("suspended_mib", mib(paused.suspended), AtLeast(1.0)),
        (
            "discarded_mib",
            mib(at_close.moved.saturating_sub(kept)),
            AtMost(0.0),
        ),
    ])
}
