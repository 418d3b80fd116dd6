//! HTTP, WebSocket and QUIC with a user-provided TLS certificate.

use std::process::Command;
use std::time::Duration;

use e2e::{Database, Namespace, TESTBED_LOCK, run, wait_for};
use pliantdb_client::blocking::{Client, RemoteDatabase};
use pliantdb_client::{
    AsyncClient, Collection, Connection, Credentials, Options, Secret, StorageConnection, Subscriber, Trust,
};
use rcgen::{CertificateParams, KeyPair};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::runtime::Runtime;

#[derive(Debug, PartialEq, Serialize, Deserialize, Collection)]
#[collection(name = "things")]
struct Thing {
    name: String,
}

/// Opens the `default` database with the Rust client, pinned to one node.
pub fn connect_websocket(database: &Database<'_>, pod: &str) -> RemoteDatabase {
    let options = Options {
        credentials: Some(Credentials::Token(Secret::new(database.token()))),
        finds_nodes: false,
        ..Options::default()
    };
    let client = Client::connect(&format!("ws://{}:6480", database.pod_ip(pod)), options).expect("a client");
    client.database::<()>("default").expect("a database")
}

#[test]
fn every_protocol_serves_the_certificate_from_the_secret() {
    let _shared = TESTBED_LOCK.read();
    Runtime::new()
        .expect("a runtime")
        .block_on(check_every_protocol());
}

async fn check_every_protocol() {
    let namespace = Namespace::new("protocols");
    let tls = json!({"tls": {"secretName": "shop-tls"}});
    namespace.apply(&Database::manifest("shop", &tls)).ok();
    // The certificate must name the Service's address, so create the cluster first. The node waits for the Secret.
    let address = wait_for(
        "the Service",
        Duration::from_secs(60),
        || {
            namespace.get("service", "shop")["spec"]["clusterIP"]
                .as_str()
                .map(str::to_owned)
        },
        Option::is_some,
    );
    let address = address.expect("an address");
    let key = KeyPair::generate().expect("a key");
    let names = vec![address.clone(), "shop".to_owned()];
    let certificate = CertificateParams::new(names).and_then(|parameters| parameters.self_signed(&key));
    let folder = tempfile::tempdir().expect("a folder");
    let (cert_file, key_file) = (folder.path().join("tls.crt"), folder.path().join("tls.key"));
    std::fs::write(&cert_file, certificate.expect("a certificate").pem())
        .expect("the certificate is written");
    std::fs::write(&key_file, key.serialize_pem()).expect("the key is written");
    let (cert, key) = (
        format!("--cert={}", cert_file.display()),
        format!("--key={}", key_file.display()),
    );
    namespace
        .kubectl(&["create", "secret", "tls", "shop-tls", &cert, &key])
        .ok();
    namespace.await_condition("shop", "Ready", "True", "NodesReady");
    let endpoint = namespace.get("pliantcluster", "shop")["status"]["endpoint"].clone();
    assert!(
        endpoint
            .as_str()
            .is_some_and(|endpoint| endpoint.starts_with("https://")),
        "{endpoint}"
    );

    let template = "go-template={{.data.token | base64decode}}";
    let token = namespace
        .kubectl(&["get", "secret", "shop-admin", "-o", template])
        .ok();
    let curl = |certificate: &str| {
        run(Command::new("curl")
            .args([
                "--silent",
                "--show-error",
                "--fail-with-body",
                "--max-time",
                "5",
                "--cacert",
                certificate,
            ])
            .args(["--header", &format!("Authorization: Bearer {token}")])
            .args(["-X", "PUT", "--json", r#"{"name":"by HTTP"}"#])
            .arg(format!("https://{address}:6480/v1/default/things/http")))
    };
    let cert_path = cert_file.to_str().expect("a path");
    wait_for(
        "HTTP with TLS",
        Duration::from_secs(30),
        || curl(cert_path),
        |response| response.success,
    );
    assert!(
        !curl("/etc/ssl/certs/ca-certificates.crt").success,
        "the system CAs must not validate the certificate"
    );

    let options = Options {
        credentials: Some(Credentials::Token(Secret::new(token.clone()))),
        trust: Trust::Authorities(cert_file),
        ..Options::default()
    };
    let quic = AsyncClient::connect(&format!("pliant://{address}"), options.clone())
        .await
        .expect("QUIC");
    let websocket = AsyncClient::connect(&format!("wss://{address}:6480"), options.clone())
        .await
        .expect("WebSocket");
    let (quic, websocket) = (
        quic.database::<Thing>("default").await.expect("a database"),
        websocket.database::<Thing>("default").await.expect("a database"),
    );
    let messages = websocket.subscribe(&["things.*"]).await.expect("a subscription");
    let written = quic
        .collection::<Thing>()
        .insert(Thing {
            name: "by QUIC".to_owned(),
        })
        .await
        .expect("a document");
    assert_eq!(quic.publish("things.new", &1).await, Ok(1));
    assert_eq!(messages.receive().await.expect("a message").payload.as_str(), "1");
    assert_eq!(
        websocket.collection::<Thing>().get(&written.id).await,
        Ok(Some(written))
    );
    let by_http = quic
        .collection::<Thing>()
        .get(&"http".parse().expect("an id"))
        .await;
    assert_eq!(
        by_http
            .expect("a response")
            .map(|thing| thing.contents.name)
            .as_deref(),
        Some("by HTTP")
    );

    // A client in a pod connects by the Service's name.
    let log = run_client_pod(&Database {
        namespace: &namespace,
        name: "shop",
    });
    assert!(log.contains("by HTTP") && !log.contains(&token), "{log}");
    let by_pod = quic
        .collection::<Thing>()
        .get(&"pod".parse().expect("an id"))
        .await;
    assert_eq!(
        by_pod
            .expect("a response")
            .map(|thing| thing.contents.name)
            .as_deref(),
        Some("by a pod")
    );

    let anonymous = Options {
        credentials: None,
        ..options
    };
    let refused = AsyncClient::connect(&format!("pliant://{address}"), anonymous)
        .await
        .map(drop);
    assert!(
        matches!(refused, Err(pliantdb_client::Error::Unauthenticated(_))),
        "{refused:?}"
    );
}

/// Writes and reads with the node image's `shell` command.
fn run_client_pod(database: &Database<'_>) -> String {
    let container = json!({
        "args": [
            "shell", "--server", "pliant://shop", "--ca-file", "/tls/tls.crt",
            "-c", "put things pod {\"name\": \"by a pod\"}", "-c", "get things http"
        ],
        "env": [{
            "name": "PLIANT_TOKEN",
            "valueFrom": {"secretKeyRef": {"name": "shop-admin", "key": "token"}}
        }],
        "volumeMounts": [{"name": "tls", "mountPath": "/tls", "readOnly": true}]
    });
    let volumes = json!([{"name": "tls", "secret": {"secretName": "shop-tls", "defaultMode": 288}}]);
    database.run_pod("client", container, &volumes)
}
