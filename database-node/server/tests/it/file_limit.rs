//! Nodes under a low limit of open files.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};

use crate::node::{Node, serve};

/// Serves `data` after `ulimit` with these arguments.
fn serve_under(ulimit: &str, data: &Path) -> Command {
    let node = serve(data, &["--header-timeout", "10m"]);
    let mut shell = Command::new("/bin/sh");
    shell
        .env_clear()
        .args(["-c", &format!("ulimit {ulimit} && exec \"$@\""), "sh"]);
    shell.arg(node.get_program()).args(node.get_args());
    shell
}

#[test]
fn raises_the_soft_limit() {
    let data = tempfile::tempdir().unwrap();
    let node = Node::spawn(serve_under("-Sn 256", data.path()));
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.pid())).unwrap();
    let line = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"));
    let soft: u64 = line.unwrap().split_whitespace().next().unwrap().parse().unwrap();
    assert_eq!(soft, getrlimit(Resource::Nofile).maximum.unwrap().min(1 << 20));
}

#[test]
fn rejects_too_low_limit_before_touching_data() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let output = serve_under("-n 16", &data).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && !data.exists(), "{error}");
    assert!(
        error.contains("open files is 16") && error.contains("LimitNOFILE"),
        "{error}"
    );
}

#[test]
fn connections_cannot_starve_storage_under_a_hard_limit_of_1024() {
    let mut own = getrlimit(Resource::Nofile);
    own.current = own.maximum;
    setrlimit(Resource::Nofile, own).unwrap();
    let data = tempfile::tempdir().unwrap();
    let node = Node::spawn(serve_under("-n 1024", data.path()));
    // Opens the keep-alive connection that the writes use.
    assert_eq!(node.put("/v1/default/c/first", "1").status, 201);
    let connect = |to| TcpStream::connect_timeout(&to, Duration::from_secs(20)).unwrap();
    let (mut held, mut refused) = (Vec::new(), 0);
    for _ in 0..300 {
        let mut stream = connect(node.address);
        let upgrade = "GET /v1/_websocket HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
        stream.write_all(upgrade.as_bytes()).unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        match &status {
            b"HTTP/1.1 101" => held.push(stream),
            b"HTTP/1.1 503" => refused += 1,
            other => panic!("{}", String::from_utf8_lossy(other)),
        }
    }
    held.extend((0..100).map(|_| connect(node.admin)));
    held.extend((0..720).map(|_| connect(node.address)));
    // More than the largest write buffer, so RocksDB has to open a new log and a table file.
    let body = format!("\"{}\"", "x".repeat(1 << 20));
    for id in 0..70 {
        let response = node.try_send("PUT", &format!("/v1/default/c/{id}"), &[], &body);
        assert!(
            response.is_ok_and(|response| response.status == 201),
            "{}",
            node.log()
        );
    }
    assert!(refused > 0, "WebSockets are bounded too");
    node.wait_for_log("allows fewer connections than maxConnections");
    drop(held);
    node.wait_until_ready();
}
