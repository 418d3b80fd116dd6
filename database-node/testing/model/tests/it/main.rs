//! Checks that the protocols hold within the small bounds, and that the checker finds each seeded bug.

mod invariants;
mod repack;
mod seeded_bugs;
mod transfer;

use std::collections::BTreeSet;

use pliantdb_cluster_model::Cluster;
use pliantdb_cluster_model::bound::Bound;
use stateright::{Checker, HasDiscoveries, Model};

/// The properties discovered within a bound, stopping once `enough` is met.
fn discoveries(bound: Bound, enough: HasDiscoveries) -> BTreeSet<&'static str> {
    let checker = Cluster { bound }.checker().finish_when(enough).spawn_bfs().join();
    checker.discoveries().into_keys().collect()
}
