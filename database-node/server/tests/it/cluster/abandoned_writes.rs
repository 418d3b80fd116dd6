//! Writes whose client disconnects while the database has no leader.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use super::cli::text;
use super::nodes::{TestCluster, until};

const DOCUMENT: &str = "/v1/default/things/1";

#[test]
fn abandoned_write_is_not_retried_after_a_failover() {
    let cluster = TestCluster::new();
    let [leader, second, _third] = cluster.three();
    drop(leader);
    let status = until(&second, |status| {
        status["nodes"][0]["silentSeconds"].as_f64() > Some(3.0)
    });
    let mut client = TcpStream::connect(second.address).unwrap();
    let headers = "Idempotency-Key: once\r\nContent-Type: application/json\r\nContent-Length: 1";
    write!(
        client,
        "PUT {DOCUMENT} HTTP/1.1\r\nHost: {}\r\n{headers}\r\n\r\n1",
        second.address
    )
    .unwrap();
    client.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
    assert!(client.read(&mut [0]).is_err(), "the write waits for a leader");
    drop(client);

    text(
        &second,
        &[
            "promote",
            status["node"].as_str().unwrap(),
            "--force",
            "--old-leader-is-gone",
        ],
    );
    // Several times the longest backoff, so that a retry would have happened.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(second.get(DOCUMENT).status, 404);
}
