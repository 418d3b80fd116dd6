//! PubSub.

use std::time::Instant;

use pliantdb_core::{Connection, Error, StorageConnection, Subscriber};

use crate::schema::Shop;
use crate::{Backend, shop};

/// A message reaches the subscribers of its database whose patterns match its topic.
pub fn reach_matching_subscribers<D: Backend>() {
    let (backend, database) = shop::<D>();
    let other = backend
        .wait(backend.storage().create_database::<Shop>("other"))
        .unwrap();
    assert_eq!(
        backend.wait(database.publish("orders.created", &0)),
        Ok(0),
        "there are no subscribers yet"
    );
    let orders = backend.wait(database.subscribe(&["orders.*"])).unwrap();
    let everything = backend.wait(database.subscribe(&["users", "**"])).unwrap();
    let elsewhere = backend.wait(other.subscribe(&["**"])).unwrap();
    assert_eq!(backend.wait(database.publish("orders.created", &1)), Ok(2));
    assert_eq!(backend.wait(database.publish("orders.created.eu", &2)), Ok(1));
    assert_eq!(
        backend.wait(database.publish("users", &3)),
        Ok(1),
        "once, although two patterns match"
    );
    let received = backend.wait(orders.receive()).unwrap();
    assert_eq!(
        (received.topic.as_str(), received.payload.read::<u32>().unwrap()),
        ("orders.created", 1)
    );
    assert_eq!(orders.try_receive(), Ok(None));
    for expected in 1..=3 {
        assert_eq!(
            backend
                .wait(everything.receive())
                .unwrap()
                .payload
                .read::<u32>()
                .unwrap(),
            expected
        );
    }
    assert_eq!(elsewhere.try_receive(), Ok(None));
    drop(orders);
    let until = Instant::now() + D::UNSUBSCRIBE_DELAY;
    while Instant::now() < until && backend.wait(database.publish("orders.created", &4)).unwrap() == 2 {}
    assert_eq!(backend.wait(database.publish("orders.created", &4)), Ok(1));
    for topic in ["", "a b", "a..b", "a.*"] {
        let error = backend.wait(database.publish(topic, &1)).unwrap_err();
        assert!(error.to_string().contains("is not a topic"), "{error}");
    }
    let error = backend
        .wait(database.subscribe(&["**.a"]))
        .map(|_| ())
        .unwrap_err();
    assert!(error.to_string().contains("is not a pattern"), "{error}");
}

/// A slow subscriber learns how many messages it missed.
pub fn slow_subscriber_gets_lagged_error<D: Backend>() {
    let (backend, database) = shop::<D>();
    let slow = backend.wait(database.subscribe(&["t"])).unwrap();
    for n in 0..2000u32 {
        backend.wait(database.publish("t", &n)).unwrap();
    }
    let mut dropped = 0;
    let next = loop {
        match backend.wait(slow.receive()) {
            Ok(message) => break message.payload.read::<u64>().unwrap(),
            // Messages still in flight may cause further drops.
            Err(Error::Lagged(more)) => dropped += more,
            Err(error) => panic!("{error}"),
        }
    };
    assert!((1..2000).contains(&dropped));
    assert_eq!(next, dropped, "only the oldest messages were dropped");
}

/// Deleting a database closes its subscriptions.
pub fn subscriptions_close_with_the_database<D: Backend>() {
    let (backend, database) = shop::<D>();
    let subscriber = backend.wait(database.subscribe(&["t"])).unwrap();
    backend.wait(database.publish("t", &1)).unwrap();
    backend.wait(backend.storage().delete_database("shop")).unwrap();
    assert!(
        backend.wait(subscriber.receive()).is_ok(),
        "queued messages are still delivered"
    );
    assert_eq!(backend.wait(subscriber.receive()), Err(Error::Closed));
}
