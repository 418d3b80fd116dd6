//! Encryption, backups, dumps and integrity checks from the command line.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Output;

use crate::node::{Node, command, key_file, run};

/// Runs a command that must succeed, and returns what it printed.
fn run_ok(arguments: &[&str]) -> String {
    let output = run(arguments);
    assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
    assert_eq!(text(&output.stderr), "");
    text(&output.stdout)
}

/// Runs a command that must fail with one line and exit code 1.
fn run_failing(arguments: &[&str]) -> String {
    one_line(&run(arguments))
}

fn one_line(output: &Output) -> String {
    let error = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert_eq!(error.lines().count(), 1, "{error}");
    error
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn stop(mut node: Node) {
    node.terminate();
    assert!(node.wait().success());
}

/// Every file below a folder.
fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let all = entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] });
    all.collect()
}

fn contains(path: &Path, text: &str) -> bool {
    let contains = |file: PathBuf| {
        let bytes = fs::read(file).unwrap();
        bytes.windows(text.len()).any(|window| window == text.as_bytes())
    };
    files(path).into_iter().any(contains)
}

#[test]
fn previous_master_key_opens_a_directory_once_and_its_backups_later() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
    let (data, backups, restored) = (path("data"), path("backups"), path("restored"));
    let [oldest, old, new] = ["a1", "b2", "c3"].map(|digits| key_file(root.path().join(digits), digits));
    let succeeds = |arguments: &[&str], key: &str, previous: &str| {
        let mut command = command();
        command.args(arguments).env("PLIANT_MASTER_KEY_FILE", key);
        command
            .env("PLIANT_PREVIOUS_MASTER_KEY_FILES", previous)
            .output()
            .unwrap()
            .status
            .success()
    };
    let node = Node::start_with(Path::new(&data), &["--master-key-file", &old]);
    assert_eq!(node.put("/v1/default/people/ada", "1815").status, 201);
    stop(node);
    assert!(succeeds(&["backup", "--data", &data, "--to", &backups], &old, ""));

    let (check, both) = (["check-data", "--data", &data], format!("{oldest}:{old}"));
    assert!(!succeeds(&check, &new, &oldest) && succeeds(&check, &new, &both));
    assert!(succeeds(&check, &new, "") && !succeeds(&check, &old, ""));

    let restore = [
        "restore",
        "--from",
        &backups,
        "--data",
        &restored,
        "--check-master-key",
    ];
    assert!(!succeeds(&restore, &new, &oldest) && succeeds(&restore, &new, &both));
    assert!(succeeds(&["check-data", "--data", &restored], &new, &both));
    let node = Node::start_with(Path::new(&restored), &["--master-key-file", &new]);
    assert_eq!(node.get("/v1/default/people/ada").body, "1815");
}

