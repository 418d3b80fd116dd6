//! Which events a change feed cursor survives.

use std::time::Duration;

use pliantdb_client::{Client, Connection, Error, FeedStart, Options, StorageConnection, TakeSnapshot};

use super::cli::{command_at, text};
use super::nodes::{TestCluster, is_settled, until};
use crate::declared::ok;
use crate::node::{HttpResponse, Node, run_ok};
use crate::queue::eventually;

fn read(node: &Node, query: &str) -> HttpResponse {
    read_in(node, "default", query)
}

fn read_in(node: &Node, database: &str, query: &str) -> HttpResponse {
    eventually(
        || node.get(&format!("/v1/{database}/_changes?{query}")),
        |response| response.status != 503,
    )
}

fn write(node: &Node, id: &str) -> String {
    write_in(node, "default", id)
}

/// Writes a document, and returns the cursor after it.
fn write_in(node: &Node, database: &str, id: &str) -> String {
    let written = eventually(
        || node.put(&format!("/v1/{database}/c/{id}"), "1"),
        |response| response.status < 500,
    );
    assert!(written.status < 300, "{written:?}");
    let page = ok(read_in(node, database, "from=now"));
    format!("after={}", page["next"].as_str().unwrap())
}

fn assert_continues_with(node: &Node, cursor: &str, id: &str) {
    assert_eq!(ok(read(node, cursor))["transactions"][0]["changes"][0]["id"], id);
}

#[test]
fn cursor_survives_a_planned_promotion_but_not_a_forced_one() {
    let cluster = TestCluster::new();
    let [mut a, b, c] = cluster.three();
    let before = write(&a, "first");
    text(&a, &["promote", "b"]);
    write(&b, "second");
    assert_continues_with(&c, &before, "second");
    text(&a, &["promote", "a"]);
    until(&a, is_settled);

    a.kill();
    eventually(
        || {
            command_at(&b, &["promote", "b", "--force", "--old-leader-is-gone"])
                .output()
                .unwrap()
        },
        |output| output.status.success(),
    );
    let after = write(&b, "third");
    write(&c, "fourth");
    for node in [&b, &c] {
        read(node, &before).problem(410, "cursor-expired");
        assert_continues_with(node, &after, "fourth");
    }

    // The documented way to resynchronize.
    let client = Client::connect(&c.websocket_url(), Options::default()).unwrap();
    let database = client.database::<()>("default").unwrap();
    let snapshot = database.snapshot().unwrap();
    let lost = FeedStart::After(before["after=".len()..].parse().unwrap());
    assert_eq!(
        snapshot.changes(lost, 1, Duration::ZERO),
        Err(Error::CursorExpired)
    );
    let resumed = snapshot.changes(FeedStart::Now, 1, Duration::ZERO).unwrap().next;
    assert_eq!(resumed.to_string()[..10], after["after=".len()..][..10]);
}

#[test]
fn cursor_of_a_sharded_database_expires_when_a_forced_failover_loses_writes() {
    let cluster = TestCluster::new();
    let [mut a, mut b, mut c] = cluster.quorum();
    let created = a.put("/v1/shop", r#"{"shards": 4}"#);
    assert_eq!(created.status, 201, "{}", created.body);
    let kept = write_in(&c, "shop", "kept");
    until(&a, is_settled);

    c.kill();
    let lost = write_in(&a, "shop", "lost");
    assert_eq!(
        ok(read_in(&a, "shop", &kept))["transactions"][0]["changes"][0]["id"],
        "lost"
    );
    a.kill();
    b.kill();
    let c = cluster.start("c", &[]);
    let force = [
        "promote",
        "c",
        "--force",
        "--old-leader-is-gone",
        "--unsafe-recovery",
    ];
    eventually(
        || command_at(&c, &force).output().unwrap(),
        |output| output.status.success(),
    );

    let after = write_in(&c, "shop", "first");
    write_in(&c, "shop", "second");
    assert_eq!(c.get("/v1/shop/c/lost").status, 404);
    for cursor in [&kept, &lost] {
        read_in(&c, "shop", cursor).problem(410, "cursor-expired");
    }
    assert_eq!(
        ok(read_in(&c, "shop", &after))["transactions"][0]["changes"][0]["id"],
        "second"
    );
}

#[test]
fn cursor_survives_a_restart_and_a_conversion_but_not_a_restore() {
    let cluster = TestCluster::new();
    let path = |name: &str| cluster.path(name).display().to_string();
    let mut node = Node::start(&cluster.path("a"));
    let early = write(&node, "first");
    node.stop();
    run_ok(&["backup", "--data", &path("a"), "--to", &path("standalone")]);
    let mut node = Node::start(&cluster.path("a"));
    let cursor = write(&node, "second");
    assert_continues_with(&node, &early, "second");
    node.stop();

    let node = cluster.start("a", &[]);
    run_ok(&[
        "backup",
        "--pull",
        &format!("http://{}", node.admin),
        "--to",
        &path("clustered"),
    ]);
    write(&node, "third");
    assert_continues_with(&node, &cursor, "third");
    // A cursor of an earlier release has only the database's id.
    let earlier = format!("after=1-00000001-{}", cursor.rsplit('-').next().unwrap());
    assert_continues_with(&node, &earlier, "third");

    run_ok(&["restore", "--from", &path("standalone"), "--data", &path("b")]);
    read(&Node::start(&cluster.path("b")), &cursor).problem(410, "cursor-expired");
    run_ok(&["restore", "--from", &path("clustered"), "--data", &path("c")]);
    read(&cluster.start("c", &[]), &cursor).problem(410, "cursor-expired");
    assert!(node.send("DELETE", "/v1/default", &[], "").status < 300);
    let into = format!("http://{}", node.admin);
    run_ok(&["restore", "--from", &path("clustered"), "--into", &into]);
    read(&node, &cursor).problem(410, "cursor-expired");
}

#[test]
fn cursors_keep_their_form_while_an_earlier_release_may_read_them() {
    let cluster = TestCluster::new();
    let cursor = write(&cluster.start("a", &["--max-apply-version=11"]), "first");
    assert!(cursor.starts_with("after=1-00000001-"), "{cursor}");
}
