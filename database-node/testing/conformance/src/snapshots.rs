//! Point-in-time snapshots of a database.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pliantdb_core::{
    Connection, DocumentId, Error, FeedStart, Freshness, StorageConnection, Stored, TakeSnapshot, Transaction,
};

use crate::concurrency::StopOnDrop;
use crate::schema::{ByAge, ByCountry, ByEmail, Greet, Invoice, Order, Page, User, Words};
use crate::views::later;
use crate::{Backend, DatabaseOf, SnapshotOf, shop};

/// The TTL of the key `soon`.
const SHORT_TTL: Duration = Duration::from_secs(2);

/// All readable contents of the shop.
#[derive(Debug, PartialEq)]
struct Contents {
    users: Vec<Stored<User>>,
    count: u64,
    first: Option<Stored<User>>,
    orders: Vec<Stored<Order>>,
    invoices: Vec<Stored<Invoice>>,
    home: Option<Stored<Page>>,
    countries: Vec<(String, u64)>,
    in_uk: Vec<(DocumentId, u32)>,
    words: u64,
    ages: Vec<(u32, u64)>,
    age: u64,
    emails: Vec<String>,
    keys: Vec<(String, u32)>,
    key: Option<u32>,
    soon: Option<u32>,
    changes: usize,
}

fn read<D: Backend>(backend: &D, snapshot: &SnapshotOf<D>) -> Contents {
    let users = snapshot.collection::<User>();
    let emails = backend.wait_snapshot(snapshot.view::<ByEmail>().query()).unwrap();
    let keys = backend
        .wait_snapshot(snapshot.key_value("n").list().all::<u32>())
        .unwrap();
    let uk = snapshot.view::<ByCountry>().key(&"UK".to_owned());
    let in_uk = backend.wait_snapshot(uk.query_with_documents()).unwrap();
    let page = backend.wait_snapshot(snapshot.changes(FeedStart::Oldest, 10_000, Duration::from_secs(60)));
    Contents {
        users: backend.wait_snapshot(users.list().all()).unwrap(),
        count: backend.wait_snapshot(users.list().count()).unwrap(),
        first: backend.wait_snapshot(users.get(&id("000"))).unwrap(),
        orders: backend
            .wait_snapshot(snapshot.collection::<Order>().list().all())
            .unwrap(),
        invoices: backend
            .wait_snapshot(snapshot.collection::<Invoice>().list().all())
            .unwrap(),
        home: backend
            .wait_snapshot(snapshot.collection::<Page>().by_name("home"))
            .unwrap(),
        countries: backend
            .wait_snapshot(snapshot.view::<ByCountry>().reduce_grouped())
            .unwrap(),
        in_uk: in_uk
            .into_iter()
            .map(|(row, user)| (row.id, user.contents.age))
            .collect(),
        words: backend.wait_snapshot(snapshot.view::<Words>().reduce()).unwrap(),
        ages: backend
            .wait_snapshot(snapshot.view::<ByAge>().reduce_grouped())
            .unwrap(),
        age: backend.wait_snapshot(snapshot.view::<ByAge>().reduce()).unwrap(),
        emails: emails.into_iter().map(|row| row.key).collect(),
        keys: keys
            .into_iter()
            .map(|(key, value)| (key.as_str().to_owned(), value))
            .collect(),
        key: backend.wait_snapshot(snapshot.key_value("n").get("k")).unwrap(),
        soon: backend
            .wait_snapshot(snapshot.key_value("n").get("soon"))
            .unwrap(),
        changes: page.unwrap().transactions.len(),
    }
}

fn id(text: &str) -> DocumentId {
    text.parse().unwrap()
}

fn user(n: u32) -> User {
    User::new(&format!("{n}@x"), ["UK", "DE"][n as usize % 2], n)
}

/// Writes `users` users, an order, an invoice, a page and two keys.
fn fill<D: Backend>(backend: &D, database: &DatabaseOf<D>, users: u32) {
    for n in 0..users {
        backend
            .wait(
                database
                    .collection::<User>()
                    .insert_as(&id(&format!("{n:03}")), user(n)),
            )
            .unwrap();
    }
    let order = Order {
        user: id("000"),
        item: "tea".to_owned(),
    };
    backend
        .wait(database.collection::<Order>().insert_as(&id("o"), order))
        .unwrap();
    backend
        .wait(
            database
                .collection::<Invoice>()
                .insert(Invoice { number: 7, total: 1 }),
        )
        .unwrap();
    let (title, text) = ("home".to_owned(), String::new());
    backend
        .wait(database.collection::<Page>().insert(Page { title, text }))
        .unwrap();
    backend.wait(database.key_value("n").set("k", &1)).unwrap();
    backend
        .wait(database.key_value("n").set_for("soon", &2, SHORT_TTL))
        .unwrap();
}

