//! Neither a confirmation nor a rollback loses a value unless a step says so.

use super::*;

const OLD: &str = "{version: 1, collections: {items: {fields: {price: {type: number}}}}}";

fn in_cents(up: &str, drop: &str) -> String {
    format!(
        "
version: 2
migration: {{steps: {{items: [{{compute: cents, up: {up}}}, {{drop: price{drop}}}]}}}}
collections: {{items: {{fields: {{cents: {{type: integer}}}}}}}}"
    )
}

#[test]
fn converted_and_dropped_field_must_convert_back() {
    let (_directory, database) = open();
    database.apply_schema(OLD).unwrap();
    put(&database, "items", "a", &json!({"price": 19.99})).unwrap();
    let (truncated, rounded) = ("int(doc.price * 100.0)", "int(doc.price * 100.0 + 0.5)");
    let down = ", down: double(doc.cents) / 100.0";
    assert!(refusal(database.apply_schema(&in_cents(truncated, ""))).contains("{drop: price, down:"));
    let error = refusal(database.apply_schema(&in_cents(truncated, down)));
    assert!(
        error.contains("in the document \"a\", price is dropped"),
        "{error}"
    );

    database.apply_schema(&in_cents(rounded, down)).unwrap();
    let too_exact = || put(&database, "items", "b", &json!({"price": 0.125}));
    assert_eq!(invalid_fields(too_exact()), ["price"]);
    put(&database, "items", "c", &json!({"$schemaVersion": 2, "cents": 7})).unwrap();
    assert_eq!(wait_for(&database, State::Migrating).invalid, []);

    database
        .apply_schema(&in_cents(rounded, ", lossy: true"))
        .unwrap();
    too_exact().unwrap();
    wait_for(&database, State::Migrating);
    database.change_schema(&Command::Confirm).unwrap();
    assert_eq!(
        ["a", "b", "c"].map(|id| get(&database, "items", id)["cents"].clone()),
        [1999, 13, 7]
    );
}

#[test]
fn rollback_keeps_a_field_that_old_clients_use_without_a_declaration() {
    let (_directory, database) = open();
    database.apply_schema(OLD).unwrap();
    put(&database, "items", "a", &json!({"color": "red", "size": 1})).unwrap();
    let new = "
version: 2
migration: {steps: {items: [{add: size, default: 0}]}}
collections: {items: {fields: {price: {type: number}, color: {type: string}, size: {type: integer}, cost: {type: number}}}}";
    database.apply_schema(new).unwrap();
    put(
        &database,
        "items",
        "b",
        &json!({"$schemaVersion": 2, "color": "blue", "size": 0, "cost": 5}),
    )
    .unwrap();

    database.change_schema(&Command::Rollback).unwrap();
    let expected = [
        json!({"color": "red", "size": 1}),
        json!({"color": "blue", "size": 0}),
    ];
    let read = || ["a", "b"].map(|id| get(&database, "items", id));
    assert_eq!(read(), expected);
    wait_for(&database, State::Ready);
    // Without the conversion, reads show the documents as they are stored.
    database
        .apply_schema(&OLD.replace("version: 1", "version: 3"))
        .unwrap();
    assert_eq!(read(), expected);
}

#[test]
fn rounding_keeps_negative_amounts() {
    let (_directory, database) = open();
    database.apply_schema(OLD).unwrap();
    put(&database, "items", "a", &json!({"price": 19.99})).unwrap();
    put(&database, "items", "b", &json!({"price": -19.99})).unwrap();
    let rounded = "'int(doc.price * 100.0 + (doc.price < 0.0 ? -0.5 : 0.5))'";
    database
        .apply_schema(&in_cents(rounded, ", down: double(doc.cents) / 100.0"))
        .unwrap();
    wait_for(&database, State::Migrating);
    database.change_schema(&Command::Confirm).unwrap();
    assert_eq!(
        ["a", "b"].map(|id| get(&database, "items", id)["cents"].clone()),
        [1999, -1999]
    );
}
