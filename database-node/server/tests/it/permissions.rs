//! Authorization of every request type over every protocol.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pliantdb_client::{
    Body, Client, Connection, Error, Options, Secret, StorageConnection, Subscriber, TakeSnapshot,
};
use pliantdb_conformance::http;
use pliantdb_core::access::{Action, Need, Permission, administrator, examples, needed};
use pliantdb_core::protocol::{AccountsRequest, Credentials, Reply, ServerRequest};
use pliantdb_core::{DatabaseName, Request, UserName};

use crate::node::Node;

const PASSWORD: &str = "correct horse battery";

fn connect(address: &str, user: &str) -> Result<Client, Error> {
    let options = Options {
        credentials: Some(Credentials::Password {
            user: user.to_owned(),
            password: Secret::new(PASSWORD),
        }),
        ..Options::default()
    };
    Client::connect(address, options)
}

/// An authenticated client of any protocol.
enum Caller {
    /// QUIC or WebSocket.
    Native(Client),
    /// HTTP, with credentials on every request.
    Http(http::Client),
}

impl Caller {
    /// Returns `None` if the protocol cannot express the request.
    fn send(&self, request: ServerRequest) -> Option<Result<(), Error>> {
        match self {
            Self::Native(client) => Some(message(client, request)),
            Self::Http(client) => client.request(&request),
        }
    }
}

/// One client per protocol, logged in as `user`.
fn callers(node: &Node, user: &str) -> [Caller; 3] {
    let [quic, websocket] = urls(node).map(|url| Caller::Native(connect(&url, user).unwrap()));
    let basic = format!("Basic {}", STANDARD.encode(format!("{user}:{PASSWORD}")));
    let http = http::Client::new(node.address).with_authorization(basic);
    [quic, websocket, Caller::Http(http)]
}

/// The node's QUIC and WebSocket URLs.
fn urls(node: &Node) -> [String; 2] {
    [node.quic_url(), node.websocket_url()]
}

fn set_user(client: &Client, name: &str, role: Option<&str>) {
    let roles: BTreeSet<_> = role.map(|role| role.parse().unwrap()).into_iter().collect();
    let set = AccountsRequest::SetUser {
        name: name.parse().unwrap(),
        password: Some(Secret::new(PASSWORD)),
        roles: Some(roles),
        is_disabled: None,
    };
    assert_eq!(client.request(ServerRequest::Accounts(set)), Ok(Reply::Done));
}

fn set_role(client: &Client, name: &str, permissions: Vec<Permission>) {
    let name = name.parse().unwrap();
    let set = AccountsRequest::SetRole { name, permissions };
    assert_eq!(client.request(ServerRequest::Accounts(set)), Ok(Reply::Done));
}

/// Creates the first user, an administrator, and connects as that user.
fn root(node: &Node) -> Client {
    let open = Client::connect(&node.quic_url(), Options::default()).unwrap();
    set_user(&open, "root", Some(administrator().as_str()));
    // Once a user exists, unauthenticated requests are rejected.
    assert!(matches!(open.databases(), Err(Error::Unauthenticated(_))));
    assert!(matches!(
        Client::connect(&node.quic_url(), Options::default()),
        Err(Error::Unauthenticated(_))
    ));
    connect(&node.quic_url(), "root").unwrap()
}

fn permissions(texts: &[&str]) -> Vec<Permission> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

/// Sends a request, using the client's own API where a raw request would not work.
fn message(client: &Client, message: ServerRequest) -> Result<(), Error> {
    match message {
        // A snapshot belongs to its connection, so take one first.
        ServerRequest::RequestAt { request, .. } => {
            let database = client.database::<()>("shop")?.snapshot()?;
            match request {
                Request::Reduce(_) => database.collection::<Order>().list().all().map(drop),
                _ => panic!("unexpected example request"),
            }
        }
        ServerRequest::Request { database, request } => {
            let database = DatabaseName::clone(&database.name);
            let message = ServerRequest::Request {
                database: database.into(),
                request,
            };
            client.request(message).map(drop)
        }
        message => client.request(message).map(drop),
    }
}

#[derive(Debug, serde::Serialize, serde::Deserialize, pliantdb_client::Collection)]
#[collection(name = "orders")]
struct Order(u32);

