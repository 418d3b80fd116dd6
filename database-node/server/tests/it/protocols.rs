//! The QUIC and WebSocket protocols, with well-behaved and misbehaving clients.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::{SinkExt, StreamExt};
use pliantdb_client::{AsyncClient, Client, Options};
use pliantdb_core::protocol::{
    FromClient, FromServer, Greeting, Hello, PROTOCOL_VERSION, Reply, RequestEnvelope, ServerRequest,
    WEBSOCKET_PATH, WEBSOCKET_PROTOCOL, decode, encode,
};
use pliantdb_core::{
    Body, Collection, Connection, Consistency, Error, FeedStart, KeyAction, NamespaceName, Number, Request,
    RequestId, Response, StorageConnection, Subscriber,
};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio_tungstenite::tungstenite::handshake::server as handshake;
use tokio_tungstenite::tungstenite::http::HeaderValue;
use tokio_tungstenite::tungstenite::http::header::SEC_WEBSOCKET_PROTOCOL;
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_tungstenite::{MaybeTlsStream, WebSocketStream, accept_hdr_async, connect_async};

use crate::node::Node;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "notes")]
struct Note {
    text: String,
}

fn note(text: &str) -> Note {
    Note {
        text: text.to_owned(),
    }
}

fn runtime() -> Runtime {
    Runtime::new().unwrap()
}

async fn client(address: &str) -> AsyncClient {
    AsyncClient::connect(address, Options::default()).await.unwrap()
}

/// A WebSocket connection that sends arbitrary bytes.
pub(crate) struct RawSocket(pub(crate) WebSocketStream<MaybeTlsStream<TcpStream>>);

impl RawSocket {
    async fn open(address: SocketAddr) -> Self {
        Self(
            connect_async(format!("ws://{address}{WEBSOCKET_PATH}"))
                .await
                .unwrap()
                .0,
        )
    }

    pub(crate) async fn handshake(address: SocketAddr) -> Self {
        let mut raw = Self::open(address).await;
        raw.send(encode(&hello()).unwrap()).await;
        assert!(matches!(
            raw.receive::<Greeting>().await,
            Some(Greeting::Welcome(_))
        ));
        raw
    }

    pub(crate) async fn send(&mut self, bytes: Vec<u8>) {
        self.0.send(Message::Binary(bytes.into())).await.unwrap();
    }

    /// The next message; `None` when the connection is closed.
    async fn receive<T: pliantdb_core::protocol::WireMessage>(&mut self) -> Option<T> {
        loop {
            match tokio::time::timeout(Duration::from_secs(20), self.0.next())
                .await
                .unwrap()
            {
                Some(Ok(Message::Binary(bytes))) => return Some(decode(&bytes).unwrap()),
                Some(Ok(Message::Close(_)) | Err(_)) | None => return None,
                Some(Ok(_)) => {}
            }
        }
    }
}

fn hello() -> Hello {
    Hello {
        oldest: PROTOCOL_VERSION,
        newest: PROTOCOL_VERSION,
        credentials: None,
        agent: "a test".to_owned(),
    }
}

pub(crate) fn request_message(number: u64, request: ServerRequest) -> FromClient {
    FromClient::Ask(RequestEnvelope {
        number,
        deadline: None,
        request_id: None,
        consistency: Consistency::default(),
        ask: request,
    })
}

fn increment() -> Request {
    Request::ChangeKey {
        namespace: "n".parse::<NamespaceName>().unwrap(),
        key: "k".parse().unwrap(),
        action: KeyAction::Increment { by: Number::from(1) },
    }
}

pub(crate) fn default_database_request(request: Request) -> ServerRequest {
    ServerRequest::Request {
        database: "default".parse::<pliantdb_core::DatabaseName>().unwrap().into(),
        request,
    }
}

