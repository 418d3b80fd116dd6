//! Custom APIs.

use pliantdb_core::{Api, Connection, Error, Subscriber};
use serde::{Deserialize, Serialize};

use crate::schema::{Enrol, Greet, GreetError, User};
use crate::{Backend, shop};

/// A call returns the API's response or its own error type.
pub fn return_response_or_error<D: Backend>() {
    let (backend, database) = shop::<D>();
    let greet = |name: &str| {
        backend
            .wait(database.call(&Greet {
                name: name.to_owned(),
            }))
            .unwrap()
    };
    assert_eq!(greet("Ada"), Ok("Hello Ada".to_owned()));
    assert_eq!(greet(""), Err(GreetError::Nameless));
}

/// A handler's writes and messages are visible through any node.
pub fn use_their_database<D: Backend>() {
    let (backend, database) = shop::<D>();
    let news = backend.wait(database.subscribe(&["users.new"])).unwrap();
    for (number, email) in (1..).zip(["ada@x", "grace@x", "mary@x"]) {
        let enrol = Enrol {
            email: email.to_owned(),
        };
        assert_eq!(backend.wait(database.call(&enrol)), Ok(Ok(number)));
        let message = backend.wait(news.receive()).unwrap();
        assert_eq!(message.payload.read::<String>().unwrap(), email);
        assert_eq!(
            backend.wait(database.collection::<User>().list().count()),
            Ok(number)
        );
        let again = backend.wait(database.call(&enrol)).unwrap().unwrap_err();
        assert!(again.contains("by-email"), "{again}");
    }
}

/// The error names the API that has no handler.
pub fn unknown_api_is_an_error<D: Backend>() {
    #[derive(Serialize, Deserialize, Api)]
    #[api(name = "nobody")]
    struct Unregistered;
    let (backend, database) = shop::<D>();
    let error = backend.wait(database.call(&Unregistered)).unwrap_err();
    assert!(
        matches!(&error, Error::UnknownApi(name) if name.as_str() == "nobody"),
        "{error:?}"
    );
}
