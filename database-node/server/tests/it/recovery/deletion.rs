//! Deleting a database that is being archived.

use std::thread;

use super::commands::Store;
use super::data::{contents, fill};
use super::wait_for;
use crate::cluster::nodes::start_cluster;
use crate::node::{agent, http_request};

/// No round is due during a test, unless a deletion asks for one.
const INTERVAL: &str = "--interval=5m";

#[test]
fn deleted_database_is_restored_with_its_last_writes() {
    let (cluster, store) = (start_cluster(3), Store::directory());
    cluster.create("shop", 2);
    let _archiver = store.spawn(
        &["archive", "--pull", &cluster.urls(), "--to", &store.location],
        &[INTERVAL],
    );
    wait_for(
        || store.objects("archive"),
        |objects| {
            objects
                .iter()
                .any(|path| path.to_string_lossy().contains("/bases/"))
        },
    );
    let written = fill(cluster.http(), "shop", 0..8);

    // A client of another node writes until it is refused.
    let node = cluster.nodes[1].address;
    let acknowledged = thread::scope(|scope| {
        let put = move |id: &usize| {
            http_request(
                &agent(),
                node,
                "PUT",
                &format!("/v1/shop/things/late-{id}"),
                &[],
                "1",
            )
        };
        let client = scope.spawn(move || {
            (0..)
                .take_while(|id| put(id).is_ok_and(|response| response.status == 201))
                .count()
        });
        wait_for(
            || cluster.nodes[0].get("/v1/shop/things/late-1").status,
            |status| *status == 200 || client.is_finished(),
        );
        cluster.delete("shop");
        client.join().unwrap()
    });
    store
        .restore(&["--into", &cluster.urls(), "--database", "shop"])
        .succeeds();
    let restored = contents(cluster.http(), "shop");
    assert!(written.iter().all(|(id, hash)| restored.get(id) == Some(hash)));
    let missing =
        Vec::from_iter((0..acknowledged).filter(|id| !restored.contains_key(&format!("late-{id}"))));
    assert_eq!(missing, [0; 0], "of {acknowledged}");
}

#[test]
fn new_database_gets_its_base_before_it_is_deleted() {
    let (cluster, store) = (start_cluster(1), Store::directory());
    let _archiver = store.archive(&cluster.urls(), &[]);
    cluster.create("shop", 1);
    let written = fill(cluster.http(), "shop", 0..2);
    cluster.delete("shop");
    assert_eq!(store.restored(&cluster, &[]), written);
}

#[test]
fn deletion_is_refused_while_the_archiver_is_down_and_has_a_backlog() {
    let (cluster, store) = (start_cluster(1), Store::directory());
    cluster.create("shop", 1);
    store.archive(&cluster.urls(), &[]).terminate();
    let node = &cluster.nodes[0];
    assert_eq!(node.put("/v1/shop/things/first", "1").status, 201);
    let refused = node.send("DELETE", "/v1/shop", &[], "");
    assert!(
        refused.status == 503 && refused.body.contains("archive --stop"),
        "{refused:?}"
    );
    assert_eq!(node.put("/v1/shop/things/second", "2").status, 201);

    store
        .spawn(&["archive", "--pull", &cluster.urls()], &["--stop"])
        .succeeds();
    assert_eq!(node.send("DELETE", "/v1/shop", &[], "").status, 204);
}
