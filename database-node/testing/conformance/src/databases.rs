//! Several databases in one storage.

use pliantdb_core::{Collection as _, Connection, Error, Rejection, StorageConnection};

use crate::Backend;
use crate::schema::{Order, Shop, User};

/// Databases can be created, listed and deleted, and each has its own documents.
pub fn creates_lists_and_deletes<D: Backend>() {
    let backend = D::open();
    let storage = backend.storage();
    let names = || {
        let names = backend.wait(storage.databases()).unwrap();
        names
            .iter()
            .map(|name| name.as_str().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(names(), ["default"]);
    let a = backend.wait(storage.create_database::<Shop>("a")).unwrap();
    let b = backend.wait(storage.create_database::<Shop>("b")).unwrap();
    assert_eq!(names(), ["a", "b", "default"]);
    let again = backend.wait(storage.create_database::<Shop>("a")).map(|_| ());
    assert!(
        matches!(again, Err(Error::Rejected(Rejection::DatabaseExists { .. }))),
        "{again:?}"
    );
    let invalid = backend
        .wait(storage.create_database::<Shop>("_a"))
        .map(|_| ())
        .unwrap_err();
    assert!(invalid.to_string().contains("\"_a\""), "{invalid}");

    let ada = backend
        .wait(a.collection::<User>().insert(User::new("ada@a", "UK", 36)))
        .unwrap();
    assert_eq!(backend.wait(b.collection::<User>().get(&ada.id)), Ok(None));

    backend.wait(storage.delete_database("a")).unwrap();
    assert_eq!(names(), ["b", "default"]);
    let gone = backend.wait(storage.delete_database("a")).unwrap_err();
    assert!(matches!(gone, Error::UnknownDatabase(_)), "{gone:?}");
    assert!(matches!(
        backend.wait(a.collection::<User>().get(&ada.id)),
        Err(Error::UnknownDatabase(_))
    ));
    let write = backend.wait(a.collection::<User>().insert(User::new("", "UK", 36)));
    assert!(matches!(write, Err(Error::UnknownDatabase(_))), "{write:?}");

    // A new database of the same name starts empty, and handles to the old one do not reach it.
    let old = a;
    let a = backend.wait(storage.create_database::<Shop>("a")).unwrap();
    assert_eq!(backend.wait(a.collection::<User>().get(&ada.id)), Ok(None));
    assert_eq!(backend.wait(a.collection::<User>().list().all()), Ok(vec![]));
    let write = backend.wait(old.collection::<User>().insert(User::new("", "UK", 36)));
    assert!(matches!(write, Err(Error::UnknownDatabase(_))), "{write:?}");
    assert!(matches!(
        backend.wait(old.collection::<User>().get(&ada.id)),
        Err(Error::UnknownDatabase(_))
    ));
}

/// A database keeps the schema that it was created with.
pub fn rejects_another_schema<D: Backend>() {
    let backend = D::open();
    let storage = backend.storage();
    let orders = backend.wait(storage.create_database::<Order>("orders")).unwrap();
    let order = Order {
        user: "u".parse().unwrap(),
        item: "tea".to_owned(),
    };
    backend.wait(orders.collection::<Order>().insert(order)).unwrap();
    let error = backend
        .wait(storage.database::<Shop>("orders"))
        .map(|_| ())
        .unwrap_err();
    assert!(
        matches!(error, Error::Rejected(Rejection::OtherSchema { .. })),
        "{error:?}"
    );
    assert!(
        error.to_string().contains(Order::NAME) && error.to_string().contains("shop"),
        "{error}"
    );
    // A database without a schema stores any JSON, and can still adopt any schema.
    backend.wait(storage.database::<()>("default")).unwrap();
    backend.wait(storage.database::<Shop>("default")).unwrap();
    backend.wait(storage.database::<Shop>("default")).unwrap();
    let unknown = backend
        .wait(storage.database::<Shop>("nowhere"))
        .map(|_| ())
        .unwrap_err();
    assert!(matches!(unknown, Error::UnknownDatabase(_)), "{unknown:?}");
}

/// Writes survive closing and reopening the storage.
pub fn survives_reopening<D: Backend>() {
    let mut backend = D::open();
    let database = backend
        .wait(backend.storage().create_database::<Shop>("shop"))
        .unwrap();
    let ada = backend
        .wait(database.collection::<User>().insert(User::new("ada@a", "UK", 36)))
        .unwrap();
    backend.wait(database.key_value("n").set("k", &1)).unwrap();
    drop(database);
    backend.reopen();
    let database = backend.wait(backend.storage().database::<Shop>("shop")).unwrap();
    assert_eq!(
        backend.wait(database.collection::<User>().get(&ada.id)),
        Ok(Some(ada.clone()))
    );
    assert_eq!(backend.wait(database.key_value("n").get::<u32>("k")), Ok(Some(1)));
    let later = backend
        .wait(database.collection::<User>().insert(User::new("b@a", "UK", 36)))
        .unwrap();
    assert!(later.revision > ada.revision && later.id > ada.id);
}
