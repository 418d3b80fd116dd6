//! Listeners for both address families.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use pliantdb_client::blocking::Client;
use pliantdb_client::{Credentials, Options, Secret, StorageConnection};
use pliantdb_conformance::ports::reserved_address;

use crate::node::{Node, agent, http_request, serve};

const TOKEN: &str = "correct-horse-battery-staple";
const IPV4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const IPV6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

/// The loopback addresses of this host.
fn families() -> Vec<IpAddr> {
    [IPV4, IPV6]
        .into_iter()
        .filter(|ip| UdpSocket::bind((*ip, 0)).is_ok())
        .collect()
}

/// Starts a node whose client and admin listeners are configured as `0.0.0.0`.
fn start(folder: &Path, name: &str, dual_stack: &str, extra_args: &[&str]) -> Node {
    let token = folder.join("token");
    std::fs::write(&token, TOKEN).unwrap();
    let listeners = ["--listen", "--quic-listen", "--admin-listen"].map(|flag| [flag, "0.0.0.0:0"]);
    let mut command = serve(
        &folder.join(name),
        &[listeners.as_flattened(), extra_args].concat(),
    );
    command
        .env("PLIANT_TOKEN_FILE", token)
        .env("PLIANT_DUAL_STACK", dual_stack);
    let mut node = Node::spawn(command);
    node.token = Some(TOKEN);
    node
}

#[test]
fn wildcard_listeners_serve_both_families_and_log_plain_addresses() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path(), "data", "true", &[]);
    for ip in families() {
        let at = |listener: SocketAddr| SocketAddr::new(ip, listener.port());
        for listener in [node.address, node.admin] {
            assert_eq!(
                http_request(&agent(), at(listener), "GET", "/healthz", &[], "")
                    .unwrap()
                    .status,
                200
            );
        }
        let quic = format!("pliant://{}?fingerprint={}", at(node.quic), node.fingerprint);
        for url in [quic, format!("ws://{}", at(node.address))] {
            let options = Options {
                credentials: Some(Credentials::Token(Secret::new(TOKEN))),
                ..Options::default()
            };
            let client = Client::connect(&url, options).unwrap();
            assert_eq!(client.databases().unwrap().len(), 1, "{url}");
        }
    }
    node.send("GET", "/v1/_whoami", &[("Authorization", "Bearer wrong")], "");
    node.wait_for_log("Denied");
    assert!(!node.log().contains("::ffff:"), "{}", node.log());
}

#[test]
fn wildcard_listeners_stay_ipv4_only_unless_enabled() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path(), "data", "false", &[]);
    assert!(
        [node.address, node.admin, node.quic]
            .iter()
            .all(SocketAddr::is_ipv4)
    );
}

#[test]
fn nodes_replicate_across_families() {
    let folder = tempfile::tempdir().unwrap();
    let member = |name: &str, advertise: IpAddr, extra_args: &[&str]| {
        let (listen, advertise) = (
            format!("0.0.0.0:{}", reserved_address().port()),
            advertise.to_string(),
        );
        let own = [
            "--node-name",
            name,
            "--nodes-listen",
            &listen,
            "--advertise",
            &advertise,
        ];
        start(folder.path(), name, "true", &[&own[..], extra_args].concat())
    };
    let a = member("a", families().pop().unwrap(), &[]);
    a.wait_until_ready();
    let join_token = a
        .admin_send("POST", "/admin/v1/cluster/join-tokens", &[], "{}")
        .json();
    let token = folder.path().join("join-token");
    std::fs::write(&token, join_token["token"].as_str().unwrap()).unwrap();
    let join = [
        "--join",
        join_token["seeds"][0].as_str().unwrap(),
        "--join-token-file",
        token.to_str().unwrap(),
    ];
    let b = member("b", IPV4, &join);
    let bearer = format!("Bearer {TOKEN}");
    let headers = [("Authorization", bearer.as_str())];
    assert_eq!(b.send("PUT", "/v1/default/c/x", &headers, "1").status, 201);
    assert_eq!(b.send("GET", "/v1/default/c/x", &headers, "").body, "1");
    assert!(!a.log().contains("::ffff:"), "{}", a.log());
}
