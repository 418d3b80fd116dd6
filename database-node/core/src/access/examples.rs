//! An example of every kind of request, for authorization tests.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use super::KeyOwner;
use crate::protocol::{AccountsRequest, DatabaseHandle, SchemaOffer, Secret, ServerRequest};
use crate::{
    Body, Change, ChangeAction, FeedStart, Freshness, KeyAction, KeyCondition, KeyListing, KeySelection,
    Listing, Message, Number, Order, Precondition, Query, Request,
};

fn request(request: Request) -> ServerRequest {
    ServerRequest::Request {
        database: DatabaseHandle::from("shop".parse::<crate::DatabaseName>().unwrap()),
        request,
    }
}

fn change(collection: &str, action: ChangeAction) -> Change {
    Change {
        collection: collection.parse().unwrap(),
        action,
    }
}

fn query() -> Query {
    Query {
        collection: "orders".parse().unwrap(),
        view: "by-day".parse().unwrap(),
        keys: KeySelection::All,
        order: Order::Ascending,
        limit: None,
        after: None,
        freshness: Freshness::Current,
    }
}

fn keys(action: KeyAction) -> ServerRequest {
    request(Request::ChangeKey {
        namespace: "carts".parse().unwrap(),
        key: "k".parse().unwrap(),
        action,
    })
}

/// Every kind of request, on the database `shop`, with the minimal permissions that allow it.
#[must_use]
pub fn table() -> Vec<(ServerRequest, &'static [&'static str])> {
    let body = || Body::parse(b"1".to_vec()).unwrap();
    let collection = || "orders".parse().unwrap();
    let id = || "1".parse().unwrap();
    let precondition = Precondition::None;
    let schema = || SchemaOffer {
        name: "shop".parse().unwrap(),
        views: Vec::new(),
    };
    let (name, database) = (
        || "shop".parse().unwrap(),
        || DatabaseHandle {
            name: "shop".parse().unwrap(),
            number: Some(1),
        },
    );
    const ADMINISTER: &[&str] = &["administer on server"];
    let accounts = |call, needs: &'static [&'static str]| (ServerRequest::Accounts(call), needs);
    vec![
        (ServerRequest::Databases, &["list on server"]),
        (
            ServerRequest::CreateDatabase {
                name: name(),
                schema: None,
            },
            &["create on database shop"],
        ),
        (
            ServerRequest::CreateDatabase {
                name: name(),
                schema: Some(schema()),
            },
            &["create on database shop"],
        ),
        (
            ServerRequest::OpenDatabase {
                name: name(),
                schema: None,
            },
            &["call on api shop/search"],
        ),
        (
            ServerRequest::OpenDatabase {
                name: name(),
                schema: Some(schema()),
            },
            &["define on database shop"],
        ),
        (
            ServerRequest::DeleteDatabase { name: name() },
            &["drop on database shop"],
        ),
        (
            ServerRequest::Subscribe {
                database: database(),
                patterns: vec!["orders.*".parse().unwrap(), "news".parse().unwrap()],
            },
            &["subscribe on topic shop/orders.*", "subscribe on topic shop/news"],
        ),
        (
            ServerRequest::Snapshot { database: database() },
            &["read on keys shop/carts"],
        ),
        (
            ServerRequest::RequestAt {
                snapshot: 1,
                request: Request::Reduce(query()),
            },
            ADMINISTER,
        ),
        (
            request(Request::Get {
                collection: collection(),
                ids: vec![id()],
            }),
            &["read on collection shop/orders"],
        ),
        (
            request(Request::List {
                collection: collection(),
                listing: Listing::default(),
            }),
            &["read on collection shop/orders"],
        ),
        (
            request(Request::Count {
                collection: collection(),
                listing: Listing::default(),
            }),
            &["read on collection shop/orders"],
        ),
        (
            request(Request::Transact(vec![
                change(
                    "a",
                    ChangeAction::Insert {
                        id: None,
                        body: body(),
                    },
                ),
                change(
                    "b",
                    ChangeAction::Put {
                        id: id(),
                        body: body(),
                        precondition,
                    },
                ),
                change(
                    "c",
                    ChangeAction::Delete {
                        id: id(),
                        precondition,
                    },
                ),
                change(
                    "d",
                    ChangeAction::Check {
                        id: id(),
                        precondition,
                    },
                ),
                change(
                    "a",
                    ChangeAction::Delete {
                        id: id(),
                        precondition,
                    },
                ),
            ])),
            &[
                "write on collection shop/a",
                "write on collection shop/b",
                "delete on collection shop/c",
                "read on collection shop/d",
                "delete on collection shop/a",
            ],
        ),
        (
            request(Request::Query {
                query: query(),
                with_documents: false,
            }),
            &["read on view shop/orders/by-day"],
        ),
        (
            request(Request::Query {
                query: query(),
                with_documents: true,
            }),
            &["read on collection shop/orders"],
        ),
        (
            request(Request::Reduce(query())),
            &["read on view shop/orders/by-day"],
        ),
        (
            request(Request::ReduceGrouped(query())),
            &["read on view shop/orders/by-day"],
        ),
        (
            request(Request::DeleteMatching(query())),
            &[
                "read on view shop/orders/by-day",
                "delete on collection shop/orders",
            ],
        ),
        (
            request(Request::ViewStatus {
                collection: collection(),
                view: "by-day".parse().unwrap(),
            }),
            &["read on view shop/orders/by-day"],
        ),
        (
            request(Request::GetKey {
                namespace: "carts".parse().unwrap(),
                key: "k".parse().unwrap(),
            }),
            &["read on keys shop/carts"],
        ),
        (
            request(Request::ListKeys {
                namespace: "carts".parse().unwrap(),
                listing: KeyListing::default(),
            }),
            &["read on keys shop/carts"],
        ),
        (
            keys(KeyAction::Set {
                value: body(),
                expiry: crate::Expiry::Never,
                condition: KeyCondition::Always,
            }),
            &["read on keys shop/carts", "write on keys shop/carts"],
        ),
        (
            keys(KeyAction::Increment {
                by: Number::Integer(1),
            }),
            &["read on keys shop/carts", "write on keys shop/carts"],
        ),
        (
            keys(KeyAction::Expire {
                expiry: crate::Expiry::Never,
            }),
            &["read on keys shop/carts", "write on keys shop/carts"],
        ),
        (
            keys(KeyAction::Delete {
                condition: KeyCondition::Always,
            }),
            &["read on keys shop/carts", "delete on keys shop/carts"],
        ),
        (
            request(Request::Publish(Message {
                topic: "orders.new".parse().unwrap(),
                payload: body(),
            })),
            &["publish on topic shop/orders.*"],
        ),
        (
            request(Request::Changes {
                from: FeedStart::Oldest,
                limit: 1,
                wait: std::time::Duration::ZERO,
            }),
            &["read on database shop"],
        ),
        (
            request(Request::Call {
                api: "search".parse().unwrap(),
                body: body(),
            }),
            &["call on api shop/search"],
        ),
        accounts(AccountsRequest::WhoAmI, &[]),
        accounts(AccountsRequest::LogOut, &[]),
        accounts(
            AccountsRequest::ChangePassword {
                old: Secret::new(""),
                new: Secret::new(""),
            },
            &[],
        ),
        accounts(AccountsRequest::Users, ADMINISTER),
        accounts(
            AccountsRequest::SetUser {
                name: "ada".parse().unwrap(),
                password: None,
                roles: None,
                is_disabled: None,
            },
            ADMINISTER,
        ),
        accounts(
            AccountsRequest::DeleteUser {
                name: "ada".parse().unwrap(),
            },
            ADMINISTER,
        ),
        accounts(AccountsRequest::Roles, ADMINISTER),
        accounts(
            AccountsRequest::SetRole {
                name: "clerk".parse().unwrap(),
                permissions: Vec::new(),
            },
            ADMINISTER,
        ),
        accounts(
            AccountsRequest::DeleteRole {
                name: "clerk".parse().unwrap(),
            },
            ADMINISTER,
        ),
        accounts(AccountsRequest::ApiKeys, ADMINISTER),
        accounts(
            AccountsRequest::CreateApiKey {
                name: "ci".parse().unwrap(),
                owner: KeyOwner::Roles(BTreeSet::new()),
                lifetime: None,
            },
            ADMINISTER,
        ),
        accounts(
            AccountsRequest::DeleteApiKey {
                name: "ci".parse().unwrap(),
            },
            ADMINISTER,
        ),
        (
            ServerRequest::Backup {
                to: "/backups".to_owned(),
            },
            &["backup on server"],
        ),
        (ServerRequest::Nodes { database: None }, &[]),
    ]
}

