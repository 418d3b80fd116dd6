//! While a migration is open, a write must fit both versions.

use pliantdb_storage::Database;
use serde_json::{Map, Value, json};

use super::{invalid_fields, open, put};

fn declare(database: &Database, version: u32, collections: &Value, steps: &Value) {
    let mut schema = json!({"version": version, "collections": collections});
    if version > 1 {
        schema["migration"] = json!({"steps": steps});
    }
    database.apply_schema(&schema.to_string()).unwrap();
}

#[test]
fn every_constraint_of_the_other_version_is_enforced() {
    // A type, a constraint that only one version has, a value that violates it, and one that fits.
    let cases = json!([
        ["string", "enum", ["a"], "b", "a"],
        ["string", "required", true, null, "a"],
        ["string", "pattern", "^a", "b", "a"],
        ["string", "minLength", 2, "a", "ab"],
        ["array", "maxLength", 1, [1, 2], [1]],
        ["integer", "minimum", 1, 0, 1],
        ["number", "maximum", 1, 1.5, 1],
        ["array", "items", {"type": "integer", "maximum": 1}, [1, 2], [1]],
    ]);
    let cases: Vec<(String, String, Value, Value, Value)> = serde_json::from_value(cases).unwrap();
    for (writer, is_renamed) in [(1, false), (2, false), (1, true), (2, true)] {
        let (_directory, database) = open();
        let name = |version| if version == 2 && is_renamed { "new" } else { "old" };
        for version in [1, 2] {
            let (mut collections, mut steps) = (Map::new(), Map::new());
            for (kind, key, constraint, ..) in &cases {
                let mut field = json!({"type": kind});
                if version != writer {
                    field[key] = constraint.clone();
                }
                collections.insert(key.to_lowercase(), json!({"fields": {name(version): field}}));
                steps.extend(
                    is_renamed.then(|| (key.to_lowercase(), json!([{"rename": "old", "to": "new"}]))),
                );
            }
            declare(&database, version, &collections.into(), &steps.into());
        }
        for (_, key, _, unfit, fit) in &cases {
            let write = |value| {
                let body = json!({"$schemaVersion": writer, name(writer): value});
                put(&database, &key.to_lowercase(), "a", &body)
            };
            assert!(invalid_fields(write(unfit))[0].starts_with(name(writer)), "{key}");
            write(fit).unwrap();
            assert!(write(unfit).is_err(), "{key}");
        }
    }
}

#[test]
fn document_that_never_fitted_stays_editable() {
    let (_directory, database) = open();
    let mut collections = json!({"c": {"fields": {"n": {"type": "integer"}, "text": {"type": "string"}}}});
    declare(&database, 1, &collections, &json!({}));
    let write = |body: Value| put(&database, "c", "a", &body);
    write(json!({"n": 9})).unwrap();
    collections["c"]["fields"]["n"]["maximum"] = json!(5);
    collections["c"]["strict"] = json!(true);
    collections["c"]["indexes"] = json!([{"fields": ["text"]}]);
    declare(&database, 2, &collections, &json!({}));
    write(json!({"n": 9, "text": "edited"})).unwrap();
    assert_eq!(
        invalid_fields(write(json!({"n": 8, "extra": 1, "text": "x".repeat(5000)}))),
        ["n", "extra", "text"]
    );
}

#[test]
fn converted_values_must_fit_unless_the_step_is_lossy() {
    for lossy in [false, true] {
        let (_directory, database) = open();
        let (old, new) = (
            json!({"type": "integer", "minimum": 1}),
            json!({"type": "string", "maxLength": 1}),
        );
        let steps = json!({"c": [{"changeType": "n", "lossy": lossy}]});
        declare(&database, 1, &json!({"c": {"fields": {"n": old}}}), &steps);
        declare(&database, 2, &json!({"c": {"fields": {"n": new}}}), &steps);
        for body in [json!({"n": 10}), json!({"$schemaVersion": 2, "n": "0"})] {
            assert_eq!(put(&database, "c", "a", &body).is_ok(), lossy, "{body}");
        }
    }
}
