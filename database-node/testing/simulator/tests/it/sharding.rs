//! Runs the sharding scenario under fault injection.

use pliantdb_cluster::seeded_bugs::SeededBug;
use pliantdb_simulator::run::ShardingEvent;
use pliantdb_simulator::steps::Step;
use pliantdb_simulator::{RunReport, Scenario, detect_bug, run};

use crate::seeds::env_number;

#[test]
fn invariants_hold_during_splits_and_merges() {
    // One of these seeds costs as much as several of the others.
    let (first, count) = (
        env_number("PLIANT_SEED", 1),
        env_number("PLIANT_SEEDS", 1000).div_ceil(10),
    );
    let reports: Vec<RunReport> = (first..first + count)
        .map(|seed| run(&Scenario::sharding(seed), None, false))
        .collect();
    for report in &reports {
        assert!(
            report.violations.is_empty(),
            "{:#?}\nreplay with: e2e/soak --sharding --verbose --seeds 1 --seed {}",
            report.violations,
            report.seed
        );
    }
    for (event, per_ten_seeds) in [
        (ShardingEvent::Split, 20),
        (ShardingEvent::Merge, 20),
        (ShardingEvent::Commit, 1_000),
        (ShardingEvent::Snapshot, 200),
        (ShardingEvent::RecoveredIntent, 50),
        (ShardingEvent::FractionalSplit, 5),
        (ShardingEvent::Repack, 20),
        (ShardingEvent::RepackOfOriginals, 1),
        (ShardingEvent::RepackWithIntents, 2),
        (ShardingEvent::AbortedRepack, 2),
    ] {
        let times: u64 = reports
            .iter()
            .filter_map(|report| report.sharding.get(&event))
            .sum();
        assert!(
            times >= per_ten_seeds * count / 10,
            "{event:?} occurred only {times} times"
        );
    }
    for step in Step::SHARDING.into_iter().chain(Step::REPACK_PHASES) {
        let faults: u64 = reports
            .iter()
            .filter_map(|report| report.faults_after_step.get(&step))
            .sum();
        assert!(faults >= count / 20, "only {faults} faults after {step:?}");
    }
}

#[test]
fn invariants_hold_when_a_replica_installs_a_snapshot_during_a_repack() {
    let (seeds, mut installs) = (env_number("PLIANT_SEEDS", 1000).div_ceil(30), 0);
    for seed in 1..=seeds {
        let report = run(&Scenario::repack_snapshots(seed), None, false);
        assert!(
            report.violations.is_empty(),
            "seed {seed}: {:#?}",
            report.violations
        );
        installs += report
            .sharding
            .get(&ShardingEvent::InstallDuringRepack)
            .unwrap_or(&0);
    }
    assert!(installs >= seeds / 5, "only {installs} snapshots during repacks");
}

#[test]
fn sharding_seed_replays_exactly() {
    let digest = || run(&Scenario::sharding(1), None, false).digest;
    assert_eq!(digest(), digest());
}

#[test]
fn lagging_survivor_of_a_split_keeps_its_documents_despite_low_disk_space() {
    let seeds = env_number("PLIANT_SEEDS", 1000).div_ceil(30);
    for seed in 1..=seeds {
        let violations = run(&Scenario::lagging_donor(seed), None, false).violations;
        assert!(violations.is_empty(), "seed {seed}: {violations:#?}");
    }
    let loss = detect_bug(SeededBug::DonorLogCompacted, 1, 10).unwrap().details;
    assert!(loss.starts_with("the survivor lost"), "{loss}");
}