/// The index of a request's kind, below [`KINDS`]. The exhaustive match forces every new kind to be added here, and a
/// test then requires it in the table.
#[must_use]
pub fn kind(call: &ServerRequest) -> usize {
    match call {
        ServerRequest::Databases => 0,
        ServerRequest::CreateDatabase { .. } => 1,
        ServerRequest::OpenDatabase { schema: None, .. } => 2,
        ServerRequest::OpenDatabase { schema: Some(_), .. } => 3,
        ServerRequest::DeleteDatabase { .. } => 4,
        ServerRequest::Subscribe { .. } => 5,
        ServerRequest::Snapshot { .. } => 6,
        ServerRequest::RequestAt { .. } => 7,
        ServerRequest::Request { request, .. } => match request {
            Request::Get { .. } => 8,
            Request::List { .. } => 9,
            Request::Count { .. } => 10,
            Request::Transact(_) => 11,
            Request::Query {
                with_documents: false,
                ..
            } => 12,
            Request::Query {
                with_documents: true, ..
            } => 13,
            Request::Reduce(_) => 14,
            Request::ReduceGrouped(_) => 15,
            Request::DeleteMatching(_) => 16,
            Request::ViewStatus { .. } => 17,
            Request::GetKey { .. } => 18,
            Request::ListKeys { .. } => 19,
            Request::ChangeKey { action, .. } => match action {
                KeyAction::Set { .. } => 20,
                KeyAction::Increment { .. } => 21,
                KeyAction::Expire { .. } => 22,
                KeyAction::Delete { .. } => 23,
            },
            Request::Publish(_) => 24,
            Request::Changes { .. } => 25,
            Request::Call { .. } => 26,
        },
        ServerRequest::Accounts(call) => match call {
            AccountsRequest::WhoAmI => 27,
            AccountsRequest::LogOut => 28,
            AccountsRequest::ChangePassword { .. } => 29,
            AccountsRequest::Users => 30,
            AccountsRequest::SetUser { .. } => 31,
            AccountsRequest::DeleteUser { .. } => 32,
            AccountsRequest::Roles => 33,
            AccountsRequest::SetRole { .. } => 34,
            AccountsRequest::DeleteRole { .. } => 35,
            AccountsRequest::ApiKeys => 36,
            AccountsRequest::CreateApiKey { .. } => 37,
            AccountsRequest::DeleteApiKey { .. } => 38,
        },
        ServerRequest::Backup { .. } => 39,
        ServerRequest::Nodes { .. } => 40,
    }
}

/// The number of kinds.
pub const KINDS: usize = 41;
