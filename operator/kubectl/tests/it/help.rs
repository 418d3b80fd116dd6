//! What `--help` says is read by people and quoted by others: a change of it is to be seen.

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
        let done = Program::new("127.0.0.1:1", &arguments).start().done();
        format!("$ kubectl pliant {}\n{}", arguments.join(" "), done.stdout)
    };
    let now = Vec::from_iter(COMMANDS.iter().map(help)).join("\n");
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/help.txt");
    if std::env::var_os("PLIANT_WRITE_HELP").is_some() {
        std::fs::write(&file, &now).unwrap();
    }
    let kept = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        now == kept,
        "tests/help.txt is stale: run this test with PLIANT_WRITE_HELP=1"
    );
}
