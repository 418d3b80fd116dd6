//! Building views from existing documents.

use pliantdb_core::{Collection, Connection, DocumentId, Emit, Map, View, ViewStatus};
use pliantdb_storage::{Database, MAX_WRITE_BYTES};
use serde::{Deserialize, Serialize};

/// The collection before the view was added.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "books")]
struct Plain(String);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "books", views = [Pages])]
struct Book(String);

/// Emits more bytes for one document than a single write allows.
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
fn oversized_map_output_fails_build_and_names_document() {
    let folder = tempfile::tempdir().unwrap();
    let database = Database::open::<Plain>(folder.path()).unwrap();
    let text = "a".repeat(1 << 20);
    let book = database.collection::<Plain>().insert(Plain(text)).unwrap();
    database.storage().unwrap().close().unwrap();
    drop(database);

    let database = Database::open::<Book>(folder.path()).unwrap();
    let error = database.view::<Pages>().query().unwrap_err().to_string();
    let limit = MAX_WRITE_BYTES.to_string();
    assert!(
        error.contains(book.id.as_str()) && error.contains(&limit),
        "{error}"
    );
    let status = database.view::<Pages>().status();
    assert!(matches!(status, Ok(ViewStatus::Failed(_))), "{status:?}");
    database.storage().unwrap().close().unwrap();
}
