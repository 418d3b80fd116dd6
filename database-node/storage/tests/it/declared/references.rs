//! Restrict, Cascade and SetNull.

use std::sync::Barrier;
use std::time::Duration;

use pliantdb_storage::{
    Body, Change, ChangeAction, Connection, FeedStart, Precondition, Refusal, Request, Response,
};
use serde_json::{Value, json};

use super::{delete, get, invalid_fields, open, put};

const BLOG: &str = "
version: 1
collections:
  authors: {}
  tags: {}
  posts:
    fields:
      author: {type: integer, references: authors}
      editor: {type: integer, references: authors, onDelete: SetNull}
      tags: {type: array, items: {type: string}, references: tags, onDelete: SetNull}
  comments:
    fields:
      post: {type: string, references: posts, onDelete: Cascade}
      reply: {type: string, references: comments, onDelete: Cascade}
";

#[test]
fn deletes_follow_their_rules() {
    let (_directory, database) = open();
    database.apply_schema(BLOG).unwrap();
    for (collection, id) in [("authors", "1"), ("authors", "2"), ("tags", "a"), ("tags", "b")] {
        put(&database, collection, id, &json!({})).unwrap();
    }
    assert_eq!(
        invalid_fields(put(
            &database,
            "posts",
            "p",
            &json!({"author": 3, "editor": 2, "tags": ["a", "c", "d"]})
        )),
        ["author", "tags"]
    );
    put(
        &database,
        "posts",
        "p",
        &json!({"author": 1, "editor": 2, "tags": ["a", "b"]}),
    )
    .unwrap();
    put(&database, "comments", "c1", &json!({"post": "p"})).unwrap();
    put(&database, "comments", "c2", &json!({"reply": "c1"})).unwrap();
    put(&database, "comments", "c1", &json!({"post": "p", "reply": "c2"})).unwrap();

    assert_eq!(
        delete(&database, "authors", "1").unwrap_err().refusal(),
        Some(Refusal::Referenced)
    );
    delete(&database, "authors", "2").unwrap();
    delete(&database, "tags", "a").unwrap();
    assert_eq!(
        get(&database, "posts", "p"),
        json!({"author": 1, "editor": null, "tags": ["b"]})
    );

    // The rules hold for the end of a transaction, whatever its order.
    let change = |collection: &str, id: &str| Change {
        collection: collection.parse().unwrap(),
        action: ChangeAction::Delete {
            id: id.parse().unwrap(),
            precondition: Precondition::None,
        },
    };
    let Response::Transacted(outcomes) = database
        .execute(Request::Transact(vec![
            change("authors", "1"),
            change("posts", "p"),
        ]))
        .unwrap()
    else {
        panic!()
    };
    assert_eq!(outcomes.len(), 2);
    assert_eq!(database.collections().unwrap(), ["tags".parse().unwrap()]);
    let feed = database
        .changes(FeedStart::Oldest, 100, Duration::ZERO)
        .unwrap()
        .transactions;
    assert_eq!(feed.last().unwrap().changes.len(), 4, "{feed:?}");
}

/// A cascade ignores row rules, so it can reach the documents of another tenant.
#[test]
fn restricted_cascade_names_no_id() {
    let (_directory, database) = open();
    let schema = format!("{BLOG}  reports: {{fields: {{comment: {{type: string, references: comments}}}}}}");
    database.apply_schema(&schema).unwrap();
    put(&database, "posts", "p", &json!({})).unwrap();
    put(&database, "comments", "secret-comment", &json!({"post": "p"})).unwrap();
    put(
        &database,
        "reports",
        "secret-report",
        &json!({"comment": "secret-comment"}),
    )
    .unwrap();

    let error = delete(&database, "posts", "p").unwrap_err();
    assert_eq!(error.refusal(), Some(Refusal::Referenced));
    let message = error.to_string();
    assert!(
        message.contains("reports") && !message.contains("secret"),
        "{message}"
    );
}

#[test]
fn delete_prepared_before_a_new_reference_is_rejected() {
    let (_directory, database) = open();
    database.apply_schema(BLOG).unwrap();
    put(&database, "authors", "1", &json!({})).unwrap();
    let action = ChangeAction::Delete {
        id: "1".parse().unwrap(),
        precondition: Precondition::None,
    };
    let delete = database
        .operation(Request::Transact(vec![Change {
            collection: "authors".parse().unwrap(),
            action,
        }]))
        .unwrap();
    database
        .push(
            &"posts".parse().unwrap(),
            Body::of(&json!({"author": 1})).unwrap(),
        )
        .unwrap();
    assert!(database.propose(delete).is_err());
    assert_eq!(get(&database, "authors", "1"), json!({}));
}

#[test]
fn concurrent_inserts_and_deletes_leave_no_dangling_reference() {
    let (_directory, database) = open();
    database.apply_schema(BLOG).unwrap();
    for round in 0..30 {
        let (post, barrier) = (format!("p{round}"), Barrier::new(2));
        put(&database, "posts", &post, &json!({})).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                barrier.wait();
                delete(&database, "posts", &post).unwrap();
            });
            barrier.wait();
            if let error @ Err(_) = put(&database, "comments", &post, &json!({"post": post})) {
                assert_eq!(invalid_fields(error), ["post"]);
            }
        });
        assert_eq!(get(&database, "comments", &post), Value::Null);
    }
}
