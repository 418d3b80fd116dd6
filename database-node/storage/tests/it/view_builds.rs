//! Building views out of the documents there are.

use pliantdb_core::{Collection, Connection, DocumentId, Emit, Map, View, ViewStatus};
use pliantdb_storage::{Database, MAX_WRITE_BYTES};
use serde::{Deserialize, Serialize};

/// As an earlier program had them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "books")]
struct Plain(String);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "books", views = [Pages])]
struct Book(String);

/// So greedy that one document makes more entries than a write may have.
#[derive(View)]
#[view(collection = Book, name = "pages", key = u32, value = String, policy = eager)]
struct Pages;

impl Map for Pages {
    fn map(_: &DocumentId, book: &Book, emit: &mut Emit<Self>) {
        for page in 0..65 {
            emit.entry(page, book.0.clone());
        }
    }
}

#[test]
fn a_view_that_makes_too_much_of_a_document_fails_once_and_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let database = Database::open::<Plain>(folder.path()).unwrap();
    let text = "a".repeat(1 << 20);
    let book = database.collection::<Plain>().insert(Plain(text)).unwrap();
    database.storage().unwrap().close().unwrap();
    drop(database);

    let database = Database::open::<Book>(folder.path()).unwrap();
    let error = database.view::<Pages>().query().unwrap_err().to_string();
    let most = MAX_WRITE_BYTES.to_string();
    assert!(
        error.contains(book.id.as_str()) && error.contains(&most),
        "{error}"
    );
    let status = database.view::<Pages>().status();
    assert!(matches!(status, Ok(ViewStatus::Failed(_))), "{status:?}");
    database.storage().unwrap().close().unwrap();
}
