//! Whose precondition a rejection is attributed to.

use pliantdb_core::{Change, ChangeAction, Precondition, Rejection, Revision, Timestamp};
use pliantdb_query::Conclusion;
use serde_json::json;

use crate::memory::{Memory, compile};

const SCHEMA: &str = "
version: 1
collections:
  orders: {fields: {}}
  invoices: {fields: {order: {type: string, references: orders, onDelete: Cascade}}}";

/// The revision of every stored document.
const STORED: Precondition = Precondition::Revision(Revision::at(Timestamp::ZERO));

fn delete_order(precondition: Precondition) -> Change {
    Change {
        collection: "orders".parse().unwrap(),
        action: ChangeAction::Delete {
            id: "1".parse().unwrap(),
            precondition,
        },
    }
}

fn check(collection: &str, precondition: Precondition) -> Change {
    Change {
        collection: collection.parse().unwrap(),
        action: ChangeAction::Check {
            id: "1".parse().unwrap(),
            precondition,
        },
    }
}

/// Deleting the order adds two preconditions with its id: the invoice's revision, and the absence of its guard.
fn is_retried(changes: Vec<Change>, wanted: Precondition) -> bool {
    let schema = compile(SCHEMA).unwrap();
    let documents = [
        ("orders", "1".to_owned(), json!({})),
        ("invoices", "1".to_owned(), json!({"order": "1"})),
    ];
    let database = Memory::new(&schema, 2, true, &documents);
    let (_, additions) = schema
        .rewrite(changes, &|_| panic!("an id is missing"), Some(&database))
        .unwrap();
    let rejection = Rejection::PreconditionFailed {
        id: "1".parse().unwrap(),
        wanted,
        current: Some(Revision::at(Timestamp::at_millis(1))),
    };
    matches!(additions.conclude(Err(rejection.into())), Conclusion::Conflict)
}

#[test]
fn added_precondition_is_not_mistaken_for_an_equal_one_of_the_client() {
    assert!(is_retried(vec![delete_order(STORED)], STORED));
    let changes = vec![check("notes", Precondition::Absent), delete_order(STORED)];
    assert!(is_retried(changes, Precondition::Absent));
}

#[test]
fn failing_precondition_of_the_client_is_reported() {
    assert!(!is_retried(
        vec![check("notes", STORED), delete_order(STORED)],
        STORED
    ));
    assert!(!is_retried(
        vec![delete_order(STORED), check("orders", STORED)],
        STORED
    ));
    let changes = vec![check("invoices", Precondition::Absent), delete_order(STORED)];
    assert!(!is_retried(changes, Precondition::Absent));
}
