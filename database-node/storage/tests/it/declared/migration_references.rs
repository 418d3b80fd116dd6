//! A reference that a migration adds holds from the start of the migration, for both versions.

use super::*;

const OLD: &str = "
version: 1
collections:
  people: {}
  pets: {fields: {owner: {type: string}, vet: {type: string, references: people, onDelete: SetNull}}}";

/// The pet `rex` belongs to `ada`, and `stray` to a person who does not exist.
fn migrating(on_delete: &str) -> (TempDir, Database) {
    let (directory, database) = open();
    database.apply_schema(OLD).unwrap();
    put(&database, "people", "ada", &json!({})).unwrap();
    for (id, body) in [
        ("rex", json!({"owner": "ada"})),
        ("tom", json!({"owner": "ada", "vet": "ada"})),
        ("stray", json!({"owner": "gone"})),
    ] {
        put(&database, "pets", id, &body).unwrap();
    }
    let new = OLD
        .replace(
            "version: 1",
            "version: 2\nmigration: {steps: {pets: [{rename: owner, to: keeper}]}}",
        )
        .replace(
            "{owner: {",
            &format!("{{keeper: {{references: people, onDelete: {on_delete}, "),
        );
    assert_eq!(database.apply_schema(&new).unwrap().invalid[0].count, 1);
    (directory, database)
}

#[test]
fn new_orphans_are_refused_and_the_status_lists_the_old_ones() {
    let (_directory, database) = migrating("Restrict");
    for body in [
        json!({"owner": "gone"}),
        json!({"$schemaVersion": 2, "keeper": "gone"}),
    ] {
        for id in ["new", "rex"] {
            assert_eq!(invalid_fields(put(&database, "pets", id, &body)), ["keeper"]);
        }
    }
    let error = delete(&database, "people", "ada").unwrap_err();
    assert_eq!(error.refusal(), Some(Refusal::Referenced));

    put(&database, "pets", "stray", &json!({"owner": "gone", "age": 3})).unwrap();
    let invalid = wait_for(&database, State::Migrating).invalid;
    assert_eq!(
        (invalid[0].count, invalid[0].examples[0].id.as_str()),
        (1, "stray")
    );
    put(&database, "pets", "stray", &json!({"owner": "ada"})).unwrap();
    assert_eq!(database.schema_status().unwrap().invalid, []);
}

#[test]
fn delete_follows_an_added_reference() {
    for (on_delete, expected) in [
        ("Cascade", [Value::Null, Value::Null]),
        (
            "SetNull",
            [json!({"owner": null}), json!({"owner": null, "vet": null})],
        ),
    ] {
        let (_directory, database) = migrating(on_delete);
        delete(&database, "people", "ada").unwrap();
        assert_eq!(["rex", "tom"].map(|id| get(&database, "pets", id)), expected);
    }
}
