//! A unique index whose build has failed still refuses new duplicates.

use pliantdb_storage::dump::{dump, load};

use super::*;

const ACCOUNTS: &str = "
version: 1
collections: {accounts: {fields: {email: {type: string}}, indexes: [{fields: [email], unique: true}]}}";

fn set(database: &Database, id: &str, email: &str) -> Result<(), Error> {
    put(database, "accounts", id, &json!({"email": email}))
}

fn is_duplicate<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Rejected(Rejection::NotUnique { .. })))
}

/// An apply finds duplicates only among the first documents. A load skips that check.
fn with_duplicates(others: usize) -> (TempDir, Database) {
    let ((_directory, original), (directory, database)) = (open(), open());
    original.apply_schema(ACCOUNTS).unwrap();
    for (id, email) in [
        ("a", "one"),
        ("b", "one-twin"),
        ("c", "two"),
        ("d", "two-twin"),
        ("e", "three"),
    ] {
        set(&original, id, email).unwrap();
    }
    for number in 0..others {
        put(&original, "accounts", &format!("c{number}"), &json!({})).unwrap();
    }
    let mut dumped = Vec::new();
    dump(&original.storage().unwrap(), &mut dumped).unwrap();
    let dumped = str::from_utf8(&dumped).unwrap().replace("-twin", "");
    load(&database.storage().unwrap(), dumped.as_bytes()).unwrap();
    wait_for(&database, State::Failed);
    (directory, database)
}

#[test]
fn new_duplicates_are_refused_and_the_status_lists_the_old_ones() {
    let (directory, database) = with_duplicates(0);
    drop(database);
    let database = Database::open::<()>(directory.path()).unwrap();
    let listed = || {
        let invalid = database.schema_status().unwrap().invalid;
        Vec::from_iter(
            invalid
                .iter()
                .flat_map(|check| &check.examples)
                .map(|document| document.id.to_string()),
        )
    };
    assert_eq!(listed(), ["b", "d"]);
    for (id, email) in [("new", "one"), ("new", "three"), ("b", "three")] {
        assert!(is_duplicate(&set(&database, id, email)), "{id} {email}");
    }
    let insert = Change {
        collection: "accounts".parse().unwrap(),
        action: ChangeAction::Insert {
            id: None,
            body: Body::of(&json!({"email": "four"})).unwrap(),
        },
    };
    assert!(is_duplicate(
        &database.execute(Request::Transact(vec![insert.clone(), insert]))
    ));
    set(&database, "new", "four").unwrap();
    for id in ["without", "email"] {
        put(&database, "accounts", id, &json!({})).unwrap();
    }

    // A duplicate stays editable, and can be repaired.
    set(&database, "b", "one").unwrap();
    set(&database, "b", "five").unwrap();
    assert_eq!(listed(), ["d"]);
    delete(&database, "accounts", "d").unwrap();
    database.apply_schema(ACCOUNTS).unwrap();
    wait_for(&database, State::Ready);
}

#[test]
fn only_one_of_concurrent_writes_gets_a_key() {
    let (_directory, database) = with_duplicates(0);
    for round in 0..5 {
        let results = std::thread::scope(|scope| {
            let database = &database;
            let writers = [0, 1, 2, 3].map(|writer| {
                scope.spawn(move || set(database, &format!("{round}-{writer}"), &round.to_string()))
            });
            writers.map(|writer| writer.join().unwrap())
        });
        assert_eq!(
            results.iter().filter(|result| is_duplicate(result)).count(),
            3,
            "{results:?}"
        );
    }
}

#[test]
fn duplicates_are_refused_while_a_large_failed_index_is_built_again() {
    let (_directory, database) = with_duplicates(2500);
    for id in ["b", "d"] {
        delete(&database, "accounts", id).unwrap();
    }
    database.apply_schema(ACCOUNTS).unwrap();
    // The build reaches this key last.
    assert!(is_duplicate(&set(&database, "new", "three")));
    wait_for(&database, State::Ready);
}

#[test]
fn duplicates_are_refused_while_a_large_index_is_redefined() {
    let (_directory, database) = open();
    database.apply_schema(ACCOUNTS).unwrap();
    for number in 0..2500 {
        set(&database, &number.to_string(), &number.to_string()).unwrap();
    }
    let any_case = ACCOUNTS.replace("fields: [email]", "expression: doc.email.lowerAscii()");
    database.apply_schema(&any_case).unwrap();
    assert!(is_duplicate(&set(&database, "new", "999")));
    wait_for(&database, State::Ready);
}
