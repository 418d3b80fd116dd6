//! Runs seeds up to a count or a time limit, and prints a summary.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use pliantdb_cluster::seeded_bugs::SeededBug;
use pliantdb_core::sync::Mutex;
use pliantdb_core::units::parse_duration;
use pliantdb_simulator::run::ShardingEvent;
use pliantdb_simulator::steps::Step;
use pliantdb_simulator::world::MoveEvent;
use pliantdb_simulator::{RunReport, Scenario, run};

/// Simulates clusters under fault injection. Each seed runs a cluster and its clients through two minutes of faults.
#[derive(Parser)]
#[command(name = "soak")]
struct Arguments {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// Run for this long instead of a number of seeds, for example 90s, 10m or 8h.
    #[arg(long = "for", value_parser = parse_duration)]
    for_: Option<Duration>,
    /// The first seed. To replay one seed, add --seeds 1 --verbose.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Run the sharding scenario: transactions and snapshots across shards, during splits and merges.
    #[arg(long)]
    sharding: bool,
    /// Run the scenario in which files get damaged, and replicas are repaired.
    #[arg(long, conflicts_with = "sharding")]
    damage: bool,
    /// Print every event to standard error.
    #[arg(long)]
    verbose: bool,
    /// Continue after a seed fails.
    #[arg(long)]
    keep_going: bool,
    /// Enable each seeded bug in turn, and report how many seeds it takes to detect it.
    #[arg(id = "seeded-bugs", long = "seeded-bugs")]
    seeded_bugs: bool,
    /// With --seeded-bugs: test only the bug with this name. Can be repeated.
    #[arg(long, value_name = "NAME", value_parser = parse_bug, requires = "seeded-bugs")]
    only: Vec<SeededBug>,
    /// Count the costs of one cluster of this size instead, and print one JSON line per metric.
    #[arg(long, num_args = 2, value_names = ["NODES", "SHARDS"], action = clap::ArgAction::Set)]
    scale: Vec<usize>,
}

fn parse_bug(name: &str) -> Result<SeededBug, String> {
    let found = SeededBug::ALL.into_iter().find(|bug| format!("{bug:?}") == name);
    found.ok_or_else(|| format!("unknown seeded bug {name:?}; choose one of {:?}", SeededBug::ALL))
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    virtual_nanos: u64,
    faults: u64,
    operations: u64,
    completed: u64,
    switches: u64,
    forced: u64,
    snapshots: u64,
    damaged_files: u64,
    rebuilds: u64,
    scrubs: u64,
    quiescences: u64,
    faults_while_quiescent: u64,
    clock_faults: u64,
    drifts: u64,
    faults_after_step: BTreeMap<Step, u64>,
    moves: BTreeMap<MoveEvent, u64>,
    sharding: BTreeMap<ShardingEvent, u64>,
    stops: (u64, u64),
    leader_outages: u64,
    min_faults: Option<u64>,
    min_operations: Option<u64>,
    /// Order-independent digest of the events of all seeds.
    digest: u64,
    failures: Vec<RunReport>,
}

fn main() -> std::process::ExitCode {
    let arguments = Arguments::parse();
    if arguments.seeded_bugs {
        return test_seeded_bugs(&arguments);
    }
    if let [nodes, shards] = arguments.scale[..] {
        return measure_scale(arguments.seed, nodes, shards);
    }
    let began = Instant::now();
    let (next, totals, stop) = (
        AtomicU64::new(arguments.seed),
        Mutex::new(Totals::default()),
        AtomicBool::new(false),
    );
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| work(&arguments, began, &next, &totals, &stop));
        }
    });
    let totals = totals.into_inner();
    print_summary(&totals, began.elapsed());
    if totals.failures.is_empty() {
        std::process::ExitCode::SUCCESS
    } else {
        std::process::ExitCode::FAILURE
    }
}

#[allow(clippy::print_stdout, clippy::print_stderr, reason = "command-line output")]
fn measure_scale(seed: u64, nodes: usize, shards: usize) -> std::process::ExitCode {
    let mut print = |metric: &str, value: f64| {
        let line = serde_json::json!({
            "bench": "scale", "metric": metric, "pliantdb": (value * 10.0).round() / 10.0,
            "peer": null, "peer_name": null, "ratio": null, "spread": null, "goal": null, "met": null,
        });
        println!("{line}");
    };
    match pliantdb_simulator::scale::measure(seed, nodes, shards, &mut print) {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("scale: {error:#}");
            std::process::ExitCode::FAILURE
        }
    }
}

/// Tests each seeded bug, and prints a table of the invariants that detected them.
#[allow(clippy::print_stdout, reason = "command-line output")]
fn test_seeded_bugs(arguments: &Arguments) -> std::process::ExitCode {
    println!("| seeded bug | seeds | virtual minutes | detected by |\n|---|---|---|---|");
    let mut undetected = 0;
    let is_chosen = |bug: &SeededBug| arguments.only.is_empty() || arguments.only.contains(bug);
    for bug in SeededBug::ALL.into_iter().filter(is_chosen) {
        match pliantdb_simulator::detect_bug(bug, arguments.seed, arguments.seeds) {
            Some(detection) => println!(
                "| {bug:?} | {} | {:.0} | {} |",
                detection.seeds, detection.virtual_minutes, detection.invariant
            ),
            None => {
                undetected += 1;
                println!("| {bug:?} | undetected in {} | | |", arguments.seeds);
            }
        }
    }
    match undetected {
        0 => std::process::ExitCode::SUCCESS,
        _ => std::process::ExitCode::FAILURE,
    }
}

