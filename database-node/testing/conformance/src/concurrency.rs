//! Concurrent clients during schema changes and view builds.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use pliantdb_core::{
    Collection, Connection, DocumentId, Error, Freshness, Key, KeySelection, Order, Query, Rejection,
    Request, Response, StorageConnection,
};

use crate::schema::{Shop, User};
use crate::views::later;
use crate::{Backend, DatabaseOf, shop};

const CLIENTS: u32 = 4;

/// The IDs under a key of a view of the users, in whichever version of the view is current.
fn ids<D: Backend>(backend: &D, database: &DatabaseOf<D>, view: &str, key: Vec<u8>) -> Vec<DocumentId> {
    let query = Query {
        collection: User::NAME.parse().unwrap(),
        view: view.parse().unwrap(),
        keys: KeySelection::These(vec![key]),
        order: Order::Ascending,
        limit: None,
        after: None,
        freshness: Freshness::Current,
    };
    let with_documents = false;
    let request = Request::Query {
        query,
        with_documents,
    };
    let rows = backend.wait(database.ask(Ok(request), |response| match response {
        Response::Rows(rows) => Ok(rows),
        other => panic!("{other:?}"),
    }));
    let id = |id: &[u8]| str::from_utf8(id).unwrap().parse().unwrap();
    rows.unwrap().iter().map(|row| id(row.id)).collect()
}

/// Clients read their own writes in every kind of view before, during and after version changes. No write is lost.
pub fn clients_continue_while_views_are_rebuilt<D: Backend>() {
    let (backend, database) = shop::<D>();
    let (is_stopped, rounds) = (AtomicBool::new(false), AtomicU32::new(0));
    let work = |client: u32| {
        let users = database.collection::<User>();
        let mut stored: BTreeMap<DocumentId, User> = BTreeMap::new();
        let mut increments = 0;
        for n in 0.. {
            if is_stopped.load(Ordering::Relaxed) {
                break;
            }
            let id: DocumentId = format!("{client}-{}", n % 20).parse().unwrap();
            let before = stored.get(&id).cloned();
            // These keys are unique to this client.
            let number = n * CLIENTS + client;
            let user = User::new(&format!("{number}@x"), &format!("c{number}"), number);
            if n % 7 == 6 {
                if stored.remove(&id).is_some() {
                    backend.wait(users.delete_by_id(&id)).unwrap();
                }
            } else {
                backend.wait(users.overwrite(&id, user.clone())).unwrap();
                stored.insert(id.clone(), user.clone());
            }
            let now = Vec::from_iter(stored.contains_key(&id).then(|| id.clone()));
            assert_eq!(
                ids(&backend, &database, "by-country", user.country.encoded()),
                now,
                "lazy, {number}"
            );
            assert_eq!(
                ids(&backend, &database, "by-age", user.age.encoded()),
                now,
                "eager or unique, {number}"
            );
            if let Some(before) = before {
                assert_eq!(
                    ids(&backend, &database, "by-country", before.country.encoded()),
                    []
                );
                assert_eq!(ids(&backend, &database, "by-age", before.age.encoded()), []);
            }
            backend
                .wait(database.key_value("n").increment("writes", 1))
                .unwrap();
            increments += 1;
            rounds.fetch_add(1, Ordering::Relaxed);
        }
        (stored, increments)
    };
    let more_rounds = || {
        let until = rounds.load(Ordering::Relaxed) + 40;
        while rounds.load(Ordering::Relaxed) < until {
            assert!(!is_stopped.load(Ordering::Relaxed));
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    };
    let done = std::thread::scope(|scope| {
        let working: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let (work, is_stopped) = (&work, &is_stopped);
                scope.spawn(move || {
                    let stop_guard = StopOnDrop(is_stopped);
                    let done = work(client);
                    std::mem::forget(stop_guard);
                    done
                })
            })
            .collect();
        let stop_guard = StopOnDrop(&is_stopped);
        for _ in 0..3 {
            more_rounds();
            let upgraded = backend
                .wait(backend.storage().database::<later::Shop>("shop"))
                .unwrap();
            backend
                .wait(upgraded.view::<later::ByAge>().limit(1).query())
                .unwrap();
            more_rounds();
            backend.wait(backend.storage().database::<Shop>("shop")).unwrap();
            ids(&backend, &database, "by-email", "nobody@x".to_owned().encoded());
        }
        more_rounds();
        drop(stop_guard);
        working
            .into_iter()
            .map(|client| client.join().unwrap())
            .collect::<Vec<_>>()
    });
    let mut stored = BTreeMap::new();
    let mut increments = 0;
    for (documents, count) in done {
        stored.extend(documents);
        increments += count;
    }
    let writes = backend.wait(database.key_value("n").get::<i64>("writes"));
    assert_eq!(writes, Ok(Some(increments)), "no increment is lost");
    let found = backend.wait(database.collection::<User>().list().all()).unwrap();
    let found: BTreeMap<_, _> = found.into_iter().map(|user| (user.id, user.contents)).collect();
    assert_eq!(found, stored, "no document is lost, and no deleted one reappears");
    for (id, user) in &stored {
        for (view, key) in [
            ("by-country", user.country.encoded()),
            ("by-age", user.age.encoded()),
            ("by-email", user.email.encoded()),
        ] {
            assert_eq!(
                ids(&backend, &database, view, key),
                std::slice::from_ref(id),
                "{view}"
            );
        }
    }
}

