//! JSON lines, arrays and mongoexport output.

use std::io::{self, Read};

use pliantdb_import::{Format, Options, Reader};

use crate::{assert_mentions, read, with};

#[test]
fn documents_keep_everything_but_the_id() {
    let content = r#"{"b": 1.50, "_id": "x", "a": 12345678901234567890123}
{"_id": 7}
{"_id": "y", "_body": [1]}
{"_id": null}
{"#;
    let found = read("t.jsonl", content, &Options::default()).unwrap();
    assert_eq!(
        found.documents,
        [r#"x {"b":1.50,"a":12345678901234567890123}"#, "7 {}", "y [1]"]
    );
    assert_mentions(&found.rejected[..1], &["4: ", "is null"]);
    assert_mentions(&found.rejected[1..], &["5: ", "not valid JSON"]);
}

#[test]
fn declared_json_lines_keep_an_array_whole_and_warn() {
    let array = r#"[{"a": 1},{"a": 2}]"#;
    let lines = with(|options| options.format = Some(Format::Jsonl));
    for (name, options) in [("t.json", &lines), ("t.jsonl", &Options::default())] {
        let found = read(name, array, options).unwrap();
        assert_mentions(&found.documents, &[array]);
        assert_mentions(&found.warnings, &["--format json "]);
    }
    let elements = read("t.json", array, &Options::default()).unwrap().clean();
    assert_mentions(&elements[1..], &[r#"{"a":2}"#]);
    let arrays = read("t.json", "[1,2]\n[3,4]\n", &Options::default())
        .unwrap()
        .clean();
    assert_mentions(&arrays[1..], &["[3,4]"]);
}

#[test]
fn indented_json_below_a_comment_is_not_read_line_by_line() {
    let content = "// exported today\n[\n {\"_id\": \"a\", \"tags\": [\n  \"x\"\n ]}\n]\n";
    let error = read("t.json", content, &Options::default()).unwrap_err();
    assert_mentions(&[error], &["--skip-rows"]);
    let skipped = read("t.json", content, &with(|options| options.skip_rows = Some(1)));
    assert_eq!(skipped.unwrap().clean(), [r#"a {"tags":["x"]}"#]);
}

#[test]
fn array_is_streamed() {
    // The array never ends, so it cannot be read into memory first.
    let input = b"[{\"_id\":\"a\"},".chain(io::repeat(b' '));
    let mut reader = Reader::open(input, "-", &Options::default()).unwrap();
    assert!(reader.advance().unwrap());
    assert_eq!(reader.document().unwrap().unwrap().id.as_str(), "a");
}

#[test]
fn object_that_wraps_an_array_is_reported() {
    let found = read("t.json", "{\n \"rows\": [\n{}]}", &Options::default()).unwrap();
    assert_mentions(&found.warnings, &["single object"]);
}

#[test]
fn mongo_wrappers_are_converted_if_the_id_is_one_or_on_request() {
    let content = r#"{"_id":{"$oid":"00aa"},"n":{"$numberLong":"5"}}
{"_id":"b","n":{"$numberLong":"6"}}"#;
    let found = read("t.json", content, &Options::default()).unwrap();
    assert_eq!(
        found.documents,
        [r#"00aa {"n":5}"#, r#"b {"n":{"$numberLong":"6"}}"#]
    );
    assert_mentions(&found.warnings, &["line 2", "--format mongoexport"]);
    let declared = with(|options| options.format = Some(Format::Mongoexport));
    assert_eq!(
        read("t.json", content, &declared).unwrap().clean()[1],
        r#"b {"n":6}"#
    );
}

#[test]
fn id_fields_match_regardless_of_case() {
    let options = with(|options| options.id_columns = vec!["order,line".to_owned()]);
    let found = read("t.jsonl", "{\"Order\":\"A\",\"line\":1}\n7", &options).unwrap();
    assert_eq!(found.documents, [r#"A:1 {"Order":"A","line":1}"#]);
    assert_mentions(&found.rejected, &["2: there is no field \"order\""]);
}

#[test]
fn undetectable_format_names_the_flag() {
    let error = read("notes", "some\nwords\n", &Options::default()).unwrap_err();
    assert_mentions(&[error], &["--format"]);
}
