//! Declared schemas in an embedded database.

mod checks;
mod cursors;
mod edits;
mod expression_limits;
mod failed_indexes;
mod lookups;
mod migration_constraints;
mod migration_losses;
mod migration_references;
mod migrations;
mod queues;
mod references;
mod shard_by;

use std::time::{Duration, Instant};

use pliantdb_core::{Change, ChangeAction, Request};
use pliantdb_storage::query::admin::{Command, Failure, State, Status};
use pliantdb_storage::query::{Parameters, User, Violations};
use pliantdb_storage::{
    Body, Collection, Connection, Database, DocumentId, Emit, Error, Map, Precondition, Refusal, Rejection,
    Storage, StorageConnection, View,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;

const PEOPLE: &str = "
version: 1
collections:
  people:
    fields:
      name: {type: string, required: true}
      age: {type: integer, minimum: 0}
      email: {type: string}
      plan: {type: string, enum: [free, paid], default: free}
    indexes: [{fields: [age]}, {fields: [email], unique: true}]
endpoints:
  by_age: {parameters: {age: {type: integer}}, from: people, where: doc.age == params.age, select: [name]}
  by_email: {parameters: {email: {type: string}}, from: people, where: doc.email == params.email}
  birthday:
    parameters: {id: {type: string}}
    write: [{update: people, where: doc.id == params.id, set: {age: doc.age + 1}, required: true}]
";

fn open() -> (TempDir, Database) {
    let directory = tempfile::tempdir().unwrap();
    let database = Database::open::<()>(directory.path()).unwrap();
    (directory, database)
}

fn wait_for(database: &Database, state: State) -> Status {
    let started = Instant::now();
    loop {
        let status = database.schema_status().unwrap();
        if status.state == state {
            return status;
        }
        assert!(started.elapsed() < Duration::from_secs(120), "{status:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn refusal(result: Result<impl std::fmt::Debug, Failure>) -> String {
    match result {
        Err(Failure::Refused(errors)) => errors.to_string(),
        other => panic!("{other:?}"),
    }
}

fn put(database: &Database, collection: &str, id: &str, body: &Value) -> Result<(), Error> {
    database
        .put(
            &collection.parse().unwrap(),
            &id.parse().unwrap(),
            Body::of(body).unwrap(),
            Precondition::None,
        )
        .map(drop)
}

fn get(database: &Database, collection: &str, id: &str) -> Value {
    let found = database
        .get(&collection.parse().unwrap(), &id.parse().unwrap())
        .unwrap();
    found.map_or(Value::Null, |document| document.body.read().unwrap())
}

fn delete(database: &Database, collection: &str, id: &str) -> Result<(), Error> {
    database.delete(
        &collection.parse().unwrap(),
        &id.parse().unwrap(),
        Precondition::None,
    )
}

fn call(database: &Database, endpoint: &str, parameters: &Value) -> Value {
    Value::Array(database.endpoint(endpoint, parameters).unwrap().items)
}

fn invalid_fields(result: Result<(), Error>) -> Vec<String> {
    let Err(Error::OtherType { reason, .. }) = result else {
        panic!("{result:?}")
    };
    Violations::parse(&reason)
        .unwrap()
        .0
        .into_iter()
        .map(|violation| violation.field)
        .collect()
}

#[test]
fn index_build_spans_several_commands_and_short_reads_run_inline() {
    let (directory, database) = open();
    let person = |number: u32| Change {
        collection: "people".parse().unwrap(),
        action: ChangeAction::Insert {
            id: None,
            body: Body::of(&json!({"name": "P", "age": number % 100, "plan": "free"})).unwrap(),
        },
    };
    for first in (0..5000).step_by(1000) {
        database
            .execute(Request::Transact((first..first + 1000).map(person).collect()))
            .unwrap();
    }
    put(
        &database,
        "people",
        "large",
        &json!({"name": "x".repeat(100_000), "age": 200, "plan": "free"}),
    )
    .unwrap();
    database.apply_schema(PEOPLE).unwrap();
    wait_for(&database, State::Ready);
    for age in 0..100 {
        assert_eq!(
            call(&database, "by_age", &json!({"age": age}))
                .as_array()
                .unwrap()
                .len(),
            50
        );
    }

    let by_age = |database: &Database, age: u32| {
        let schema = database.declared_schema().unwrap().unwrap();
        let (endpoint, _) = schema.route(None, &["by_age".to_owned()]).unwrap().unwrap();
        let parameters = Parameters {
            text: vec![("age".to_owned(), age.to_string())],
            json: None,
        };
        endpoint.call(&schema, &parameters, &User::default(), 0).unwrap()
    };
    // An empty result never reads the clock, so a slow machine cannot change the outcome.
    let empty = by_age(&database, 300);
    let expected = database.run_endpoint(&empty).unwrap();
    assert_eq!(database.try_run_endpoint(&empty), Some(expected));
    assert_eq!(
        database.try_run_endpoint(&by_age(&database, 200)),
        None,
        "the document is too large"
    );
    let skipped = std::iter::repeat_with(|| database.try_run_endpoint(&empty))
        .take(100)
        .position(|body| body.is_some());
    assert_eq!(skipped, Some(32));
    drop(database);
    let database = Database::open::<()>(directory.path()).unwrap();
    assert_eq!(
        database.try_run_endpoint(&by_age(&database, 7)),
        None,
        "the documents are on the disk"
    );
    let empty = by_age(&database, 300);
    database.run_endpoint(&empty).unwrap();
    let runs_inline = || database.try_run_endpoint(&empty).is_some();
    assert!(runs_inline(), "one cache miss starts no backoff");
    for _ in 0..20 {
        assert_eq!(database.try_run_endpoint(&by_age(&database, 7)), None);
    }
    assert!(!runs_inline());
    assert!((0..32).any(|_| runs_inline()));
}

#[test]
fn writes_are_validated_and_indexed_across_a_restart() {
    let (directory, database) = open();
    database.apply_schema(PEOPLE).unwrap();
    assert_eq!(
        invalid_fields(put(&database, "people", "x", &json!({"age": -1, "plan": "gold"}))),
        ["age", "name", "plan"]
    );
    put(
        &database,
        "people",
        "ada",
        &json!({"name": "Ada", "age": 36.0, "email": "a@example.com", "extra": 1}),
    )
    .unwrap();
    assert_eq!(get(&database, "people", "ada")["plan"], "free");
    let duplicate = put(
        &database,
        "people",
        "b",
        &json!({"name": "B", "email": "a@example.com"}),
    );
    assert!(
        matches!(duplicate, Err(Error::Rejected(Rejection::NotUnique { .. }))),
        "{duplicate:?}"
    );
    for id in ["without", "email"] {
        put(&database, "people", id, &json!({"name": id})).unwrap();
    }
    wait_for(&database, State::Ready);
    drop(database);

    let database = Database::open::<()>(directory.path()).unwrap();
    assert_eq!(
        call(&database, "by_age", &json!({"age": 36})),
        json!([{"id": "ada", "name": "Ada"}])
    );
    assert_eq!(
        call(&database, "by_email", &json!({"email": "a@example.com"}))[0]["extra"],
        1
    );
    let omitted = database.endpoint::<Value>("by_email", &json!({})).unwrap_err();
    assert!(omitted.to_string().contains("email: is required"), "{omitted}");
    assert!(!database.apply_schema(PEOPLE).unwrap().applied);
    assert_eq!(database.collections().unwrap(), ["people".parse().unwrap()]);
}

#[test]
fn apply_reports_existing_documents_and_refuses_duplicates() {
    let (_directory, database) = open();
    put(
        &database,
        "people",
        "old",
        &json!({"age": "ten", "email": "same", "plan": "free"}),
    )
    .unwrap();
    put(
        &database,
        "people",
        "twin",
        &json!({"name": "Twin", "age": 7, "email": "same", "plan": "free"}),
    )
    .unwrap();
    assert!(refusal(database.apply_schema(PEOPLE)).contains("the same key in the unique index [email]"));
    assert!(database.declared_schema().unwrap().is_none());

    put(
        &database,
        "people",
        "twin",
        &json!({"name": "Twin", "age": 7, "plan": "free"}),
    )
    .unwrap();
    let dry_run = database
        .change_schema(&Command::Apply {
            source: PEOPLE.to_owned(),
            dry_run: true,
        })
        .unwrap();
    assert!(
        !dry_run.applied
            && dry_run
                .changes
                .contains(&"add collections.people index [age]".to_owned()),
        "{dry_run:?}"
    );
    let report = database.apply_schema(PEOPLE).unwrap();
    assert_eq!(
        (
            report.invalid[0].count,
            report.invalid[0].examples[0].errors.len()
        ),
        (1, 2)
    );
    // Served by a scan if the index is not built yet.
    assert_eq!(call(&database, "by_age", &json!({"age": 7}))[0]["id"], "twin");
    assert_eq!(wait_for(&database, State::Ready).invalid, report.invalid);
    put(&database, "people", "old", &json!({"name": "Old"})).unwrap();
    assert_eq!(database.schema_status().unwrap().invalid, []);
}

#[test]
fn concurrent_updates_are_not_lost_while_the_schema_changes() {
    let (_directory, database) = open();
    database.apply_schema(PEOPLE).unwrap();
    put(&database, "people", "ada", &json!({"name": "Ada", "age": 0})).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| (0..10).for_each(|_| drop(call(&database, "birthday", &json!({"id": "ada"})))));
        }
        for minimum in 1..4 {
            database
                .apply_schema(&PEOPLE.replace("minimum: 0", &format!("minimum: -{minimum}")))
                .unwrap();
        }
    });
    assert_eq!(call(&database, "by_age", &json!({"age": 40}))[0]["id"], "ada");
    let error = database
        .endpoint::<Value>("birthday", &json!({"id": "nobody"}))
        .unwrap_err();
    assert_eq!(error.refusal(), Some(Refusal::NoMatch));
    assert_eq!(
        database
            .key_value("pliantdb.schema")
            .list()
            .all::<Value>()
            .unwrap()
            .len(),
        2 + 1,
        "the current and the previous record, and the cursor key"
    );
}

