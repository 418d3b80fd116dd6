//! Exchanging join tokens for certificates.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use pliantdb_cluster_driver::Transport;
use pliantdb_cluster_transport::{
    CertificateFiles, JoinError, JoinService, JoinToken, JoinTokens, Network, Options, obtain_certificate,
};

use crate::raw_peer::{JOIN, connect};
use crate::testbed::{
    CLUSTER, DAY, Testbed, any_port, beat, envelope, id, introduce, network_at, peer, start_receiving,
    wait_until,
};

const HOUR: Duration = Duration::from_secs(3600);

fn tomorrow() -> SystemTime {
    SystemTime::now() + DAY
}

fn tokens(testbed: &Testbed) -> Arc<JoinTokens> {
    Arc::new(JoinTokens::open(&testbed.path().join("tokens.json")).unwrap())
}

/// Starts a node that issues certificates.
fn issuing_node(testbed: &Testbed, tokens: &Arc<JoinTokens>) -> Network {
    let network = testbed.network(1);
    let service = JoinService::new(Arc::clone(&testbed.authority), Arc::clone(tokens), DAY);
    network.set_join_service(Some(service));
    network
}

async fn redeem(network: &Network, token: &JoinToken, files: &CertificateFiles) -> Result<(), JoinError> {
    let addresses = [network.local_address().to_string()];
    obtain_certificate(&addresses, token, files.clone())
        .await
        .map(drop)
}

/// Each of these takes seconds, so they run concurrently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_scenarios() {
    tokio::join!(
        token_is_single_use(),
        invalid_tokens_are_refused(),
        malformed_and_excess_join_requests_are_rejected(),
    );
}

async fn token_is_single_use() {
    let testbed = Testbed::new();
    let authority = testbed.authority.fingerprint();
    let store = tokens(&testbed);
    let network = issuing_node(&testbed, &store);
    let received = start_receiving(&network);
    let text = store.create(authority, HOUR, SystemTime::now()).unwrap().reveal();
    let token: JoinToken = text.parse().unwrap();
    let files = |name: &str| CertificateFiles::in_folder(&testbed.path().join(name));
    redeem(&network, &token, &files("a")).await.unwrap();
    // The same key may retry, as after a lost response. Another key may not.
    redeem(&network, &token, &files("a")).await.unwrap();
    let refused = redeem(&network, &token, &files("b"))
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("was already used"), "{refused}");
    assert!(!files("b").certificate.exists());

    // The certificate is accepted for node connections.
    let credentials = pliantdb_cluster_transport::Credentials::open(files("a")).unwrap();
    let joined = Network::bind(any_port(), credentials, Options::default()).unwrap();
    joined.set_identity(CLUSTER, id(2));
    introduce(&joined, 1, &network);
    joined.sender().send(peer(1), envelope(2, 1, vec![beat(1)]));
    wait_until("the envelope arrives", || received.try_recv().is_ok()).await;

    // The token stays used after a restart.
    let address = network.local_address();
    network.close().await;
    let network = network_at(address, &testbed.credentials(1)).await;
    network.set_join_service(Some(JoinService::new(
        Arc::clone(&testbed.authority),
        tokens(&testbed),
        DAY,
    )));
    start_receiving(&network);
    let refused = redeem(&network, &token, &files("b"))
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("was already used"), "{refused}");
}

async fn invalid_tokens_are_refused() {
    let (testbed, other_testbed) = (Testbed::new(), Testbed::new());
    let authority = testbed.authority.fingerprint();
    let store = tokens(&testbed);
    let network = issuing_node(&testbed, &store);
    start_receiving(&network);
    let files = CertificateFiles::in_folder(&testbed.path().join("a"));
    let good = store.create(authority, HOUR, SystemTime::now()).unwrap();

    // An unknown token, then a token for another CA.
    let unknown = tokens(&other_testbed)
        .create(authority, HOUR, SystemTime::now())
        .unwrap();
    let start = Instant::now();
    let refused = redeem(&network, &unknown, &files).await.unwrap_err();
    assert!(
        matches!(&refused, JoinError::Refused(_)) && refused.to_string().contains("not known"),
        "{refused}"
    );
    // Refusals are delayed, to slow down guessing.
    assert!(start.elapsed() >= Duration::from_millis(500));
    let foreign = store
        .create(other_testbed.authority.fingerprint(), HOUR, SystemTime::now())
        .unwrap();
    let refused = redeem(&network, &foreign, &files).await.unwrap_err();
    assert!(
        matches!(&refused, JoinError::Unreachable(_))
            && refused.to_string().contains("does not match the join token"),
        "{refused}"
    );
    // An expired token.
    let service = JoinService::new(Arc::clone(&testbed.authority), Arc::clone(&store), DAY);
    network.set_join_service(Some(service.with_clock(tomorrow)));
    let refused = redeem(&network, &good, &files).await.unwrap_err().to_string();
    assert!(refused.contains("has expired"), "{refused}");
    // A node without the CA key.
    network.set_join_service(None);
    let refused = redeem(&network, &good, &files).await.unwrap_err().to_string();
    assert!(refused.contains("does not issue certificates"), "{refused}");
    assert!(!files.certificate.exists());
    // The valid token is still unused, and works even if the first address fails.
    network.set_join_service(Some(JoinService::new(Arc::clone(&testbed.authority), store, DAY)));
    let addresses = [
        "no.such.host.invalid:6482".to_owned(),
        network.local_address().to_string(),
    ];
    obtain_certificate(&addresses, &good, files.clone())
        .await
        .unwrap();
    assert!(files.certificate.exists());
}

async fn malformed_and_excess_join_requests_are_rejected() {
    let testbed = Testbed::new();
    let store = tokens(&testbed);
    let network = issuing_node(&testbed, &store);
    let received = start_receiving(&network);
    for first in [&b""[..], b"\x01", b"\x02rest", &[1; 100]] {
        let raw = connect(None, JOIN, network.local_address()).await.unwrap();
        let (_, mut receive) = raw.send_first(first).await.unwrap();
        let response = receive.read_to_end(1 << 20).await;
        // At most the client gets a refusal, and it cannot open other streams.
        assert!(response.is_err() || !first.is_empty(), "{response:?}");
        assert!(raw.connection.open_uni().await.is_err());
    }
    // The node protocol requires a certificate.
    let raw = connect(None, crate::raw_peer::NODE, network.local_address())
        .await
        .unwrap();
    assert_eq!(raw.handshake(CLUSTER, peer(2), 1).await, None);
    assert_eq!(raw.closed().await.0, 3);
    assert!(received.try_recv().is_err());
    // Join connections are limited per address, and do not crowd out nodes.
    let mut connections = Vec::new();
    for _ in 0..5 {
        connections.push(connect(None, JOIN, network.local_address()).await.unwrap());
    }
    wait_until("a connection is rejected", || {
        connections
            .iter()
            .any(|raw| raw.connection.close_reason().is_some())
    })
    .await;
    let rejected = connections
        .iter()
        .find(|raw| raw.connection.close_reason().is_some());
    assert_eq!(rejected.unwrap().closed().await.0, 6);
    let two = testbed.network(2);
    introduce(&two, 1, &network);
    two.sender().send(peer(1), envelope(2, 1, vec![beat(1)]));
    wait_until("a node's envelope arrives", || received.try_recv().is_ok()).await;
}
