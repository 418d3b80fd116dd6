//! Tests the client against a fake node with scripted responses.

use std::net::Ipv4Addr;

use pliantdb_core::admin::placement::Placement;
use pliantdb_core::admin::{
    Bootstrap, ClusterStatus, DesiredMode, Failover, FailoverPolicy, Mode, Promotion, ReplicationFactor,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::{Address, InvalidCredentials, Layout, NodeClient, NodeError, NodeReport, samples};

const NAME: &str = "shop-0.shop-nodes.store.svc";
const TOKEN: &str = "0123456789abcdef";

type Authority = CertifiedIssuer<'static, KeyPair>;

fn authority() -> Authority {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    CertifiedIssuer::self_signed(parameters, KeyPair::generate().expect("a key")).expect("an authority")
}

fn client(authority: &Authority) -> NodeClient {
    NodeClient::new(&authority.pem(), TOKEN).expect("a client")
}

/// A fake node that sends one scripted reply per connection, and records the requests.
struct Node {
    address: Address,
    requests: mpsc::UnboundedReceiver<String>,
}

#[derive(Clone)]
enum Reply {
    Bytes(Vec<u8>),
    /// Repeats these bytes forever.
    Endless(Vec<u8>),
    /// Closes the connection.
    Close,
    /// Never responds.
    Hang,
}

fn response(status: u16, body: &Value) -> Reply {
    Reply::Bytes(samples::response(status, body))
}

fn problem(status: u16, name: &str) -> Reply {
    let kind = format!("https://pliantdb.dev/problems/{name}");
    response(
        status,
        &json!({"type": kind, "title": "T", "status": status, "detail": format!("it is\n{name}")}),
    )
}

async fn node(authority: &Authority, replies: Vec<Reply>) -> Node {
    let key = KeyPair::generate().expect("a key");
    let parameters = CertificateParams::new(vec!["*.shop-nodes.store.svc".to_owned()]).expect("names");
    let certificate = parameters.signed_by(&key, authority).expect("a certificate");
    let chain: Vec<CertificateDer<'static>> = vec![certificate.der().clone()];
    let acceptor = samples::acceptor(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into());
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let address = Address {
        host: NAME.to_owned(),
        socket: listener.local_addr().expect("an address"),
    };
    let (recorder, requests) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        for reply in replies {
            let (stream, _) = listener.accept().await.expect("a connection");
            // A client that does not trust the certificate aborts the handshake.
            let Ok(mut stream) = acceptor.accept(stream).await else {
                continue;
            };
            let _ = recorder.send(samples::request(&mut stream).await);
            match reply {
                Reply::Bytes(bytes) => drop(stream.write_all(&bytes).await),
                Reply::Endless(bytes) => while stream.write_all(&bytes).await.is_ok() {},
                Reply::Close => {}
                Reply::Hang => std::future::pending().await,
            }
            let _ = stream.shutdown().await;
        }
    });
    Node { address, requests }
}

/// A fake node that responds with these bodies in order, and a client for it.
pub(crate) async fn scripted_node(code: u16, bodies: &[Value]) -> (NodeClient, Address) {
    let authority = authority();
    let replies = bodies.iter().map(|body| response(code, body)).collect();
    let node = node(&authority, replies).await;
    (client(&authority), node.address)
}

fn status() -> ClusterStatus {
    serde_json::from_value(json!({
        "cluster": "00", "node": "shop-0", "mode": "OneLeader", "leader": "shop-0", "survivesMinorities": false,
        "supervised": true, "switch": null, "groups": 2, "settled": 2, "failover": {"policy": "Manual"},
        "replicationFactor": 3, "applyVersion": 1, "nodes": [], "databases": []
    }))
    .expect("a status")
}

async fn report_for(reply: Reply) -> NodeReport {
    let authority = authority();
    let node = node(&authority, vec![reply]).await;
    client(&authority).report(&node.address).await
}

#[tokio::test]
async fn status_responses_map_to_node_reports() {
    let member = response(200, &serde_json::to_value(status()).expect("JSON"));
    assert_eq!(report_for(member).await, NodeReport::Member(Box::new(status())));
    for has_databases in [true, false] {
        let kind = "https://pliantdb.dev/problems/awaits-formation";
        let uninitialized = response(409, &json!({"type": kind, "hasDatabases": has_databases}));
        assert_eq!(
            report_for(uninitialized).await,
            NodeReport::Uninitialized { has_databases }
        );
    }
    let starting = NodeReport::Starting("it is starting".to_owned());
    assert_eq!(report_for(problem(503, "starting")).await, starting);
    let standalone = NodeReport::Unreachable("it is no-cluster".to_owned());
    assert_eq!(report_for(problem(409, "no-cluster")).await, standalone);
}

