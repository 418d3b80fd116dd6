//! Two versions at once, confirmation and rollback.

use pliantdb_storage::dump::{dump, load};
use pliantdb_storage::query::admin::{Command, State};
use pliantdb_storage::{Body, Database, Error, Listing, Precondition, Refusal, Rejection, TakeSnapshot};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{call, get, open, put, refusal, wait_for};

const OLD: &str = "
version: 1
collections:
  people:
    fields:
      name: {type: string, required: true}
      fax: {type: string}
      zip: {type: string}
    indexes: [{fields: [zip]}]
endpoints:
  find: {parameters: {zip: {type: string}}, from: people, where: doc.zip == params.zip}
";

const NEW: &str = "
version: 2
migration:
  maintenanceWindow: true
  steps:
    people:
      - {rename: name, to: title}
      - {drop: fax}
      - {changeType: zip}
      - {add: plan, default: free}
      - {compute: length, up: size(doc.name)}
collections:
  people:
    fields:
      title: {type: string, required: true}
      zip: {type: integer}
      plan: {type: string, required: true}
      length: {type: integer}
    indexes: [{fields: [zip]}]
endpoints:
  find: {parameters: {zip: {type: integer}}, from: people, where: doc.zip == params.zip}
  set_plan:
    parameters: {id: {type: string}, zip: {type: integer}}
    write: [{update: people, where: doc.id == params.id, set: {plan: \"'paid'\", zip: params.zip}}]
";

fn ada() -> Value {
    json!({"name": "Ada", "fax": "555", "zip": "10"})
}

/// An open migration, in which a new client has changed Ada's plan.
fn migrating() -> (TempDir, Database) {
    let (directory, database) = open();
    database.apply_schema(OLD).unwrap();
    put(&database, "people", "ada", &ada()).unwrap();
    put(
        &database,
        "people",
        "bo",
        &json!({"name": "Bo", "fax": "556", "zip": "20"}),
    )
    .unwrap();
    let samples = database.apply_schema(NEW).unwrap().samples;
    assert_eq!(
        serde_json::from_str::<Value>(samples[0].after.get()).unwrap(),
        json!({"title": "Ada", "zip": 10, "plan": "free", "length": 3})
    );
    wait_for(&database, State::Migrating);
    call(&database, "set_plan", &json!({"id": "ada", "zip": 10}));
    (directory, database)
}

fn find_new(database: &Database, zip: u32) -> Value {
    call(database, "find", &json!({"zip": zip, "schemaVersion": 2}))[0].clone()
}

fn dumped(database: &Database) -> String {
    let mut out = Vec::new();
    dump(&database.storage().unwrap(), &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

fn finish(database: &Database) {
    assert_eq!(wait_for(database, State::Converting).convert_until, Some(0));
    database.change_schema(&Command::Convert { until: None }).unwrap();
    wait_for(database, State::Ready);
    // Without the steps, reads show the documents as they are stored.
    let source = database
        .declared_schema()
        .unwrap()
        .unwrap()
        .current()
        .definition()
        .to_yaml()
        .replace("endpoints:", "cors: {origins: ['*']}\nendpoints:");
    assert!(database.apply_schema(&source).unwrap().applied);
    assert!(
        !database
            .declared_schema()
            .unwrap()
            .unwrap()
            .is_migrating(&"people".parse().unwrap())
    );
}

#[test]
fn each_version_sees_its_shape_and_keeps_the_fields_of_the_other() {
    let (_directory, database) = migrating();
    assert_eq!(get(&database, "people", "ada"), ada());
    assert_eq!(
        find_new(&database, 10),
        json!({"id": "ada", "title": "Ada", "zip": 10, "plan": "paid", "length": 3})
    );

    put(
        &database,
        "people",
        "ada",
        &json!({"name": "Ada L", "fax": "555", "zip": "11"}),
    )
    .unwrap();
    assert_eq!(
        find_new(&database, 11),
        json!({"id": "ada", "title": "Ada L", "zip": 11, "plan": "paid", "length": 5})
    );
    call(&database, "set_plan", &json!({"id": "ada", "zip": 12}));
    assert_eq!(
        call(&database, "find", &json!({"zip": "12"})),
        json!([{"id": "ada", "name": "Ada L", "fax": "555", "zip": "12"}])
    );

    put(
        &database,
        "people",
        "cy",
        &json!({"$schemaVersion": 2, "title": "Cy", "plan": "paid", "zip": 30}),
    )
    .unwrap();
    assert_eq!(get(&database, "people", "cy"), json!({"name": "Cy", "zip": "30"}));
    assert_eq!(
        find_new(&database, 30),
        json!({"id": "cy", "title": "Cy", "zip": 30, "plan": "paid"})
    );
}

#[test]
fn confirmation_switches_every_read_at_once_and_then_converts() {
    let (_directory, database) = migrating();
    database.change_schema(&Command::Confirm).unwrap();
    let expected = [
        json!({"title": "Ada", "zip": 10, "plan": "paid", "length": 3}),
        json!({"title": "Bo", "zip": 20, "plan": "free", "length": 2}),
    ];
    let check = || {
        assert_eq!(["ada", "bo"].map(|id| get(&database, "people", id)), expected);
        let (people, listing) = ("people".parse().unwrap(), Listing::default());
        let page = database.list(&people, &listing).unwrap();
        assert_eq!(page.documents[1].body.read::<Value>().unwrap(), expected[1]);
        let from_snapshot = database
            .snapshot()
            .unwrap()
            .execute(&pliantdb_storage::Request::List {
                collection: people,
                listing,
            })
            .unwrap();
        assert_eq!(from_snapshot, pliantdb_storage::Response::Page(page));
        assert_eq!(call(&database, "find", &json!({"zip": 20}))[0]["title"], "Bo");
        assert!(!dumped(&database).contains("556"));
    };
    check();
    let error =
        pliantdb_storage::Connection::endpoint::<Value>(&database, "find", &json!({"schemaVersion": 1}))
            .unwrap_err();
    assert_eq!(error.refusal(), Some(Refusal::UnknownVersion));
    assert!(refusal(database.change_schema(&Command::Rollback)).contains("no migration is open"));
    // A document that is written now must not be converted again.
    put(
        &database,
        "people",
        "cy",
        &json!({"title": "Cy", "plan": "free", "fax": "kept"}),
    )
    .unwrap();
    finish(&database);
    check();
    assert_eq!(get(&database, "people", "cy")["fax"], "kept");
}

#[test]
fn rollback_restores_the_old_version_with_its_dropped_fields() {
    let (_directory, database) = migrating();
    database.change_schema(&Command::Rollback).unwrap();
    assert_eq!(get(&database, "people", "ada"), ada());
    finish(&database);
    assert_eq!(get(&database, "people", "ada"), ada());
    database.apply_schema(NEW).unwrap();
    assert_eq!(find_new(&database, 10)["plan"], "free");
}

#[test]
fn dump_carries_an_open_migration() {
    let ((_directory, database), (_other, copy)) = (migrating(), open());
    load(&copy.storage().unwrap(), dumped(&database).as_bytes()).unwrap();
    wait_for(&copy, State::Migrating);
    assert_eq!(
        (get(&copy, "people", "ada"), find_new(&copy, 10)),
        (ada(), find_new(&database, 10))
    );
}

#[test]
fn silent_loss_of_data_is_refused() {
    let (_directory, database) = open();
    database.apply_schema(OLD).unwrap();
    for (step, expected) in [
        (
            "{drop: fax}",
            "collections.people.fields.fax: the new version no longer has",
        ),
        ("{changeType: zip}", "add {changeType: zip}"),
        ("{add: plan, default: free}", "new and required"),
    ] {
        let error = refusal(database.apply_schema(&NEW.replace(&format!("      - {step}\n"), "")));
        assert!(error.contains(expected), "{error}");
    }
    for body in [
        json!({"name": "A", "zip": "02110"}),
        json!({"name": "A", "zip": "BS1"}),
        json!({"name": "A", "title": "Dr"}),
    ] {
        put(&database, "people", "a", &body).unwrap();
        assert!(
            refusal(database.apply_schema(NEW))
                .contains("the migration would lose data: in the document \"a\""),
            "{body}"
        );
    }
    put(&database, "people", "a", &ada()).unwrap();
    database.apply_schema(NEW).unwrap();
    wait_for(&database, State::Migrating);
    let error = put(&database, "people", "a", &json!({"name": "A", "zip": "BS1"})).unwrap_err();
    assert!(
        error.to_string().contains("zip: does not fit the open migration"),
        "{error}"
    );
    // The check before the migration opens can miss a document, which then blocks the confirmation.
    let (_other, copy) = open();
    load(
        &copy.storage().unwrap(),
        dumped(&database).replace("\"10\"", "\"BS1\"").as_bytes(),
    )
    .unwrap();
    wait_for(&copy, State::Migrating);
    assert!(refusal(copy.change_schema(&Command::Confirm)).contains("zip cannot be converted"));

    database.change_schema(&Command::Rollback).unwrap();
    finish(&database);
    put(&database, "people", "a", &json!({"name": "A", "zip": "BS1"})).unwrap();
    database
        .apply_schema(&NEW.replace("changeType: zip", "changeType: zip, lossy: true"))
        .unwrap();
    wait_for(&database, State::Migrating);
    database.change_schema(&Command::Confirm).unwrap();
    assert_eq!(
        get(&database, "people", "a"),
        json!({"title": "A", "plan": "free", "length": 1})
    );
}

#[test]
fn conditional_write_fails_if_its_read_preceded_the_confirmation() {
    let (_directory, database) = migrating();
    let (people, id) = ("people".parse().unwrap(), "bo".parse().unwrap());
    let replace = |revision, body: Value| {
        database.put(
            &people,
            &id,
            Body::of(&body).unwrap(),
            Precondition::Revision(revision),
        )
    };
    let revision = || database.get(&people, &id).unwrap().unwrap().revision;
    let before = revision();
    database.change_schema(&Command::Confirm).unwrap();

    let result = replace(before, json!({"title": "Stale", "plan": "free", "name": "Bo"}));
    assert!(
        matches!(result, Err(Error::Rejected(Rejection::PreconditionFailed { .. }))),
        "{result:?}"
    );
    assert_eq!(get(&database, "people", "bo")["title"], "Bo");
    replace(revision(), json!({"title": "Bob", "plan": "free"})).unwrap();
}

#[test]
fn old_clients_keep_a_new_optional_field_that_has_no_step() {
    let (_directory, database) = open();
    database.apply_schema(OLD).unwrap();
    put(
        &database,
        "people",
        "bo",
        &json!({"name": "Bo", "zip": "20", "email": "undeclared"}),
    )
    .unwrap();
    let new = OLD
        .replace("version: 1", "version: 2\nmigration: {}")
        .replace("      fax:", "      email: {type: string}\n      fax:");
    database.apply_schema(&new).unwrap();
    for id in ["ada", "bo"] {
        put(
            &database,
            "people",
            id,
            &json!({"$schemaVersion": 2, "name": id, "email": "new"}),
        )
        .unwrap();
    }
    put(&database, "people", "ada", &ada()).unwrap();
    assert_eq!(get(&database, "people", "bo")["email"], "new");

    wait_for(&database, State::Migrating);
    database.change_schema(&Command::Confirm).unwrap();
    wait_for(&database, State::Ready);
    assert_eq!(
        ["ada", "bo"].map(|id| get(&database, "people", id)["email"].clone()),
        ["new", "new"]
    );
}

#[test]
fn value_that_the_old_version_cannot_hold_is_refused() {
    let (_directory, database) = open();
    let schema = |head: &str, kind: &str| {
        format!("{head}\ncollections: {{people: {{fields: {{zip: {{type: {kind}}}}}}}}}")
    };
    database.apply_schema(&schema("version: 1", "integer")).unwrap();
    put(&database, "people", "a", &json!({"zip": 10})).unwrap();
    database
        .apply_schema(&schema(
            "version: 2\nmigration: {steps: {people: [{changeType: zip}]}}",
            "string",
        ))
        .unwrap();
    let error = put(
        &database,
        "people",
        "a",
        &json!({"$schemaVersion": 2, "zip": "BS1"}),
    )
    .unwrap_err();
    assert!(
        error.to_string().contains("zip: cannot be converted back"),
        "{error}"
    );
    assert_eq!(get(&database, "people", "a"), json!({"zip": 10}));
}

#[test]
fn changes_to_an_open_migration_are_checked() {
    let (_directory, database) = migrating();
    let other_default = NEW.replace("plan: {type: string,", "plan: {default: paid, type: string,");
    assert!(refusal(database.apply_schema(&other_default)).contains("types and defaults"));

    let restricted = NEW.replace("find: {", "find: {access: {roles: [staff]}, ");
    assert!(refusal(database.apply_schema(&restricted)).starts_with("endpoints.find.access"));
    assert!(refusal(database.apply_schema(OLD)).contains("deletes the values that only version 2 has"));

    // Ada's computed length would not fit, but a new client has replaced it.
    let short = NEW.replace("length: {type: integer}", "length: {type: integer, maximum: 2}");
    put(
        &database,
        "people",
        "ada",
        &json!({"$schemaVersion": 2, "title": "Ada", "plan": "paid", "length": 1}),
    )
    .unwrap();
    assert!(database.apply_schema(&short).unwrap().invalid.is_empty());
}
