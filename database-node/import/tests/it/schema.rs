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