#[test]
fn encrypted_backup_restore_rotate_and_dump() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
    let (data, backups, restored) = (path("data"), path("backups"), path("restored"));
    let (key, other) = (
        key_file(root.path().join("key"), "a1"),
        key_file(root.path().join("other"), "b2"),
    );

    let node = Node::start_with(Path::new(&data), &["--master-key-file", &key]);
    let document = "/v1/default/people/ada";
    assert_eq!(node.put(document, r#"{"engine": "analytical"}"#).status, 201);
    let error = run_failing(&[
        "backup",
        "--data",
        &data,
        "--to",
        &backups,
        "--master-key-file",
        &key,
    ]);
    assert!(error.contains("in use"), "{error}");
    stop(node);
    assert!(!contains(Path::new(&data), "analytical"));

    // A missing, wrong, ambiguous or world-readable key is rejected.
    let error = run_failing(&["dump", "--data", &data]);
    assert!(
        error.contains("is encrypted") && error.contains("local-"),
        "{error}"
    );
    let error = run_failing(&["check-data", "--data", &data, "--master-key-file", &other]);
    assert!(error.contains("was given"), "{error}");
    let both = command()
        .args(["check-data", "--data", &data, "--master-key-file", &key])
        .env("PLIANT_MASTER_KEY", "a1".repeat(32))
        .output()
        .unwrap();
    let error = one_line(&both);
    assert!(
        error.contains("use only one of them") && !error.contains("a1a1"),
        "{error}"
    );
    fs::set_permissions(&other, fs::Permissions::from_mode(0o644)).unwrap();
    let error = run_failing(&["check-data", "--data", &data, "--master-key-file", &other]);
    assert!(
        error.contains("mode 644") && error.contains("chmod 400"),
        "{error}"
    );

    let by_variable = command()
        .args(["check-data", "--data", &data])
        .env("PLIANT_MASTER_KEY", "a1".repeat(32))
        .output()
        .unwrap();
    assert!(by_variable.status.success(), "{}", text(&by_variable.stderr));
    let found = text(&by_variable.stdout);
    assert!(
        found.contains("\"default\": read 1 documents") && found.ends_with("no faults found\n"),
        "{found}"
    );

    let backed_up = run_ok(&[
        "backup",
        "--data",
        &data,
        "--to",
        &backups,
        "--master-key-file",
        &key,
    ]);
    assert!(backed_up.starts_with("backup 20"), "{backed_up}");
    let again = run_ok(&[
        "backup",
        "--data",
        &data,
        "--to",
        &backups,
        "--master-key-file",
        &key,
    ]);
    assert!(again.contains("new files uploaded"), "{again}");
    let name = backed_up.split([' ', ':']).nth(1).unwrap();
    assert!(!contains(Path::new(&backups), "analytical"));
    let verified = run_ok(&["restore", "--from", &backups, "--verify"]);
    assert!(verified.contains("is intact"), "{verified}");
    let restore_output = run_ok(&[
        "restore", "--from", &backups, "--backup", name, "--data", &restored,
    ]);
    assert!(
        restore_output.contains(name) && restore_output.contains("master key local-"),
        "{restore_output}"
    );
    let error = run_failing(&["restore", "--from", &backups, "--data", &restored]);
    assert!(error.contains("not empty"), "{error}");
    let error = run_failing(&[
        "restore",
        "--from",
        &backups,
        "--backup",
        "nope",
        "--data",
        &path("x"),
    ]);
    assert!(error.contains("nope") && error.contains(name), "{error}");

    fs::set_permissions(&other, fs::Permissions::from_mode(0o600)).unwrap();
    let rotate = [
        "rotate-master-key",
        "--data",
        &restored,
        "--master-key-file",
        &key,
    ];
    run_ok(&[&rotate[..], &["--new-master-key-file", &other]].concat());
    let node = Node::start_with(Path::new(&restored), &["--master-key-file", &other]);
    assert_eq!(node.get(document).body, r#"{"engine": "analytical"}"#);
    stop(node);

    // Dump and load into an unencrypted directory.
    let (dump, plain) = (path("dump.jsonl"), path("plain"));
    let dumping = ["dump", "--data", &restored, "--master-key-file", &other];
    run_ok(&[&dumping[..], &["--to", &dump]].concat());
    assert_eq!(fs::read_to_string(&dump).unwrap(), run_ok(&dumping));
    let error = run_failing(&[&dumping[..], &["--to", &dump]].concat());
    assert!(error.contains("cannot create"), "{error}");
    let loaded = run_ok(&["load", "--data", &plain, "--from", &dump]);
    assert!(loaded.contains("1 databases with 1 documents"), "{loaded}");
    let node = Node::start(Path::new(&plain));
    assert_eq!(node.get(document).body, r#"{"engine": "analytical"}"#);
    stop(node);
}

#[test]
fn load_into_an_encrypted_directory_indexes_only_listed_fields() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
    let (plain, key) = (path("plain"), key_file(root.path().join("key"), "ab"));
    let load_with = |name: &str, keys: &str| {
        let schema = format!(
            "version: 1\ncollections:\n  users:\n    fields: {{email: {{type: string}}}}\n    indexes: [{{fields: [email]}}]\n    {keys}"
        );
        let node = Node::start(Path::new(&plain));
        let applied = node.send("POST", "/v1/default/_schema/apply", &[], &schema);
        assert_eq!(applied.status, 200, "{applied:?}");
        stop(node);
        let (dump, data) = (path(&format!("{name}.jsonl")), path(name));
        run_ok(&["dump", "--data", &plain, "--to", &dump]);
        run(&[
            "load",
            "--data",
            &data,
            "--from",
            &dump,
            "--master-key-file",
            &key,
        ])
    };
    let error = one_line(&load_with("refused", ""));
    assert!(error.contains("plaintext: [email]"), "{error}");
    let loaded = load_with("listed", "plaintext: [email]");
    assert!(loaded.status.success(), "{}", text(&loaded.stderr));
}

#[test]
fn reports_corruption_and_failed_commands_create_nothing() {
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
    let (data, missing) = (path("data"), path("missing"));
    for arguments in [
        &["dump", "--data", &missing][..],
        &["check-data", "--data", &missing],
        &["backup", "--data", &missing, "--to", &path("backups")],
    ] {
        let error = run_failing(arguments);
        assert!(error.contains(&missing), "{error}");
        assert!(!Path::new(&missing).exists());
    }
    let error = run_failing(&["check-data", "--data", &missing]);
    assert!(error.contains("does not exist"), "{error}");
    let dump = path("dump");
    fs::write(&dump, "{\"pliantdbDump\":1}\n{\"database\":\"default\"}\n").unwrap();
    let error = run_failing(&["load", "--data", &missing, "--from", &dump]);
    assert!(error.contains("line 2"), "{error}");
    assert!(
        !Path::new(&missing).exists(),
        "the dump is validated before the directory is created"
    );
    let error = run_failing(&["backup", "--data", &data, "--to", "ftp://elsewhere/x"]);
    assert!(error.contains("ftp://elsewhere/x"), "{error}");

    let node = Node::start(Path::new(&data));
    for n in 0..50 {
        let body = format!("\"{}\"", format!("{n:03}").repeat(300));
        assert_eq!(node.put(&format!("/v1/default/people/{n}"), &body).status, 201);
    }
    stop(node);
    let tables = files(Path::new(&data))
        .into_iter()
        .filter(|path| path.extension().is_some_and(|it| it == "sst"));
    let table = tables.max_by_key(|path| path.metadata().unwrap().len()).unwrap();
    let mut bytes = fs::read(&table).unwrap();
    bytes[100] ^= 1;
    fs::write(&table, bytes).unwrap();
    let output = run(&["check-data", "--data", &data]);
    assert!(
        text(&output.stdout).contains("FAULT: nothing can be read after"),
        "{}",
        text(&output.stdout)
    );
    assert!(one_line(&output).contains("has 1 faults"));
}
