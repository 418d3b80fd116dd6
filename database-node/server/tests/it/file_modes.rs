//! Other local users cannot read what the program stores, even with a umask of 0.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use pliantdb_conformance::ports::reserved_address;
use pliantdb_testkit::serve_command;

use crate::node::Node;

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;

fn program(directory: &Path) -> Command {
    let mut shell = Command::new("/bin/sh");
    shell.args([
        "-c",
        r#"umask 0; exec "$0" "$@""#,
        env!("CARGO_BIN_EXE_pliant-node"),
    ]);
    shell.env_clear().stdin(Stdio::null()).current_dir(directory);
    shell
}

fn run(directory: &Path, line: &str) -> Option<i32> {
    program(directory)
        .args(line.split(' '))
        .output()
        .unwrap()
        .status
        .code()
}

fn serve(directory: &Path, data: &str, arguments: &[&str]) -> Node {
    let node = Node::spawn(serve_command(
        program(directory),
        &directory.join(data),
        arguments,
        reserved_address,
    ));
    node.wait_until_ready();
    node
}

fn member(directory: &Path, data: &str) -> Node {
    serve(directory, data, &["--node-name=a", "--nodes-listen=127.0.0.1:0"])
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

fn create_folder(path: &Path, mode: u32) {
    fs::create_dir_all(path).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// The files below `path` that a class of users can reach and read.
fn readable(path: &Path, class: u32) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        _ if mode(path) & class == 0 => Vec::new(),
        Ok(entries) => entries
            .flat_map(|entry| readable(&entry.unwrap().path(), class))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

#[track_caller]
fn assert_private(path: &Path) {
    // These hold no data.
    let has_data = |file: &PathBuf| !["FORMAT", "ID", "LOCK"].iter().any(|name| file.ends_with(name));
    let exposed = Vec::from_iter(readable(path, GROUP | OTHERS).into_iter().filter(has_data));
    assert_eq!(exposed, [] as [PathBuf; 0]);
}

#[test]
fn backups_dumps_exports_and_rejects_are_private() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    serve(directory, "data", &[]).stop();
    fs::write(directory.join("in.csv"), "_id,iban\nada,DE02\nalan\n").unwrap();
    assert_eq!(
        run(
            directory,
            "import t --from in.csv --rejects rejects --resume resume --data data"
        ),
        Some(2)
    );
    create_folder(&directory.join("existing"), 0o755);
    for line in [
        "export t --to out.csv --data data",
        "dump --to dump --data data",
        "backup --to new --data data",
        "backup --to existing --data data",
        "restore --from new --data restored",
    ] {
        assert_eq!(run(directory, line), Some(0), "{line}");
    }
    for name in ["data", "rejects", "resume", "out.csv", "dump", "new", "restored"] {
        assert_eq!(mode(&directory.join(name)) & (GROUP | OTHERS), 0, "{name}");
    }
    assert_private(&directory.join("existing"));
}

#[test]
fn backup_closes_the_folders_of_earlier_backups() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    serve(directory, "data", &[]).stop();
    let folders = ["old", "old/files", "old/backups", "old/archive"];
    for folder in folders {
        create_folder(&directory.join(folder), 0o755);
    }
    assert_eq!(run(directory, "backup --to old --data data"), Some(0));
    let modes = folders.map(|folder| mode(&directory.join(folder)));
    assert_eq!(modes, [0o755, 0o700, 0o700, 0o700]);
}

#[test]
fn volume_with_the_set_group_id_bit_is_shared_with_its_group_only() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    serve(directory, "data", &[]).stop();
    // As the kubelet prepares it for `fsGroup`.
    let volume = directory.join("volume");
    create_folder(&volume, 0o2777);
    assert_eq!(run(directory, "backup --to volume/shop --data data"), Some(0));
    assert_eq!(readable(&volume, GROUP), readable(&volume, 0o700));
    assert!(!readable(&volume, GROUP).is_empty() && readable(&volume, OTHERS).is_empty());
}

#[test]
fn cluster_directories_and_their_backups_are_private() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let node = member(directory, "member");
    assert_eq!(mode(&directory.join("member")), 0o700);
    assert_eq!(node.put("/v1/default/t/ada", "1").status, 201);
    for folder in ["backup", "restored", "converted"] {
        create_folder(&directory.join(folder), 0o755);
    }
    assert_eq!(
        run(
            directory,
            &format!("backup --pull http://{} --to backup", node.admin)
        ),
        Some(0)
    );
    assert_eq!(run(directory, "restore --from backup --data restored"), Some(0));
    serve(directory, "converted", &[]).stop();
    member(directory, "converted").stop();
    for folder in ["backup", "restored", "converted"] {
        assert_private(&directory.join(folder));
    }
}

#[test]
fn node_closes_a_store_that_an_earlier_release_left_open() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    serve(directory, "data", &[]).stop();
    create_folder(&directory.join("data/state"), 0o755);
    serve(directory, "data", &[]).stop();
    assert_eq!(mode(&directory.join("data/state")), 0o700);
}
