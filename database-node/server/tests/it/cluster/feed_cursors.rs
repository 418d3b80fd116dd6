//! Which events a change feed cursor survives.

use std::time::Duration;

use pliantdb_client::{Client, Connection, Error, FeedStart, Options, StorageConnection, TakeSnapshot};

use super::cli::{command_at, text};
use super::nodes::{TestCluster, is_settled, until};
use crate::declared::ok;
use crate::node::{HttpResponse, Node, run};
use crate::queue::eventually;

fn read(node: &Node, query: &str) -> HttpResponse {
    eventually(
        || node.get(&format!("/v1/default/_changes?{query}")),
        |response| response.status != 503,
    )
}

/// Writes a document, and returns the cursor after it.
fn write(node: &Node, id: &str) -> String {
    let written = eventually(
        || node.put(&format!("/v1/default/c/{id}"), "1"),
        |response| response.status < 500,
    );
    assert!(written.status < 300, "{written:?}");
    format!("after={}", ok(read(node, "from=now"))["next"].as_str().unwrap())
}

fn assert_continues_with(node: &Node, cursor: &str, id: &str) {
    assert_eq!(ok(read(node, cursor))["transactions"][0]["changes"][0]["id"], id);
}

fn succeed(arguments: &[&str]) {
    let output = run(arguments);
    assert!(output.status.success(), "{output:?}");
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
fn cursor_survives_a_restart_and_a_conversion_but_not_a_restore() {
    let cluster = TestCluster::new();
    let path = |name: &str| cluster.path(name).display().to_string();
    let mut node = Node::start(&cluster.path("a"));
    let early = write(&node, "first");
    node.stop();
    succeed(&["backup", "--data", &path("a"), "--to", &path("standalone")]);
    let mut node = Node::start(&cluster.path("a"));
    let cursor = write(&node, "second");
    assert_continues_with(&node, &early, "second");
    node.stop();

    let node = cluster.start("a", &[]);
    succeed(&[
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

    succeed(&["restore", "--from", &path("standalone"), "--data", &path("b")]);
    read(&Node::start(&cluster.path("b")), &cursor).problem(410, "cursor-expired");
    succeed(&["restore", "--from", &path("clustered"), "--data", &path("c")]);
    read(&cluster.start("c", &[]), &cursor).problem(410, "cursor-expired");
    assert!(node.send("DELETE", "/v1/default", &[], "").status < 300);
    let into = format!("http://{}", node.admin);
    succeed(&["restore", "--from", &path("clustered"), "--into", &into]);
    read(&node, &cursor).problem(410, "cursor-expired");
}

#[test]
fn cursors_keep_their_form_while_an_earlier_release_may_read_them() {
    let cluster = TestCluster::new();
    let cursor = write(&cluster.start("a", &["--max-apply-version=11"]), "first");
    assert!(cursor.starts_with("after=1-00000001-"), "{cursor}");
}
