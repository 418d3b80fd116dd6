//! Documents on which the expression of an index or a migration exceeds its limits.

use super::*;

fn schema(version: u32, rest: &str) -> String {
    format!(
        "version: {version}\ncollections:\n  c:\n    fields: {{s: {{type: string}}, n: {{type: integer}}}}\n{rest}"
    )
}

fn large() -> Value {
    json!({"s": "a".repeat(1 << 20)})
}

#[test]
fn index_refuses_such_a_write_and_its_build_fails_for_a_stored_document() {
    for unique in [false, true] {
        let (_directory, database) = open();
        put(&database, "c", "large", &large()).unwrap();
        let source = schema(
            1,
            &format!("    indexes: [{{expression: \"size(doc.s.split(''))\", unique: {unique}}}]"),
        );
        database.apply_schema(&source).unwrap();
        let status = json!(wait_for(&database, State::Failed)).to_string();
        assert!(
            status.contains("large") && status.contains("needs more than"),
            "{status}"
        );
        assert_eq!(get(&database, "c", "large"), large());
        put(&database, "c", "small", &json!({"s": "a"})).unwrap();
        put(&database, "c", "large", &json!({"s": "aa"})).unwrap();
        delete(&database, "c", "large").unwrap();

        database.apply_schema(&source).unwrap();
        wait_for(&database, State::Ready);
        let error = put(&database, "c", "large", &large()).unwrap_err().to_string();
        assert!(error.contains("over doc.s needs more than"), "{error}");
    }
}

#[test]
fn migration_is_refused_unless_lossy_and_keeps_such_a_document_readable() {
    let (_directory, database) = open();
    database
        .apply_schema(&schema(1, "").replace(", n: {type: integer}", ""))
        .unwrap();
    put(&database, "c", "large", &large()).unwrap();
    let steps = "migration: {steps: {c: [{compute: n, up: \"size(doc.s.split(''))\"}]}}";
    let error = refusal(database.apply_schema(&schema(2, steps)));
    assert!(
        error.contains("\"large\", n cannot be computed, because it needs more memory"),
        "{error}"
    );

    database
        .apply_schema(&schema(
            2,
            &steps.replace("compute: n", "compute: n, lossy: true"),
        ))
        .unwrap();
    wait_for(&database, State::Migrating);
    database.change_schema(&Command::Confirm).unwrap();
    assert_eq!(get(&database, "c", "large"), large());
    delete(&database, "c", "large").unwrap();
}

#[test]
fn write_with_several_indexes_fails_cleanly_after_the_first_exceeds_a_limit() {
    let (_directory, database) = open();
    let indexes =
        "    indexes: [{expression: \"size(doc.s.split(''))\"}, {expression: \"size(doc.s.split('a'))\"}]";
    database.apply_schema(&schema(1, indexes)).unwrap();
    wait_for(&database, State::Ready);
    let error = put(&database, "c", "large", &large()).unwrap_err().to_string();
    assert!(error.contains("needs more than"), "{error}");
}

#[test]
fn narrow_objects_are_not_charged_as_wide_ones() {
    let (_directory, database) = open();
    let wide = String::from_iter((0..30).map(|number| format!("f{number}: {{type: integer}}, ")));
    let lines = "lines: {type: array, items: {type: object, fields: {n: {type: integer}}}}";
    let source = format!(
        "version: 1\ncollections:\n  c:\n    fields: {{orders: {{type: array, items: {{type: object, fields: {{{wide}{lines}}}}}}}}}\n    \
         indexes: [{{expression: \"size(doc.orders)\"}}]"
    );
    database.apply_schema(&source).unwrap();
    wait_for(&database, State::Ready);
    let orders = vec![json!({"lines": vec![json!({"n": 1}); 30]}); 400];
    put(&database, "c", "many", &json!({"orders": orders})).unwrap();
}
