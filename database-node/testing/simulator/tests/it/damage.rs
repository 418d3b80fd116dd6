//! Runs the scenario with damaged files.

use pliantdb_simulator::{Scenario, run};

use crate::seeds::env_number;

#[test]
fn damaged_replicas_are_repaired_and_lose_nothing() {
    let (first, count) = (
        env_number("PLIANT_SEED", 1),
        env_number("PLIANT_SEEDS", 1000).div_ceil(10),
    );
    let (mut files, mut rebuilds) = (0, 0);
    for seed in first..first + count {
        let report = run(&Scenario::damage(seed), None, false);
        assert!(
            report.violations.is_empty(),
            "{:#?}\nreplay with: e2e/soak --damage --verbose --seeds 1 --seed {seed}",
            report.violations
        );
        (files, rebuilds) = (files + report.damaged_files, rebuilds + report.rebuilds);
    }
    assert!(
        files >= count && rebuilds >= count,
        "{files} files, {rebuilds} rebuilds"
    );
}

#[test]
fn merge_follows_a_rebuild_whose_report_was_not_acknowledged() {
    let report = run(&Scenario::damage(561), None, false);
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}
