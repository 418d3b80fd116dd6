//! Model-checks the cluster protocols within the given bounds and prints the results.
#![expect(clippy::print_stdout, reason = "a command-line tool")]

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use pliantdb_cluster_model::bound::{Bound, SeededBug};
use pliantdb_cluster_model::{Cluster, liveness, scenarios};
use stateright::{Checker, Expectation, HasDiscoveries, Model};

#[derive(Default)]
struct Args {
    bounds: Vec<(String, Bound)>,
    bug: Option<SeededBug>,
    seconds: Option<u64>,
    trace: bool,
}

fn main() -> ExitCode {
    let Some(args) = parse(std::env::args().skip(1)) else {
        let bounds: Vec<_> = scenarios::all().map(|(name, _)| name).collect();
        println!("pliantdb-cluster-model [--bound NAME]… [--bug NAME] [--seconds N] [--trace]");
        println!("without --bound, checks all big-* bounds");
        println!("bounds: {}", bounds.join(", "));
        println!("seeded bugs: {:?}", SeededBug::ALL);
        return ExitCode::FAILURE;
    };
    let mut passed = true;
    for (name, bound) in &args.bounds {
        passed &= check(name, *bound, &args);
    }
    if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn parse(mut arguments: impl Iterator<Item = String>) -> Option<Args> {
    let mut args = Args::default();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--bound" => {
                let name = arguments.next()?;
                let bound = scenarios::named(&name)?;
                args.bounds.push((name, bound));
            }
            "--bug" | "--mistake" => args.bug = Some(SeededBug::named(&arguments.next()?)?),
            "--seconds" => args.seconds = Some(arguments.next()?.parse().ok()?),
            "--trace" => args.trace = true,
            _ => return None,
        }
    }
    if args.bounds.is_empty() {
        let big = scenarios::BIG.iter();
        args.bounds = big.map(|(name, bound)| ((*name).to_owned(), *bound)).collect();
    }
    Some(args)
}

/// Explores all states within a bound. Returns whether the search completed and all properties hold.
fn check(name: &str, bound: Bound, args: &Args) -> bool {
    let bound = Bound {
        bug: args.bug,
        // Symmetry reduction renames nodes between states, which makes traces hard to follow.
        symmetry: bound.symmetry && !args.trace,
        ..bound
    };
    println!("{name}: {bound:?}");
    let start = Instant::now();
    let builder = Cluster { bound }
        .checker()
        .finish_when(HasDiscoveries::AnyFailures);
    let builder = match args.seconds {
        Some(seconds) => builder.timeout(Duration::from_secs(seconds)),
        None => builder,
    };
    // Single-threaded BFS finds a shortest counterexample.
    let threads = if args.bug.is_some() { 1 } else { 2 };
    let checker = builder.threads(threads).spawn_bfs().join();
    let elapsed = start.elapsed();
    let timed_out = args.seconds.is_some_and(|seconds| elapsed.as_secs() >= seconds);
    let found: BTreeMap<_, _> = checker.discoveries().into_iter().collect();
    println!(
        "{} states, {} unique, depth {}, {:.1} s{}",
        checker.state_count(),
        checker.unique_state_count(),
        checker.max_depth(),
        elapsed.as_secs_f64(),
        if timed_out { ", INCOMPLETE (timed out)" } else { "" }
    );
    let mut passed = !timed_out;
    for property in checker.model().properties() {
        let path = found.get(property.name);
        let verdict = match (property.expectation, path) {
            (Expectation::Sometimes, Some(_)) => "reached",
            (Expectation::Sometimes, None) => "not reached",
            (_, None) => "holds",
            (_, Some(_)) => "FAILS",
        };
        println!("  {verdict:<11} {}", property.name);
        if let (Some(path), "FAILS") = (path, verdict) {
            passed = false;
            for (index, action) in path.clone().into_actions().iter().enumerate() {
                println!("    {:>3} {action:?}", index + 1);
            }
            print!("{:?}", path.last_state());
            if let Some((gone, steps, end)) = liveness::stuck(&bound, path.last_state()) {
                println!("    recovery without node {gone:?} gets stuck: {steps:?}");
                print!("{end:?}");
            }
        }
    }
    passed
}
