//! Runs the getting-started page's server examples verbatim.

use std::path::Path;
use std::process::Command;

use crate::node::{Node, search_path, succeed};

const PAGE: &str = include_str!("../../../../docs/getting-started.md");
const RUST: &str = include_str!("../../../client/examples/quickstart.rs");

/// The shell block after a `<!-- run: … -->` marker.
fn commands(marker: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("<!-- run: {marker} -->")).unwrap();
    let (_, rest) = rest.split_once("```sh\n").unwrap();
    rest.split_once("```").unwrap().0
}

#[test]
fn curl_shell_and_rust_examples_share_one_database() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    let url = node.quic_url();
    let bash = |commands: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-euc", commands])
            .env("PATH", search_path())
            .env("PLIANT_SERVER", &url);
        succeed(bash.current_dir(folder.path()))
    };
    let address = format!("localhost:{}", node.address.port());
    let curl = commands("curl")
        .replace("localhost:6480", &address)
        .replace("curl ", "curl --silent --fail-with-body ");
    assert!(bash(&curl).contains("\"Ada\""));
    assert!(bash(commands("shell")).contains("Alan"));

    // The getting-started page's Rust program is also a Cargo example, so that it can be built and run.
    let (_, source) = RUST.split_once("\n\n").unwrap();
    assert!(
        PAGE.contains(source),
        "the getting-started page's program differs from client/examples/quickstart.rs"
    );
    let quickstart = Path::new(env!("CARGO_BIN_EXE_pliant-node")).with_file_name("examples/quickstart");
    if !quickstart.exists() {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args([
            "build",
            "--quiet",
            "-p",
            "pliantdb-client",
            "--example",
            "quickstart",
        ]);
        succeed(&mut cargo);
    }
    let listed = succeed(Command::new(quickstart).env("PLIANT_SERVER", &url));
    for name in ["Ada", "Alan", "Grace"] {
        assert!(listed.contains(name), "{listed}");
    }
    let visits = node.get("/v1/default/_kv/visits/home");
    assert_eq!(visits.body, "3", "each client increments once");
}
