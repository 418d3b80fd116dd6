//! The work of a cascading delete whose reads are replayed, as on a sharded database.

use std::cell::Cell;
use std::ops::ControlFlow;

use pliantdb_core::{APPLY_VERSION, Change, ChangeAction, Error, Precondition};
use pliantdb_query::limits::MAX_RELATED;
use pliantdb_query::{Reader, Replay, Schema, User};
use serde_json::json;

use crate::memory::{Memory, compile, prepare};

const SCHEMA: &str = "
version: 1
collections:
  comments: {fields: {parent: {type: string, references: comments, onDelete: Cascade}}}
  votes: {fields: {comment: {type: string, references: comments, onDelete: Cascade}}}
endpoints:
  remove:
    parameters: {id: {type: string, required: true}}
    write: [{delete: comments, where: doc.id == params.id}]
    returning: {}";

/// A chain of comments below `c0`, each with one vote.
fn thread(schema: &Schema, depth: usize) -> Memory<'_> {
    let mut documents = vec![("comments", "c0".to_owned(), json!({}))];
    for number in 1..=depth {
        let (id, parent) = (format!("c{number}"), format!("c{}", number - 1));
        documents.push(("votes", format!("v{number}"), json!({"comment": id})));
        documents.push(("comments", id, json!({"parent": parent})));
    }
    Memory::new(schema, 3, true, &documents)
}

fn delete_root(schema: &Schema, reader: &dyn Reader) -> Result<Vec<Change>, Error> {
    let delete = Change {
        collection: "comments".parse().unwrap(),
        action: ChangeAction::Delete {
            id: "c0".parse().unwrap(),
            precondition: Precondition::None,
        },
    };
    let (changes, _) = schema.rewrite(vec![delete], &|_| panic!("an id is missing"), Some(reader))?;
    Ok(changes)
}

/// Returns the result of a replayed computation, and how often it ran.
fn count_runs<T>(database: &Memory<'_>, compute: impl Fn(&Replay) -> T) -> (T, usize) {
    let runs = Cell::new(0_usize);
    let result = database.replay(|replay| {
        runs.set(runs.get() + 1);
        compute(replay)
    });
    (result, runs.get())
}

#[test]
fn rewrite_runs_equally_often_at_any_depth() {
    let schema = compile(SCHEMA).unwrap();
    let [shallow, deep] = [2, 200].map(|depth| {
        let database = thread(&schema, depth);
        let (changes, runs) = count_runs(&database, |replay| delete_root(&schema, replay));
        // Two references for each comment, and one read of all guards.
        assert_eq!(database.cost().0, 2 * (depth + 1) + 1);
        assert_eq!(changes, delete_root(&schema, &database));
        let is_delete = |change: &&Change| matches!(change.action, ChangeAction::Delete { .. });
        assert_eq!(changes.unwrap().iter().filter(is_delete).count(), 2 * depth + 1);
        runs
    });
    assert_eq!(shallow, deep);
}

#[test]
fn plan_with_returning_runs_equally_often_at_any_depth() {
    let schema = compile(SCHEMA).unwrap();
    let calls = [prepare(&schema, "remove", &json!({"id": "c0"}), &User::default()).unwrap()];
    let [shallow, deep] = [2, 200].map(|depth| {
        let database = thread(&schema, depth);
        let (planned, runs) = count_runs(&database, |replay| {
            schema.plan_writes(&calls, (replay, APPLY_VERSION), &|_| panic!("an id is missing"))
        });
        assert_eq!(
            planned.into_single().unwrap().response,
            database.plan(&calls[0]).unwrap().response
        );
        assert!(database.cost().0 > 4 * depth, "both plans follow the cascade");
        runs
    });
    assert_eq!(shallow, deep);
}

#[test]
fn replay_releases_the_documents_of_a_finished_level() {
    let schema = compile(SCHEMA).unwrap();
    let (database, mut replay) = (thread(&schema, 2), Replay::default());
    let delete = |replay: &Replay| delete_root(&schema, replay);
    let ControlFlow::Continue(first) = replay.run(Some(&schema), delete) else {
        panic!("the delete has read nothing");
    };
    replay.insert(&first, database.read(&first).unwrap());
    assert!(replay.read(&first).is_ok());
    assert!(replay.run(Some(&schema), delete).is_continue());
    assert!(replay.read(&first).is_err());
}

#[test]
fn replayed_cascade_fails_beyond_the_limit() {
    let schema = compile(SCHEMA).unwrap();
    let vote = |number: usize| ("votes", format!("v{number}"), json!({"comment": "c0"}));
    let documents: Vec<_> = (0..=MAX_RELATED).map(vote).collect();
    let database = Memory::new(&schema, 3, true, &documents);
    let error = database
        .replay(|replay| delete_root(&schema, replay))
        .unwrap_err();
    assert!(
        error
            .to_string()
            .contains("more than 10000 referencing documents"),
        "{error}"
    );
}
