//! Input that YAML, or kubectl's conversion to JSON, would change without an error.

use pliantdb_query::Definition;
use serde_json::json;

use crate::memory::compile;

const NOTES: &str = "
version: 1
collections:
  notes:
    fields: {private: {type: boolean}, owner: {type: string}}
    indexes: [{fields: [owner]}]
";

fn refusal(source: &str) -> String {
    compile(source).map(drop).expect_err(source).to_string()
}

#[test]
fn unquoted_negation_is_refused_with_its_quoted_form() {
    for expression in [
        "!doc.private",
        "! doc.private",
        "!!doc.private",
        "!has(doc.owner)",
        "!doc.private && doc.owner == 'u'",
        "!doc.private || doc.owner == 'a, #b'",
        "!(doc.owner in ['a', 'b'])",
    ] {
        for place in [
            "    rule: X",
            "    rule: X # comment",
            "endpoints:\n  e:\n    write:\n      - delete: notes\n        where: X",
            "endpoints: {e: {from: notes, access: {rule: X}, limit: 5}}",
        ] {
            let source = format!("{NOTES}{}\n", place.replace('X', expression));
            let error = refusal(&source);
            assert!(
                error.ends_with(&format!("quote the expression: \"{expression}\"")),
                "{source}\n{error}"
            );
            Definition::parse(&source.replace(expression, &format!("\"{expression}\""))).unwrap();
        }
    }
    compile(&format!(
        "{NOTES}    description: !!str 5\n    rule: >-\n      !doc.private"
    ))
    .unwrap();
}

#[test]
fn key_without_a_value_is_refused() {
    for (keys, at) in [
        ("    rule:", "collections.notes.rule"),
        ("    rule: # doc.private", "collections.notes.rule"),
        ("    shardBy: ~", "collections.notes.shardBy"),
        (
            "endpoints: {default: {from: notes, where: }}",
            "endpoints.default.where",
        ),
        (
            "endpoints: {set: {from: notes, access: {rule: null}}}",
            "endpoints.set.access.rule",
        ),
        (
            "endpoints: {e: {write: [{insert: notes, rule: }]}}",
            "endpoints.e.write[0].rule",
        ),
    ] {
        let error = refusal(&format!("{NOTES}{keys}"));
        assert!(error.starts_with(&format!("{at}: it has no value")), "{error}");
    }
    let clears = "{update: notes, where: doc.owner == 'a', set: {owner: null}}";
    compile(&format!(
        "{NOTES}    description:\nendpoints: {{e: {{write: [{clears}]}}}}"
    ))
    .unwrap();
}

#[test]
fn what_kubectl_leaves_of_such_input_is_refused() {
    for (collection, expected) in [
        (json!({"rule": ""}), "so quote it"),
        (json!({"rule": null}), "it has no value"),
        (json!({"fields": {"true": {"type": "number"}}}), "quote the name"),
    ] {
        let error = refusal(&json!({"version": 1, "collections": {"notes": collection}}).to_string());
        assert!(
            error.starts_with("collections.notes.") && error.contains(expected),
            "{error}"
        );
    }
}