/// A snapshot is consistent across collections, views, keys and the feed, whatever is written later.
pub fn show_one_point_in_time<D: Backend>() {
    let (backend, database) = shop::<D>();
    let empty = backend.wait(database.snapshot()).unwrap();
    fill(&backend, &database, 10);
    // Bring one lazy view up to date, and leave the others behind.
    assert_eq!(backend.wait(database.view::<ByCountry>().reduce()), Ok(10));
    backend
        .wait(database.collection::<User>().overwrite(&id("000"), user(0)))
        .unwrap();
    // A snapshot contains the key only if it was taken within the key's TTL.
    let in_time = (0..10).find_map(|_| {
        let began = Instant::now();
        backend
            .wait(database.key_value("n").set_for("soon", &2, SHORT_TTL))
            .unwrap();
        let snapshot = backend.wait(database.snapshot()).unwrap();
        (began.elapsed() < SHORT_TTL / 2).then_some(snapshot)
    });
    let snapshot = in_time.unwrap();
    let before = read(&backend, &snapshot);
    assert_eq!((before.count, before.in_uk.len(), before.words), (10, 5, 10));
    assert_eq!(before.countries, [("DE".to_owned(), 5), ("UK".to_owned(), 5)]);
    assert_eq!((before.age, before.emails.len(), before.changes), (45, 10, 14));
    assert_eq!(
        (before.key, before.soon, before.keys.len()),
        (Some(1), Some(2), 2)
    );
    assert!(before.home.is_some() && before.orders.len() == 1 && before.invoices.len() == 1);

    let cursor = backend
        .wait_snapshot(snapshot.changes(FeedStart::Now, 10, Duration::ZERO))
        .unwrap()
        .next;
    let all = backend.wait(database.collection::<User>().list().all()).unwrap();
    let mut changed = Transaction::new()
        .delete_by_id::<Order>(&id("o"))
        .delete_by_id::<Invoice>(&7);
    for (n, mut user) in all.into_iter().enumerate() {
        user.contents.country = "FR FR".to_owned();
        user.contents.age += 1000;
        changed = if n % 3 == 0 {
            changed.delete(&user)
        } else {
            changed.update(&user)
        };
    }
    backend.wait(changed.apply(&database)).unwrap();
    backend
        .wait(database.collection::<User>().insert(User::new("new@x", "UK", 1)))
        .unwrap();
    backend.wait(database.key_value("n").delete("k")).unwrap();
    backend.wait(database.key_value("n").set("l", &9)).unwrap();
    backend.wait(database.view::<ByCountry>().reduce()).unwrap();
    backend.wait(database.view::<Words>().reduce()).unwrap();
    assert_eq!(read(&backend, &snapshot), before);
    assert_eq!(
        read(&backend, &snapshot.clone()),
        before,
        "a clone reads the same"
    );
    std::thread::sleep(SHORT_TTL + Duration::from_millis(100));
    assert_eq!(backend.wait(database.key_value("n").get::<u32>("soon")), Ok(None));
    assert_eq!(
        read(&backend, &snapshot),
        before,
        "keys do not expire in a snapshot"
    );
    assert_eq!(read(&backend, &empty).count, 0);

    let after = backend
        .wait(database.changes(FeedStart::After(cursor), 10, Duration::ZERO))
        .unwrap();
    assert_eq!(after.transactions.len(), 2, "the feed resumes from the snapshot");
    let later = backend.wait(database.snapshot()).unwrap();
    let later = read(&backend, &later);
    assert_eq!((later.count, later.words), (7, 13));
    assert_eq!(later.countries, [("FR FR".to_owned(), 6), ("UK".to_owned(), 1)]);
}

