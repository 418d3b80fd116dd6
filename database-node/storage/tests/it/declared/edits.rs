//! Edits of a schema that would expose or hide stored documents.

use super::*;

const NOTES: &str = "
version: 1
collections:
  notes:
    fields: {private: {type: boolean}, owner: {type: string}, meta: {type: object, fields: {lang: {type: string}}}}
    relations: {replies: {collection: notes, foreignField: owner}}
    rule: doc.private != true
endpoints:
  list: {from: notes, fallback: {scan: {maxDocuments: 9}}, include: [{relation: replies, rule: 'true'}], access: {roles: [a, b]}}
";

fn with_notes() -> (TempDir, Database) {
    let (directory, database) = open();
    database.apply_schema(NOTES).unwrap();
    put(
        &database,
        "notes",
        "secret",
        &json!({"private": true, "meta": {"lang": "en"}}),
    )
    .unwrap();
    put(&database, "notes", "public", &json!({})).unwrap();
    (directory, database)
}

fn migrated(source: &str, steps: &str) -> String {
    source.replace(
        "version: 1",
        &format!("version: 2\nmigration: {{steps: {{notes: [{steps}]}}}}"),
    )
}

fn listed(database: &Database) -> Vec<Value> {
    let items = call(database, "list", &json!({}));
    items
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["id"].clone())
        .collect()
}

fn confirm(database: &Database) {
    wait_for(database, State::Migrating);
    database.change_schema(&Command::Confirm).unwrap();
    wait_for(database, State::Ready);
}

#[test]
fn rename_or_new_type_of_a_field_with_values_needs_a_migration() {
    let (_directory, database) = with_notes();
    let renamed = NOTES.replace("private", "hidden");
    for (source, expected) in [
        (&renamed, "{rename: private, to: hidden}"),
        (
            &NOTES.replace("lang", "language"),
            "fields.meta.fields.lang: it is replaced",
        ),
        (
            &NOTES.replace("boolean", "string").replace("!= true", "!= 'yes'"),
            "{changeType: private}",
        ),
    ] {
        let error = refusal(database.apply_schema(source));
        assert!(
            error.contains(expected) && error.contains("\"secret\""),
            "{error}"
        );
    }
    // No document has an owner.
    database.apply_schema(&NOTES.replace("owner", "author")).unwrap();
    database.apply_schema(NOTES).unwrap();
    database
        .apply_schema(&migrated(&renamed, "{rename: private, to: hidden}"))
        .unwrap();
    confirm(&database);
    assert_eq!(listed(&database), ["public"]);
}

#[test]
fn change_of_an_objects_members_needs_up() {
    let (_directory, database) = with_notes();
    for source in [
        NOTES.replace("lang", "language"),
        NOTES.replace("lang: {type: string}", "lang: {type: integer}"),
    ] {
        for steps in ["", "{changeType: meta}"] {
            let error = refusal(database.apply_schema(&migrated(&source, steps)));
            assert!(
                error.contains("{changeType: meta, up: EXPRESSION, down:"),
                "{error}"
            );
        }
    }
    let error = refusal(database.apply_schema(&NOTES.replace("lang", "language")));
    assert!(
        error.contains("{changeType: meta, up: EXPRESSION, down:"),
        "{error}"
    );
}

#[test]
fn migration_cannot_restrict_access() {
    let (_directory, database) = with_notes();
    let dry_run = |source| {
        database.change_schema(&Command::Apply {
            source,
            dry_run: true,
        })
    };
    for (from, to, at) in [
        ("[a, b]", "[a]", "endpoints.list.access:"),
        (
            "[a, b]",
            "[a, b], rule: doc.owner == user.id",
            "endpoints.list.access.rule:",
        ),
        (
            "rule: 'true'",
            "rule: doc.owner == user.id",
            "endpoints.list.include.replies.rule:",
        ),
        (
            "!= true",
            "!= true && doc.owner == user.id",
            "collections.notes.rule:",
        ),
        ("!= true", "== false", "collections.notes.rule:"),
    ] {
        let error = refusal(dry_run(migrated(&NOTES.replace(from, to), "")));
        assert!(error.starts_with(at), "{to}: {error}");
        // Without a migration, it is in force at once.
        dry_run(NOTES.replace(from, to).replace("version: 1", "version: 2")).unwrap();
    }
    dry_run(migrated(&NOTES.replace("[a, b]", "[a, b, c]"), "")).unwrap();
    let converted = NOTES.replace("boolean", "string").replace("!= true", "!= 'true'");
    dry_run(migrated(&converted, "{changeType: private}")).unwrap();
}

#[test]
fn default_that_stored_documents_lack_needs_a_migration() {
    let (_directory, database) = with_notes();
    let source = NOTES
        .replace(
            "{private:",
            "{archived: {type: boolean, default: false}, private:",
        )
        .replace("from: notes,", "from: notes, where: '!doc.archived',");
    for source in [
        source.clone(),
        source.replace("version: 1", "version: 2"),
        migrated(&source, ""),
    ] {
        let error = refusal(database.apply_schema(&source));
        assert!(
            error.contains("archived.default") && error.contains("{add: archived}"),
            "{error}"
        );
    }
    let nested = NOTES.replace("{lang:", "{draft: {type: boolean, default: false}, lang:");
    assert!(refusal(database.apply_schema(&nested)).contains("meta.fields.draft.default"));

    database
        .apply_schema(&migrated(&source, "{add: archived}"))
        .unwrap();
    confirm(&database);
    assert_eq!(listed(&database), ["public"]);
}

#[test]
fn migration_gives_a_declared_field_its_default() {
    let (_directory, database) = with_notes();
    let source = NOTES.replace("boolean", "boolean, default: false");
    assert!(refusal(database.apply_schema(&source)).contains("{add: private}"));
    database
        .apply_schema(&migrated(&source, "{add: private}"))
        .unwrap();
    put(
        &database,
        "notes",
        "new",
        &json!({"$schemaVersion": 2, "private": true}),
    )
    .unwrap();
    put(&database, "notes", "null", &json!({"private": null})).unwrap();
    assert_eq!(listed(&database), ["null", "public"]);
    confirm(&database);
    let values = ["secret", "public", "new", "null"].map(|id| get(&database, "notes", id)["private"].clone());
    assert_eq!(values, [json!(true), json!(false), json!(true), Value::Null]);
}

#[test]
fn removal_of_a_field_that_a_rule_reads_needs_a_migration() {
    let (_directory, database) = with_notes();
    let without = |source: &str| source.replace("private: {type: boolean}, ", "");
    let assert_refused = |source: String| {
        let error = refusal(database.apply_schema(&source));
        assert!(
            error.contains("fields.private: it is removed") && error.contains("\"secret\""),
            "{error}"
        );
    };
    assert_refused(
        without(NOTES)
            .replace("{lang:", "{private: {type: boolean}, lang:")
            .replace("doc.private", "doc.meta.private"),
    );
    let both = NOTES.replace("owner: {", "hidden: {type: boolean}, owner: {");
    database.apply_schema(&both).unwrap();
    assert_refused(without(&both).replace("doc.private", "doc.hidden"));
    // No rule reads the language.
    database
        .apply_schema(&both.replace(", fields: {lang: {type: string}}", ""))
        .unwrap();
    assert_eq!(listed(&database), ["public"]);
}
