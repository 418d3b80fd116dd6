//! A client against a listener that answers what it is told to.

use std::net::Ipv4Addr;

use pliantdb_core::admin::{
    Bootstrap, ClusterStatus, DesiredMode, Failover, FailoverPolicy, Mode, Promotion, ReplicationFactor,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::{Address, NodeClient, NodeError, Standing, Unusable, samples};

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

/// A node that gives each who asks the next answer, and tells what it was asked.
struct Node {
    address: Address,
    asked: mpsc::UnboundedReceiver<String>,
}

/// What a node does that was asked.
#[derive(Clone)]
enum Reply {
    Bytes(Vec<u8>),
    /// The same for ever.
    Endless(Vec<u8>),
    /// It hangs up.
    Nothing,
    /// It never says anything.
    Silence,
}

fn answer(status: u16, body: &Value) -> Reply {
    Reply::Bytes(samples::answer(status, body))
}

fn problem(status: u16, name: &str) -> Reply {
    let kind = format!("https://pliantdb.dev/problems/{name}");
    answer(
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
    let (telling, asked) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        for reply in replies {
            let (stream, _) = listener.accept().await.expect("a connection");
            // Whoever does not trust it hangs up.
            let Ok(mut stream) = acceptor.accept(stream).await else {
                continue;
            };
            let _ = telling.send(samples::request(&mut stream).await);
            match reply {
                Reply::Bytes(bytes) => drop(stream.write_all(&bytes).await),
                Reply::Endless(bytes) => while stream.write_all(&bytes).await.is_ok() {},
                Reply::Nothing => {}
                Reply::Silence => std::future::pending().await,
            }
            let _ = stream.shutdown().await;
        }
    });
    Node { address, asked }
}

fn status() -> ClusterStatus {
    serde_json::from_value(json!({
        "cluster": "00", "node": "shop-0", "mode": "OneLeader", "leader": "shop-0", "survivesMinorities": false,
        "supervised": true, "switch": null, "groups": 2, "settled": 2, "failover": {"policy": "Manual"},
        "replicationFactor": 3, "applyVersion": 1, "nodes": [], "databases": []
    }))
    .expect("a status")
}

async fn standing(reply: Reply) -> Standing {
    let authority = authority();
    let node = node(&authority, vec![reply]).await;
    client(&authority).standing(&node.address).await
}

#[tokio::test]
async fn a_node_says_how_it_stands() {
    let member = answer(200, &serde_json::to_value(status()).expect("JSON"));
    assert_eq!(standing(member).await, Standing::Member(Box::new(status())));
    for has_databases in [true, false] {
        let kind = "https://pliantdb.dev/problems/awaits-formation";
        let awaits = answer(409, &json!({"type": kind, "hasDatabases": has_databases}));
        assert_eq!(standing(awaits).await, Standing::Awaits { has_databases });
    }
    let starting = Standing::Starting("it is starting".to_owned());
    assert_eq!(standing(problem(503, "starting")).await, starting);
    let alone = Standing::Silent("it is no-cluster".to_owned());
    assert_eq!(standing(problem(409, "no-cluster")).await, alone);
}

#[tokio::test]
async fn what_is_no_node_is_silent() {
    let endless = b"HTTP/1.1 200 OK\r\n\r\n"
        .iter()
        .chain(&[b' '; 1 << 16])
        .copied()
        .collect();
    let replies = [
        (Reply::Bytes(b"SSH-2.0-OpenSSH\r\n".to_vec()), "invalid HTTP"),
        (
            answer(200, &json!({"cluster": vec!["x"; 1000]})),
            "cannot be read",
        ),
        (
            Reply::Bytes(b"HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\nhm".to_vec()),
            "404",
        ),
        (Reply::Endless(endless), "limit"),
        (Reply::Silence, "no answer within 5s"),
    ];
    for (reply, expected) in replies {
        let Standing::Silent(reason) = standing(reply).await else {
            panic!("not silent: {expected}");
        };
        assert!(reason.contains(expected) && reason.len() < 500, "{reason}");
    }
}