#[test]
fn all_protocols_serve_the_same_data() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    runtime().block_on(async {
        let (quic, websocket) = (
            client(&node.quic_url()).await,
            client(&node.websocket_url()).await,
        );
        let (quic, websocket) = (
            quic.database::<Note>("default").await.unwrap(),
            websocket.database::<Note>("default").await.unwrap(),
        );
        let messages = websocket.subscribe(&["notes.*"]).await.unwrap();
        let written = quic.collection::<Note>().insert(note("hello")).await.unwrap();
        assert_eq!(quic.publish("notes.new", &written.id).await, Ok(1));
        let message = messages.receive().await.unwrap();
        let id = message.payload.read().unwrap();
        assert_eq!(websocket.collection::<Note>().get(&id).await, Ok(Some(written)));
        // Too large for the lane, in both directions.
        let large = note(&"x".repeat(3 << 20));
        let stored = quic.collection::<Note>().insert(large.clone()).await.unwrap();
        assert_eq!(
            quic.collection::<Note>()
                .get(&stored.id)
                .await
                .unwrap()
                .unwrap()
                .contents,
            large
        );
    });
    // HTTP sees it too.
    let listed = node.get("/v1/default/notes");
    assert!(listed.body.contains("hello"), "{}", listed.body);
}

#[test]
fn writes_apply_exactly_once_across_kill_9() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let mut node = Node::start(&data);
    let (http, quic) = (node.address.to_string(), node.quic.to_string());
    runtime().block_on(async {
        for address in [node.quic_url(), node.websocket_url()] {
            let database = client(&address).await.database::<Note>("default").await.unwrap();
            let before: Option<u64> = database.key_value("n").get("count").await.unwrap();
            let counting: Vec<_> = (0..200)
                .map(|_| {
                    let database = database.clone();
                    tokio::spawn(async move { database.key_value("n").increment("count", 1).await })
                })
                .collect();
            tokio::time::sleep(Duration::from_millis(5)).await;
            node.kill();
            node = Node::start_with(&data, &["--listen", &http, "--quic-listen", &quic]);
            for counted in counting {
                counted.await.unwrap().unwrap();
            }
            let after: Option<u64> = database.key_value("n").get("count").await.unwrap();
            assert_eq!(
                after,
                Some(before.unwrap_or_default() + 200),
                "each increment applies exactly once over {address}"
            );
        }
    });
}

/// The request number, if the message is a write.
fn write_request_number(message: &Message) -> Option<u64> {
    let Message::Binary(bytes) = message else {
        return None;
    };
    match decode(bytes).ok()? {
        FromClient::Ask(RequestEnvelope {
            number,
            ask: ServerRequest::Request { request, .. },
            ..
        }) if request.is_write() => Some(number),
        _ => None,
    }
}

/// A proxy that drops the connection instead of relaying the first write's response, and fails later writes with
/// `DiskFull`.
async fn run_lossy_proxy(listener: TcpListener, node: SocketAddr) {
    let mut was_lost = false;
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        #[expect(
            clippy::result_large_err,
            reason = "tungstenite dictates the callback's error type"
        )]
        let take_protocol = |_: &handshake::Request, mut response: handshake::Response| {
            let protocol = HeaderValue::from_static(WEBSOCKET_PROTOCOL);
            response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, protocol);
            Ok(response)
        };
        let mut client = accept_hdr_async(stream, take_protocol).await.unwrap();
        let mut server = RawSocket::open(node).await.0;
        loop {
            tokio::select! {
                Some(Ok(message)) = client.next() => match write_request_number(&message) {
                    Some(_) if !was_lost => {
                        was_lost = true;
                        server.send(message).await.unwrap();
                        server.next().await;
                        break;
                    }
                    Some(number) => {
                        let full = FromServer::Answer {
                            number,
                            result: Err(Error::DiskFull("no room".to_owned())),
                            position: None,
                        };
                        client.send(Message::Binary(encode(&full).unwrap().into())).await.unwrap();
                    }
                    None => server.send(message).await.unwrap(),
                },
                Some(Ok(response)) = server.next() => client.send(response).await.unwrap(),
                else => break,
            }
        }
    }
}

