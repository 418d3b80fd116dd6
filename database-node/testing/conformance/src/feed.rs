//! The change feed.

use std::time::{Duration, Instant};

use pliantdb_core::{
    ChangeKind, Connection, DocumentId, Error, FeedCursor, FeedStart, StorageConnection, Transaction,
};

use crate::schema::{Order, Shop, User};
use crate::{Backend, DatabaseOf, shop};

/// How long the backends retain changes.
pub const RETENTION: Duration = Duration::from_secs(20);

fn read<D: Backend>(
    backend: &D,
    database: &DatabaseOf<D>,
    from: FeedStart,
) -> (Vec<Vec<(String, ChangeKind)>>, FeedCursor) {
    let page = backend.wait(database.changes(from, 100, Duration::ZERO)).unwrap();
    let changes = page.transactions.iter().map(|transaction| {
        let change = |change: &pliantdb_core::ChangedDocument| {
            (
                format!("{}/{}", change.collection, change.id.as_str()),
                change.kind,
            )
        };
        transaction.changes.iter().map(change).collect()
    });
    (changes.collect(), page.next)
}

/// The feed reports inserts, updates and deletes, grouped by transaction.
pub fn reports_every_change_in_order<D: Backend>() {
    let (backend, database) = shop::<D>();
    let users = database.collection::<User>();
    let (a, b): (DocumentId, DocumentId) = ("a".parse().unwrap(), "b".parse().unwrap());
    let first = backend.wait(users.insert_as(&a, User::new("", "UK", 1))).unwrap();
    backend.wait(users.overwrite(&a, User::new("", "UK", 2))).unwrap();
    let order = Order {
        user: a.clone(),
        item: "tea".to_owned(),
    };
    let transaction = Transaction::new()
        .insert_as(&b, &order)
        .check_exists::<User>(&a)
        .delete_by_id::<User>(&a);
    backend.wait(transaction.apply(&database)).unwrap();
    // A rejected write does not appear in the feed.
    backend.wait(users.update(&first)).unwrap_err();
    backend.wait(database.key_value("n").set("k", &1)).unwrap();
    let (changes, next) = read(&backend, &database, FeedStart::Oldest);
    let change = |name: &str, kind| (name.to_owned(), kind);
    assert_eq!(
        changes,
        [
            vec![change("users/a", ChangeKind::Inserted)],
            vec![change("users/a", ChangeKind::Updated)],
            vec![
                change("orders/b", ChangeKind::Inserted),
                change("users/a", ChangeKind::Deleted)
            ],
        ]
    );
    let page = backend
        .wait(database.changes(FeedStart::Oldest, 1, Duration::ZERO))
        .unwrap();
    assert_eq!(page.transactions[0].revision(), first.revision);
    assert_eq!(read(&backend, &database, FeedStart::After(next)).0.len(), 0);
}

/// A cursor works across pages, after reopening the storage, and after a round trip through a string.
pub fn resumes_from_a_cursor<D: Backend>() {
    let mut backend = D::open();
    let mut database = backend
        .wait(backend.storage().create_database::<Shop>("shop"))
        .unwrap();
    for n in 0..50 {
        backend
            .wait(database.collection::<User>().insert(User::new("", "UK", n)))
            .unwrap();
    }
    let mut cursor = FeedStart::Oldest;
    let mut seen = 0;
    loop {
        let page = backend.wait(database.changes(cursor, 7, Duration::ZERO)).unwrap();
        if page.transactions.is_empty() {
            cursor = FeedStart::After(page.next);
            break;
        }
        seen += page.transactions.len();
        let text = page.next.to_string();
        cursor = FeedStart::After(text.parse().unwrap());
        if seen == 21 {
            drop(database);
            backend.reopen();
            database = backend.wait(backend.storage().database::<Shop>("shop")).unwrap();
        }
    }
    assert_eq!(seen, 50);
    let other = backend
        .wait(backend.storage().create_database::<Shop>("other"))
        .unwrap();
    let error = backend
        .wait(other.changes(cursor, 7, Duration::ZERO))
        .unwrap_err();
    assert_eq!(error, Error::CursorExpired);
}

/// A read waits for the next change, up to its timeout.
pub fn waits_for_more<D: Backend>() {
    let (backend, database) = shop::<D>();
    let now = backend
        .wait(database.changes(FeedStart::Now, 1, Duration::ZERO))
        .unwrap();
    assert!(now.transactions.is_empty());
    let start = Instant::now();
    let wait = Duration::from_millis(200);
    let none = backend
        .wait(database.changes(FeedStart::After(now.next), 1, wait))
        .unwrap();
    assert!(none.transactions.is_empty() && start.elapsed() >= wait);
    let writer = {
        let user = database.collection::<User>().insert(User::new("", "UK", 1));
        backend.wait(user).unwrap()
    };
    let page = backend
        .wait(database.changes(FeedStart::After(none.next), 1, Duration::MAX))
        .unwrap();
    assert_eq!(page.transactions[0].revision(), writer.revision);
}

/// Reading changes past their retention is an error, never a silent gap.
pub fn expired_cursor_is_an_error<D: Backend>() {
    let (backend, database) = shop::<D>();
    let start = backend
        .wait(database.changes(FeedStart::Now, 1, Duration::ZERO))
        .unwrap()
        .next;
    backend
        .wait(database.collection::<User>().insert(User::new("", "UK", 1)))
        .unwrap();
    let deadline = Instant::now() + RETENTION * 4;
    loop {
        match backend.wait(database.changes(FeedStart::After(start), 10, Duration::ZERO)) {
            Ok(page) => assert_eq!(page.transactions.len(), 1),
            Err(error) => {
                assert_eq!(error, Error::CursorExpired);
                break;
            }
        }
        assert!(Instant::now() < deadline, "the change did not expire");
        std::thread::sleep(Duration::from_millis(100));
    }
    // A reader can start over, and a lazy view that missed the trimmed changes is still correct.
    assert_eq!(read(&backend, &database, FeedStart::Oldest).0.len(), 0);
    assert_eq!(
        backend.wait(database.view::<crate::schema::ByCountry>().reduce()),
        Ok(1)
    );
}
