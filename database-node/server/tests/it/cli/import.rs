//! The import summary, dry runs, compatibility with released versions, and formulas in CSV exports.
//! The crate `pliantdb-import` tests how files are read.

use std::fs;
use std::path::Path;
use std::process::Output;

use serde_json::json;
use tempfile::TempDir;

use super::{failed, json as lines, ok};
use crate::node::{Node, command, succeed};

/// A working directory with an empty database in `data`.
pub(super) fn directory() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    Node::start(&directory.path().join("data")).stop();
    directory
}

/// Runs a command line in `directory`, on its database, with JSON output.
pub(super) fn run(directory: &Path, line: &str) -> Output {
    let mut command = command();
    command.current_dir(directory).args(["--output", "json"]);
    command.args(line.split(' ')).args(["--data", "data"]);
    command.output().unwrap()
}

pub(super) fn exported(directory: &Path, collection: &str) -> String {
    let output = run(directory, &format!("export {collection} --to - --format jsonl"));
    ok(&output);
    String::from_utf8(output.stdout).unwrap()
}

/// The expected documents and resume files were written by commit d71e3fe.
#[test]
fn clean_files_keep_their_generated_ids_and_resume_state() {
    let directory = directory();
    let directory = directory.path();
    let people = (
        "people",
        "--from people.csv --types height:number",
        "\u{feff}name,height,note\r\nAda,1.50,\"a \"\"b\"\",\r\nc\"\r\n\r\n Alan ,-1.5e3,'=1+1\r\nGrace,1.234,",
        r#"{"_id":"62f66648-caf0-8e5a-8560-8382db093a31","name":" Alan ","height":-1.5e3,"note":"'=1+1"}
{"_id":"a15bdb7e-546a-8d38-a5ad-220a8300685f","name":"Ada","height":1.50,"note":"a \"b\",\r\nc"}
{"_id":"e0835612-684e-8279-bf06-506fc2b67e5a","name":"Grace","height":1.234}
"#,
        r#"{"source":"people.csv","database":"default","collection":"people","offset":80,"digest":"102fa9d483104ceb90d5ce28c8971a9a8b7dacc35e428d99e2442a63d51ce03c","imported":3,"skipped":0,"rejected":0,"rejectsLength":0}"#,
    );
    let events = (
        "events",
        "--from events.jsonl",
        "{ \"a\": 1.50 }\r\n\n[1, 2]\n{\"b\": {\"$date\": 1}, \"_id\": 7, \"\\u00e9\": \"\\u00e9\"}\n",
        r#"{"_id":"5ef403bc-0ad5-8830-b620-ca034ed3d0cc","a": 1.50 }
{"_id":"7","b":{"$date": 1},"é":"\u00e9"}
{"_id":"e4e54770-ef5b-8f57-80eb-71df9bfc08cf","_body":[1, 2]}
"#,
        r#"{"source":"events.jsonl","database":"default","collection":"events","offset":73,"digest":"231e9e81843916596e07c6a253d57f74f1f34b5126d58b098e1117bd3600587b","imported":3,"skipped":0,"rejected":0,"rejectsLength":0}"#,
    );
    for (collection, flags, content, documents, state) in [people, events] {
        fs::write(directory.join(flags.split(' ').nth(1).unwrap()), content).unwrap();
        ok(&run(
            directory,
            &format!("import {collection} {flags} --resume {collection}.state"),
        ));
        assert_eq!(exported(directory, collection), documents);
        let written = fs::read_to_string(directory.join(format!("{collection}.state")));
        assert_eq!(written.unwrap(), state);
    }
}

#[test]
fn summary_counts_replaced_records_and_several_id_columns_keep_them_apart() {
    let directory = directory();
    let directory = directory.path();
    fs::write(directory.join("t.csv"), "order;part\nA;nut\nA;bolt\nB;nut\nC\n").unwrap();
    let counts = |output: &Output| {
        failed(output, 2);
        let summary = &lines(&output.stdout)[0];
        assert_eq!(summary["detected"]["delimiter"], ";");
        ["imported", "created", "replaced", "rejected"].map(|name| summary[name].as_u64().unwrap())
    };
    let by_order = run(
        directory,
        "import one --from t.csv --id-column order --on-conflict overwrite",
    );
    assert_eq!(counts(&by_order), [3, 2, 1, 1]);
    assert!(String::from_utf8_lossy(&by_order.stderr).contains("--id-column a,b"));
    let last_wins = "{\"_id\":\"A\",\"part\":\"bolt\"}\n{\"_id\":\"B\",\"part\":\"nut\"}\n";
    assert_eq!(exported(directory, "one"), last_wins);
    let by_both = run(directory, "import two --from t.csv --id-column order,part");
    assert_eq!(counts(&by_both), [3, 3, 0, 1]);
}