#[test]
fn lost_write_response_is_reported_as_indeterminate() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    runtime().block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("ws://{}", listener.local_addr().unwrap());
        tokio::spawn(run_lossy_proxy(listener, node.address));
        let database = client(&address).await.database::<()>("default").await.unwrap();
        let written = database.collection::<Note>().insert(note("a")).await;
        assert!(matches!(written, Err(Error::Disconnected(_))), "{written:?}");
    });
    let notes = node.get("/v1/default/notes").json();
    assert_eq!(notes["documents"].as_array().unwrap().len(), 1, "{notes}");
}

#[test]
fn subscriptions_resume_after_restart() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let mut node = Node::start(&data);
    let (http, quic) = (node.address.to_string(), node.quic.to_string());
    runtime().block_on(async {
        for address in [node.quic_url(), node.websocket_url()] {
            let database = client(&address).await.database::<Note>("default").await.unwrap();
            let messages = database.subscribe(&["a"]).await.unwrap();
            node.stop();
            node = Node::start_with(&data, &["--listen", &http, "--quic-listen", &quic]);
            // The subscriber is notified that it may have missed messages, then receives new ones.
            assert!(matches!(messages.receive().await, Err(Error::Lagged(_))));
            let other = client(&address).await.database::<Note>("default").await.unwrap();
            let mut receivers = 0;
            while receivers == 0 {
                receivers = other.publish("a", &1).await.unwrap();
            }
            assert_eq!(messages.receive().await.unwrap().payload.as_str(), "1");
        }
    });
}

#[test]
fn idle_subscriber_detects_killed_server_quickly() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let mut node = Node::start(&data);
    let (http, quic) = (node.address.to_string(), node.quic.to_string());
    runtime().block_on(async {
        for address in [node.quic_url(), node.websocket_url()] {
            let database = client(&address).await.database::<Note>("default").await.unwrap();
            let messages = database.subscribe(&["a"]).await.unwrap();
            node.kill();
            node = Node::start_with(&data, &["--listen", &http, "--quic-listen", &quic]);
            let received = tokio::time::timeout(Duration::from_secs(7), messages.receive()).await;
            assert!(
                matches!(received, Ok(Err(Error::Lagged(_)))),
                "over {address}: {received:?}"
            );
        }
    });
}

#[test]
fn request_id_deduplicates_across_connections_and_expires() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    runtime().block_on(async {
        let mut counted = Vec::new();
        let now = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap();
        let id = |millis: u128| RequestId::new(u64::try_from(millis).unwrap(), 77);
        for request_id in [id(now.as_millis()), id(now.as_millis()), id(1_000)] {
            let mut raw = RawSocket::handshake(node.address).await;
            let message = FromClient::Ask(RequestEnvelope {
                number: 1,
                deadline: None,
                request_id: Some(request_id),
                consistency: Consistency::default(),
                ask: default_database_request(increment()),
            });
            raw.send(encode(&message).unwrap()).await;
            let Some(FromServer::Answer { result, .. }) = raw.receive().await else {
                panic!("no response")
            };
            counted.push(result);
        }
        let value = |result: &Result<Reply, Error>| match result {
            Ok(Reply::Response(Response::Key(outcome))) => outcome.current.clone(),
            _ => None,
        };
        assert_eq!(value(&counted[0]).unwrap().as_str(), "1");
        assert_eq!(
            value(&counted[1]).unwrap().as_str(),
            "1",
            "the retry is deduplicated"
        );
        let expired = counted[2].clone().unwrap_err().to_string();
        assert!(
            expired.contains("read"),
            "the error should give the fix: {expired}"
        );
    });
}

