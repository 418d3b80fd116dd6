//! The checks of an apply, and stored schemas that would not pass them.

use pliantdb_storage::backup::{backup, restore};
use pliantdb_storage::dump::{dump, load};

use super::*;

const POSTS: &str = "
version: 1
collections:
  people: {fields: {level: {type: integer}}, indexes: [{fields: [level]}], rule: doc.level > int('1')}
  posts:
    fields: {author: {type: string}, code: {type: string}, at: {type: timestamp}}
    indexes: [{fields: [author]}, {fields: [code]}]
    relations: {by: {collection: people, field: author}}
endpoints:
  posts: {from: posts}
  people: {from: people}
  joined: {from: posts, include: [by]}
  purge: {write: [{delete: posts, where: doc.author == null}]}
";

/// Adds errors that 0.1.1 accepts.
fn spoil(text: &str) -> String {
    text.replace("doc.author == null", "doc.by == 'ada'")
        .replace("int('1')", "int('x')")
}

fn with_post() -> (TempDir, Database) {
    let (directory, database) = open();
    database.apply_schema(POSTS).unwrap();
    put(
        &database,
        "posts",
        "p",
        &json!({"author": "ada", "at": "1990-05-17"}),
    )
    .unwrap();
    (directory, database)
}

fn spoiled_copy(database: &Database) -> (TempDir, Database) {
    let (mut dumped, (directory, copy)) = (Vec::new(), open());
    dump(&database.storage().unwrap(), &mut dumped).unwrap();
    load(
        &copy.storage().unwrap(),
        spoil(str::from_utf8(&dumped).unwrap()).as_bytes(),
    )
    .unwrap();
    (directory, copy)
}

fn next_version(kind: &str, step: &str) -> String {
    let source = POSTS
        .replace("version: 1", "version: 2")
        .replace("{author:", &format!("{{new: {{type: {kind}}}, author:"));
    format!("{source}migration: {{steps: {{posts: [{step}]}}}}")
}

#[test]
fn stored_errors_disable_only_their_endpoints_until_they_are_corrected() {
    let (_directory, original) = with_post();
    assert!(refusal(original.apply_schema(&spoil(POSTS))).contains("by is a relation"));
    let ((_copy, copy), root) = (spoiled_copy(&original), tempfile::tempdir().unwrap());
    let target = crate::backup::local(root.path());
    backup(&copy.storage().unwrap(), &target).unwrap();
    restore(&target, None, &root.path().join("restored")).unwrap();
    let database = Database::open::<()>(root.path().join("restored")).unwrap();

    for (endpoint, reason) in [
        ("purge", "endpoints.purge.write[0].where"),
        ("people", "collections.people.rule"),
        ("joined", "collections.people.rule"),
    ] {
        let error = database
            .endpoint::<Value>(endpoint, &json!({}))
            .unwrap_err()
            .to_string();
        assert!(error.contains("is disabled") && error.contains(reason), "{error}");
    }
    assert_eq!(call(&database, "posts", &json!({}))[0]["id"], "p");
    put(&database, "people", "ada", &json!({"level": 2})).unwrap();

    let report = database.apply_schema(&spoil(POSTS)).unwrap();
    assert_eq!((report.applied, report.warnings.len()), (false, 3), "{report:?}");
    database
        .apply_schema(&(spoil(POSTS) + "  more: {from: posts}"))
        .unwrap();
    refusal(database.apply_schema(&(spoil(POSTS) + "  more: {from: people}")));
    refusal(database.apply_schema(&spoil(POSTS).replace("version: 1", "version: 2")));
    assert!(database.apply_schema(POSTS).unwrap().warnings.is_empty());
    assert_eq!(call(&database, "joined", &json!({}))[0]["by"]["level"], 2);
}

#[test]
fn migration_is_checked_only_when_it_opens() {
    let (_directory, database) = with_post();
    for (step, expected) in [
        ("{compute: new, up: doc.by.level}", "by is a relation"),
        ("{rename: by, to: new}", "by is a relation"),
        ("{compute: new, up: int('x'), lossy: true}", "always fails"),
    ] {
        let error = refusal(database.apply_schema(&next_version("integer", step)));
        assert!(error.contains(expected), "{error}");
    }
    let next = next_version("integer", "{compute: new, up: int('1'), lossy: true}");
    database.apply_schema(&next).unwrap();
    let (_copy, copy) = spoiled_copy(&database);
    wait_for(&copy, State::Migrating);
    assert!(!copy.apply_schema(&spoil(&next)).unwrap().applied);
    copy.change_schema(&Command::Confirm).unwrap();
    assert_eq!(get(&copy, "posts", "p"), get(&database, "posts", "p"));
}

#[test]
fn migration_keeps_the_form_of_a_timestamp_unless_its_key_depends_on_it() {
    let (_directory, database) = with_post();
    for (kind, expected) in [("timestamp", "1990-05-17"), ("string", "1990-05-17T00:00:00Z")] {
        let source = next_version(kind, "{compute: new, up: doc.at}");
        let report = database
            .change_schema(&Command::Apply {
                source,
                dry_run: true,
            })
            .unwrap();
        assert_eq!(json!(report.samples[0].after)["new"], expected);
    }
}
