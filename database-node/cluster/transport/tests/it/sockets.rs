//! Address families and stateless reset keys.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use pliantdb_cluster_transport::{Hooks, Network, Options, socket};
use tokio::net::UdpSocket;

use crate::testbed::{CLUSTER, Testbed, any_port, id};

const TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::test]
async fn a_dual_stack_node_dials_both_families() {
    let testbed = Testbed::new();
    let start = |node: u32, address: SocketAddr| {
        let network = Network::bind(address, testbed.credentials(node), Options::default()).unwrap();
        network.set_identity(CLUSTER, id(node));
        network.start(Hooks::new(|_, _| {}).on_request(|_, request: Bytes| async { request }));
        network
    };
    let dual = start(1, socket::dual_stack((Ipv4Addr::UNSPECIFIED, 0).into()));
    for (node, address) in [(2, any_port()), (3, (Ipv6Addr::LOCALHOST, 0).into())] {
        if address.is_ipv6() && socket::bind_udp(address).is_err() {
            continue;
        }
        let other = start(node, address);
        let back = SocketAddr::new(address.ip(), dual.local_address().port());
        dual.set_address(id(node), &other.local_address().to_string());
        other.set_address(id(1), &back.to_string());
        dual.request(id(node), Bytes::new(), TIMEOUT).await.unwrap();
        other.request(id(1), Bytes::new(), TIMEOUT).await.unwrap();
        let peer = dual.peers().into_iter().find(|peer| peer.node == id(node));
        assert_eq!(peer.unwrap().connected_to, Some(other.local_address()));
    }
}

#[tokio::test]
async fn nodes_that_share_a_certificate_have_different_reset_tokens() {
    let credentials = Testbed::new().credentials(1);
    let token = async |name: &str| {
        let network = Network::bind_named(name, any_port(), credentials.clone(), Options::default()).unwrap();
        let client = UdpSocket::bind(any_port()).await.unwrap();
        // A short-header packet of an unknown connection. The response ends with the token.
        client
            .send_to(&[0x40; 100], network.local_address())
            .await
            .unwrap();
        let mut reset = [0; 100];
        let received = tokio::time::timeout(TIMEOUT, client.recv(&mut reset)).await;
        let length = received.unwrap().unwrap();
        reset[length - 16..length].to_vec()
    };
    let first = token("a").await;
    assert_eq!(token("a").await, first, "a restart keeps the key");
    assert_ne!(token("b").await, first);
}