#[tokio::test]
async fn invalid_responses_count_as_unreachable() {
    let endless = b"HTTP/1.1 200 OK\r\n\r\n"
        .iter()
        .chain(&[b' '; 1 << 16])
        .copied()
        .collect();
    let replies = [
        (Reply::Bytes(b"SSH-2.0-OpenSSH\r\n".to_vec()), "invalid HTTP"),
        (
            response(200, &json!({"cluster": vec!["x"; 1000]})),
            "cannot parse the response",
        ),
        (
            Reply::Bytes(b"HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\nhm".to_vec()),
            "404",
        ),
        (Reply::Endless(endless), "limit"),
        (Reply::Hang, "no response within 5s"),
    ];
    for (reply, expected) in replies {
        let NodeReport::Unreachable(reason) = report_for(reply).await else {
            panic!("expected an unreachable node: {expected}");
        };
        assert!(reason.contains(expected) && reason.len() < 500, "{reason}");
    }
}

#[tokio::test]
async fn token_is_sent_only_to_verified_nodes() {
    let authority = authority();
    let mut untrusted = node(&self::authority(), vec![Reply::Close]).await;
    let NodeReport::Unreachable(reason) = client(&authority).report(&untrusted.address).await else {
        panic!("a node with an unknown CA is trusted");
    };
    assert!(reason.contains("invalid peer certificate"), "{reason}");

    let mut other = node(&authority, vec![Reply::Close]).await;
    other.address.host = "shop-0.other-nodes.store.svc".to_owned();
    let NodeReport::Unreachable(reason) = client(&authority).report(&other.address).await else {
        panic!("another cluster's node is trusted");
    };
    assert!(reason.contains("not valid for name"), "{reason}");
    assert!(untrusted.requests.try_recv().is_err() && other.requests.try_recv().is_err());
}

