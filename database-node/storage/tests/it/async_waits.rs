//! Async waits for views and feeds do not occupy a thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use pliantdb_storage::{
    AsyncDatabase, Collection, Connection, Database, DocumentId, Emit, FeedStart, Map, View,
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "items")]
struct ItemWithoutView {
    n: u32,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "items", views = [ByNumber])]
struct Item {
    n: u32,
}

#[derive(View)]
#[view(collection = Item, name = "by-number", key = u32, policy = unique)]
struct ByNumber;

static MAY_BUILD: AtomicBool = AtomicBool::new(false);

impl Map for ByNumber {
    fn map(_: &DocumentId, item: &Item, emit: &mut Emit<Self>) {
        // Block only the background build, not the writes.
        let is_builder = std::thread::current().name() == Some("housekeeper");
        while is_builder && !MAY_BUILD.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(5));
        }
        emit.entry(item.n, ());
    }
}

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
fn view_and_feed_waits_hold_no_thread() {
    let directory = tempfile::tempdir().unwrap();
    let database = Database::open::<ItemWithoutView>(directory.path()).unwrap();
    for n in 0..10 {
        database
            .collection::<ItemWithoutView>()
            .insert(ItemWithoutView { n })
            .unwrap();
    }
    drop(database);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(1)
        .enable_time()
        .build()
        .unwrap();
    runtime.block_on(async {
        let database = AsyncDatabase::open::<Item>(directory.path()).await.unwrap();
        let mut waiting = tokio::task::JoinSet::new();
        let mut cancelled = Vec::new();
        for n in 0..8 {
            let handle = || database.clone();
            let database = handle();
            waiting.spawn(async move { database.view::<ByNumber>().query().await.unwrap().len() });
            let database = handle();
            waiting.spawn(async move {
                database
                    .collection::<Item>()
                    .insert(Item { n: 100 + n })
                    .await
                    .unwrap();
                10
            });
            let database = handle();
            waiting.spawn(async move {
                let page = database.changes(FeedStart::Now, 1, TIMEOUT * 2).await.unwrap();
                9 + page.transactions.len()
            });
            let database = handle();
            cancelled.push(tokio::spawn(
                async move { database.view::<ByNumber>().query().await },
            ));
        }
        // All tasks are waiting, yet the only blocking thread is still free.
        tokio::time::sleep(Duration::from_millis(300)).await;
        let items = timeout(TIMEOUT, database.collection::<Item>().list().all());
        assert_eq!(items.await.unwrap().unwrap().len(), 10);
        assert_eq!(waiting.try_join_next().map(Result::unwrap), None);
        for query in cancelled {
            query.abort();
            assert!(query.await.unwrap_err().is_cancelled());
        }
        MAY_BUILD.store(true, Ordering::Relaxed);
        let done = timeout(TIMEOUT, waiting.join_all()).await.unwrap();
        assert!(done.iter().all(|count| (10..=18).contains(count)), "{done:?}");
        assert_eq!(database.view::<ByNumber>().query().await.unwrap().len(), 18);
    });
}