#[test]
fn dry_run_checks_the_whole_file_without_a_database() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join("t.csv"), "_id,n\na,+7\nb,8\nc,x\n").unwrap();
    let line = "import t --from t.csv --types N:number --dry-run=1 --resume state --rejects rejects";
    let output = run(directory, line);
    failed(&output, 2);
    let printed = lines(&output.stdout);
    assert_eq!(printed[0], json!({"id": "a", "body": {"n": 7}}));
    assert_eq!([&printed[1]["imported"], &printed[1]["rejected"]], [2, 1]);
    assert_eq!(fs::read_dir(directory).unwrap().count(), 1, "it wrote no file");
}

#[test]
fn unclosed_quote_stops_the_import_and_the_corrected_file_resumes() {
    let directory = directory();
    let directory = directory.path();
    let line = "import t --from t.csv --resume state";
    fs::write(directory.join("t.csv"), "_id,part\na,nut\nb,\"bolt\nc,pin\n").unwrap();
    let error = failed(&run(directory, line), 1);
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("quote that opens on line 3"), "{message}");
    fs::write(directory.join("t.csv"), "_id,part\na,nut\nb,\"bolt\"\nc,pin\n").unwrap();
    let summary = &ok(&run(directory, line))[0];
    assert_eq!(
        [&summary["imported"], &summary["created"], &summary["replaced"]],
        [3, 2, 0]
    );
}

#[test]
fn csv_export_has_no_formulas_and_imports_to_the_same_documents() {
    let directory = directory();
    let directory = directory.path();
    let documents = r#"{"_id":"=id","link":"=HYPERLINK(\"x\",\"y\")","@name":"+49 30"," n ":-5}
{"_id":"b","link":"'=kept","@name":"'plain","mixed":"-x"}
{"_id":"c","link":"\t@x","mixed":1}
"#;
    fs::write(directory.join("t.jsonl"), documents).unwrap();
    ok(&run(directory, "import t --from t.jsonl"));
    let types = ok(&run(directory, "export t --to T.CSV"))[0]["types"].clone();
    assert_eq!(types, " n :number,mixed:json");
    let mut reader = csv::ReaderBuilder::new();
    let reader = reader.has_headers(false).from_path(directory.join("T.CSV"));
    for row in reader.unwrap().records() {
        for cell in &row.unwrap() {
            assert!(
                cell == "-5" || !cell.starts_with(['=', '+', '-', '@', '\t']),
                "{cell}"
            );
        }
    }
    ok(&run(
        directory,
        "import again --from T.CSV --types n:number,mixed:json",
    ));
    assert_eq!(exported(directory, "again"), documents);

    ok(&run(
        directory,
        "export t --to raw.csv --columns link --escape-formulas false",
    ));
    let raw = fs::read_to_string(directory.join("raw.csv")).unwrap();
    assert!(raw.starts_with("_id,link\n=id,\"=HYPERLINK("), "{raw}");
}

#[test]
fn export_prints_the_shell_arguments_that_import_the_same_documents() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let node = Node::start(&directory.join("data"));
    let cases = [
        (
            r#"{"_id":"k","unit price":1,"it's":true}"#,
            "--id-column key",
            "csv",
        ),
        (r#"{"_id":"k","a":1}"#, "--id-column key", "jsonl"),
        (r#"{"_id":"k"," a":" x"," b":" =1"}"#, "--id-column key", "csv"),
        (r#"{"_id":"k","2023":"-5"}"#, "", "csv"),
        (r#"{"_id":"k","-a":1}"#, "", "csv"),
        (r#"{"_id":"k","a;b;c":"x;y;z"}"#, "", "csv"),
        (r#"{"_id":"k","":"v"}"#, "", "csv"),
        (r#"{"_id":"-1","n":1}"#, "", "csv"),
        (r#"{"_id":"k","a,b":null,"n":1}"#, "", "csv"),
        (r#"{"_id":"total","n":1}"#, "--id-column key", "csv"),
        ("{\"_id\":\"a;b\"}\n{\"_id\":\"c;d\"}", "--format csv", "txt"),
    ];
    let program = command().get_program().to_owned();
    let shell = |line: String| {
        let server = format!(
            "--server pliant://{} --fingerprint {}",
            node.quic, node.fingerprint
        );
        let mut shell = std::process::Command::new("/bin/sh");
        shell.env_clear().env("HOME", directory).current_dir(directory);
        succeed(
            shell
                .args(["-c", &format!("\"$0\" {line} {server}")])
                .arg(&program),
        )
    };
    for (index, (documents, flags, extension)) in cases.into_iter().enumerate() {
        fs::write(directory.join("t.jsonl"), documents).unwrap();
        shell(format!("import t{index} --from t.jsonl"));
        let summary = shell(format!("export t{index} --to {index}.{extension} {flags}"));
        let hint = summary
            .split_once("unchanged, use: ")
            .unwrap_or_default()
            .1
            .trim_end();
        shell(format!("import again{index} --from {index}.{extension} {hint}"));
        let again = shell(format!("export again{index} --to - --format jsonl"));
        assert_eq!(again.trim_end(), documents, "{summary}");
    }
}
