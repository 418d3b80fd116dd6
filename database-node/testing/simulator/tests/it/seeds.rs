//! Runs a thousand seeds under fault injection.

use std::io::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use pliantdb_simulator::faults::Participant;
use pliantdb_simulator::run::ShardingEvent;
use pliantdb_simulator::scenario::Version;
use pliantdb_simulator::steps::Step;
use pliantdb_simulator::world::MoveEvent;
use pliantdb_simulator::{RunReport, Scenario, run};

/// Reads a number from the environment. `PLIANT_SEEDS` is the number of seeds, and `PLIANT_SEED` the first.
pub(crate) fn env_number(variable: &str, default: u64) -> u64 {
    let value = std::env::var(variable).ok();
    value.map_or(default, |value| {
        value
            .parse()
            .unwrap_or_else(|_| panic!("{variable} must be a number, but is {value:?}"))
    })
}

#[test]
fn invariants_hold_under_fault_injection() {
    let (first, count) = (env_number("PLIANT_SEED", 1), env_number("PLIANT_SEEDS", 1000));
    let began = Instant::now();
    let next = AtomicU64::new(first);
    let work = || {
        let mut reports = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return reports;
            }
            reports.push(run(&Scenario::from_seed(seed), None, false));
        }
    };
    let reports: Vec<RunReport> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..2).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    let sum = |of: fn(&RunReport) -> u64| reports.iter().map(of).sum::<u64>();
    let min = |of: fn(&RunReport) -> u64| reports.iter().map(of).min().unwrap_or_default();
    let virtual_seconds = sum(|report| report.virtual_nanos) as f64 / 1e9;
    let elapsed = began.elapsed().as_secs_f64();
    let summary = format!(
        "\n{count} seeds, {:.1} virtual hours in {elapsed:.0} seconds, {:.0} times real time; {} operations (at \
         least {} per seed), {} faults (at least {} per seed), {} switches completed, {} forced failovers, {} \
         snapshots, {} quiescences, {} faults while quiescent, {} clock faults, {} drifts detected",
        virtual_seconds / 3600.0,
        virtual_seconds / elapsed,
        sum(|report| report.operations),
        min(|report| report.operations),
        sum(|report| report.faults),
        min(|report| report.faults),
        sum(|report| report.switches),
        sum(|report| report.forced),
        sum(|report| report.snapshots),
        sum(|report| report.quiescences),
        sum(|report| report.faults_while_quiescent),
        sum(|report| report.clock_faults),
        sum(|report| report.drifts),
    );
    // Bypass the test harness, which shows `println!` output only for failed tests.
    writeln!(std::io::stdout().lock(), "{summary}").unwrap();
    let failed: Vec<&RunReport> = reports
        .iter()
        .filter(|report| !report.violations.is_empty())
        .collect();
    for report in &failed {
        println!("seed {}: {:#?}", report.seed, report.violations);
    }
    let seeds: Vec<u64> = failed.iter().map(|report| report.seed).collect();
    assert!(
        seeds.is_empty(),
        "seeds {seeds:?} failed; replay one with: cargo run -p pliantdb-simulator -- --verbose --seeds 1 --seed N"
    );
    let faults_after = |step: Step| {
        let counts = reports
            .iter()
            .filter_map(|report| report.faults_after_step.get(&step));
        counts.sum::<u64>()
    };
    for step in Step::ALL {
        println!("faults after {step:?}: {}", faults_after(step));
    }
    let spared = Step::ALL
        .into_iter()
        .filter(|step| faults_after(*step) < count / 100);
    let spared: Vec<Step> = spared.collect();
    assert!(spared.is_empty(), "too few faults after {spared:?}");
    assert!(
        min(|report| report.faults) >= 20,
        "too few faults for a meaningful test"
    );
    assert!(
        sum(|report| report.quiescences) >= 2 * count && sum(|report| report.faults_while_quiescent) >= count,
        "too few quiescent groups for a meaningful test"
    );
    assert!(
        sum(|report| report.clock_faults) >= count / 2 && sum(|report| report.drifts) >= count,
        "too few clock faults for a meaningful test"
    );
    assert!(
        min(|report| report.operations) >= 500,
        "too few operations for a meaningful test"
    );
    assert!(
        sum(|report| report.completed) * 10 >= sum(|report| report.operations) * 9,
        "more than 10 % of the operations got no response"
    );
    assert_moves_are_exercised(&reports);
}

fn assert_moves_are_exercised(reports: &[RunReport]) {
    let count = reports.len() as u64;
    for event in MoveEvent::ALL {
        let times: u64 = reports.iter().filter_map(|report| report.moves.get(&event)).sum();
        println!("{event:?}: {times} times");
        assert!(times >= count / 20, "{event:?} occurred only {times} times");
    }
    let resumed: u64 = reports
        .iter()
        .filter_map(|report| report.sharding.get(&ShardingEvent::ResumedRepack))
        .sum();
    assert!(resumed >= count / 500, "only {resumed} repacks were resumed");
    let faults_after = |step: Step, participant: Participant| -> u64 {
        let counts = reports
            .iter()
            .filter_map(|report| report.faults_in_moves.get(&(step, participant)));
        counts.sum()
    };
    for participant in Participant::ALL {
        let times = Step::MOVE_PHASES.map(|step| faults_after(step, participant));
        println!("faults on the {participant:?} by phase: {times:?}");
        // A hundred seeds hit every participant, and a thousand hit each one in every phase.
        assert!(
            times.iter().sum::<u64>() >= count / 50 && times.iter().all(|times| *times >= count / 500),
            "the {participant:?} had only {times:?} faults in {:?}",
            Step::MOVE_PHASES
        );
    }
    for report in reports {
        let is_held_back = Scenario::from_seed(report.seed).version == Version::HeldBack;
        assert_eq!(report.apply_version == 1, is_held_back, "seed {}", report.seed);
    }
}
