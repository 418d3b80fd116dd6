//! CSV and TSV: detection, ambiguity and the flags that settle it.

use std::io::Cursor;

use pliantdb_import::{ExtraRows, Options, Reader};

use crate::{Read, assert_mentions, gzip, read, typed, with};

const PARTS: [&str; 2] = [
    r#"p1 {"part":"Nut","bin":"4"}"#,
    r#"p2 {"part":"Öse, big","bin":"12"}"#,
];

fn csv(content: &str) -> Read {
    read("parts.csv", content, &Options::default()).unwrap()
}

#[track_caller]
fn assert_refused(content: impl AsRef<[u8]>, parts: &[&str]) {
    assert_mentions(
        &[read("parts.csv", content, &Options::default()).unwrap_err()],
        parts,
    );
}

#[test]
fn ordinary_layouts_give_the_same_documents() {
    for content in [
        "_id, part, bin\np1, Nut, 4\np2, \"Öse, big\", 12\n",
        "_id, part, bin\np1, Nut, 4\np2,\"Öse, big\", 12\n",
        "_id;part;bin\np1;Nut;4;\np2;Öse, big;12;\n",
        "_id;part;bin;\np1;Nut;4\n  \np2;Öse, big;12\n",
        "\n;;;\n;_id;part;bin\n;p1;Nut;4\n;p2;Öse, big;12\n",
        "\"sep=:\"\r\n_id:part:bin\rp1:Nut:4\rp2:Öse, big:12\r\r\n",
    ] {
        assert_eq!(csv(content).clean(), PARTS, "{content}");
    }
}