#[test]
fn rejects_protocol_violations() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(
        &folder.path().join("data"),
        &["--header-timeout", "500ms", "--max-body-size", "1Mi"],
    );
    runtime().block_on(async {
        // An unsupported protocol version.
        let mut raw = RawSocket::open(node.address).await;
        let newer = Hello {
            oldest: 9,
            newest: 12,
            ..hello()
        };
        raw.send(encode(&newer).unwrap()).await;
        match raw.receive::<Greeting>().await {
            Some(Greeting::Refused(error)) => {
                assert!(error.to_string().contains("versions 9 to 12"), "{error}");
            }
            other => panic!("{other:?}"),
        }
        assert!(
            raw.receive::<FromServer>().await.is_none(),
            "the connection is closed"
        );
        // A client that never sends `Hello` times out.
        let mut idle = RawSocket::open(node.address).await;
        assert!(idle.receive::<Greeting>().await.is_none());
        // Garbage before or after the handshake closes only that connection.
        for garbage in [
            vec![],
            vec![0xc1; 100],
            b"GET / HTTP/1.1".to_vec(),
            vec![0xdf; 40],
        ] {
            let mut raw = RawSocket::open(node.address).await;
            raw.send(garbage.clone()).await;
            assert!(!matches!(
                raw.receive::<Greeting>().await,
                Some(Greeting::Welcome(_))
            ));
            let mut raw = RawSocket::handshake(node.address).await;
            raw.send(garbage).await;
            assert!(raw.receive::<FromServer>().await.is_none());
        }
        // An oversized message.
        let mut raw = RawSocket::handshake(node.address).await;
        let _ = raw.0.send(Message::Binary(vec![0; 2 << 20].into())).await;
        assert!(raw.receive::<FromServer>().await.is_none());
        // A request number that is already in flight.
        let mut raw = RawSocket::handshake(node.address).await;
        let waiting = default_database_request(Request::Changes {
            from: FeedStart::Now,
            limit: 1,
            wait: Duration::from_secs(20),
        });
        raw.send(encode(&request_message(1, waiting.clone())).unwrap())
            .await;
        raw.send(encode(&request_message(1, waiting)).unwrap()).await;
        assert!(raw.receive::<FromServer>().await.is_none());
        // Invalid JSON gets an error response, and the connection stays open.
        let mut raw = RawSocket::handshake(node.address).await;
        let publish = default_database_request(Request::Publish(pliantdb_core::Message {
            topic: "a".parse().unwrap(),
            payload: Body::from_checked("{\"a\":".to_owned()),
        }));
        raw.send(encode(&request_message(5, publish)).unwrap()).await;
        match raw.receive::<FromServer>().await {
            Some(FromServer::Answer {
                number: 5,
                result: Err(Error::Invalid(reason)),
                ..
            }) => assert!(reason.contains("line 1"), "{reason}"),
            other => panic!("{other:?}"),
        }
        raw.send(encode(&request_message(6, ServerRequest::Databases)).unwrap())
            .await;
        assert!(matches!(
            raw.receive::<FromServer>().await,
            Some(FromServer::Answer {
                number: 6,
                result: Ok(Reply::Databases(_)),
                ..
            })
        ));
    });
    assert_eq!(node.get("/healthz").status, 200);
}

#[test]
fn cancelled_request_gets_no_response_and_deadline_applies() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&folder.path().join("data"), &["--max-in-flight", "2"]);
    let waiting = |wait| {
        default_database_request(Request::Changes {
            from: FeedStart::Now,
            limit: 1,
            wait: Duration::from_secs(wait),
        })
    };
    runtime().block_on(async {
        let mut raw = RawSocket::handshake(node.address).await;
        raw.send(encode(&request_message(1, waiting(60))).unwrap()).await;
        let message = FromClient::Ask(RequestEnvelope {
            number: 2,
            deadline: Some(Duration::from_millis(300)),
            request_id: None,
            consistency: Consistency::default(),
            ask: waiting(60),
        });
        raw.send(encode(&message).unwrap()).await;
        raw.send(encode(&FromClient::Stop(1)).unwrap()).await;
        // The in-flight limit holds back the third request until another one ends.
        raw.send(encode(&request_message(3, ServerRequest::Databases)).unwrap())
            .await;
        let mut responses = Vec::new();
        for _ in 0..2 {
            match raw.receive::<FromServer>().await {
                Some(FromServer::Answer { number, result, .. }) => responses.push((number, result.is_ok())),
                other => panic!("{other:?}"),
            }
        }
        responses.sort_unstable();
        assert_eq!(responses, [(2, false), (3, true)]);
    });
}

