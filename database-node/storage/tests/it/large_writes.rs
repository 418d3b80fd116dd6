//! Large writes do not block the async runtime's threads.

use pliantdb_core::{Collection, Connection, DocumentId, Emit, Map, StorageConnection, Transaction, View};
use pliantdb_storage::AsyncStorage;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize, Collection)]
#[collection(name = "texts", views = [ByThread])]
struct Text(String);

/// Keys each document by the thread that mapped it.
#[derive(View)]
#[view(collection = Text, name = "by-thread", key = String, policy = eager)]
struct ByThread;

impl Map for ByThread {
    fn map(_: &DocumentId, _: &Text, emit: &mut Emit<Self>) {
        emit.entry(this_thread(), ());
    }
}

fn this_thread() -> String {
    format!("{:?}", std::thread::current().id())
}

#[tokio::test]
async fn eager_views_of_a_large_write_are_not_mapped_on_the_runtime() {
    let directory = tempfile::tempdir().unwrap();
    let storage = AsyncStorage::open(directory.path()).await.unwrap();
    let database = storage.create_database::<Text>("texts").await.unwrap();
    for (documents, bytes) in [(1, 1 << 20), (1000, 1)] {
        let text = Text("x".repeat(bytes));
        let all = (0..documents).fold(Transaction::new(), |all, _| all.insert(&text));
        all.apply(&database).await.unwrap();
        let here = database.view::<ByThread>().key(&this_thread()).query().await;
        assert_eq!(here.unwrap().len(), 0, "{documents} of {bytes} bytes");
    }
    assert_eq!(database.view::<ByThread>().query().await.unwrap().len(), 1001);
}
