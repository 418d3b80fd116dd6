//! Errors in the log are for the operator, so a caller's invalid request causes none.

use crate::declared::{apply, ok};
use crate::node::{Node, command};
use crate::queue::SCHEMA;

#[test]
fn invalid_requests_log_no_error() {
    let (data, backups) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let allowed = backups.path().to_str().unwrap();
    let node = Node::start_with(data.path(), &["--backup-destinations", allowed]);
    ok(apply(&node, "default", SCHEMA));
    for header in [
        "Idempotency-Key",
        "Schema-Version",
        "Consistency",
        "At-Least",
        "If-Match",
    ] {
        for path in [
            "/direct",
            "/v1/default/_schema/confirm",
            "/v1/default/_tasks/x/retry",
        ] {
            let response = node.send("POST", path, &[(header, "x")], "{}");
            assert_eq!(response.status / 100, 4, "{header} {path}: {}", response.body);
        }
    }

    std::fs::write(backups.path().join("file"), "").unwrap();
    let backup = command()
        .env("PLIANT_SERVER", node.quic_url())
        .args(["backup", "--to", &format!("{allowed}/file/below")])
        .output()
        .unwrap();
    let message = String::from_utf8_lossy(&backup.stderr);
    assert!(message.contains("cannot use the destination"), "{message}");

    // The log is read asynchronously, and this line comes after all others.
    node.terminate();
    node.wait_for_log("shutting down");
    assert!(!node.log().contains("ERROR"), "{}", node.log());
}