#[test]
fn stalled_reader_is_disconnected_without_blocking_others() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&folder.path().join("data"), &["--request-timeout", "1s"]);
    runtime().block_on(async {
        let reader = client(&node.quic_url()).await;
        let database = reader.database::<Note>("default").await.unwrap();
        let stored = database
            .collection::<Note>()
            .insert(note(&"x".repeat(1 << 20)))
            .await
            .unwrap();
        let mut stalled = RawSocket::handshake(node.address).await;
        let get = default_database_request(Request::Get {
            collection: "notes".parse().unwrap(),
            ids: vec![stored.id.clone()],
        });
        for number in 0..100 {
            if stalled
                .0
                .send(Message::Binary(
                    encode(&request_message(number, get.clone())).unwrap().into(),
                ))
                .await
                .is_err()
            {
                break;
            }
        }
        // Others are served meanwhile.
        for _ in 0..20 {
            assert!(
                database
                    .collection::<Note>()
                    .get(&stored.id)
                    .await
                    .unwrap()
                    .is_some()
            );
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        let mut received = 0;
        while stalled.receive::<FromServer>().await.is_some() {
            received += 1;
        }
        assert!(received < 100, "the connection should have been closed");
    });
}

#[test]
fn enforces_max_quic_connections() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&folder.path().join("data"), &["--max-connections", "3"]);
    runtime().block_on(async {
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(client(&node.quic_url()).await);
        }
        let options = Options {
            connect_timeout: Duration::from_secs(3),
            ..Options::default()
        };
        let refused = AsyncClient::connect(&node.quic_url(), options).await;
        assert!(matches!(refused, Err(Error::Unreachable(_))));
        clients.pop();
        let mut connected = Err(Error::Closed);
        for _ in 0..100 {
            connected = AsyncClient::connect(&node.quic_url(), Options::default())
                .await
                .map(drop);
            if connected.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        connected.unwrap();
    });
}

#[test]
fn enforces_max_websocket_connections() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&folder.path().join("data"), &["--max-connections", "3"]);
    let url = format!("ws://{}{WEBSOCKET_PATH}", node.address);
    runtime().block_on(async {
        let mut open = Vec::new();
        for _ in 0..3 {
            open.push(RawSocket::handshake(node.address).await);
        }
        match connect_async(&url).await.map(drop) {
            Err(tungstenite::Error::Http(response)) => assert_eq!(response.status(), 503),
            other => panic!("{other:?}"),
        }
        open.pop();
        for attempt in 0.. {
            if connect_async(&url).await.is_ok() {
                break;
            }
            assert!(attempt < 100, "the connection permit was not released");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn dropping_blocking_client_releases_connection() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&folder.path().join("data"), &["--max-connections", "3"]);
    for address in [node.quic_url(), node.websocket_url()] {
        for _ in 0..12 {
            let client = Client::connect(&address, Options::default()).unwrap();
            let database = client.database::<Note>("default").unwrap();
            drop(client);
            database.collection::<Note>().insert(note("a")).unwrap();
        }
    }
}

#[test]
fn client_can_cancel_requests_at_in_flight_limit() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start_with(&folder.path().join("data"), &["--max-in-flight", "2"]);
    runtime().block_on(async {
        for address in [node.quic_url(), node.websocket_url()] {
            let client = client(&address).await;
            let database = client.database::<Note>("default").await.unwrap();
            let mut waiting = Vec::new();
            for _ in 0..4 {
                let database = database.clone();
                waiting.push(tokio::spawn(async move {
                    database.changes(FeedStart::Now, 1, Duration::from_secs(60)).await
                }));
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
            for waiting in waiting {
                waiting.abort();
            }
            let result = tokio::time::timeout(Duration::from_secs(5), client.databases()).await;
            assert_eq!(result.expect("the request completes").unwrap().len(), 1);
        }
    });
}

#[test]
fn long_poll_does_not_delay_shutdown() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(&folder.path().join("data"));
    runtime().block_on(async {
        for address in [node.quic_url(), node.websocket_url()] {
            let options = Options {
                connect_timeout: Duration::from_millis(200),
                ..Options::default()
            };
            let client = AsyncClient::connect(&address, options).await.unwrap();
            let database = client.database::<Note>("default").await.unwrap();
            tokio::spawn(async move {
                database
                    .changes(FeedStart::Now, 10, Duration::from_secs(60))
                    .await
            });
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        let start = Instant::now();
        node.terminate();
        node.wait();
        assert!(start.elapsed() < Duration::from_secs(8), "{:?}", start.elapsed());
    });
}

#[test]
fn message_size_is_limited_before_handshake() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    runtime().block_on(async {
        let mut raw = RawSocket::open(node.address).await;
        // The header of an 8 MiB message: a final, binary, masked frame.
        let stream = raw.0.get_mut();
        let header = [&[0x82, 0xff][..], &(8_u64 << 20).to_be_bytes(), &[0; 4]].concat();
        stream.write_all(&header).await.unwrap();
        let mut sent = 0;
        let chunk = [0; 64 << 10];
        while sent < 7 << 20 && stream.write_all(&chunk).await.is_ok() {
            sent += chunk.len();
        }
        let closed = tokio::time::timeout(Duration::from_secs(5), raw.0.next()).await;
        assert!(
            matches!(closed, Ok(None | Some(Err(_)) | Some(Ok(Message::Close(_))))),
            "the server should close without reading the rest: {closed:?}"
        );
        // After the handshake, a message of this size is allowed.
        for address in [node.quic_url(), node.websocket_url()] {
            let database = client(&address).await.database::<Note>("default").await.unwrap();
            let large = database.collection::<Note>().insert(note(&"x".repeat(8 << 20)));
            large.await.unwrap();
        }
    });
}