fn work(arguments: &Arguments, began: Instant, next: &AtomicU64, totals: &Mutex<Totals>, stop: &AtomicBool) {
    loop {
        let seed = next.fetch_add(1, Ordering::Relaxed);
        let is_over = match arguments.for_ {
            Some(duration) => began.elapsed() >= duration,
            None => seed >= arguments.seed + arguments.seeds,
        };
        if is_over || stop.load(Ordering::Relaxed) {
            return;
        }
        let scenario = if arguments.sharding {
            Scenario::sharding(seed)
        } else if arguments.damage {
            Scenario::damage(seed)
        } else {
            Scenario::from_seed(seed)
        };
        let report = run(&scenario, None, arguments.verbose);
        let mut totals = totals.lock();
        totals.seeds += 1;
        totals.virtual_nanos += report.virtual_nanos;
        totals.faults += report.faults;
        totals.operations += report.operations;
        totals.completed += report.completed;
        totals.digest = totals.digest.wrapping_add(report.digest);
        totals.switches += report.switches;
        totals.forced += report.forced;
        totals.snapshots += report.snapshots;
        totals.damaged_files += report.damaged_files;
        totals.rebuilds += report.rebuilds;
        totals.scrubs += report.scrubs;
        totals.quiescences += report.quiescences;
        totals.faults_while_quiescent += report.faults_while_quiescent;
        totals.clock_faults += report.clock_faults;
        totals.drifts += report.drifts;
        totals.stops.0 += report.stops.0;
        totals.stops.1 += report.stops.1;
        totals.leader_outages += report.leader_outages;
        for (step, count) in &report.faults_after_step {
            *totals.faults_after_step.entry(*step).or_default() += count;
        }
        for (event, count) in &report.sharding {
            *totals.sharding.entry(*event).or_default() += count;
        }
        for (event, count) in &report.moves {
            *totals.moves.entry(*event).or_default() += count;
        }
        totals.min_faults = Some(totals.min_faults.unwrap_or(u64::MAX).min(report.faults));
        totals.min_operations = Some(totals.min_operations.unwrap_or(u64::MAX).min(report.operations));
        if !report.violations.is_empty() {
            print_violations(&report);
            totals.failures.push(report);
            if !arguments.keep_going {
                stop.store(true, Ordering::Relaxed);
            }
        }
    }
}

#[allow(clippy::print_stdout, reason = "command-line output")]
fn print_violations(report: &RunReport) {
    println!("seed {} failed:", report.seed);
    for violation in &report.violations {
        let details: String = violation.details.chars().take(16_000).collect();
        println!("  violated: {}\n  {details}", violation.invariant);
    }
}

#[allow(clippy::print_stdout, reason = "command-line output")]
fn print_summary(totals: &Totals, elapsed: Duration) {
    let hours = totals.virtual_nanos as f64 / 3.6e12;
    println!(
        "{}",
        serde_json::json!({
            "seeds": totals.seeds,
            "virtual_hours": (hours * 1000.0).round() / 1000.0,
            "faults": totals.faults,
            "operations": totals.operations,
            "failures": totals.failures.len(),
            "answered": totals.completed,
            "least_faults_of_a_seed": totals.min_faults.unwrap_or_default(),
            "least_operations_of_a_seed": totals.min_operations.unwrap_or_default(),
            "switches": totals.switches,
            "forced": totals.forced,
            "snapshots": totals.snapshots,
            "damaged_files": totals.damaged_files,
            "rebuilds": totals.rebuilds,
            "scrubs": totals.scrubs,
            "naps": totals.quiescences,
            "faults_asleep": totals.faults_while_quiescent,
            "clocks_turned": totals.clock_faults,
            "clocks_found_wrong": totals.drifts,
            "stopped_in_good_order": totals.stops.0,
            "handed_over_before": totals.stops.1,
            "leaders_that_stayed_away": totals.leader_outages,
            "struck_after": totals.faults_after_step.iter().map(|(step, count)| (format!("{step:?}"), count)).collect::<BTreeMap<_, _>>(),
            "moves": totals.moves.iter().map(|(event, count)| (format!("{event:?}"), count)).collect::<BTreeMap<_, _>>(),
            "sharding": totals.sharding.iter().map(|(event, count)| (format!("{event:?}"), count)).collect::<BTreeMap<_, _>>(),
            "digest": format!("{:016x}", totals.digest),
            "seconds": elapsed.as_secs(),
            "times_real_time": (hours * 3600.0 / elapsed.as_secs_f64()).round(),
        })
    );
}
