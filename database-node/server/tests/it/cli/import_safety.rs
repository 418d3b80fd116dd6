//! With default flags, an import loses and changes nothing, or it fails.

use std::fs;
use std::path::Path;
use std::process::Output;

use super::import::{directory, exported, run};
use super::{command, failed, json as lines, ok};

fn write(directory: &Path, name: &str, content: &str) {
    let path = directory.join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn counts(output: &Output) -> [u64; 4] {
    let summary = &lines(&output.stdout)[0];
    ["created", "replaced", "unchanged", "rejected"].map(|name| summary[name].as_u64().unwrap())
}

#[track_caller]
fn assert_mentions(output: &Output, parts: &[&str]) {
    let messages = String::from_utf8_lossy(&output.stderr);
    assert!(parts.iter().all(|part| messages.contains(part)), "{messages}");
}

fn declare(directory: &Path, fields: &str) {
    let schema = format!("version: 1\ncollections:\n  declared:\n    fields: {fields}\n");
    write(directory, "schema.yaml", &schema);
    ok(&run(directory, "schema apply schema.yaml"));
}

#[test]
fn repeated_and_existing_ids_are_rejected() {
    let directory = directory();
    let directory = directory.path();
    write(directory, "t.csv", "_id,part\na,nut\nb,pin\na,bolt\n");
    let repeated = run(directory, "import t --from t.csv --rejects rejects");
    failed(&repeated, 2);
    assert_eq!(counts(&repeated), [2, 0, 0, 1]);
    assert_eq!(
        lines(&fs::read(directory.join("rejects")).unwrap())[0]["text"],
        "a,bolt"
    );

    write(directory, "t.csv", "_id,part\na,nut\nb,rivet\nc,clip\n");
    let existing = run(directory, "import t --from t.csv");
    failed(&existing, 2);
    assert_eq!(counts(&existing), [1, 0, 1, 1]);
    assert_mentions(&existing, &["line 3", "--on-conflict overwrite"]);
    let kept = r#"{"_id":"a","part":"nut"}
{"_id":"b","part":"pin"}
{"_id":"c","part":"clip"}
"#;
    assert_eq!(exported(directory, "t"), kept);
}

#[test]
fn files_with_the_same_name_and_a_common_record_are_not_merged() {
    let directory = directory();
    let directory = directory.path();
    let count = || exported(directory, "t").lines().count();
    write(directory, "berlin/sales.csv", "item,n\nrye,1\ntea,2\n");
    write(directory, "paris/sales.csv", "item,n\noat,1\ntea,2\n");
    ok(&run(directory, "import t --from berlin/sales.csv"));
    // A refused run leaves no resume file, which would make the next one accept the record.
    for _ in 0..2 {
        let refused = run(directory, "import t --from paris/sales.csv --resume state");
        failed(&refused, 3);
        assert_mentions(&refused, &["line 3", "--source-name", "--on-conflict skip"]);
        assert_eq!(count(), 2);
    }
    ok(&run(
        directory,
        "import t --from paris/sales.csv --source-name paris",
    ));
    ok(&run(
        directory,
        "import t --from berlin/sales.csv --on-conflict skip",
    ));
    assert_eq!(count(), 4);

    write(directory, "rome/sales.csv", "item,n\nfig,1\ntea,2\n");
    let in_a_later_batch = run(directory, "import t --from rome/sales.csv --batch 1");
    failed(&in_a_later_batch, 2);
    assert_eq!(counts(&in_a_later_batch), [1, 0, 0, 1]);
}

#[test]
fn resumed_import_accepts_the_batch_that_it_wrote_with_defaults() {
    let directory = directory();
    let directory = directory.path();
    declare(
        directory,
        "{item: {type: string}, open: {type: boolean, default: true}}",
    );
    let import = || run(directory, "import declared --from t.csv --resume state");
    write(directory, "t.csv", "item\nrye\n");
    ok(&import());
    let before = fs::read(directory.join("state")).unwrap();
    write(directory, "t.csv", "item\nrye\ntea\n");
    ok(&import());
    // As after a crash between the transaction and the update of the resume file.
    fs::write(directory.join("state"), before).unwrap();
    let resumed = import();
    ok(&resumed);
    assert_eq!(counts(&resumed), [0, 0, 1, 0]);
}

#[test]
fn row_of_totals_fails_the_command() {
    let directory = directory();
    let directory = directory.path();
    write(directory, "t.csv", "_id,n\na,1\nb,2\nTotal,3\n");
    failed(&run(directory, "import t --from t.csv"), 2);
    assert_eq!(exported(directory, "t").lines().count(), 2);
    let skipped = run(directory, "import t --from t.csv --extra-rows skip");
    ok(&skipped);
    assert_eq!(counts(&skipped), [0, 0, 2, 0]);
}

#[test]
fn advice_for_a_row_of_totals_works_without_ids() {
    let directory = directory();
    let directory = directory.path();
    write(directory, "t.csv", "item,n\na,1\nb,2\nTotal,3\n");
    failed(&run(directory, "import t --from t.csv"), 2);
    ok(&run(
        directory,
        "import t --from t.csv --extra-rows skip --on-conflict skip",
    ));
    assert_eq!(exported(directory, "t").lines().count(), 2);
}

#[test]
fn csv_round_trip_is_exact_without_flags() {
    let directory = directory();
    let directory = directory.path();
    declare(directory, "{name: {type: string}, n: {type: number}}");
    let nullable = r#"{"_id":"a","name":"Ada","n":1.234,"ok":true,"zip":"12209","tags":["x",{"y":null}]}
{"_id":"b","name":null,"n":null,"ok":false,"zip":"01067"}
{"_id":"c","name":"null","n":12345678901234567890123}
{"_id":"d","name":""}
{"_id":"total","n":5}
"#;
    let only_strings = "{\"_id\":\"_id\",\"a\":\"a\"}\n{\"_id\":\"total\",\"a\":\"5\"}\n";
    let quotation = "{\"_id\":\"a\",\"said\":\"\\\"no\\\"\"}\n";
    for (index, documents) in [nullable, only_strings, quotation].into_iter().enumerate() {
        write(directory, "t.jsonl", documents);
        ok(&run(directory, &format!("import t{index} --from t.jsonl")));
        ok(&run(directory, &format!("export t{index} --to {index}.csv")));
        ok(&run(
            directory,
            &format!("import again{index} --from {index}.csv"),
        ));
        assert_eq!(exported(directory, &format!("again{index}")), documents);
    }
    ok(&run(directory, "import declared --from 0.csv"));
    assert_eq!(exported(directory, "declared"), nullable);
    // Other programs see plain names.
    let mut csv = csv::Reader::from_path(directory.join("0.csv")).unwrap();
    assert_eq!(
        csv.headers().unwrap(),
        vec!["_id", "name", "n", "ok", "zip", "tags"]
    );
}

#[test]
fn export_with_three_decimals_imports_with_the_flags_that_it_prints() {
    let directory = directory();
    let directory = directory.path();
    let documents = "{\"_id\":\"a\",\"w\":1.234}\n{\"_id\":\"b\",\"w\":12.125}\n";
    write(directory, "t.jsonl", documents);
    ok(&run(directory, "import t --from t.jsonl"));
    let arguments = "export t --id-column key --to key.csv --data data".split(' ');
    let summary = command().current_dir(directory).args(arguments).output().unwrap();
    let summary = String::from_utf8(summary.stdout).unwrap();
    let (_, flags) = summary.trim().split_once("use: ").unwrap();
    ok(&run(directory, &format!("import printed --from key.csv {flags}")));
    assert_eq!(exported(directory, "printed"), documents);
    ok(&run(directory, "export t --to marked.csv"));
    ok(&run(directory, "import typed --from marked.csv --types w:number"));
    assert_eq!(exported(directory, "typed"), documents);
}