#[tokio::test]
async fn only_nodes_of_the_cluster_are_told_the_token() {
    let authority = authority();
    let mut stranger = node(&self::authority(), vec![Reply::Nothing]).await;
    let Standing::Silent(reason) = client(&authority).standing(&stranger.address).await else {
        panic!("a stranger is trusted");
    };
    assert!(reason.contains("invalid peer certificate"), "{reason}");

    let mut other = node(&authority, vec![Reply::Nothing]).await;
    other.address.host = "shop-0.other-nodes.store.svc".to_owned();
    let Standing::Silent(reason) = client(&authority).standing(&other.address).await else {
        panic!("another cluster's node is trusted");
    };
    assert!(reason.contains("not valid for name"), "{reason}");
    assert!(stranger.asked.try_recv().is_err() && other.asked.try_recv().is_err());
}

#[tokio::test]
async fn each_change_is_asked_for_as_nodes_understand_it() {
    let authority = authority();
    let begun = answer(202, &json!({"switch": 7}));
    let nothing = Reply::Bytes(b"HTTP/1.1 204 No Content\r\n\r\n".to_vec());
    let replies = [vec![begun.clone(), begun], vec![nothing; 7]].concat();
    let Node {
        address: node,
        mut asked,
    } = self::node(&authority, replies).await;
    let client = client(&authority);
    let wanted = DesiredMode {
        mode: Mode::Quorum,
        leader: None,
    };
    assert_eq!(
        client.set_mode(&node, &wanted).await.expect("begun").switch,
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
    let formation = Bootstrap::Join(vec!["shop-0.shop-nodes:6482".to_owned()]);
    let failover = Failover {
        policy: FailoverPolicy::Automatic,
        delay: Some("30s".to_owned()),
    };
    let factor = ReplicationFactor {
        replication_factor: 5,
    };
    let done = [
        client.form(&node, &formation).await,
        client.drain(&node, "shop-2").await,
        client.undrain(&node, "shop-2").await,
        client.remove(&node, "shop-2", false).await,
        client.remove(&node, "a/b?c", true).await,
        client.set_failover(&node, &failover).await,
        client.set_replication_factor(&node, factor).await,
    ];
    assert_eq!(done, [const { Ok(()) }; 7]);
    for (line, body) in [
        ("PUT /admin/v1/cluster/mode", r#"{"mode":"Quorum"}"#),
        ("POST /admin/v1/cluster/promote", r#"{"node":"shop-1","#),
        (
            "POST /admin/v1/cluster/formation",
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
        let request = asked.recv().await.expect("a request");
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
async fn what_a_change_came_to_is_told_apart() {
    let authority = authority();
    let replies = vec![
        problem(409, "refused"),
        problem(400, "invalid-value"),
        problem(503, "undecided"),
        problem(504, "unknown-outcome"),
        Reply::Nothing,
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
        Err(NodeError::Undecided("it is undecided".to_owned()))
    );
    assert_eq!(
        drain().await,
        Err(NodeError::Unknown("it is unknown-outcome".to_owned()))
    );
    assert!(matches!(drain().await, Err(NodeError::Unknown(_))), "it hung up");
    assert_eq!(
        client.remove(&node, "shop-1", false).await,
        Ok(()),
        "it was out already"
    );
    // The listener has no more answers, and is gone.
    assert!(matches!(drain().await, Err(NodeError::Unreached(_))));
}

#[test]
fn nothing_shows_the_token() {
    let authority = authority();
    assert!(!format!("{:?}", client(&authority)).contains(TOKEN));
    let wrong = NodeClient::new(&authority.pem(), "zwölf\n1").expect_err("no token");
    assert_eq!(wrong, Unusable::Token);
    for authorities in [
        "",
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    ] {
        let wrong = NodeClient::new(authorities, TOKEN).expect_err("no authority");
        assert!(matches!(wrong, Unusable::Authority(_)));
    }
}