#[derive(Serialize, Deserialize, Collection)]
#[collection(name = "people", views = [ByName])]
struct Person {
    name: String,
    age: u32,
}

#[derive(View)]
#[view(collection = Person, name = "by-name", key = String, value = (), policy = eager)]
struct ByName;

impl Map for ByName {
    fn map(_: &DocumentId, person: &Person, emit: &mut Emit<Self>) {
        emit.entry(person.name.clone(), ());
    }
}

#[test]
fn declared_and_rust_schemas_share_a_database_in_either_order() {
    for is_rust_first in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let storage = Storage::open(directory.path()).unwrap();
        if is_rust_first {
            storage.database::<Person>("default").unwrap();
        }
        storage
            .database::<()>("default")
            .unwrap()
            .apply_schema(PEOPLE)
            .unwrap();
        let database = storage.database::<Person>("default").unwrap();
        database
            .collection::<Person>()
            .insert(Person {
                name: "Ada".to_owned(),
                age: 36,
            })
            .unwrap();
        wait_for(&database, State::Ready);
        assert_eq!(database.view::<ByName>().query().unwrap().len(), 1);
        assert_eq!(call(&database, "by_age", &json!({"age": 36}))[0]["name"], "Ada");
        assert_eq!(database.schema().unwrap().unwrap().views.len(), 1);
    }
}