#[tokio::test]
async fn each_change_uses_the_right_route_and_body() {
    let authority = authority();
    let started = response(202, &json!({"switch": 7}));
    let no_content = Reply::Bytes(b"HTTP/1.1 204 No Content\r\n\r\n".to_vec());
    let replies = [vec![started.clone(), started], vec![no_content; 7]].concat();
    let Node {
        address: node,
        mut requests,
    } = self::node(&authority, replies).await;
    let client = client(&authority);
    let desired = DesiredMode {
        mode: Mode::Quorum,
        leader: None,
    };
    assert_eq!(
        client.set_mode(&node, &desired).await.expect("begun").switch,
        Some(7)
    );
    let promotion = Promotion {
        node: Some("shop-1".to_owned()),
        ..Promotion::default()
    };
    assert_eq!(
        client.promote(&node, &promotion).await.expect("begun").switch,
        Some(7)
    );
    let join = Bootstrap::Join(vec!["shop-0.shop-nodes:6482".to_owned()]);
    let failover = Failover {
        policy: FailoverPolicy::Automatic,
        delay: Some("30s".to_owned()),
    };
    let factor = ReplicationFactor {
        replication_factor: 5,
    };
    let results = [
        client.initialize(&node, &join).await,
        client.drain(&node, "shop-2").await,
        client.undrain(&node, "shop-2").await,
        client.remove(&node, "shop-2", false).await,
        client.remove(&node, "a/b?c", true).await,
        client.set_failover(&node, &failover).await,
        client.set_replication_factor(&node, factor).await,
    ];
    assert_eq!(results, [const { Ok(()) }; 7]);
    for (line, body) in [
        ("PUT /admin/v1/cluster/mode", r#"{"mode":"Quorum"}"#),
        ("POST /admin/v1/cluster/promote", r#"{"node":"shop-1","#),
        (
            "POST /admin/v1/cluster/bootstrap",
            r#"{"join":["shop-0.shop-nodes:6482"]}"#,
        ),
        ("POST /admin/v1/cluster/nodes/shop%2D2/drain", ""),
        ("POST /admin/v1/cluster/nodes/shop%2D2/undrain", ""),
        ("DELETE /admin/v1/cluster/nodes/shop%2D2", ""),
        ("DELETE /admin/v1/cluster/nodes/a%2Fb%3Fc?lost=true", ""),
        (
            "PUT /admin/v1/cluster/failover",
            r#"{"policy":"Automatic","delay":"30s"}"#,
        ),
        (
            "PUT /admin/v1/cluster/replication-factor",
            r#"{"replicationFactor":5}"#,
        ),
    ] {
        let request = requests.recv().await.expect("a request");
        assert!(request.starts_with(&format!("{line} HTTP/1.1\r\n")), "{request}");
        assert!(
            request.contains("\r\nauthorization: Bearer 0123456789abcdef\r\n"),
            "{request}"
        );
        let (_, sent) = request.split_once("\r\n\r\n").expect("a body");
        assert!(
            sent.starts_with(body) && sent.is_empty() == body.is_empty(),
            "{request}"
        );
    }
}

#[tokio::test]
async fn error_responses_map_to_node_errors() {
    let authority = authority();
    let replies = vec![
        problem(409, "refused"),
        problem(400, "invalid-value"),
        problem(503, "undecided"),
        problem(504, "unknown-outcome"),
        Reply::Close,
        problem(404, "unknown-node"),
    ];
    let Node { address: node, .. } = self::node(&authority, replies).await;
    let client = client(&authority);
    let drain = || client.drain(&node, "shop-1");
    assert_eq!(drain().await, Err(NodeError::Refused("it is refused".to_owned())));
    assert_eq!(
        drain().await,
        Err(NodeError::Refused("it is invalid-value".to_owned()))
    );
    assert_eq!(
        drain().await,
        Err(NodeError::Unavailable("it is undecided".to_owned()))
    );
    assert_eq!(
        drain().await,
        Err(NodeError::Unknown("it is unknown-outcome".to_owned()))
    );
    assert!(
        matches!(drain().await, Err(NodeError::Unknown(_))),
        "the connection was closed"
    );
    assert_eq!(
        client.remove(&node, "shop-1", false).await,
        Ok(()),
        "the node was already removed"
    );
    // The listener has run out of replies and is closed.
    assert!(matches!(drain().await, Err(NodeError::Unreachable(_))));
}

#[test]
fn token_is_never_printed() {
    let authority = authority();
    assert!(!format!("{:?}", client(&authority)).contains(TOKEN));
    let error = NodeClient::new(&authority.pem(), "zwölf\n1").expect_err("no token");
    assert_eq!(error, InvalidCredentials::Token);
    for authorities in [
        "",
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    ] {
        let error = NodeClient::new(authorities, TOKEN).expect_err("no authority");
        assert!(matches!(error, InvalidCredentials::Authority(_)));
    }
}

#[tokio::test]
async fn set_placement_sends_only_the_given_layout() {
    let authority = authority();
    let mut node = node(&authority, vec![problem(400, "invalid-value"); 2]).await;
    let (client, name) = (client(&authority), "orders".parse().expect("a name"));
    let sharded = Layout {
        shards: Some(4),
        slots: Some(32),
    };
    for (layout, query) in [
        (Layout::default(), "?create=true "),
        (sharded, "?create=true&shards=4&slots=32 "),
    ] {
        let result = client
            .set_placement(&node.address, &name, &Placement::default(), layout, false)
            .await;
        assert!(matches!(result, Err(NodeError::Refused(_))), "{result:?}");
        let request = node.requests.recv().await.expect("a request");
        assert!(request.contains(query), "{request}");
    }
}

#[tokio::test]
async fn schema_change_separates_validation_errors_from_retryable_ones() {
    let authority = authority();
    let errors = json!([{"field": "version", "message": "it is\n0"}]);
    let invalid = json!({"type": "https://pliantdb.dev/problems/invalid-schema", "errors": errors});
    let replies = vec![
        response(200, &json!({"applied": true, "warnings": ["add required: true"]})),
        response(422, &invalid),
        problem(503, "busy"),
    ];
    let mut node = node(&authority, replies).await;
    let (client, database) = (client(&authority), "shop".parse().expect("a name"));
    let command = pliantdb_query::admin::Command::Rollback;
    let change = || client.change_schema(&node.address, &database, &command);
    let accepted = change().await.expect("accepted");
    assert!(accepted.errors.is_empty() && accepted.warnings == ["add required: true"]);
    assert_eq!(
        change().await.expect("errors").errors[0].to_string(),
        "version: it is 0"
    );
    assert!(matches!(change().await, Err(NodeError::Unavailable(_))));
    let request = node.requests.recv().await.expect("a request");
    assert!(
        request.contains("POST /admin/v1/databases/shop/schema"),
        "{request}"
    );
}