#[test]
fn valid_comma_files_are_not_reinterpreted() {
    assert_eq!(
        csv("_id,tags\n1,a;b;c\n2,d;e;f\n").clean()[1],
        r#"2 {"tags":"d;e;f"}"#
    );
    assert_eq!(csv("_id,a\n1, x \n").clean(), [r#"1 {"a":" x "}"#]);
    assert_eq!(csv("_id\nx y\na;b\nz\n").clean(), ["x y {}", "a;b {}", "z {}"]);
    assert_eq!(csv("[1],_id\nx,1\n").clean(), [r#"1 {"[1]":"x"}"#]);
    assert_eq!(csv(",_id\n0,1\n").documents, [r#"1 {"":"0"}"#]);
}

#[test]
fn ambiguous_delimiter_is_refused_until_declared() {
    let content = "sku;part, name;bin\np1;Öse, big;4\n";
    assert_refused(content, &["','", "';'", "--delimiter"]);
    let semicolon = with(|options| options.delimiter = ";".parse().ok());
    assert_eq!(read("t.csv", content, &semicolon).unwrap().clean().len(), 1);
    // The flag wins over the content, with a warning.
    let comma = with(|options| options.delimiter = ",".parse().ok());
    let found = read("t.csv", "a;b\n1;2\n", &comma).unwrap();
    assert!(found.documents[0].ends_with(r#"{"a;b":"1;2"}"#));
    assert_mentions(&found.warnings, &["2 with ';'", "--delimiter"]);
}

#[test]
fn title_without_a_blank_row_names_the_flag() {
    for title in ["Parts", "Parts;;", "Group;;\nOf parts"] {
        let content = format!("{title}\n_id;part;bin\np1;Nut;4\np2;Öse, big;12\n");
        let rows = title.lines().count() as u64;
        assert_refused(&content, &["line 1", &format!("--skip-rows {rows}")]);
        let options = with(|options| options.skip_rows = Some(rows));
        assert_eq!(read("t.csv", content, &options).unwrap().clean(), PARTS);
    }
}

#[test]
fn irregular_table_is_not_silently_one_column() {
    let found = csv("Parts\n_id;part\np1;Nut\nEnd\n");
    assert_mentions(&found.warnings, &["one column", "';'", "--delimiter"]);
    assert_refused("```csv\n_id,part\np1,Nut\n```\n", &["code fence"]);
}

#[test]
fn missing_header_is_reported_and_can_be_supplied() {
    let content = "p1;Nut;4\np2;Öse, big;12\n";
    assert_refused(content, &["line 1", "--columns", "--skip-rows 0"]);
    let confirmed = with(|options| options.skip_rows = Some(0));
    assert_eq!(read("t.csv", content, &confirmed).unwrap().clean().len(), 1);
    let options = with(|options| options.columns = ["_id", "part", "bin"].map(String::from).to_vec());
    assert_eq!(read("t.csv", content, &options).unwrap().clean(), PARTS);
}

#[test]
fn totals_and_repeated_headers_are_rejected_unless_skipped_or_kept() {
    for (content, reason) in [
        ("_id,n\nx,1\nTotal,1\n", "totals"),
        ("_id,n\nx,1\nSUMME:,1 EUR\n,\n\n", "totals"),
        ("_id,n\nx,1\nSubtotal,1\ny,2\n", "totals"),
        ("_id,n\nx,1\n_id,n\ny,2\n", "repeats the header"),
    ] {
        let found = csv(content);
        assert_mentions(
            &found.rejected,
            &["3: ", reason, "--extra-rows", "--on-conflict skip"],
        );
        let with_action = |action| {
            let options = with(|options| (options.extra_rows, options.infer_types) = (Some(action), true));
            read("t.csv", content, &options).unwrap().clean()
        };
        let skipped = with_action(ExtraRows::Skip);
        assert_eq!(
            (skipped.len(), &*skipped[0]),
            (found.documents.len(), r#"x {"n":1}"#)
        );
        assert_eq!(with_action(ExtraRows::Keep).len(), found.documents.len() + 1);
    }
    assert_mentions(&csv("a,b,n\nx,y,1\n,Total,1\n").rejected, &["3: ", "totals"]);
    let companies = "name,country,staff\nTotal,France,100\nShell,UK,90\nSum,UK,\n";
    assert_eq!(csv(companies).clean().len(), 3);
}

#[test]
fn marked_columns_are_json_and_unmarked_json_strings_are_refused() {
    let rows = "a,7,\"\"\"Ada\"\"\"\nb,8,null\n";
    let expected = [r#"a {"zip":"7","name":"Ada"}"#, r#"b {"zip":"8","name":null}"#];
    assert_eq!(csv(&format!("_id,zip,\"name\"\n{rows}")).clean(), expected);
    let saved_again = format!("_id,zip,name\n{rows}");
    assert_refused(&saved_again, &["'name:json'", "'name:string'"]);
    assert_eq!(
        read("t.csv", &saved_again, &typed("name:json")).unwrap().clean(),
        expected
    );
    assert_eq!(
        csv("_id,\"full name\"\na,Ada\n").clean(),
        [r#"a {"full name":"Ada"}"#]
    );
}

#[test]
fn shifted_and_misquoted_rows_are_rejected() {
    let found = csv("_id,part,bin\np1,Nut,4\np2,Öse, big,\n");
    assert_mentions(&found.rejected, &["3: it has 4 fields", "quote"]);
    let content = "_id\tpart\np1\t\"Big\" nut\np2\tBolt\n";
    assert_mentions(&csv(content).rejected, &["2: field 2", "--no-quotes"]);
    let literal = read("t.tsv", content, &with(|options| options.no_quotes = true));
    assert_eq!(literal.unwrap().clean()[0], r#"p1 {"part":"\"Big\" nut"}"#);
    assert_refused("_id,part\np1,\"Nut\np2,Bolt\n", &["quote", "line 2"]);
}

#[test]
fn compression_keeps_generated_ids_and_truncation_is_an_error() {
    let content = "part\nNut\n";
    let compressed = gzip(content.as_bytes());
    let found = read("parts.csv.GZ", &compressed, &Options::default()).unwrap();
    assert_eq!(found.clean(), csv(content).clean());
    assert!(
        read(
            "parts.csv.gz",
            &compressed[..compressed.len() - 4],
            &Options::default()
        )
        .is_err()
    );
}

#[test]
fn null_markers_are_empty_cells() {
    let content = "_id,n,s\n1, n/a ,NULL\n";
    let mut options = typed("n:number");
    assert_mentions(
        &read("t.csv", content, &options).unwrap().rejected,
        &["--null 'n/a'"],
    );
    options.nulls = vec!["NULL".to_owned(), "n/a".to_owned()];
    assert_eq!(read("t.csv", content, &options).unwrap().clean(), ["1 {}"]);
}

#[test]
fn decimal_comma_in_one_column_makes_points_in_another_ambiguous() {
    let found = read("t.csv", "_id|a|b\n1|3,5|1.234\n", &typed("a:number,b:number")).unwrap();
    assert_mentions(&found.rejected, &["\"b\" is \"1.234\"", "--decimal"]);
}

#[test]
fn inference_leaves_codes_and_ambiguous_numbers_as_strings() {
    let content = "_id;zip;n;ok;ip;mixed\n1;12209;3,5;TRUE;192.168.100.200;1\n2;01067;4;false;;true\n";
    let found = read("t.csv", content, &with(|options| options.infer_types = true)).unwrap();
    let expected = r#"1 {"zip":"12209","n":3.5,"ok":true,"ip":"192.168.100.200","mixed":"1"}"#;
    assert_eq!(found.documents[0], expected);
    assert_eq!(found.detected.columns["n"], "number with decimal comma");
    assert_mentions(&found.warnings, &["\"ip\"", "--decimal"]);
}

#[test]
fn inference_covers_rows_beyond_the_sample() {
    let padding = "x".repeat(3000);
    let content = format!("zip,text\n{}01067,x\n", format!("12209,{padding}\n").repeat(100));
    let options = with(|options| options.infer_types = true);
    let one_pass = read("t.csv", &content, &options).unwrap();
    assert_mentions(&one_pass.rejected, &["102: ", "--types 'zip:string'"]);
    let open = || Reader::open(Cursor::new(content.clone()), "t.csv", &options).unwrap();
    let mut reader = open();
    reader.infer_from(open());
    reader.advance().unwrap();
    let body = reader.document().unwrap().unwrap().body;
    assert!(body.as_str().starts_with(r#"{"zip":"12209""#));
}

#[test]
fn several_id_columns_are_joined_and_kept() {
    let mut options = typed("line:number");
    options.id_columns = vec!["ORDER,line".to_owned()];
    let found = read("t.csv", "order,Line\nA,1\nA,\n", &options).unwrap();
    assert_eq!(found.documents, [r#"A:1 {"order":"A","Line":1}"#]);
    assert_mentions(&found.rejected, &["3: the id column \"Line\" is empty"]);
    let error = read("t.csv", "order,row\nA,1\n", &options).unwrap_err();
    assert_mentions(&[error], &["no column \"line\"", "\"order\", \"row\""]);
}