#[test]
fn shutdown_completes_in_flight_requests() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(&folder.path().join("data"));
    runtime().block_on(async {
        let mut waiting = Vec::new();
        for address in [node.quic_url(), node.websocket_url()] {
            let database = client(&address).await.database::<Note>("default").await.unwrap();
            waiting.push(tokio::spawn(async move {
                database.changes(FeedStart::Now, 10, Duration::from_secs(2)).await
            }));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        node.terminate();
        for waiting in waiting {
            assert_eq!(waiting.await.unwrap().unwrap().transactions, []);
        }
        node.wait();
    });
}

#[test]
fn self_signed_certificate_requires_matching_fingerprint() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    runtime().block_on(async {
        let wrong = format!("pliant://{}?fingerprint={}", node.quic, "0".repeat(64));
        let options = Options {
            connect_timeout: Duration::from_secs(3),
            ..Options::default()
        };
        for address in [wrong, format!("pliant://{}", node.quic)] {
            let refused = AsyncClient::connect(&address, options.clone())
                .await
                .map(drop)
                .unwrap_err();
            assert!(matches!(refused, Error::Unreachable(_)), "{refused}");
        }
    });
}

#[test]
fn close_fails_pending_calls_and_releases_connection() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(&folder.path().join("data"));
    for url in [node.quic_url(), node.websocket_url()] {
        runtime().block_on(async {
            let client = client(&url).await;
            let database = client.database::<Note>("default").await.unwrap();
            let messages = database.subscribe(&["notes.*"]).await.unwrap();
            let clone = client.clone();
            let start = Instant::now();
            let waiting = database.changes(FeedStart::Now, 1, Duration::from_secs(20));
            let (waited, ()) = tokio::join!(waiting, async {
                tokio::time::sleep(Duration::from_millis(200)).await;
                clone.close().await;
            });
            assert!(matches!(waited, Err(Error::Closed)), "{waited:?}");
            assert_eq!(messages.receive().await, Err(Error::Closed));
            assert_eq!(client.databases().await, Err(Error::Closed));
            assert!(matches!(
                database.subscribe(&["notes.*"]).await,
                Err(Error::Closed)
            ));
            client.close().await;
            assert!(start.elapsed() < Duration::from_secs(5), "{:?}", start.elapsed());
        });
        let protocol = if url.starts_with("ws") {
            "WebSocket"
        } else {
            "Quic"
        };
        node.wait_for_metric(&format!("pliantdb_connections{{door=\"{protocol}\"}} 0"));
    }
    let client = Client::connect(&node.quic_url(), Options::default()).unwrap();
    client.close().unwrap();
    assert_eq!(client.databases(), Err(Error::Closed));
}
