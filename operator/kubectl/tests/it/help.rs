//! A snapshot test of `--help`, so that changes to it show up in review.

use std::path::Path;

use crate::run::Program;

const COMMANDS: [&str; 15] = [
    "",
    "status",
    "promote",
    "switch",
    "restart",
    "windows",
    "rebalance show",
    "rebalance watch",
    "placement explain",
    "approve",
    "defer",
    "cancel",
    "shell",
    "logs",
    "report",
];

#[test]
fn the_checked_in_help_is_current() {
    let help = |command: &&str| {
        let arguments: Vec<_> = command.split_whitespace().chain(["--help"]).collect();
        let output = Program::new("127.0.0.1:1", &arguments).start().wait();
        format!("$ kubectl pliant {}\n{}", arguments.join(" "), output.stdout)
    };
    let current = Vec::from_iter(COMMANDS.iter().map(help)).join("\n");
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/help.txt");
    if std::env::var_os("PLIANT_WRITE_HELP").is_some() {
        std::fs::write(&file, &current).unwrap();
    }
    let checked_in = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        current == checked_in,
        "tests/help.txt is stale: run this test with PLIANT_WRITE_HELP=1"
    );
}