#[test]
fn every_request_checks_its_permission_on_every_protocol() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    let root = root(&node);
    for name in ["with", "without"] {
        set_role(&root, name, Vec::new());
        set_user(&root, name, Some(name));
    }
    let protocols = ["QUIC", "WebSocket", "HTTP"].into_iter();
    let caller_pairs = callers(&node, "with").into_iter().zip(callers(&node, "without"));
    for (protocol, (with, without)) in protocols.zip(caller_pairs) {
        let mut kinds = BTreeSet::new();
        for (request, sufficient) in examples::table() {
            kinds.insert(examples::kind(&request));
            // Earlier examples may have deleted the database.
            let _ = root.create_database::<()>("shop");
            if sufficient.is_empty() {
                // Needs no permission, and would end the connection.
                continue;
            }
            // A read from a snapshot needs the same permission as a plain read.
            let sufficient = match &request {
                ServerRequest::RequestAt { .. } => &["read on collection shop/orders"],
                _ => sufficient,
            };
            set_role(&root, "with", permissions(sufficient));
            let Some(result) = with.send(request.clone()) else {
                let is_native_only = matches!(
                    request,
                    ServerRequest::Snapshot { .. }
                        | ServerRequest::RequestAt { .. }
                        | ServerRequest::Backup { .. }
                );
                assert!(
                    is_native_only && protocol == "HTTP",
                    "{protocol} cannot express {request:?}"
                );
                continue;
            };
            assert!(
                !matches!(result, Err(Error::Denied(_) | Error::Unauthenticated(_))),
                "{protocol}: {request:?} with {sufficient:?}: {result:?}"
            );
            for need in needed(&request) {
                let lacking = match need {
                    // Any permission on the database would suffice, so grant none on it.
                    Need::Any(_) => vec!["all on server".parse().unwrap()],
                    _ if matches!(request, ServerRequest::RequestAt { .. }) => {
                        permissions(&["all on keys shop/*"])
                    }
                    Need::Action(needed, _) => Action::ALL
                        .into_iter()
                        .filter(|action| *action != needed)
                        .map(|action| format!("{action} on everything").parse().unwrap())
                        .collect(),
                };
                set_role(&root, "without", lacking);
                if matches!(request, ServerRequest::OpenDatabase { schema: Some(_), .. }) {
                    // Recreate the database, because setting the schema that it already has needs no permission.
                    root.delete_database("shop").unwrap();
                    drop(root.create_database::<()>("shop").unwrap());
                }
                let result = without.send(request.clone());
                assert!(
                    matches!(&result, Some(Err(Error::Denied(why))) if why.contains("lacks the permission")),
                    "{protocol}: {request:?} without {need}: {result:?}"
                );
            }
        }
        assert!(
            kinds.into_iter().eq(0..examples::KINDS),
            "a request kind has no example"
        );
    }
}

#[test]
fn disabling_user_revokes_open_connections() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    let root = root(&node);
    for url in urls(&node) {
        set_user(&root, "ada", Some("writer"));
        let ada = connect(&url, "ada").unwrap();
        let database = ada.database::<()>("default").unwrap();
        let topic = "news".parse().unwrap();
        let news = database.subscribe(&["news"]).unwrap();
        let publish = |text: &str| {
            let payload = Body::of(&text).unwrap();
            let message = pliantdb_core::Message {
                topic: "news".parse().unwrap(),
                payload,
            };
            let database: DatabaseName = "default".parse().unwrap();
            let request = Request::Publish(message);
            root.request(ServerRequest::Request {
                database: database.into(),
                request,
            })
            .unwrap();
        };
        publish("one");
        assert_eq!(news.receive().unwrap().topic, topic);
        let snapshot = database.snapshot().unwrap();
        assert!(snapshot.collection::<Order>().list().all().is_ok());

        let name: UserName = "ada".parse().unwrap();
        let disable = |is_disabled| {
            let set = AccountsRequest::SetUser {
                name: name.clone(),
                password: None,
                roles: None,
                is_disabled: Some(is_disabled),
            };
            assert_eq!(root.request(ServerRequest::Accounts(set)), Ok(Reply::Done));
        };
        disable(true);
        let refused = |error: Error| assert!(matches!(error, Error::Unauthenticated(_)), "{error}");
        refused(ada.databases().unwrap_err());
        refused(snapshot.collection::<Order>().list().all().unwrap_err());
        publish("two");
        // The subscription is closed, and later messages are not delivered.
        assert_eq!(news.receive().unwrap_err(), Error::Closed);
        refused(connect(&url, "ada").map(drop).unwrap_err());
        disable(false);
        std::thread::sleep(Duration::from_millis(10));
        assert!(ada.databases().is_ok(), "the connection stayed open");
    }
}
