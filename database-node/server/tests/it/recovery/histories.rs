//! A second cluster in the location of the first.

use super::commands::Store;
use super::data::fill;
use crate::cluster::nodes::start_cluster;

#[test]
fn second_cluster_is_refused_and_a_database_restores_from_its_own() {
    let (store, [production, staging]) = (Store::directory(), [1, 1].map(start_cluster));
    let [original, copied] = [(&production, 0..2), (&staging, 2..4)].map(|(cluster, numbers)| {
        cluster.create("shop", 1);
        fill(cluster.http(), "shop", numbers)
    });
    store.backup(&production.urls(), &[]).succeeds();
    let origin = store.restore(&["--verify"]).succeeds()["origin"].take();
    let origin = origin.as_str().unwrap();
    store
        .backup(&staging.urls(), &[])
        .fails(&format!("--replaces {origin}"));
    assert_eq!(store.restored(&staging, &[]), original);

    // The claim is wrong, because production continues.
    store.backup(&staging.urls(), &["--replaces", origin]).succeeds();
    store.backup(&production.urls(), &[]).succeeds();
    store.backup(&staging.urls(), &[]).succeeds();
    let data = store.scratch("seed");
    store
        .restore(&["--data", &data, "--seed", "--if-missing=start-empty"])
        .fails("--cluster ID");
    assert_eq!(store.restored(&production, &[]), original);
    assert_eq!(store.restored(&staging, &[]), copied);
}
