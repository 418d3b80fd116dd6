//! Column types from a collection's schema.

use pliantdb_import::{FieldType, Options, SchemaFields};

use crate::{Read, assert_mentions, read_with_schema, typed, with};

fn read(name: &str, content: &str, options: &Options) -> Read {
    let fields = [
        ("code", FieldType::String),
        ("count", FieldType::Integer),
        ("price", FieldType::Number),
        ("sold", FieldType::Bool),
        ("absent", FieldType::Json),
    ];
    let fields = SchemaFields::from(fields.map(|(name, kind)| (name.to_owned(), kind)));
    read_with_schema(name, content, options, &fields).unwrap()
}

#[test]
fn schema_types_override_inference() {
    let content = "_id;code;count;price;sold;other\na;12209;7;1,234;0;1\nb;51100;08;3,5;1;2\n";
    assert_eq!(
        read("a.csv", content, &with(|options| options.infer_types = true)).clean(),
        [
            r#"a {"code":"12209","count":7,"price":1.234,"sold":false,"other":1}"#,
            r#"b {"code":"51100","count":8,"price":3.5,"sold":true,"other":2}"#,
        ]
    );
}

#[test]
fn type_flags_override_the_schema() {
    let read = read(
        "a.csv",
        "_id,code,count\na,1,2\n",
        &typed("code:number,count:string"),
    );
    assert_eq!(read.clean(), [r#"a {"code":1,"count":"2"}"#]);
}

#[test]
fn declared_id_column_stays_a_field() {
    let options = with(|options| options.id_columns = vec!["count".to_owned()]);
    let expected = [r#"7 {"count":7,"code":"x"}"#];
    assert_eq!(read("a.csv", "count,code\n7,x\n", &options).clean(), expected);
    assert_eq!(
        read("a.jsonl", r#"{"count":7,"code":"x"}"#, &options).clean(),
        expected
    );
}

#[test]
fn cell_that_does_not_convert_rejects_only_its_row() {
    let read = read("a.csv", "_id,count\na,1.5\nb,2\n", &Options::default());
    assert_eq!(read.documents, [r#"b {"count":2}"#]);
    assert_mentions(
        &read.rejected,
        &["2: the column \"count\"", "not an integer", "schema"],
    );
}

fn read_into(fields: &[&str], content: &str) -> Result<Read, String> {
    let fields = fields.iter().map(|name| ((*name).to_owned(), FieldType::Integer));
    read_with_schema("a.csv", content, &Options::default(), &fields.collect())
}

#[test]
fn headers_match_fields_regardless_of_case_and_separators() {
    for field in ["unitPrice", "unit_price"] {
        for header in [
            "Unit Price",
            " UNIT_PRICE ",
            "unit-price",
            "Unit\u{a0}price",
            "\"Unit\nPrice\"",
        ] {
            let read = read_into(&[field, "år"], &format!("_id,{header},ÅR,Other\na,1,2,3\n")).unwrap();
            assert_eq!(read.detected.columns["ÅR"], "field \"år\"");
            assert_eq!(read.clean(), [format!(r#"a {{"{field}":1,"år":2,"Other":"3"}}"#)]);
        }
    }
}

#[test]
fn exact_header_wins_and_ambiguous_ones_are_refused() {
    let read = read_into(&["size", "ID"], "_id,Size,size\na,1,2\n").unwrap();
    assert_eq!(read.clean(), [r#"a {"Size":"1","size":2}"#]);
    let error = read_into(&["size"], "_id,Size,SIZE\na,1,2\n").unwrap_err();
    assert_mentions(&[error], &[r#""Size" and "SIZE""#, "exact name"]);
    let error = read_into(&["size", "Size"], "_id,SIZE\na,1\n").unwrap_err();
    assert_mentions(&[error], &[r#""Size" and "size""#, "exact name"]);
}

#[test]
fn unused_id_gets_a_hint() {
    for (name, content) in [
        ("a.csv", "ID,code\na,x\n"),
        ("a.jsonl", r#"{"ID":"a","code":"x"}"#),
    ] {
        assert_mentions(
            &read(name, content, &Options::default()).warnings,
            &["--id-column \"ID\""],
        );
        let options = with(|options| options.id_columns = vec!["id".to_owned()]);
        assert_eq!(read(name, content, &options).clean(), [r#"a {"code":"x"}"#]);
    }
}

#[test]
fn json_name_that_resembles_a_field_is_kept_with_a_warning() {
    let read = read("a.jsonl", r#"{"_id":"a","Code":"x"}"#, &Options::default());
    assert_eq!(read.documents, [r#"a {"Code":"x"}"#]);
    assert_mentions(&read.warnings, &["\"Code\"", "\"code\""]);
}