/// Every operation with a side effect fails with `ReadOnlySnapshot`.
pub fn are_read_only<D: Backend>() {
    let (backend, database) = shop::<D>();
    fill(&backend, &database, 4);
    let snapshot = backend.wait(database.snapshot()).unwrap();
    let before = read(&backend, &snapshot);
    let users = snapshot.collection::<User>();
    let first = before.first.clone().unwrap();
    let refused: Vec<Error> = vec![
        backend.wait_snapshot(users.insert(user(9))).unwrap_err(),
        backend.wait_snapshot(users.update(&first)).unwrap_err(),
        backend
            .wait_snapshot(users.modify(&first.id, |user| user.age = 1))
            .unwrap_err(),
        backend.wait_snapshot(users.delete(&first)).unwrap_err(),
        backend
            .wait_snapshot(Transaction::new().insert(&user(9)).apply(&snapshot))
            .unwrap_err(),
        backend
            .wait_snapshot(snapshot.view::<ByAge>().delete_documents())
            .unwrap_err(),
        backend
            .wait_snapshot(snapshot.key_value("n").set("k", &1))
            .unwrap_err(),
        backend
            .wait_snapshot(snapshot.key_value("n").increment("k", 1))
            .unwrap_err(),
        backend.wait_snapshot(snapshot.publish("topic", &1)).unwrap_err(),
        backend
            .wait_snapshot(snapshot.subscribe(&["topic"]))
            .map(drop)
            .unwrap_err(),
        backend
            .wait_snapshot(snapshot.call(&Greet {
                name: "Ada".to_owned(),
            }))
            .unwrap_err(),
    ];
    for error in refused {
        assert!(matches!(error, Error::ReadOnlySnapshot(_)), "{error:?}");
        assert!(error.to_string().contains("read-only"), "{error}");
    }
    assert_eq!(read(&backend, &snapshot), before);
    assert_eq!(backend.wait(database.collection::<User>().list().count()), Ok(4));
}

/// A snapshot is unaffected by writes, view updates, a schema upgrade and the deletion of the database.
pub fn survive_concurrent_changes<D: Backend>() {
    let (backend, database) = shop::<D>();
    fill(&backend, &database, 200);
    let is_stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let users = database.collection::<User>();
            for n in 0.. {
                if is_stopped.load(Ordering::Relaxed) {
                    break;
                }
                let id = id(&format!("{:03}", n % 200));
                if n % 7 == 3 {
                    // It may be deleted already.
                    let _ = backend.wait(users.delete_by_id(&id));
                } else {
                    let (email, country) = (format!("{n}@y"), ["UK", "DE DE", "FR"][n as usize % 3]);
                    backend
                        .wait(users.overwrite(&id, User::new(&email, country, n)))
                        .unwrap();
                }
            }
        });
        let stop_guard = StopOnDrop(&is_stopped);
        let mut kept: Vec<(SnapshotOf<D>, Contents)> = Vec::new();
        for _ in 0..5 {
            let snapshot = backend.wait(database.snapshot()).unwrap();
            let found = read(&backend, &snapshot);
            // The snapshot's documents and views are consistent with each other.
            let users = || found.users.iter().map(|user| &user.contents);
            let uk = users().filter(|user| user.country == "UK").map(|user| user.age);
            let (mut uk, mut in_uk) = (
                uk.collect::<Vec<_>>(),
                found.in_uk.iter().map(|(_, age)| *age).collect::<Vec<_>>(),
            );
            uk.sort_unstable();
            in_uk.sort_unstable();
            assert_eq!(uk, in_uk);
            let sum = found.countries.iter().map(|(_, count)| count).sum();
            assert_eq!((found.count, found.emails.len() as u64), (sum, sum));
            assert_eq!(users().map(|user| u64::from(user.age)).sum::<u64>(), found.age);
            let words = users().map(|user| user.country.split(' ').count() as u64);
            assert_eq!(words.sum::<u64>(), found.words);
            backend.wait(database.view::<Words>().reduce()).unwrap();
            kept.push((snapshot, found));
        }
        drop(stop_guard);
        writing.join().unwrap();
        for (snapshot, found) in &kept {
            assert_eq!(read(&backend, snapshot), *found);
        }
        // Upgrade the views. One of the new versions fails to build on these documents.
        let ages = backend.wait(database.view::<ByAge>().reduce_grouped()).unwrap();
        let replaced = backend
            .wait(backend.storage().database::<later::Shop>("shop"))
            .unwrap();
        let built = backend
            .wait(replaced.view::<later::ByCountry>().reduce())
            .unwrap();
        assert!(built > 0 && !ages.is_empty());
        let new_snapshot = backend.wait(replaced.snapshot()).unwrap();
        assert_eq!(
            backend.wait_snapshot(new_snapshot.view::<later::ByCountry>().reduce()),
            Ok(built)
        );
        let gone = backend
            .wait_snapshot(new_snapshot.view::<Words>().freshness(Freshness::Stale).reduce())
            .unwrap_err();
        assert!(matches!(gone, Error::UnknownView { .. }), "{gone:?}");
        for (snapshot, found) in &kept {
            assert_eq!(read(&backend, snapshot), *found, "a snapshot keeps its own views");
        }
        backend.wait(backend.storage().delete_database("shop")).unwrap();
        for (snapshot, found) in &kept {
            assert_eq!(
                read(&backend, snapshot),
                *found,
                "a snapshot outlives its database"
            );
        }
        let error = backend.wait(database.snapshot()).map(drop).unwrap_err();
        assert!(matches!(error, Error::UnknownDatabase(_)), "{error:?}");
    });
}
