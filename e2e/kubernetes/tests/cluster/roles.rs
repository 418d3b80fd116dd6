//! The server and worker topology.

use std::process::Command;

use e2e::{Database, Namespace, TESTBED_LOCK, run};
use serde_json::json;

#[test]
fn workers_guide_works_as_written() {
    const GUIDE: &str = include_str!("../../../../docs/guide/workers.md");
    const KUBECTL: &str = r#"e2e/kubectl "$@""#;

    let _shared = TESTBED_LOCK.read();
    let namespace = Namespace::new("workers-guide");
    Database::create(
        &namespace,
        "quickstart",
        &json!({"nodes": 3, "storage": {"size": "1Gi"}}),
    );
    let parts = Vec::from_iter(GUIDE.split("```sh\n"));
    let blocks = parts
        .windows(2)
        .filter(|pair| !pair[0].ends_with("<!-- run: standalone -->\n"));
    let commands: String = blocks.filter_map(|pair| pair[1].split("```").next()).collect();
    assert!(commands.contains(KUBECTL), "the guide no longer defines kubectl");
    let in_namespace = format!(r#"e2e/kubectl "$1" --namespace {} "${{@:2}}""#, namespace.name());
    // The trap stops the client if a command fails.
    let script = format!(
        "trap 'rm -rf \"${{WORK:-}}\"' EXIT\nunset RUSTFLAGS\nexport CARGO_TARGET_DIR={}/functions\n{}",
        env!("CARGO_TARGET_TMPDIR"),
        commands.replace(KUBECTL, &in_namespace)
    );
    let mut bash = Command::new("timeout");
    bash.args(["900", "bash", "-euc", &script])
        .current_dir(e2e::Testbed::root());
    let output = run(&mut bash).ok();
    println!("{output}");

    assert!(!output.contains("FAILED") && output.matches(" ok\n").count() == 2);
    for expected in [
        "the balance of ada is 100",
        r#""result":{"items":[{"balance":120}]"#,
        "PliantDB; hit",
        r#"{"id":"ada","balance":130}"#,
        r#"{"attempts":2,"result":{"items":[{"balance":7}]"#,
        "\n{\"balance\":7}\n",
        r#"[{"balance":131}]"#,
    ] {
        assert!(output.contains(expected), "{expected}");
    }
}