/// When clients compete for a key while its unique view is being built, exactly one succeeds.
pub fn a_unique_view_is_built_under_contention<D: Backend>() {
    let (backend, database) = shop::<D>();
    let users = database.collection::<User>();
    for age in 0..500 {
        backend.wait(users.insert(User::new("", "UK", age))).unwrap();
    }
    let is_defined = AtomicBool::new(false);
    let contend = |client: u32| {
        let mut own = 1000 * (client + 1);
        while !is_defined.load(Ordering::Relaxed) {
            backend.wait(users.insert(User::new("", "UK", own))).unwrap();
            own += 1;
        }
        let mut won = Vec::new();
        for age in 100_000..100_050 {
            match backend.wait(users.insert(User::new("", "UK", age))) {
                Ok(user) => won.push((age, user.id)),
                Err(Error::Rejected(Rejection::NotUnique { .. })) => {}
                Err(error) => panic!("{error:?}"),
            }
        }
        (own - 1000 * (client + 1), won)
    };
    let (upgraded, done) = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let contend = &contend;
                scope.spawn(move || contend(client))
            })
            .collect();
        let upgraded = backend.wait(backend.storage().database::<later::Shop>("shop"));
        is_defined.store(true, Ordering::Relaxed);
        let done = clients.into_iter().map(|client| client.join().unwrap());
        (upgraded.unwrap(), done.collect::<Vec<_>>())
    });
    let rows = backend.wait(upgraded.view::<later::ByAge>().query()).unwrap();
    let found: BTreeMap<_, _> = rows.iter().map(|row| (row.key, row.id.clone())).collect();
    assert_eq!(found.len(), rows.len(), "no key is duplicated");
    let own: u32 = done.iter().map(|(own, _)| own).sum();
    assert_eq!(rows.len() as u32, 500 + own + 50, "no write is lost");
    assert_eq!(backend.wait(users.list().count()), Ok(rows.len() as u64));
    let mut won: Vec<_> = done.into_iter().flat_map(|(_, won)| won).collect();
    won.sort();
    let of_contended = found.into_iter().filter(|(age, _)| *age >= 100_000);
    assert_eq!(
        won,
        of_contended.collect::<Vec<_>>(),
        "each key belongs to the client whose insert succeeded"
    );
    assert_eq!(
        backend.wait(upgraded.view::<later::ByCountry>().reduce()),
        Ok(rows.len() as u64)
    );
    let twice = backend.wait(users.insert(User::new("", "UK", 7))).unwrap_err();
    assert!(
        matches!(twice, Error::Rejected(Rejection::NotUnique { .. })),
        "{twice:?}"
    );
}

/// Sets a stop flag when dropped, so that a failing test does not wait forever for its scoped threads.
#[derive(Debug)]
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
